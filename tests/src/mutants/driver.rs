//! Builds a copy of the workspace that contains the mutants, runs the checks for several mutants at
//! once, and formats the table.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};
use std::{env, fs};

use serde_json::{Value, json};

use super::{Findings, Mutant, Package, SearchBudget, all, child, mutated};

/// The parts of the workspace that the copy needs.
const COPIED: [&str; 9] = [
    "Cargo.toml",
    "Cargo.lock",
    "README.md",
    "bts-core",
    "bts-replica",
    "bts-client",
    "certs",
    "examples",
    "tests",
];

/// Marks the directory as a cache, so that backup programs skip it.
const CACHE_MARK: &[u8] = b"Signature: 8a477f597d28d172789f06886806bc55\n";

/// Time that a child process may take beyond its time limit, before it is killed.
const GRACE: Duration = Duration::from_secs(30);

/// A build of `mutants` in which an environment variable selects the broken rule.
#[derive(Clone, Debug)]
pub struct Mutated {
    program: PathBuf,
    /// The tests of the replica in bts-core.
    core_tests: PathBuf,
    mutants: Vec<Mutant>,
}

/// Why the mutants were not tested.
pub type Failure = String;

impl Mutated {
    /// Builds the program in `target/mutants`.
    pub fn build() -> Result<Self, Failure> {
        let target = copy_workspace()?;
        let what = "build --release --message-format=json-render-diagnostics \
                    --package=bts-tests --bin=bts-tests --package=bts-core --test=replica";
        let messages = cargo(&target, what)?;
        let executable = |name: &str| {
            let messages = messages.lines().flat_map(serde_json::from_str::<Value>);
            let mut about = messages.filter(|message| message["target"]["name"] == name);
            let found = about.find_map(|message| message["executable"].as_str().map(PathBuf::from));
            found.ok_or(format!("cargo has not built `{name}`"))
        };
        Ok(Self {
            program: executable("bts-tests")?,
            core_tests: executable("replica")?,
            mutants: all(),
        })
    }

    /// Checks that the changed code of bts-core compiles. Checking the library would take minutes.
    pub fn check() -> Result<(), Failure> {
        cargo(&copy_workspace()?, "check --package=bts-core").map(drop)
    }

    /// Tests these mutants, `threads` at once. `on_result` receives each result as soon as it is
    /// known.
    pub fn test_all(
        &self,
        wanted: &[Mutant],
        threads: usize,
        budget: SearchBudget,
        on_result: impl Fn(&Mutant, &Findings) + Sync,
    ) -> Vec<(Mutant, Findings)> {
        let (next, all) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
        let work = || {
            while let Some(mutant) = wanted.get(next.fetch_add(1, Ordering::Relaxed)) {
                let findings = self.test(Some(mutant), budget);
                on_result(mutant, &findings);
                all.lock()
                    .expect("not poisoned")
                    .push((mutant.clone(), findings));
            }
        };
        thread::scope(|scope| (0..threads.max(1)).for_each(|_| _ = scope.spawn(work)));
        let mut all = all.into_inner().expect("not poisoned");
        all.sort_by_key(|(mutant, _)| self.number(mutant));
        all
    }

    /// Runs the checks against a mutant, or without any. The tests of bts-core come first, and end
    /// at their first failure.
    pub fn test(&self, mutant: Option<&Mutant>, mut budget: SearchBudget) -> Findings {
        let began = Instant::now();
        let limit = Duration::from_secs(budget.seconds) + GRACE;
        let mut of_tests = Findings::default();
        if mutant.is_none_or(|mutant| mutant.package == Package::Core) {
            of_tests = child::run_tests(self.command(&self.core_tests, mutant), limit);
        }
        if of_tests.is_caught() {
            budget.most_seeds = budget.least_seeds;
        }
        let mut findings = Findings::default();
        if budget.most_seeds > 0 || !of_tests.is_caught() {
            findings = self.search(mutant, budget, limit);
        }
        findings.schedules.append(&mut of_tests.schedules);
        findings.unfinished.append(&mut of_tests.unfinished);
        findings.took = began.elapsed();
        findings
    }

    /// Runs the directed tests, the models and the simulations. A failed seed counts only if it
    /// passes without the mutant.
    fn search(&self, mutant: Option<&Mutant>, budget: SearchBudget, limit: Duration) -> Findings {
        let run = |turned_on, budget: SearchBudget| {
            let mut command = self.command(&self.program, turned_on);
            command.args(["mutants", "--run-checks", &json!(budget).to_string()]);
            if let Some(mutant) = mutant {
                command.args(["--only", &mutant.name]);
            }
            child::run_search(command, limit)
        };
        let mut findings = run(mutant, budget);
        if let Some((count, why)) = &findings.seeds
            && mutant.is_some()
        {
            let same_seed = SearchBudget {
                from: budget.from + count - 1,
                most_seeds: 1,
                states: 1,
                ..budget
            };
            let control = run(None, same_seed);
            if control.is_caught() || control.tried == 0 {
                let doubt = format!("does not pass without the mutant either: {why}");
                findings.unfinished.push(doubt);
                findings.seeds = None;
            }
        }
        findings
    }

    /// Returns a command that runs a built program with this mutant turned on.
    fn command(&self, program: &Path, mutant: Option<&Mutant>) -> Command {
        let mut command = Command::new(program);
        if let Some(number) = mutant.and_then(|mutant| self.number(mutant)) {
            command.env("BTS_MUTANT", number.to_string());
        }
        command
    }

    fn number(&self, mutant: &Mutant) -> Option<usize> {
        self.mutants.iter().position(|known| known == mutant)
    }
}

/// Writes the copy with the changed packages, and returns the directory in which it is built.
fn copy_workspace() -> Result<PathBuf, Failure> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .ok_or("the package lies in no workspace")?;
    let target = root.join("target").join("mutants");
    let source = target.join("source");
    let mut changed = BTreeMap::new();
    for package in Package::ALL {
        let files = mutated(root, package, &all())?.into_iter();
        changed.extend(files.map(|(file, text)| (root.join(package.source()).join(file), text)));
    }
    let copied = fs::create_dir_all(&source).and_then(|()| {
        let mut parts = COPIED.iter();
        parts.try_for_each(|part| copy(&root.join(part), &source.join(part), &changed))
    });
    let mark = target.join("CACHEDIR.TAG");
    copied
        .and_then(|()| write_if_new(&mark, CACHE_MARK))
        .map_err(|error| format!("{}: {error}", source.display()))?;
    Ok(target)
}

/// Copies a file or a directory, with the texts of `changed` in place of the originals. Does not
/// write files that are already the same, so that cargo does not build them again.
fn copy(from: &Path, to: &Path, changed: &BTreeMap<PathBuf, String>) -> io::Result<()> {
    if let Some(text) = changed.get(from) {
        return write_if_new(to, text.as_bytes());
    }
    if !from.is_dir() {
        return write_if_new(to, &fs::read(from)?);
    }
    fs::create_dir_all(to)?;
    // Cargo would also build the files that remain from an earlier commit.
    for entry in fs::read_dir(to)? {
        let entry = entry?;
        let original = from.join(entry.file_name());
        let is_wanted = original.exists() || changed.contains_key(&original);
        match (is_wanted, entry.path().is_dir()) {
            (true, _) => {}
            (false, true) => fs::remove_dir_all(entry.path())?,
            (false, false) => fs::remove_file(entry.path())?,
        }
    }
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        copy(&entry.path(), &to.join(entry.file_name()), changed)?;
    }
    // The mutants also add a file.
    for (file, text) in changed
        .iter()
        .filter(|change| change.0.parent() == Some(from))
    {
        let name = file.file_name().unwrap_or_default();
        write_if_new(&to.join(name), text.as_bytes())?;
    }
    Ok(())
}

fn write_if_new(path: &Path, bytes: &[u8]) -> io::Result<()> {
    if fs::read(path).is_ok_and(|old| old == bytes) {
        Ok(())
    } else {
        fs::write(path, bytes)
    }
}

/// Runs cargo in the copy, and returns its standard output.
fn cargo(target: &Path, what: &str) -> Result<String, Failure> {
    let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let Output { status, stdout, .. } = Command::new(cargo)
        .current_dir(target.join("source"))
        .args(what.split_whitespace())
        .arg("--locked")
        .arg("--target-dir")
        .arg(target)
        // The changed code may cause warnings.
        .env("RUSTFLAGS", "-Awarnings --cfg tokio_unstable")
        .env_remove("CARGO_ENCODED_RUSTFLAGS")
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| format!("cargo cannot be run: {error}"))?;
    if status.success() {
        Ok(String::from_utf8_lossy(&stdout).into_owned())
    } else {
        Err(format!("the changed code cannot be built: {status}"))
    }
}

/// Returns a Markdown table of the checks that noticed each mutant.
pub fn table(all: &[(Mutant, Findings)]) -> String {
    let mut text = String::from(
        "| mutant | rule | what it breaks | directed test | seeds | states |\n\
         |---|---|---|---|---|---|\n",
    );
    for (mutant, findings) in all {
        let schedule = findings.schedules.first();
        let schedule = schedule.map_or("-".to_owned(), |(name, _)| format!("`{name}`"));
        let seeds = match &findings.seeds {
            Some((count, _)) => count.to_string(),
            None => format!("not in {}", findings.tried),
        };
        let states = findings.states.as_ref();
        let states = states.map_or("-".to_owned(), |(count, _)| count.to_string());
        let Mutant {
            name, rule, breaks, ..
        } = mutant;
        text += &format!("| `{name}` | {rule} | {breaks} | {schedule} | {seeds} | {states} |\n");
    }
    text
}
