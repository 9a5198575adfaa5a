//! Directed schedules. Each of them executes one attack or accident, step by step. They belong to the library because two
//! programs run them: the tests, and the command `mutants`, which breaks the rules.

pub mod colluder;
mod instance;
mod keys;
mod progress;
mod reads;
pub mod restarts;
mod rights;
mod sessions;
pub mod stage;
mod steps;
mod votes;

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
        sessions::ALL,
        votes::ALL,
        keys::ALL,
    ];
    all.into_iter().flatten()
}
