//! `bts tasks push`: adds a task for each non-empty line, and prints the task's id.

use std::io::{BufRead, IsTerminal, stdin};

use bts_client::Field;
use bts_client::tasks::TaskError;
use tokio::sync::mpsc;

use super::{PushOptions, Queue};
use crate::exit::{Exit, Failure};
use crate::output::Output;

/// Maximum number of lines in a batch, and of lines that wait for the next batch.
const LINES: usize = 1000;

pub(super) async fn run(
    queue: &Queue,
    push: &PushOptions,
    output: &Output,
) -> Result<Exit, Failure> {
    if stdin().is_terminal() {
        output.message("type a task on each line; Ctrl-D ends the input");
    }
    let mut lines = lines();
    let mut read = Vec::new();
    let mut pushed = 0;
    while lines.recv_many(&mut read, LINES).await > 0 {
        let tasks: Vec<Field> = read.drain(..).collect::<Result<_, _>>()?;
        let options = bts_client::tasks::Push::default()
            .priority(push.priority.into())
            .after(push.after.clone());
        let ids = queue.push_all_with(tasks, options).await.map_err(|error| {
            let added = match error {
                TaskError::InvalidId { .. } => return error.into(),
                TaskError::Closed { .. } => format!("{pushed} tasks were added before that"),
                _ => format!("{pushed} tasks were added before that, and perhaps some more"),
            };
            let failure = Failure::from(error);
            Failure::new(failure.exit, format!("{}\n{added}", failure.message))
        })?;
        pushed += ids.len();
        let lines = ids.into_iter().map(|id| match output.json {
            true => format!(r#"{{"id":"{id}"}}"#),
            false => id,
        });
        output.lines(lines)?;
    }
    Ok(Exit::Done)
}

/// Reads lines on a separate thread, because reading blocks. Skips empty lines.
fn lines() -> mpsc::Receiver<Result<Field, Failure>> {
    let (sender, receiver) = mpsc::channel(LINES);
    std::thread::spawn(move || {
        let lines = stdin().lock().split(b'\n');
        let lines = lines.map(|line| match line {
            Ok(line) => Ok(field(line)),
            Err(error) => {
                let message = format!("cannot read the standard input: {error}");
                Err(Failure::new(Exit::Usage, message))
            }
        });
        for line in lines.filter(|line| !matches!(line, Ok(Field::Text(text)) if text.is_empty())) {
            if sender.blocking_send(line).is_err() {
                break;
            }
        }
    });
    receiver
}

/// Converts a line or the output of a program to a field. All bytes stay.
pub(super) fn field(bytes: Vec<u8>) -> Field {
    match String::from_utf8(bytes) {
        Ok(text) => Field::Text(text),
        Err(error) => Field::Bytes(error.into_bytes()),
    }
}
