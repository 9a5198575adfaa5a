//! `bts dump`: prints all tuples of a space, or all that match. `bts load` can read the output.

use bts_client::{Error, Mode, Space, Template, Tuple};

use crate::exit::{Exit, Failure};
use crate::output::Output;

/// Number of sorted tuples that are printed with one write.
const PRINTED_AT_ONCE: usize = 64;
/// A warning that every dump prints, because a client cannot detect everything that its dump omits.
const OMITTED: &str = "a dump has only the fields of the tuples that this client may read. It omits keys, counters, logs, locks, \
    authors, access lists and TTLs, and its tasks cannot be loaded again. `bts cluster backup` saves everything";

pub(crate) async fn run<M: Mode>(
    space: &Space<M>,
    template: Option<&Template>,
    output: &Output,
) -> Result<Exit, Failure> {
    let mut listed = space.dump(template.cloned());
    let mut list = List { output, last: None };
    let (mut tuples, mut exit) = (Vec::new(), Exit::Done);
    while let Some(found) = listed.next().await {
        match found {
            // Large tuples are printed immediately, because buffering them for sorting could
            // exhaust memory.
            Ok(tuple) if tuple.check().is_err() => list.add(&[tuple]).await?,
            Ok(tuple) => tuples.push(tuple),
            // One malicious writer must not prevent the dump of the other tuples.
            Err(error @ Error::Unreadable { .. }) => {
                output.message(&error.to_string());
                exit = Exit::Failed;
            }
            Err(error) => return Err(error.into()),
        }
    }
    tuples.sort_unstable();
    for part in tuples.chunks(PRINTED_AT_ONCE) {
        list.add(part).await?;
    }
    list.end().await?;
    output.message(OMITTED);
    Ok(exit)
}

/// Prints tuples as lines, or as a JSON list.
struct List<'a> {
    output: &'a Output,
    /// The last line, which is not printed yet. In JSON, it needs a comma if another line follows.
    last: Option<String>,
}

impl List<'_> {
    async fn add(&mut self, tuples: &[Tuple]) -> Result<(), Failure> {
        let lines = tuples.iter().filter_map(|tuple| {
            match (self.last.replace(self.output.show(tuple)), self.output.json) {
                (None, true) => Some("[".into()),
                (Some(line), true) => Some(line + ","),
                (line, false) => line,
            }
        });
        let lines: Vec<_> = lines.collect();
        self.output.many_lines(lines).await.map(drop)
    }

    async fn end(self) -> Result<(), Failure> {
        let lines = match (self.last, self.output.json) {
            (None, true) => vec!["[]".into()],
            (None, false) => Vec::new(),
            (Some(line), true) => vec![line, "]".into()],
            (Some(line), false) => vec![line],
        };
        self.output.many_lines(lines).await.map(drop)
    }
}
