//! The program of `bts work` and `bts claim`, which reads a tuple and prints new tuples.

use std::convert::Infallible;
use std::ffi::OsString;

use bts_client::{COMMIT_TUPLES_MAX, Client, Field, Mode, Outcome, Space, Template, Tuple};
use tokio::process::Command;

use super::{check_field, load};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::process::command_line::CommandLine;
use crate::process::executable::find;
use crate::process::run::{Observer, run};

#[derive(Debug, clap::Args)]
pub(crate) struct ProgramOptions {
    /// The template that tuples must match
    #[arg(value_parser = crate::syntax::template)]
    pub(super) template: Template,
    /// Pass only this field, counted from 0. On stdin, a line feed follows a number, and a text that
    /// has none. Bytes are passed unchanged
    #[arg(long, value_name = "POSITION")]
    field: Option<usize>,
    /// The program and its arguments, after `--`. The tuple or field replaces each {}
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    words: Vec<OsString>,
}

pub(super) struct Program {
    line: CommandLine,
    field: Option<usize>,
    size_limit: u64,
    output: Output,
}

/// What a program gets in its environment.
pub(super) struct Variables {
    pub(super) deliveries: u32,
    pub(super) slot: usize,
}

impl Program {
    /// Fails if no tuple could run, so that nothing is claimed in vain.
    pub(super) fn new<M: Mode>(
        options: &ProgramOptions,
        client: &Client,
        space: &Space<M>,
        output: &Output,
    ) -> Result<Self, Failure> {
        check_field(options.field, &options.template)?;
        let line = CommandLine::new(&options.words, client, space.name())?;
        find(line.name.as_ref()).map_err(|why| Failure::new(Exit::Usage, why))?;
        Ok(Self {
            line,
            field: options.field,
            size_limit: space.size_limit(),
            output: *output,
        })
    }

    /// Returns the outcome, and the exit code with which `bts claim` reports it.
    pub(super) async fn run(
        &self,
        tuple: &Tuple,
        variables: Variables,
        observer: &impl Observer,
    ) -> (Outcome<Vec<Tuple>>, Exit) {
        let whole;
        let input = if let Some(position) = self.field {
            &tuple.0[position]
        } else {
            whole = Field::Text(self.output.show(tuple));
            &whole
        };
        let is_line = match input {
            Field::Text(text) => !text.contains('\n'),
            other => !matches!(other, Field::Bytes(_)),
        };
        let Ok(input) = self.line.bytes_for(input, || Ok::<_, Infallible>(is_line));
        let mut command = Command::new(&self.line.name);
        command.env("BTS_DELIVERIES", variables.deliveries.to_string());
        command.env("BTS_SLOT", variables.slot.to_string());
        self.line.pass_settings(&mut command);
        let running = async {
            self.line.fill(&mut command, &input)?;
            run(command, &input, self.size_limit, observer).await
        };
        match running.await {
            Err(error) => (self.line.not_started(&error), Exit::Usage),
            Ok(ran) => {
                let outcome = ran.outcome.and_then(|printed| self.parse(&printed));
                let exit = match (&outcome, ran.code) {
                    (Outcome::Done(_), _) => Exit::Done,
                    (_, Some(0)) => Exit::Usage,
                    (_, code) => code.map_or(Exit::Failed, Exit::Program),
                };
                (outcome, exit)
            }
        }
    }

    fn parse(&self, printed: &[u8]) -> Outcome<Vec<Tuple>> {
        let invalid = |reason| {
            let name = self.line.name.display();
            let advice = "print one tuple on each line, and all other output on stderr";
            Outcome::Failed(format!("invalid output of {name}: {reason}; {advice}"))
        };
        // The commit refuses one tuple too many.
        let tuples = load::parse_lines(printed, self.size_limit).take(COMMIT_TUPLES_MAX + 1);
        let tuples: Result<_, _> = tuples.collect();
        tuples.map_or_else(invalid, Outcome::Done)
    }
}
