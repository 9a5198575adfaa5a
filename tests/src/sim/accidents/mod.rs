//! Random runs with accidents, which may hit more than `f` disks. A cluster
//! works for some days, and somebody copies all data directories each morning. Then the power
//! fails.
//!
//! | module | contents |
//! |---|---|
//! | `site` | the days before the accident, and what is true afterwards |
//! | `operator` | an operator who mounts the wrong disks, and follows the advice of the commands |
//! | `absence` | instead of the power failure, one replica is away while the cluster moves on |
//! | `owner` | the owner of one replica, who forges directories and cluster files |
//! | `rescue` | rescues from what both of them supply |
//!
//! No right may appear that nobody has granted, no replica may delete the last copy of a tuple, and
//! each statement of a command must be true.

mod absence;
mod operator;
mod owner;
mod rescue;
mod site;

use std::time::Duration;

use super::seeds::catch_panic;
use crate::kit::runs::{Detail, Report};
use site::Site;

/// Rescues are cheap, compared with the days before them.
const RESCUES: usize = 6;

/// Executes the run of a seed. A panic counts as a violation.
pub fn run(seed: u64, detail: Detail) -> Report {
    let report = catch_panic(|| {
        let mut site = Site::after_some_days(seed, detail);
        let recovered = if site.rng.chance(300) {
            absence::run(&mut site)
        } else {
            let rescued = (0..RESCUES).try_for_each(|_| rescue::check(&mut site));
            rescued.and_then(|()| operator::recover(&mut site))
        };
        let world = &site.cluster.world;
        Report {
            violation: recovered.err(),
            events: world.steps(),
            simulated: Duration::from_micros(world.now_us()),
            coverage: site.coverage,
        }
    });
    report.unwrap_or_else(|panic| Report {
        violation: Some(panic),
        ..Report::default()
    })
}
