//! Spawns further `bts` processes, even if `bts` is embedded in another program.

use std::ffi::OsString;
use std::process::Command;
use std::sync::OnceLock;

static COMMAND: OnceLock<Vec<OsString>> = OnceLock::new();

/// Sets the words that start `bts`, such as `python SCRIPT`. Only the first call has an effect.
pub fn set_command(words: Vec<OsString>) {
    COMMAND.get_or_init(|| words);
}

/// Returns a command that starts `bts` with these arguments.
pub(crate) fn command(arguments: &[&str]) -> Command {
    let this = || std::env::current_exe().map_or("bts".into(), OsString::from);
    let bts = COMMAND.get_or_init(|| vec![this()]);
    let mut command = Command::new(&bts[0]);
    command.args(&bts[1..]).args(arguments);
    // Each child has its own process group, so that Ctrl-C reaches only this process, which stops
    // the children in order.
    #[cfg(unix)]
    std::os::unix::process::CommandExt::process_group(&mut command, 0);
    command
}

/// Returns the command for a replica that exits with this process.
pub(crate) fn replica() -> Command {
    command(&["replica", "--end-with-stdin"])
}
