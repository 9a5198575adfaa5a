//! `bts bench --sweep`: how the rate of one client depends on its number of concurrent calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use bts_client::{Error, Space};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::error::BenchError;
use crate::tuples::{Tag, any_of, tuple, with_number};

/// The numbers of concurrent calls. The last one is compared with the best of the others.
const AT_ONCE: [usize; 4] = [8, 64, 512, 4096];
/// The tuple sizes in bytes, each with the maximum number of calls of a measurement.
const JOBS: [(u32, u64); 2] = [(64, 16_384), (30_000, 4096)];

/// Maximum number of calls for each concurrent one, which shortens the slow measurements.
const CALLS_IN_A_ROW: u64 = 64;

#[derive(Clone, Copy, Debug)]
enum Call {
    Out,
    Rdp,
    Rd,
    RdpMiss,
    Swap,
    Claim,
    Inp,
    Take,
}

/// Each call uses the tuples that the calls before it have left. Calls without a name are not
/// shown.
const CALLS: [(Call, Option<&str>); 9] = [
    (Call::Out, Some("out")),
    (Call::Rdp, Some("rdp")),
    (Call::Rd, Some("rd")),
    (Call::RdpMiss, Some("rdp-miss")),
    (Call::Swap, Some("swap")),
    (Call::Take, Some("take")),
    (Call::Out, None),
    (Call::Claim, Some("claim")),
    (Call::Inp, Some("inp")),
];

impl Call {
    /// Returns whether the answer is right. Reads and swaps each use their own tuple. Takes and
    /// claims share one template.
    async fn make(self, space: &Space, number: u64, size: u32) -> Result<bool, Error> {
        let new = move |queue| tuple(Tag::Swept, queue, number, size);
        let own = |queue| with_number(Tag::Swept, queue, number);
        Ok(match self {
            Self::Out => space.out(new(0)).await.map(|_| true)?,
            Self::Rdp => space.rdp(own(0)).await? == Some(new(0)),
            Self::Rd => space.rd(own(0)).await? == new(0),
            Self::RdpMiss => space.rdp(own(1)).await?.is_none(),
            Self::Swap => space.swapp(own(0), move |_| new(1)).await?.is_some(),
            Self::Take => space.take(any_of(Tag::Swept, 1)).await.map(|_| true)?,
            Self::Claim => {
                let claim = space.claim(any_of(Tag::Swept, 0)).await?;
                claim.commit([new(1)]).await.map(|()| true)?
            }
            Self::Inp => space.inp(any_of(Tag::Swept, 1)).await?.is_some(),
        })
    }

    /// Returns the calls per second.
    async fn measure(
        self,
        space: &Space,
        (size, calls): (u32, u64),
        at_once: usize,
    ) -> Result<f64, BenchError> {
        let calls = calls.min(at_once as u64 * CALLS_IN_A_ROW);
        let began = Instant::now();
        let next = Arc::new(AtomicU64::new(0));
        let mut working = JoinSet::new();
        for _ in 0..at_once {
            let (space, next) = (space.clone(), next.clone());
            working.spawn(async move {
                while let number = next.fetch_add(1, Ordering::Relaxed)
                    && number < calls
                {
                    if !self.make(&space, number, size).await? {
                        return Err(BenchError::failed("WRONG ANSWER"));
                    }
                }
                Ok(())
            });
        }
        while let Some(done) = working.join_next().await {
            let done = done.map_err(BenchError::failed).flatten();
            done.map_err(|cause| BenchError::Measurement {
                name: format!("{self:?} with {at_once} calls at once and {size} bytes"),
                cause: Box::new(cause),
            })?;
        }
        Ok(calls as f64 / began.elapsed().as_secs_f64())
    }
}

/// Prints the table, and returns its rows as JSON. Fails at the first call that fails.
pub(crate) async fn run(
    space: &Space,
    print: &dyn Fn(&str) -> Result<(), BenchError>,
) -> Result<Value, BenchError> {
    let titles = AT_ONCE.map(|at_once| format!("{at_once:>8}")).concat();
    print(&format!("{:18}{:>32}", "", "ops/s with this many at once"))?;
    print(&format!("{:10}{:>8}{titles}  last/best", "call", "bytes"))?;
    let mut rows = Vec::new();
    for job @ (size, _) in JOBS {
        let mut rates = [[0.0; AT_ONCE.len()]; CALLS.len()];
        for (column, at_once) in AT_ONCE.into_iter().enumerate() {
            for ((call, _), row) in CALLS.into_iter().zip(&mut rates) {
                row[column] = call.measure(space, job, at_once).await?;
            }
        }
        for ((_, name), row @ [others @ .., last]) in CALLS.into_iter().zip(rates) {
            let Some(name) = name else { continue };
            let ratio = last / others.into_iter().fold(0.0, f64::max);
            let cells = row.map(|rate| format!("{rate:>8.0}")).concat();
            print(&format!("{name:10}{size:>8}{cells}{ratio:>11.2}"))?;
            rows.push(json!({
                "name": name,
                "tuple_bytes": size,
                "in_flight": AT_ONCE,
                "ops_per_s": row,
                "last_to_best": ratio,
            }));
        }
    }
    Ok(json!({ "sweep": rows }))
}
