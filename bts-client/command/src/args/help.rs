//! The help pages. `bts --help` is a one-screen overview that groups the commands by purpose, which
//! clap cannot do by itself. The page of each command adds an example, and shows only the global
//! options that affect the command.

use clap::{Arg, Command, CommandFactory};

use super::Args;
use super::examples::EXAMPLES;

const OVERVIEW: &str = "\
Get started:
  up                Start a local cluster of four replicas and a web console, to try BTS
  console           Serve a live web dashboard of replicas, tuples and tasks

Tasks, keys and locks:
  tasks             Run a program for many inputs, on any number of hosts
  receipt           Verify the receipt of a checked task offline
  key               Read, write, list and watch named values
  counter           Read and change atomic counters
  log               Write and read append-only logs
  lock              Use locks, semaphores, leader elections and barriers

Tuples:
  out, hold         Write tuples; hold removes its tuple when a program exits
  rd, rdp           Print a matching tuple; rdp does not wait for one
  take, inp         Remove and print a matching tuple; inp does not wait (`in` means take)
  swap, swapp       Replace a matching tuple atomically; swapp does not wait
  work, claim       Replace each matching tuple, or one, with the output of a program
  claims            List and break claims, and retry or discard dead letters
  count, wait-none  Count the matching tuples, or wait until there are none
  watch             Print matching tuples as clients write them
  load, dump        Import or export tuples
  remove, purge     Delete matching tuples, damaged tuples, or all data of this client
  seal              Manage the key that encrypts the tuples of a space end to end

Operations and tools:
  cluster           Inspect, change, back up and restore the cluster
  replica           Run one replica
  certs             Create all files of a cluster at once
  serve             Serve an HTTP/JSON gateway to tuples, keys and tasks
  bench             Benchmark a temporary local cluster, or a running cluster
  completions, man  Generate a shell completion script, or the manual pages
";

const FOOTER: &str = "\
`bts help COMMAND` shows a command's example and options. Global options, such as --config, --space
and --json, may precede or follow the command. See also `bts help exit-codes` and `bts --version`.";

const SYNTAX: &str = r#"Tuples and templates (quote them for the shell):
  ("task", 17, 0.5, true, x"00ff")   string, integer, float, bool, bytes
  ("task", int, _)                   template: int matches any int (also uint float
                                     bool string bytes), and _ matches anything
  ("scans/"*, _)                     template: * matches the rest of a string
  ["task", 17, 0.5]                  the same as JSON; also {"bytes": "00ff"} and,
                                     in templates, {"type": "int"}, {"prefix": "a"}, null"#;

const EXIT_CODES_TOPIC: &str = "exit-codes";
const EXIT_CODES: &str = "\
Exit codes:
  0    success; cluster status: all replicas are ready, and there is no warning
  1    nothing matches (rdp, inp, swapp); the key has no value; there is no leader;
       --if-version does not match;
       wait-none, work --until-empty: there is a dead letter;
       remove, claims, key delete --prefix: some matches are left;
       lock run, lock semaphore with --try: the lock is busy;
       tasks map, wait: a task failed or is disputed;
       tasks cancel, retry, rm: a task is in the wrong state;
       receipt verify: the receipt is rejected;
       cluster status: there is a problem, but a quorum is available;
       cluster repair: another replica is missing data;
       cluster backup --verify: a referenced file is missing;
       cluster evidence: none was found, or the file proves nothing
  2    invalid arguments, settings or file; there is no such task
  3    timeout; if a limit was reached, the message names the limit
  4    refused: by the policy, by a permanent or held key, by a sealed space, or because of the
       certificate, the cluster file or too many connected sessions
  5    no quorum: too few replicas respond
  6    any other failure
  130  interrupted; a tuple that was being taken is put back or saved;
       work and tasks work exit with 0 after Ctrl-C or SIGTERM
  141  tasks map, wait: the reader closed the pipe before the last result

claim, hold, key hold, lock run, lock semaphore and lock elect return their program's exit code,
or 6 if the claim or the lease is lost.";

/// For each global option, the commands that it affects. A name includes its subcommands.
const SCOPES: [(&str, Scope); 8] = [
    (
        "config",
        Scope::Except("up, receipt, cluster join, cluster found, certs, completions, man"),
    ),
    (
        "space",
        Scope::Only(
            "out, rd, rdp, take, inp, swap, swapp, work, claim, claims, hold, count, wait-none, watch, load, \
             dump, remove, purge, seal, tasks, key, counter, log, lock, receipt verify, cluster change, \
             bench",
        ),
    ),
    (
        "timeout",
        Scope::Except(
            "up, work, tasks work, receipt, cluster found, cluster rescue, cluster restore, \
             cluster migrate, cluster evidence check, replica, certs, completions, man",
        ),
    ),
    (
        "sealed",
        Scope::Only(
            "out, rd, rdp, take, inp, swap, swapp, work, claim, claims, count, wait-none, watch, load, dump, \
             remove, purge, seal replace, seal show",
        ),
    ),
    (
        "raw",
        Scope::Only(
            "out, rd, rdp, take, inp, swap, swapp, work, claim, claims, hold, count, wait-none, watch, load, \
             dump, remove, purge, tasks, key, counter, log, lock elect, lock leader",
        ),
    ),
    (
        "size_limit",
        Scope::Only(
            "rd, rdp, take, inp, swap, swapp, work, claim, claims, watch, dump, purge, tasks, key get, \
             key once, key watch, log read, lock leader, serve",
        ),
    ),
    (
        "json",
        Scope::Except(
            "console, out, hold, wait-none, seal forget, tasks debug, key set, key hold, \
             lock run, lock semaphore, lock elect, cluster show, cluster pending, cluster change, \
             cluster repair, cluster invite, cluster join, cluster found, cluster restore, \
             replica, certs, completions, man",
        ),
    ),
    (
        "verbose",
        Scope::Except(
            "receipt, cluster found, cluster rescue, cluster restore, cluster evidence check, \
             cluster migrate, replica, certs, completions, man",
        ),
    ),
];

/// A command that a program adds to `bts`, such as `worker` in the Python package. That program
/// runs the command itself, and `bts` only lists it.
#[derive(Clone, Copy, Debug)]
pub struct ExternalCommand {
    /// The name on the command line.
    pub name: &'static str,
    /// A summary of at most 80 characters.
    pub about: &'static str,
}

/// A set of commands, with their paths separated by commas.
enum Scope {
    Only(&'static str),
    Except(&'static str),
}

impl Scope {
    fn contains(&self, path: &str) -> bool {
        let (Self::Only(list) | Self::Except(list)) = self;
        let mut rests = list.split(", ").filter_map(|name| path.strip_prefix(name));
        let is_listed = rests.any(|rest| rest.is_empty() || rest.starts_with(' '));
        is_listed == matches!(self, Self::Only(_))
    }
}

/// Returns the definition of the command line, with its help pages.
pub(crate) fn command(external: &[ExternalCommand]) -> Command {
    let root = Args::command();
    let globals: Vec<_> = root.get_arguments().cloned().collect();
    let mut root = root.mut_subcommands(|command| with_pages(command, "", &globals));
    let mut overview = OVERVIEW.to_owned();
    for ExternalCommand { name, about } in external {
        overview += &format!("  {name:18}{about}\n");
        let page = format!("`bts {name} --help` explains this command.");
        root = root.subcommand(topic(name, about, page));
    }
    let exit_codes = topic(EXIT_CODES_TOPIC, "The exit codes of bts", EXIT_CODES.into());
    root.subcommand(exit_codes).help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{overview}\n{FOOTER}"
    ))
}

/// Returns a help topic, which `bts help NAME` prints.
fn topic(name: &'static str, about: &'static str, text: String) -> Command {
    Command::new(name)
        .about(about)
        .after_help(text)
        .help_template("{about}{after-help}")
        .arg_required_else_help(true)
}

/// Completes the pages of a command and of its subcommands. `parent` is the path of its parent.
fn with_pages(mut command: Command, parent: &str, globals: &[Arg]) -> Command {
    let path = format!("{parent} {}", command.get_name());
    let path = path.trim_start();
    if let Some((_, example)) = EXAMPLES.iter().find(|(name, _)| *name == path) {
        let mut text = format!("Example:\n  {}", example.replace('\n', "\n  "));
        if command.get_positionals().any(is_tuple_or_template) {
            text = format!("{text}\n\n{SYNTAX}");
        }
        command = command.after_help(text);
    }
    // A local copy replaces the inherited option. The parser still accepts a hidden option.
    for option in globals {
        let scope = SCOPES.iter().find(|(id, _)| option.get_id() == id);
        let is_relevant = scope.is_none_or(|(_, scope)| scope.contains(path));
        let is_hidden = !is_relevant || command.is_subcommand_required_set();
        command = command.arg(option.clone().hide(is_hidden));
    }
    command.mut_subcommands(|subcommand| with_pages(subcommand, path, globals))
}

fn is_tuple_or_template(argument: &Arg) -> bool {
    matches!(argument.get_id().as_str(), "tuple" | "tuples" | "template")
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;
    use clap::error::ErrorKind;

    use super::*;

    const WORKER: ExternalCommand = ExternalCommand {
        name: "worker",
        about: "Run calls",
    };

    /// Returns all visible commands below `parent`, with their paths.
    fn descendants(parent: &Command) -> Vec<(String, &Command)> {
        let mut all = Vec::new();
        for command in parent.get_subcommands() {
            let name = command.get_name();
            if command.is_hide_set() || name == EXIT_CODES_TOPIC {
                continue;
            }
            all.push((name.to_owned(), command));
            for (path, subcommand) in descendants(command) {
                all.push((format!("{name} {path}"), subcommand));
            }
        }
        all
    }

    fn page(words: &[&str]) -> String {
        let line = [&["bts"], words, &["--help"]].concat();
        let parsed = command(&[WORKER]).try_get_matches_from(line);
        parsed.expect_err("help is an error").to_string()
    }

    #[test]
    fn help_definition_is_consistent() {
        command(&[WORKER]).debug_assert();
    }

    #[test]
    fn help_overview_fits_one_screen() {
        let overview = page(&[]);
        assert!(overview.lines().count() <= 40, "{overview}");
        assert!(overview.lines().all(|line| line.len() <= 100), "{overview}");
    }

    #[test]
    fn help_overview_lists_each_command_once() {
        let overview = page(&[]);
        let rows = overview.lines().filter_map(|line| line.strip_prefix("  "));
        let names = rows.filter_map(|row| row.split("  ").next());
        let mut listed: Vec<_> = names.flat_map(|names| names.split(", ")).collect();
        assert_eq!(listed[0], "up");
        let root = command(&[WORKER]);
        let paths = descendants(&root).into_iter().map(|(path, _)| path);
        let mut accepted: Vec<_> = paths.filter(|path| !path.contains(' ')).collect();
        listed.sort_unstable();
        accepted.sort_unstable();
        assert_eq!(listed, accepted);
    }

    #[test]
    fn help_pages_have_examples_and_explain_arguments() {
        for (path, command) in descendants(&command(&[])) {
            assert!(command.get_about().is_some(), "{path} has no summary");
            for argument in command.get_arguments() {
                let id = argument.get_id();
                assert!(argument.get_help().is_some(), "{path}: {id} has no help");
            }
            let text = command.get_after_help().map(ToString::to_string);
            let has_example = text.is_some_and(|text| text.contains(&format!(" {path}")));
            let is_group = command.is_subcommand_required_set();
            assert!(has_example || is_group, "{path} has no example");
        }
    }

    #[test]
    fn help_examples_parse() {
        for (_, example) in EXAMPLES {
            for line in example.replace("\\\n", "").lines() {
                let words = shlex::split(line).expect("the quotes are closed");
                let is_operator = |word: &String| matches!(&**word, "|" | "&&" | ">" | "...");
                words.split(is_operator).for_each(assert_parses);
            }
        }
    }

    fn assert_parses(words: &[String]) {
        let Some(start) = words.iter().position(|word| word == "bts") else {
            return;
        };
        let words = &words[start..];
        if matches!(&*words[1], "replica" | "certs") {
            return;
        }
        let has_placeholder = words
            .iter()
            .any(|word| word == "CODE" || word == "INVITATION");
        match command(&[]).try_get_matches_from(words) {
            Err(error) if has_placeholder && error.kind() == ErrorKind::ValueValidation => {}
            parsed => assert!(parsed.is_ok(), "{words:?}: {parsed:?}"),
        }
    }

    #[test]
    fn help_scopes_name_existing_commands() {
        let root = command(&[]);
        let all = descendants(&root);
        for (id, Scope::Only(list) | Scope::Except(list)) in SCOPES {
            assert!(root.get_arguments().any(|option| option.get_id() == id));
            for name in list.split(", ") {
                assert!(all.iter().any(|(path, _)| path == name), "{id}: {name}");
            }
        }
    }

    #[test]
    fn help_pages_omit_irrelevant_global_options() {
        assert!(page(&["take"]).contains("--sealed <FOUNDER>"));
        assert!(!page(&["lock", "run"]).contains("--sealed"));
        assert!(!page(&["completions"]).contains("Global options"));
    }

    #[test]
    fn help_hidden_global_options_parse_anywhere() {
        for position in 1..=3 {
            let mut line = vec!["bts", "cluster", "found"];
            line.insert(position, "--config=named.toml");
            let matches = command(&[]).try_get_matches_from(line);
            let args = Args::from_arg_matches(&matches.expect("the line is valid"));
            assert!(
                args.expect("the line is valid")
                    .config
                    .ends_with("named.toml")
            );
        }
    }
}
