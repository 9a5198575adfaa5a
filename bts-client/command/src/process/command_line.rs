//! The command line of a worker's program: its placeholders, its input and its environment.

use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use bts_client::tasks::TextTemplate;
use bts_client::{Client, Field, Outcome};
use tokio::process::Command;

use crate::exit::{Exit, Failure};
use crate::value;

/// The variable that names the space of a `bts` without `--space`.
pub(crate) const SPACE_VARIABLE: &str = "BTS_SPACE";
const SHELLS: [&str; 11] = [
    "sh", "ash", "bash", "csh", "dash", "fish", "ksh", "mksh", "rbash", "tcsh", "zsh",
];
const SOURCE_EXTENSIONS: [&str; 16] = [
    "awk", "bash", "jar", "jl", "js", "lua", "m", "mjs", "php", "pl", "py", "R", "r", "rb", "sh",
    "ts",
];

#[derive(Clone)]
pub(crate) struct CommandLine {
    pub(crate) name: OsString,
    pub(crate) arguments: Vec<OsString>,
    templates: Vec<TextTemplate>,
    settings: Option<PathBuf>,
    space: String,
}

impl CommandLine {
    /// Fails if an input would become shell code. `words` must not be empty.
    pub(crate) fn new(words: &[OsString], client: &Client, space: &str) -> Result<Self, Failure> {
        if shell_scripts(words).any(|script| !template_of(script).is_fixed()) {
            let why = "a placeholder inside the script of a shell would run each input as code\n\
                pass it as an argument instead: sh -c 'cat \"$1\" | wc -l' sh {}";
            return Err(Failure::new(Exit::Usage, why));
        }
        if let Some(found) = words
            .iter()
            .find_map(|word| foreign_placeholder(word.to_str()?))
        {
            let why = format!(
                "GNU parallel's placeholder {found} is not supported: use {{}}, {{.}}, {{/}}, {{//}} or {{/.}}, \
                 or a variable such as BTS_TASK_SLOT. Move a literal {found} into a script file"
            );
            return Err(Failure::new(Exit::Usage, why));
        }
        Ok(Self {
            name: words[0].clone(),
            arguments: words[1..].to_vec(),
            templates: words[1..].iter().map(|word| template_of(word)).collect(),
            settings: client.config().file().map(Path::to_owned),
            space: space.into(),
        })
    }

    /// Returns whether the program gets its input on stdin, because there is no placeholder.
    fn reads_input(&self) -> bool {
        self.templates.iter().all(TextTemplate::is_fixed)
    }

    /// Returns the bytes that the program receives for an input. A line that goes to stdin gets a
    /// line feed.
    pub(crate) fn bytes_for<E>(
        &self,
        input: &Field,
        is_line: impl FnOnce() -> Result<bool, E>,
    ) -> Result<Vec<u8>, E> {
        let end = if self.reads_input() && is_line()? {
            "\n"
        } else {
            ""
        };
        Ok(match input {
            Field::Text(text) => [text, end].concat().into_bytes(),
            Field::Bytes(bytes) => [bytes, end.as_bytes()].concat(),
            other => (value::json(other) + end).into_bytes(),
        })
    }

    /// Adds the arguments for an input to a command, and chooses its stdin.
    pub(crate) fn fill(&self, command: &mut Command, input: &[u8]) -> io::Result<()> {
        for template in &self.templates {
            command.arg(argument_of(template.fill(input))?);
        }
        command.stdin(if self.reads_input() {
            Stdio::piped()
        } else {
            Stdio::null()
        });
        Ok(())
    }

    /// Makes each `bts` that the program runs use this client's settings and space by default.
    pub(crate) fn pass_settings(&self, command: &mut Command) {
        command.env(SPACE_VARIABLE, &self.space);
        command.envs(self.settings.iter().map(|path| ("BTS_CONFIG", path)));
    }

    /// Returns the outcome of an attempt whose program has not started.
    pub(crate) fn not_started<R>(&self, error: &io::Error) -> Outcome<R> {
        let message = format!("cannot start {}: {error}", self.name.display());
        match error.kind() {
            // No worker could pass this input as an argument.
            ErrorKind::InvalidInput | ErrorKind::ArgumentListTooLong => Outcome::Failed(message),
            _ => Outcome::Declined(message),
        }
    }
}

fn template_of(word: &OsStr) -> TextTemplate {
    TextTemplate::parse(word.as_encoded_bytes())
}

/// Returns a placeholder that only GNU parallel has. Ignores the `${1}` of a shell, and a repetition
/// in a regular expression, such as `a{2}`.
fn foreign_placeholder(word: &str) -> Option<&str> {
    let starts = word.match_indices('{').map(|(start, _)| start);
    let mut braces = starts.filter(|start| !word[..*start].ends_with('$'));
    braces.find_map(|start| {
        let found = &word[start..=start + word[start..].find('}')?];
        let inner = &found[1..found.len() - 1];
        let suffix = inner.trim_start_matches(|c: char| c.is_ascii_digit() || c == '-');
        let has_position = suffix.len() < inner.len();
        let is_foreign = match suffix {
            "#" | "%" => true,
            "." | "/" | "//" | "/." => has_position,
            "" => inner == "1" || (has_position && found == word),
            _ => suffix.starts_with('=') && suffix.ends_with('='),
        };
        is_foreign.then_some(found)
    })
}

/// Returns the scripts that a command line passes to shells with `-c`. A shell may follow another
/// program, such as `timeout` or `env`.
fn shell_scripts(words: &[OsString]) -> impl Iterator<Item = &OsStr> {
    let is_shell = |word: &OsString| {
        let name = Path::new(word).file_name();
        SHELLS.iter().any(|shell| name == Some(shell.as_ref()))
    };
    let shells = (0..words.len()).filter(move |index| is_shell(&words[*index]));
    shells.filter_map(|index| script_among(&words[index + 1..]))
}

/// Returns the programs and source files that the scripts of `sh -c` name. Their other files are often
/// flags, locks or logs, which change during a run.
pub(crate) fn code_in_scripts(words: &[OsString]) -> impl Iterator<Item = OsString> {
    let split = |script: &OsStr| {
        let operators = [';', '|', '&', '(', ')', '<', '>', '`'];
        shlex::split(&script.to_str()?.replace(operators, " "))
    };
    let is_code = |word: &String| {
        let extension = Path::new(word).extension().and_then(OsStr::to_str);
        extension.is_some_and(|extension| SOURCE_EXTENSIONS.contains(&extension))
            || (word.contains('/') && super::executable::find(word.as_ref()).is_ok())
    };
    let words = shell_scripts(words).filter_map(split).flatten();
    words.filter(is_code).map(OsString::from)
}

/// Returns the first operand of a shell, if an option before it is `-c`.
fn script_among(arguments: &[OsString]) -> Option<&OsStr> {
    let (mut arguments, mut has_script) = (arguments.iter(), false);
    loop {
        let argument = arguments.next()?;
        let values = match argument.as_encoded_bytes() {
            b"--" | b"-" => return arguments.next().filter(|_| has_script).map(|it| &**it),
            b"--command" => return arguments.next().map(|script| &**script),
            option if option.starts_with(b"--command=") => return Some(argument),
            b"--rcfile" | b"--init-file" => 1,
            [b'-', b'-', ..] => 0,
            [b'-' | b'+', letters @ ..] => {
                has_script |= letters.contains(&b'c');
                letters
                    .iter()
                    .filter(|letter| b"oO".contains(letter))
                    .count()
            }
            _ => return has_script.then_some(argument),
        };
        arguments.by_ref().take(values).for_each(drop);
    }
}

fn argument_of(bytes: Vec<u8>) -> io::Result<OsString> {
    #[cfg(unix)]
    let argument = Some(std::os::unix::ffi::OsStringExt::from_vec(bytes));
    #[cfg(not(unix))]
    let argument = String::from_utf8(bytes).ok().map(OsString::from);
    let is_valid = |argument: &OsString| !argument.as_encoded_bytes().contains(&0);
    let why = "the input cannot be an argument, for example because it contains a NUL byte";
    (argument.filter(is_valid)).ok_or_else(|| io::Error::new(ErrorKind::InvalidInput, why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_of_gnu_parallel_are_found() {
        for word in [
            "{#}",
            "out/{%}.txt",
            "{1}.bam",
            "{2}",
            "a{2/.}",
            "{= s/a/b/ =}",
        ] {
            assert!(foreign_placeholder(word).is_some(), "{word}");
        }
        for word in [
            "{}",
            "{/.}",
            "echo ${1} ${#}",
            "[0-9]{3}",
            "{print $1}",
            "{",
            "{\"a\":1}",
        ] {
            assert_eq!(foreign_placeholder(word), None);
        }
    }

    #[test]
    fn scripts_of_shells_are_found() {
        for (line, scripts) in [
            ("sh -c A B", "A"),
            ("/bin/bash -euo pipefail -c A B", "A"),
            ("timeout 5 bash --norc -ec -x -- A B", "A"),
            ("env X=1 busybox sh +o vi -c A sh B", "A"),
            ("fish --command A", "A"),
            ("sh script -c A", ""),
            ("gcc -c A", ""),
            ("sh -c", ""),
        ] {
            let words: Vec<_> = line.split(' ').map(OsString::from).collect();
            let found: OsString = shell_scripts(&words).collect();
            assert_eq!(found, scripts, "{line}");
        }
    }
}
