//! Starts further processes of the command `bts`, also if the command is part of another program.

use std::ffi::OsString;
use std::io;
use std::sync::OnceLock;

static COMMAND: OnceLock<Vec<OsString>> = OnceLock::new();

/// Sets the command line that starts `bts`, such as `python -m bts`. Only the first call has an effect.
pub fn set_command(program: OsString, arguments: &[&str]) {
    let arguments = arguments.iter().map(OsString::from);
    COMMAND.get_or_init(|| [program].into_iter().chain(arguments).collect());
}

/// Returns the command line that starts `bts`. It is never empty.
pub fn command() -> io::Result<Vec<OsString>> {
    match COMMAND.get() {
        Some(command) => Ok(command.clone()),
        None => Ok(vec![std::env::current_exe()?.into()]),
    }
}
