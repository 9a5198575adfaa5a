//! Directed tests. Each is a *schedule*: a fixed order of messages and faults that executes one
//! attack or accident. They are in the library because both `cargo test` and the command `mutants`
//! run them. If a schedule repeats an attack of docs/attacks.md, its name contains the number of
//! the attack, such as `a1`. In the comments, s0 to s3 are replicas, and A and B are competing take
//! requests.

/// Lists schedules under the names of their functions.
macro_rules! schedules {
    ($($run:ident),* $(,)?) => {
        &[$(Schedule::new(stringify!($run), $run)),*]
    };
}

pub mod attackers;
pub mod colluder;
mod crashes;
mod full_disks;
mod instance;
mod keys;
mod load;
mod progress;
mod reads;
pub mod restarts;
mod rights;
pub mod scenario;
mod secrets;
mod steps;
mod votes;
mod waiting;

/// A schedule. It panics if a check fails.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    /// The name of the attack or accident.
    pub name: &'static str,
    pub run: fn(),
}

impl Schedule {
    const fn new(name: &'static str, run: fn()) -> Self {
        Self { name, run }
    }
}

pub fn all() -> impl Iterator<Item = &'static Schedule> {
    let all = [
        instance::ALL,
        rights::ALL,
        reads::ALL,
        restarts::ALL,
        progress::ALL,
        votes::ALL,
        keys::ALL,
        waiting::ALL,
        crashes::ALL,
        secrets::ALL,
        load::ALL,
        full_disks::ALL,
    ];
    all.into_iter().flatten()
}
