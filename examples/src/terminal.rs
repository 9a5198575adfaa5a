//! Runs an example in another process, as a user does in a terminal: reads its output, presses Ctrl-C, or kills it.

use std::path::{self, Path};
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::Result;
use crate::workers::SETTINGS;

/// Maximum time to wait for a line of output.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A process whose output this process reads. It is killed when this is dropped.
#[derive(Debug)]
pub struct Terminal {
    arguments: String,
    child: Child,
    lines: mpsc::UnboundedReceiver<String>,
    /// A [worker](crate::workers) ends when its standard input closes.
    _stdin: Option<ChildStdin>,
}

impl Terminal {
    /// Starts a program in a folder, as a [worker](crate::workers) with these client settings. Spaces separate the
    /// arguments.
    pub fn start(program: &Path, folder: &Path, settings: &Path, arguments: &str) -> Result<Self> {
        let mut child = Command::new(program)
            .args(arguments.split(' '))
            .current_dir(folder)
            .env(SETTINGS, path::absolute(settings)?)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let mut output = BufReader::new(child.stdout.take().ok_or("no pipe")?).lines();
        let (sender, lines) = mpsc::unbounded_channel();
        // Reads all the time, because a full pipe would block the process.
        tokio::spawn(async move {
            while let Ok(Some(line)) = output.next_line().await
                && sender.send(line).is_ok()
            {}
        });
        Ok(Self {
            arguments: arguments.to_owned(),
            _stdin: child.stdin.take(),
            child,
            lines,
        })
    }

    /// Returns the next line that contains this text, and skips the lines before it.
    pub async fn wait_for(&mut self, text: &str) -> Result<String> {
        let search = async {
            while let Some(line) = self.lines.recv().await {
                if line.contains(text) {
                    return Some(line);
                }
            }
            None
        };
        let found = timeout(TIMEOUT, search).await.ok().flatten();
        Ok(found.ok_or_else(|| format!("`{}` did not print {text:?}", self.arguments))?)
    }

    /// Waits until the process ends, and returns its remaining lines. Fails unless the exit code is 0.
    pub async fn finish(mut self) -> Result<Vec<String>> {
        let mut rest = Vec::new();
        let silent = |_| format!("`{}` printed nothing for {TIMEOUT:?}", self.arguments);
        while let Some(line) = timeout(TIMEOUT, self.lines.recv()).await.map_err(silent)? {
            rest.push(line);
        }
        match self.child.wait().await? {
            status if status.success() => Ok(rest),
            status => Err(format!("`{}` failed with {status}", self.arguments).into()),
        }
    }

    /// Presses Ctrl-C, and continues like [`finish`](Self::finish).
    pub async fn interrupt(self) -> Result<Vec<String>> {
        let id = self.child.id().ok_or("the process has ended")?.to_string();
        Command::new("kill").args(["-INT", &id]).status().await?;
        self.finish().await
    }

    /// Kills the process, as `kill -9` does.
    pub async fn kill(mut self) -> Result {
        Ok(self.child.kill().await?)
    }
}
