//! `bts work`: runs a program for each matching tuple.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use bts_client::text::show_template;
use bts_client::{Client, Delivery, Lease, Mode, Space, Tuple, Worker};
use clap::value_parser;

use super::program::{Program, ProgramOptions, Variables};
use crate::exit::{Exit, Failure};
use crate::options::Limits;
use crate::output::Output;
use crate::process::run::Observer;
use crate::process::signals::Signals;
use crate::tasks::work::{print_summary, watch_cluster};
use crate::value::{seconds, seconds_or_zero};
use crate::writing::Writing;

#[derive(Debug, clap::Args)]
pub(crate) struct WorkOptions {
    #[command(flatten)]
    program: ProgramOptions,
    /// Number of programs to run concurrently [default: the number of processors]
    #[arg(long, short = 'j', value_name = "NUMBER")]
    slots: Option<NonZeroUsize>,
    /// Exit like `wait-none`: when no tuple matches, and with 1 if there is a dead letter
    #[arg(long)]
    until_empty: bool,
    #[command(flatten)]
    limits: Limits,
    /// Lazy task creation: for this time, run the new tuples that match TEMPLATE at once, and commit
    /// only the rest. The program must be a function of its tuple
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    expand_for: Option<Duration>,
    /// Grace period for running programs after Ctrl-C or SIGTERM
    #[arg(long, value_name = "SECONDS", default_value = "25", value_parser = seconds_or_zero)]
    grace: Duration,
    /// Visibility timeout, in whole seconds: if this worker stops responding, other workers get its
    /// tuples after this time. Programs may run longer
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = Lease::TTL_DEFAULT.as_secs(),
        value_parser = value_parser!(u64).range(Lease::TTL_MIN.as_secs()..=Lease::TTL_MAX.as_secs())
    )]
    claim_ttl: u64,
    #[command(flatten)]
    writing: Writing,
}

impl Observer for Delivery {
    fn stopped(&self) -> impl Future<Output = ()> + Send {
        self.stopped()
    }
}

impl WorkOptions {
    pub(super) async fn run<M: Mode>(
        &self,
        client: &Client,
        space: &Space<M>,
        output: &Output,
    ) -> Result<Exit, Failure> {
        let mut signals = Signals::listen_as_worker();
        let program = Arc::new(Program::new(&self.program, client, space, output)?);
        let handle = move |tuple: Tuple, delivery: Delivery| {
            let program = Arc::clone(&program);
            let variables = Variables {
                deliveries: delivery.number(),
                slot: delivery.slot(),
            };
            async move { program.run(&tuple, variables, &delivery).await.0 }
        };
        let worker = self.worker(&self.writing.apply(client, space)?);
        let stopper = worker.stopper();
        let worked = tokio::select! {
            never = watch_cluster(client, |message| output.message(message)) => never,
            never = signals.stop_worker(stopper, self.grace, ("tuples", "space"), output) => never,
            worked = worker.run_with(handle) => worked?,
        };
        let name = show_template(&self.program.template);
        print_summary(&name, "tuple", worked, output).await
    }

    fn worker<M: Mode>(&self, space: &Space<M>) -> Worker<Tuple, M> {
        let mut worker = space
            .worker(&self.program.template)
            .grace(self.grace)
            .claim_ttl(Duration::from_secs(self.claim_ttl))
            .expand_for(self.expand_for.unwrap_or_default());
        if let Some(slots) = self.slots {
            worker = worker.slots(slots.get());
        }
        let Limits {
            attempts,
            backoff,
            time_limit,
        } = self.limits;
        if let Some(attempts) = attempts {
            worker = worker.attempts(attempts.get());
        }
        if let Some(backoff) = backoff {
            worker = worker.backoff(backoff.0);
        }
        if let Some(limit) = time_limit {
            worker = worker.time_limit(limit.0);
        }
        if self.until_empty {
            worker = worker.until_empty();
        }
        worker
    }
}
