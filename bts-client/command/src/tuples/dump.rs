//! `bts dump`: prints all tuples of a space, or all that match. `bts load` can read the output.

use bts_client::template::Pattern;
use bts_client::{Error, Mode, Space, Template, Tuple};
use bts_core::limits::FIELDS_MAX;
use futures_util::{StreamExt, stream};

use crate::exit::{Exit, Failure};
use crate::output::Output;

/// Maximum number of concurrent listings.
const CONCURRENT: usize = 8;
/// Every dump says this, because a client cannot see all that its dump lacks.
const OMITTED: &str = "a dump has only the fields of the tuples that this client may read. It omits keys, counters, logs, locks, \
    authors, access lists and TTLs, and its tasks cannot be loaded again. `bts backup` saves everything";

pub(crate) async fn run<M: Mode>(
    space: &Space<M>,
    template: Option<&Template>,
    output: &Output,
) -> Result<Exit, Failure> {
    // A template matches tuples of one length only, so there is one listing for each length.
    let all = (0..=FIELDS_MAX).map(|length| Template::new(vec![Pattern::Any; length]));
    let templates: Vec<_> =
        template.map_or_else(|| all.collect(), |template| vec![template.clone()]);
    let mut listed = stream::iter(templates)
        .flat_map_unordered(CONCURRENT, |template| space.rd_all_stream(template));
    let mut list = List { output, last: None };
    let (mut tuples, mut exit) = (Vec::new(), Exit::Done);
    while let Some(found) = listed.next().await {
        match found {
            // Prints large tuples immediately, because keeping them for sorting could fill the
            // memory.
            Ok(tuple) if tuple.check().is_err() => list.add(&tuple)?,
            Ok(tuple) => tuples.push(tuple),
            // One malicious writer must not prevent the dump of the other tuples.
            Err(error @ Error::Unreadable { .. }) => {
                output.message(&error.to_string());
                exit = Exit::Failed;
            }
            // Sealed tuples cannot have as many fields as plain ones, so the longest templates are
            // invalid in a sealed space.
            Err(Error::Malformed(_)) if template.is_none() => {}
            Err(error) => return Err(error.into()),
        }
    }
    tuples.sort_unstable();
    tuples.iter().try_for_each(|tuple| list.add(tuple))?;
    list.end()?;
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
    fn add(&mut self, tuple: &Tuple) -> Result<(), Failure> {
        match (self.last.replace(self.output.show(tuple)), self.output.json) {
            (None, true) => self.output.line("["),
            (None, false) => Ok(()),
            (Some(line), true) => self.output.line(&(line + ",")),
            (Some(line), false) => self.output.line(&line),
        }
    }

    fn end(self) -> Result<(), Failure> {
        match (self.last, self.output.json) {
            (None, true) => self.output.line("[]"),
            (None, false) => Ok(()),
            (Some(line), true) => self.output.lines([&line, "]"]),
            (Some(line), false) => self.output.line(&line),
        }
    }
}
