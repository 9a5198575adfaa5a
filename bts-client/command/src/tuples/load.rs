//! `bts load`: bulk-loads the tuples of a file. A first pass checks all tuples, and a second pass
//! writes them, so that a file with a tuple on each line needs only a batch in memory.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::Path;

use bts_client::text::{json, parse_tuple};
use bts_client::{Mode, Space, Tuple};
use bts_link::text;
use indicatif::{ProgressBar, ProgressStyle};

use crate::exit::{Exit, Failure, after_writes};
use crate::input::{self, Lines};
use crate::output::Output;

/// A batch ends with this many tuples, or once it has this many bytes.
const BATCH: usize = 1024;
const BATCH_BYTES: usize = 16 << 20;
/// The syntax is told from this many bytes at the start.
const HEAD_BYTES: u64 = 4096;

type Tuples<'a> = Box<dyn Iterator<Item = Result<Tuple, String>> + Send + 'a>;

enum Source {
    /// A tuple on each line, in either syntax.
    Lines(File),
    /// The lines of a pipe, which can be read only once. A copy on the disk would expose the tuples
    /// of a sealed space.
    Piped(Vec<u8>),
    /// A JSON list of lists.
    List(Vec<u8>),
}

pub(crate) async fn run<M: Mode>(
    space: &Space<M>,
    file: &Path,
    output: &Output,
) -> Result<Exit, Failure> {
    let limit = space.size_limit();
    let invalid = |error| Failure::new(Exit::Usage, format!("{}: {error}", file.display()));
    let source = Source::open(file, limit).map_err(|error| Failure::cannot("read", file, error))?;
    let count = |count, tuple: Result<_, _>| tuple.map(|_| count + 1);
    let total = source.tuples(limit).try_fold(0, count).map_err(invalid)?;
    let mut loaded = 0;
    let tuples = source.tuples(limit).map(|tuple| tuple.map_err(invalid));
    let written = write(space, tuples, total, &mut loaded).await;
    written.map_err(|failure| {
        let message = format!(
            "{}\n{loaded} of {total} tuples were loaded, and perhaps some more",
            failure.message
        );
        Failure::new(failure.exit, message)
    })?;
    output.line(&if output.json {
        format!("{{\"loaded\":{loaded}}}")
    } else {
        format!("{loaded} tuples loaded")
    })?;
    Ok(Exit::Done)
}

/// Parses a tuple on each line, in either syntax.
pub(super) fn parse_lines<'a>(input: impl Read + Send + 'a, size_limit: u64) -> Tuples<'a> {
    let mut lines = Lines::new(input, false, size_limit);
    Box::new(std::iter::from_fn(move || {
        let mut filled = std::iter::from_fn(|| lines.next_line().transpose());
        let line = filled.find(|line| !line.as_ref().is_ok_and(Vec::is_empty))?;
        Some(line.map_err(|error| error.to_string()).and_then(|line| {
            let tuple = parse_tuple(&String::from_utf8_lossy(&line));
            tuple.map_err(|error| format!("line {}: {error}", lines.number))
        }))
    }))
}

impl Source {
    fn open(path: &Path, size_limit: u64) -> io::Result<Self> {
        let mut input = input::open(path)?;
        let mut head = Vec::new();
        (&mut input).take(HEAD_BYTES).read_to_end(&mut head)?;
        let all = head.chain(input);
        // A tuple cannot contain a list.
        let text = String::from_utf8_lossy(&head);
        let in_list = text
            .trim_start_matches('\u{feff}')
            .trim_start()
            .strip_prefix('[');
        if in_list.is_some_and(|rest| rest.trim_start().starts_with(['[', ']'])) {
            return text::read_at_most(all, size_limit).map(Self::List);
        }
        if path != Path::new("-") && path.is_file() {
            return File::open(path).map(Self::Lines);
        }
        text::read_at_most(all, size_limit).map(Self::Piped)
    }

    fn tuples(&self, size_limit: u64) -> Tuples<'_> {
        let tuples: Result<Tuples<'_>, String> = match self {
            Self::Lines(file) => match (&*file).rewind() {
                Ok(()) => Ok(parse_lines(file, size_limit)),
                Err(error) => Err(error.to_string()),
            },
            Self::Piped(bytes) => Ok(parse_lines(&bytes[..], size_limit)),
            Self::List(bytes) => match text::decode(bytes) {
                Ok(text) => Ok(Box::new(
                    json::tuples(text).map(|it| it.map_err(|error| error.to_string())),
                )),
                Err(error) => Err(error.to_string()),
            },
        };
        tuples.unwrap_or_else(|error| Box::new(std::iter::once(Err(error))))
    }
}

async fn write<M: Mode>(
    space: &Space<M>,
    mut tuples: impl Iterator<Item = Result<Tuple, Failure>>,
    total: u64,
    loaded: &mut usize,
) -> Result<(), Failure> {
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len} tuples, {per_sec}, {eta} left");
    let bar =
        ProgressBar::new(total).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    loop {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < BATCH
            && bytes < BATCH_BYTES
            && let Some(tuple) = tuples.next().transpose()?
        {
            bytes += bts_core::codec::encoded_len(&tuple);
            batch.push(tuple);
        }
        if batch.is_empty() {
            bar.finish_and_clear();
            return Ok(());
        }
        let written = space.out_tuples(batch).await;
        *loaded += written.map_err(|error| after_writes(*loaded, error))?.len();
        bar.set_position(*loaded as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Vec<Tuple>, String> {
        let file = tempfile::NamedTempFile::new().expect("disk space");
        std::fs::write(&file, text).expect("disk space");
        let source = Source::open(file.path(), 100).expect("it is there");
        source.tuples(100).collect()
    }

    #[test]
    fn load_reads_json_and_lines() {
        let json = parse("\n[[\"a\", 1],\n [\"b\", 2]]\n");
        let lines = parse("(\"a\", 1)\n\n(\"b\", 2)\n");
        assert_eq!(json, lines);
        assert_eq!(json, parse("\u{feff}[\"a\",1]\r\n\r\n[\"b\",2]"));
        assert_eq!(json.map(|tuples| tuples.len()), Ok(2));
        assert_eq!(parse("\n"), Ok(Vec::new()));
        let error = parse("(1)\n\n(b)\n").expect_err("b has no quotes");
        assert!(
            error.starts_with("line 3: column 2: b is not a value"),
            "{error}"
        );
    }
}
