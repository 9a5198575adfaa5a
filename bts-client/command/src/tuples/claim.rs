//! `bts claim`: runs a program on one claimed tuple, and commits the tuples that the program prints.

use std::pin::pin;

use bts_client::{Claim, Client, Error, Lease, Mode, Outcome, Space, Tuple};
use tokio_util::sync::CancellationToken;

use super::program::{Program, ProgramOptions, Variables};
use crate::exit::{Exit, Failure};
use crate::keys::hold::LeaseTtl;
use crate::output::Output;
use crate::process::run::Observer;
use crate::process::signals::Signals;
use crate::writing::Writing;

#[derive(Debug, clap::Args)]
pub(crate) struct ClaimOptions {
    #[command(flatten)]
    program: ProgramOptions,
    #[command(flatten)]
    lease_ttl: LeaseTtl,
    #[command(flatten)]
    writing: Writing,
}

impl Observer for CancellationToken {
    fn stopped(&self) -> impl Future<Output = ()> + Send {
        self.cancelled()
    }
}

impl ClaimOptions {
    pub(super) async fn run<M: Mode>(
        &self,
        client: &Client,
        space: &Space<M>,
        output: &Output,
    ) -> Result<Exit, Failure> {
        let space = self.lease_ttl.apply(&self.writing.apply(client, space)?);
        let program = Program::new(&self.program, client, &space, output)?;
        let mut signals = Signals::listen_as_worker();
        let claim = tokio::select! {
            biased;
            () = signals.next() => return Err(Failure::interrupted()),
            claim = space.claim(&self.program.template) => claim?,
        };
        let (deliveries, stop) = (claim.deliveries(), CancellationToken::new());
        let variables = Variables {
            deliveries,
            slot: 0,
        };
        let mut running = pin!(program.run(claim.tuple(), variables, &stop));
        let failure = tokio::select! {
            biased;
            () = signals.next() => Failure::interrupted(),
            () = claim.lost() => {
                Failure::new(Exit::Failed, format!("stopped the program: {}", Error::LeaseLost))
            }
            (outcome, exit) = &mut running => return tokio::select! {
                ended = end(&claim, outcome, exit) => ended,
                () = signals.next() => Err(Failure::interrupted()),
            },
        };
        stop.cancel();
        running.await;
        tokio::select! {
            _ = claim.put_back() => {}
            () = signals.next() => {}
        }
        Err(failure)
    }
}

/// After an error, dropping the claim makes the tuple visible again.
async fn end<M: Mode>(
    claim: &Claim<Tuple, M>,
    outcome: Outcome<Vec<Tuple>>,
    exit: Exit,
) -> Result<Exit, Failure> {
    match &outcome {
        Outcome::Done(tuples) => claim.commit(tuples).await?,
        Outcome::GiveUp(reason) => claim.give_up(reason).await?,
        Outcome::RetryAfter(delay, _) => claim.release_after(Lease::TTL_MAX.min(*delay)).await?,
        Outcome::Declined(_) => claim.put_back().await?,
        _ => claim.release().await?,
    }
    // A program that has failed by itself has already said why.
    match (outcome, exit) {
        (Outcome::Failed(why) | Outcome::Declined(why), Exit::Usage | Exit::Failed) => {
            Err(Failure::new(exit, why))
        }
        _ => Ok(exit),
    }
}
