//! The commands that write, read and take tuples.

mod args;
mod claim;
pub(crate) mod claims;
pub(crate) mod dump;
pub(crate) mod load;
mod program;
mod swap;
pub(crate) mod watch;
mod work;

use std::io::{Write, stdin, stdout};
use std::path::Path;
use std::sync::OnceLock;

use bts_client::{Authored, Client, Error, Field, Mode, Query, Space, Template, Tuple};

use crate::authors::ShowAuthors;
use crate::exit::{Exit, Failure, after_writes};
use crate::output::Output;
use crate::tasks::terminal::progress_bar;

use args::Read;
pub(crate) use args::TupleCommand;

/// Why `bts remove` leaves tuples.
const LEFT: &str = "they are claimed or held, or this client may not take them";

pub(crate) async fn run<M: Mode>(
    client: &Client,
    space: &Space<M>,
    command: &TupleCommand,
    output: &Output,
) -> Result<Exit, Failure> {
    let printer = Printer { client, output };
    let taker = Printer {
        client,
        output: &output.for_taken_tuples(),
    };
    match command {
        TupleCommand::Out {
            tuples,
            file,
            writing,
        } => out(&writing.apply(client, space)?, tuples, file.as_deref()).await,
        TupleCommand::Rd(read) | TupleCommand::Take(read) if is_streamed(read, output) => {
            let is_take = matches!(command, TupleCommand::Take(_));
            stream_field(space, read, is_take, true, output).await
        }
        TupleCommand::Rdp { read, .. } | TupleCommand::Inp { read, .. }
            if is_streamed(read, output) =>
        {
            let is_take = matches!(command, TupleCommand::Inp { .. });
            stream_field(space, read, is_take, false, output).await
        }
        TupleCommand::Rd(read) => printer.found(read, &[space.rd(query(read)?).await?]),
        TupleCommand::Rdp { read, all: false } => {
            printer.found(read, space.rdp(query(read)?).await?.as_slice())
        }
        TupleCommand::Rdp { read, all: true } => printer.all(space, read).await,
        TupleCommand::Take(read) => taker.take(space, read, Wanted::Next).await,
        TupleCommand::Inp { read, up_to } => {
            taker.take(space, read, Wanted::UpTo(up_to.get())).await
        }
        TupleCommand::Swap(options) => swap::run(&taker, space, options, true).await,
        TupleCommand::Swapp(options) => swap::run(&taker, space, options, false).await,
        TupleCommand::Work(options) => options.run(client, space, output).await,
        TupleCommand::Claim(options) => options.run(client, space, output).await,
        TupleCommand::Claims(command) => command.run(client, space, output).await,
        TupleCommand::WaitNone { template } => wait_none(space, template).await,
        TupleCommand::Remove { template } => {
            output.removal(space.remove_all(template).await?, LEFT)
        }
        TupleCommand::Count { template } => output.value(Some(space.count(template).await?.into())),
        TupleCommand::Purge { template, all, .. } => {
            let removed = match template {
                Some(template) => space.purge(template).await?,
                None if *all => space.raw().purge_all_own().await?,
                None => space.raw().purge_own().await?,
            };
            output.value(Some(removed.into()))
        }
        TupleCommand::Load { file, writing } => {
            load::run(&writing.apply(client, space)?, file, output).await
        }
        TupleCommand::Dump { template } => dump::run(space, template.as_ref(), output).await,
        TupleCommand::Watch(options) => watch::run(client, space, options, output).await,
    }
}

async fn wait_none<M: Mode>(space: &Space<M>, template: &Template) -> Result<Exit, Failure> {
    match space.wait_none(template).await {
        Err(error @ Error::WaitedTooLong { .. }) => Err(Failure::new(
            Exit::Timeout,
            format!(
                "{error}\n`bts rdp --all` lists the free tuples, and `bts claims ls` the claimed ones"
            ),
        )),
        waited => Ok(waited.map(|()| Exit::Done)?),
    }
}

async fn out<M: Mode>(
    space: &Space<M>,
    tuples: &[Tuple],
    file: Option<&Path>,
) -> Result<Exit, Failure> {
    let is_pipe = |path: &Path| {
        path == Path::new("-") || path.metadata().is_ok_and(|metadata| !metadata.is_file())
    };
    if tuples.len() > 1 && file.is_some_and(is_pipe) {
        let message = "a pipe can be read only once: give one tuple, or a regular file";
        return Err(Failure::new(Exit::Usage, message));
    }
    for (written, tuple) in tuples.iter().enumerate() {
        let wrote = match file {
            Some(file) if file == Path::new("-") => {
                with_bar(space, "writing").out_stream(tuple, stdin()).await
            }
            Some(file) => with_bar(space, "writing").out_file(tuple, file).await,
            None => space.out(tuple).await,
        };
        wrote.map_err(|error| after_writes(written, error))?;
    }
    Ok(Exit::Done)
}

/// Returns whether the command streams the bytes of one field unchanged.
fn is_streamed(read: &Read, output: &Output) -> bool {
    read.field.is_some() && output.unchanged(&"".into()).is_some()
}

/// Reads or takes a tuple, and prints one field. If printing fails, a taken tuple is put back.
async fn stream_field<M: Mode>(
    space: &Space<M>,
    read: &Read,
    is_take: bool,
    wait: bool,
    output: &Output,
) -> Result<Exit, Failure> {
    let position = read.field.unwrap_or_default();
    let space = with_bar(space, "reading");
    let found = if is_take {
        space.take_stream(query(read)?, position, wait).await?
    } else {
        space.read_stream(query(read)?, position, wait).await?
    };
    let Some(mut found) = found else {
        return Ok(Exit::NotFound);
    };
    let printing = async {
        if let field @ (Field::Int(_) | Field::Float(_) | Field::Bool(_)) = &found.tuple.0[position]
        {
            write_field(format!("{}\n", output.show_value(Some(field))).as_bytes())?;
        }
        while let Some(bytes) = found.next().await? {
            write_field(&bytes)?;
        }
        Ok(Exit::Done)
    };
    let printed = printing.await;
    found.put_back().await?;
    printed
}

fn write_field(bytes: &[u8]) -> Result<(), Failure> {
    let written = stdout().write_all(bytes).and_then(|()| stdout().flush());
    written.map_err(|error| Failure::new(Exit::Failed, format!("cannot print the field: {error}")))
}

/// Returns a handle that shows the progress of its transfers on a terminal, until it is dropped.
fn with_bar<M: Mode>(space: &Space<M>, title: &'static str) -> Space<M> {
    const TEMPLATE: &str =
        "{prefix} {bar:24} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left";
    let bar = OnceLock::new();
    space.with_progress(move |done, all| {
        let bar = bar.get_or_init(|| progress_bar(title, TEMPLATE));
        bar.set_length(all);
        bar.set_position(done);
        if done == all {
            bar.finish_and_clear();
        }
    })
}

/// The tuples that a command takes.
enum Wanted {
    /// One tuple, for which the command waits.
    Next,
    UpTo(usize),
}

struct Printer<'a> {
    client: &'a Client,
    output: &'a Output,
}

impl Printer<'_> {
    /// Prints all matches. The exit code reports a match that was unreadable.
    async fn all<M: Mode>(&self, space: &Space<M>, read: &Read) -> Result<Exit, Failure> {
        let is_found = std::cell::Cell::new(false);
        let line = |found| {
            is_found.set(true);
            self.line(read.authors, &found)
        };
        let all = space.rd_all_stream(query(read)?);
        Ok(match self.output.stream(all, line).await? {
            Exit::Done => Exit::found(is_found.get()),
            incomplete => incomplete,
        })
    }

    /// Takes tuples and prints them. If printing a tuple fails, that tuple and all later tuples are
    /// put back.
    async fn take<M: Mode>(
        &self,
        space: &Space<M>,
        read: &Read,
        wanted: Wanted,
    ) -> Result<Exit, Failure> {
        let mut printed = Ok(Exit::NotFound);
        let print = |found| {
            if printed.is_ok() {
                printed = self.found(read, std::slice::from_ref(&found));
            }
            printed.as_ref().map(drop).map_err(drop)
        };
        let query = query(read)?;
        let taken = match wanted {
            Wanted::Next => space.take_and_consume(query, true, print).await.map(drop),
            Wanted::UpTo(limit) => space.take_up_to_and_consume(limit, query, print).await,
        };
        match (printed, taken) {
            (Ok(exit), Ok(())) => Ok(exit),
            (Ok(_), Err(error)) => Err(error.into()),
            (Err(mut failure), Ok(())) => {
                failure.message += "\neach tuple that was not printed is back in the space";
                Err(failure)
            }
            (Err(mut failure), Err(error)) => {
                failure.message += &format!("\ncannot put the tuples back: {error}");
                Err(failure)
            }
        }
    }

    fn found(&self, read: &Read, found: &[Authored<Tuple>]) -> Result<Exit, Failure> {
        match read.field.zip(found.first()) {
            Some((position, found)) => self.output.value(Some(found.value.0[position].clone())),
            None => self.lines(read.authors, found),
        }
    }

    fn lines(&self, authors: ShowAuthors, found: &[Authored<Tuple>]) -> Result<Exit, Failure> {
        self.output
            .lines(found.iter().map(|tuple| self.line(authors, tuple)))?;
        Ok(Exit::found(!found.is_empty()))
    }

    fn line(&self, authors: ShowAuthors, found: &Authored<Tuple>) -> String {
        let line = match self.output.show(&found.value) {
            tuple if self.output.json && authors.is_wanted() => format!(r#"{{"tuple":{tuple}}}"#),
            tuple => tuple,
        };
        authors.add(self.client, self.output, line, found.author)
    }
}

fn query(read: &Read) -> Result<impl Query<Found = Authored<Tuple>> + use<>, Failure> {
    check_field(read.field, &read.template)?;
    Ok(read.template.clone().with_author())
}

/// Checks `--field` before anything is taken. Matching tuples are as long as the template.
fn check_field(field: Option<usize>, template: &Template) -> Result<(), Failure> {
    let arity = template.arity();
    if let Some(position) = field.filter(|position| *position >= arity) {
        let message = format!(
            "there is no field {position}: the template has {arity} fields, counted from 0"
        );
        return Err(Failure::new(Exit::Usage, message));
    }
    Ok(())
}
