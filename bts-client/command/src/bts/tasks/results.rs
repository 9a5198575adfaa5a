//! `bts tasks results`: prints results as JSON, and shows a count on the terminal.

use std::pin::pin;

use bts_client::Field;
use bts_client::tasks::Finished;
use bts_client::text::{escape, escape_json};

use super::Queue;
use super::spinner::spinner;
use crate::exit::{Exit, Failure};
use crate::interrupted;
use crate::output::Output;
use crate::pipe;
use crate::value::{json, json_object};

pub(super) async fn run(
    queue: &Queue,
    count: Option<u64>,
    output: &Output,
) -> Result<Exit, Failure> {
    let mut results = queue.results();
    let mut printed = 0;
    let bar = spinner();
    let mut interrupted = pin!(interrupted());
    let exit = loop {
        bar.set_message(progress(queue.name(), printed, count));
        if count == Some(printed) {
            break Exit::Done;
        }
        let finished = tokio::select! {
            finished = results.next() => finished,
            () = pipe::closed() => break Exit::Done,
            () = &mut interrupted => break Exit::Interrupted,
        };
        let Some(finished) = finished else {
            return Ok(Exit::Done);
        };
        let line = line(&finished?);
        // The spinner and the results may go to the same terminal.
        let undelivered = match bar.suspend(|| output.try_line(&line)) {
            Ok(true) => tokio::select! {
                biased;
                is_read = pipe::drain() => (!is_read).then_some(Ok(Exit::Done)),
                () = &mut interrupted => Some(Ok(Exit::Interrupted)),
            },
            Ok(false) => Some(Ok(Exit::Done)),
            Err(failure) => Some(Err(failure)),
        };
        if let Some(exit) = undelivered {
            results.abandon().await?;
            return exit;
        }
        printed += 1;
    };
    results.finish().await?;
    Ok(exit)
}

fn progress(queue: &str, printed: u64, count: Option<u64>) -> String {
    let of = count.map_or_else(String::new, |count| format!(" of {count}"));
    format!("{}: {printed}{of} results", escape(queue))
}

fn line(finished: &Finished<Field, Field>) -> String {
    let outcome = match &finished.result {
        Ok(result) => ("result", json(result)),
        Err(failed) => ("error", json(&failed.to_string().into())),
    };
    let id = ("id", json(&finished.id.as_str().into()));
    escape_json(&json_object(&[id, ("task", json(&finished.task)), outcome]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_progress_names_the_total_if_it_is_known() {
        assert_eq!(progress("numbers", 0, None), "numbers: 0 results");
        let of_all = progress("numbers", 17, Some(1000));
        assert_eq!(of_all, "numbers: 17 of 1000 results");
    }
}
