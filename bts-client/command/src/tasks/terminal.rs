//! Formats tasks for people, and shows progress on the terminal.

use std::time::Duration;

use bts_client::Field;
use bts_client::tasks::Failed;
use bts_client::text::escape;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use crate::value::{self, without_middle};

/// Maximum length of a task, and of a line of its error, in a table or a message. In characters.
const TASK_WIDTH: usize = 100;
const LINE_WIDTH: usize = 200;

/// The message about a failed task has this many lines of its output.
const OUTPUT_LINES: usize = 10;

/// Creates a progress bar that disappears when it is dropped. Nothing is shown unless stderr is a
/// terminal.
pub(crate) fn progress_bar(title: &str, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("our templates are valid");
    let bar = ProgressBar::new(1)
        .with_style(style)
        .with_prefix(escape(title))
        .with_finish(ProgressFinish::AndClear);
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}

/// Formats the input of a task on one line.
pub(super) fn task(input: &Field) -> String {
    without_middle(&value::show(input), TASK_WIDTH)
}

/// Returns the last line of an error or a log, which usually names the cause. Keeps an exit status
/// in the first line.
pub(crate) fn last_line(text: &str) -> String {
    let mut lines = text.trim().lines();
    let last = lines.next_back().unwrap_or_default().trim();
    let is_status = |line: &&str| line.starts_with("exit code ") || line.starts_with("killed by ");
    let status = lines.next().filter(is_status).unwrap_or_default();
    without_middle(format!("{status} {last}").trim(), LINE_WIDTH)
}

/// Returns a task's error and the tail of its partial output. All lines but the first are indented.
pub(super) fn failure(failed: &Failed) -> String {
    let error = indented(&failed.to_string(), 4);
    let output = match failed.output.as_deref() {
        _ if failed.reason.is_local() => return error,
        Some(Field::Text(text)) => text.into(),
        Some(Field::Bytes(bytes)) => String::from_utf8_lossy(bytes),
        _ => return error,
    };
    let lines = output.trim_end().lines().rev().take(OUTPUT_LINES);
    let mut lines: Vec<_> = lines.map(|line| without_middle(line, LINE_WIDTH)).collect();
    lines.push("its standard output ends with:".into());
    lines.reverse();
    format!("{error}\n  {}", indented(&lines.join("\n"), 4))
}

/// Indents all lines but the first, so that text from a worker cannot imitate a message from `bts`.
pub(super) fn indented(text: &str, columns: usize) -> String {
    let text = text.trim_end().replace('\t', "    ");
    text.replace('\n', &format!("\n{:columns$}", ""))
}

pub(crate) fn duration(time: Duration) -> String {
    match time.as_secs() {
        0 => format!("{} ms", time.as_millis()),
        1..100 => format!("{:.1} s", time.as_secs_f64()),
        seconds @ 100..6000 => format!("{} min", seconds / 60),
        seconds => format!("{:.1} h", seconds as f64 / 3600.0),
    }
}

/// Formats a number with a noun, such as "1 task" or "2 tasks".
pub(crate) fn counted(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
