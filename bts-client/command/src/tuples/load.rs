//! `bts load`: bulk-loads the tuples of a file.

use std::path::Path;

use bts_client::text::{parse_tuple, parse_tuples};
use bts_client::{Mode, Space, Tuple};
use bts_link::text::{self, TextError};
use indicatif::{ProgressBar, ProgressStyle};

use crate::exit::{Exit, Failure, after_writes};
use crate::input::read;
use crate::output::Output;

/// Number of tuples between two updates of the progress bar.
const BATCH: usize = 1024;

pub(crate) async fn run<M: Mode>(
    space: &Space<M>,
    file: &Path,
    output: &Output,
) -> Result<Exit, Failure> {
    let tuples = parse(&read(file)?)
        .map_err(|error| Failure::new(Exit::Usage, format!("{}: {error}", file.display())))?;
    let total = tuples.len();
    let mut loaded = 0;
    let written = write(space, tuples, &mut loaded).await;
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

/// Parses a JSON list of lists, or a tuple on each line, in either syntax.
pub(super) fn parse(bytes: &[u8]) -> Result<Vec<Tuple>, String> {
    let text = text::decode(bytes).map_err(|error| error.to_string())?;
    // A tuple cannot contain a list.
    let in_list = text.trim_start().strip_prefix('[');
    if in_list.is_some_and(|rest| rest.trim_start().starts_with(['[', ']'])) {
        return parse_tuples(text).map_err(|error| error.to_string());
    }
    let tuple = |line: Result<_, TextError>| {
        let (number, line) = line.map_err(|error| error.to_string())?;
        parse_tuple(line).map_err(|error| format!("line {number}: {error}"))
    };
    text::lines(bytes).map(tuple).collect()
}

async fn write<M: Mode>(
    space: &Space<M>,
    tuples: Vec<Tuple>,
    loaded: &mut usize,
) -> Result<(), Failure> {
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len} tuples, {per_sec}, {eta} left");
    let bar = ProgressBar::new(tuples.len() as u64)
        .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    for batch in tuples.chunks(BATCH) {
        let written = space.out_all(batch).await;
        *loaded += written.map_err(|error| after_writes(*loaded, error))?.len();
        bar.set_position(*loaded as u64);
    }
    bar.finish_and_clear();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_reads_json_and_lines() {
        let parse = |text: &str| parse(text.as_bytes());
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
