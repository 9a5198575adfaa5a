//! `bts tasks logs`: prints the log of a task.

use std::io::{IsTerminal, stdout};

use bts_client::tasks::{Handle, LogPart};
use bts_client::{Client, Field, PublicKey};
use serde_json::json;

use crate::authors;
use crate::exit::{Exit, Failure};
use crate::output::pipe;
use crate::output::{Output, for_terminal};
use crate::process::pipes::with_line_feeds;

/// A terminal gets whole lines, or this many bytes.
const LINE_BYTES_MAX: usize = 4096;

struct Printer<'a> {
    client: &'a Client,
    output: &'a Output,
    is_checked: bool,
    /// The worker and the attempt of the latest part.
    latest: Option<(PublicKey, u32)>,
    /// The beginning of a line that is not printed yet.
    unprinted: Vec<u8>,
    is_within_line: bool,
}

pub(super) async fn run(
    client: &Client,
    task: &Handle<Field>,
    follow: bool,
    output: &Output,
) -> Result<Exit, Failure> {
    let info = task.info().await?;
    let mut parts = task.logs(follow).await?;
    let mut printer = Printer {
        client,
        output,
        is_checked: info.verdict.is_some(),
        latest: None,
        unprinted: Vec::new(),
        is_within_line: false,
    };
    loop {
        let next = tokio::select! {
            biased;
            next = parts.next() => next.transpose()?,
            () = pipe::closed() => return Ok(Exit::Done),
        };
        let Some(part) = next else { break };
        printer.print(&part)?;
    }
    printer.flush(printer.unprinted.len())?;
    if printer.latest.is_none() {
        output.message(&format!("task {} has logged nothing", task.id()));
    }
    Ok(Exit::Done)
}

impl Printer<'_> {
    fn print(&mut self, part: &LogPart) -> Result<(), Failure> {
        let worker = authors::short_name(self.client, part.worker);
        let earlier = self.latest.replace((part.worker, part.attempt));
        if self.output.json {
            let text = String::from_utf8_lossy(&part.bytes);
            let line = json!({ "worker": worker, "attempt": part.attempt, "omitted": part.omitted, "text": text });
            return self.output.line(&line.to_string());
        }
        let is_new = earlier != self.latest || part.offset == part.omitted;
        if is_new && (earlier.is_some() || self.is_checked || part.attempt > 1) {
            self.mark(&format!("{worker}, attempt {}", part.attempt))?;
        }
        if part.omitted > 0 {
            self.mark(&format!("... {} bytes omitted ...", part.omitted))?;
        }
        self.unprinted.extend(&part.bytes);
        let lines = self
            .unprinted
            .iter()
            .rposition(|byte| matches!(byte, b'\n' | b'\r'));
        if stdout().is_terminal() && self.unprinted.len() < LINE_BYTES_MAX {
            self.flush(lines.map_or(0, |index| index + 1))
        } else {
            self.flush(self.unprinted.len())
        }
    }

    /// Prints a marker line in brackets, which is not part of the log.
    fn mark(&mut self, text: &str) -> Result<(), Failure> {
        self.flush(self.unprinted.len())?;
        if std::mem::take(&mut self.is_within_line) {
            self.output.line("")?;
        }
        self.output.line(&format!("[{text}]"))
    }

    fn flush(&mut self, length: usize) -> Result<(), Failure> {
        let mut bytes: Vec<_> = self.unprinted.drain(..length).collect();
        if stdout().is_terminal() {
            bytes = for_terminal(&with_line_feeds(&bytes)).into_bytes();
        }
        self.is_within_line = bytes
            .last()
            .map_or(self.is_within_line, |byte| *byte != b'\n');
        self.output.write(&bytes).map(drop)
    }
}
