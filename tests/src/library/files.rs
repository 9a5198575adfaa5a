//! A submitter and a worker of tasks with files and logs. Their files are real ones, in temporary
//! directories.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bts_client::Error;
use bts_client::tasks::{Attempt, Files, Outcome, Push, Resume};
use bts_client::template::{Pattern, Template};
use futures_util::TryStreamExt;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::lab::{Faults, Lab, Program, Queue};
use super::workers::serve_until_collected;

/// The name of the queue.
pub(super) const WITH_FILES: &str = "with-files";
/// The name of the file that all tasks bring.
const MODEL: &str = "model";
/// The directory that all tasks bring, with enough small files for a pack. Each task returns a copy.
const LIBRARY: &str = "library";
const MODULES: [&str; 4] = ["a", "bb", "ccc", "dddd"];
const JOB: &str = "scans";

/// Runs the worker until the collection has ended. A task returns its own file, followed by the
/// shared one.
pub(super) async fn work(lab: Arc<Lab>) {
    let program = async |program: Program| {
        let lab = Arc::clone(&program.lab);
        let queue: Queue = program.space.tasks(WITH_FILES);
        let worker = queue.worker().slots(2).files_from_anybody();
        let worker = worker.claim_ttl(lab.plan.claim_ttl());
        let stopper = worker.stopper();
        let serving = worker.run(move |name, attempt| run(Arc::clone(&lab), name, attempt));
        serve_until_collected(&program.lab, &stopper, serving).await;
    };
    lab.run_to_end("w2", Faults::SleepsAndCrashes, program)
        .await;
}

async fn run(lab: Arc<Lab>, name: String, attempt: Attempt) -> Outcome<String> {
    let directory = attempt.directory().expect("a task with files");
    let read = |name: &str| fs::read(directory.join(name)).expect("the task has brought it");
    let output = [read(&name), read(MODEL)].concat();
    attempt.log(first_line(&name));
    sleep(lab.up_to(4)).await;
    attempt.log("done\n");
    write(&directory.join(format!("{name}.out")), &output);
    let brought = |module: &str| read(&format!("{LIBRARY}/{module}"));
    write_modules(&directory.join(format!("{name}.lib")), brought);
    lab.ledger().note_progress();
    Outcome::Done(name)
}

/// Pushes the tasks, and checks their returned files and their logs.
pub(super) async fn submit(lab: Arc<Lab>) {
    if lab.rng().chance(400) {
        return run_job(lab).await;
    }
    let program = async |program: Program| {
        let lab = &program.lab;
        let directory = lab.scratch().join("submitter");
        fs::create_dir(&directory).expect("a temporary directory");
        let model = write_shared(lab, &directory);
        let queue = queue_in(&program, &directory);
        let run = |number| run_one(lab, &queue, &directory, &model, format!("scan-{number}"));
        for ended in join_all((0..lab.plan.with_files).map(run)).await {
            match ended.as_ref().map_err(Error::reason) {
                Ok(()) => {}
                // A submitter may sleep through its upload, and a worker through all attempts.
                Err(Error::UploadStalled | Error::Forgotten) if lab.plan.faults > 0 => {}
                Err(error) => lab
                    .ledger()
                    .violate(format!("a task with files succeeds: {error}")),
            }
        }
    };
    lab.run("alice", Faults::Sleeps, program).await;
}

fn queue_in(program: &Program, directory: &Path) -> Queue {
    let files = Files::default().within(directory).sending(MODEL);
    let files = files.sending("{}").returning("{}.out");
    let files = files.sending(LIBRARY).returning("{}.lib");
    let queue = program.space.without_timeout().tasks(WITH_FILES);
    queue
        .keep_results(Duration::from_secs(3600))
        .attempts(20)
        .with_files(files)
}

/// Resumes a job after each crash of its submitter. The cluster must delete all returned files, but
/// none before it is saved.
async fn run_job(lab: Arc<Lab>) {
    let directory = lab.scratch().join("submitter");
    fs::create_dir(&directory).expect("a temporary directory");
    let model = write_shared(&lab, &directory);
    let mut expected = BTreeMap::new();
    for name in (0..2 * lab.plan.with_files).map(|number| format!("scan-{number}")) {
        let own = write_file(&lab, &directory.join(&name));
        expected.insert(name, [own, model.clone()].concat());
    }
    let program = move |program: Program| async move {
        let queue = queue_in(&program, &directory);
        match check_job(&program, &queue, &directory, &expected).await {
            Ok(None) => program.lab.ledger().mark("job with files"),
            Ok(Some(violation)) => program.lab.ledger().violate(violation),
            Err(error) => {
                let violation = format!("a job with files succeeds: {error}");
                program.lab.ledger().violate(violation);
            }
        }
    };
    lab.run_to_end("alice", Faults::SleepsAndCrashes, program)
        .await;
    let remove = async |program: Program| {
        let queue: Queue = program.space.tasks(WITH_FILES);
        while queue.remove_job(JOB).await.is_err() {}
    };
    lab.run("alice", Faults::None, remove).await;
}

/// Returns the guarantee that is broken, if any is.
async fn check_job(
    program: &Program,
    queue: &Queue,
    directory: &Path,
    expected: &BTreeMap<String, Vec<u8>>,
) -> Result<Option<&'static str>, Error> {
    let job = queue.map_job(JOB, expected.keys(), Resume::Yes).await?;
    let _: Vec<_> = job.try_collect().await?;
    program.lab.ledger().note_progress();
    // A collector repeats no input, so it fails if a result has lost its files.
    let (_, collected) = queue.collect_job(JOB).await?;
    let _: Vec<_> = collected.try_collect().await?;
    let is_saved = |(name, bytes): (&String, &Vec<u8>)| {
        fs::read(directory.join(format!("{name}.out"))).is_ok_and(|saved| saved == *bytes)
            && has_modules(directory, name)
    };
    if !expected.iter().all(is_saved) {
        return Ok(Some("a job saves the files of its results"));
    }
    let mut patterns = vec![Pattern::Any; 16];
    patterns[0] = Pattern::Exact("task charge".into());
    let space = program.space.without_timeout();
    let charge = space.rdp(Template::new(patterns)).await?;
    // A worker that has slept may still write the charge of an attempt that it has lost.
    let is_kept = charge.is_some() && program.lab.plan.faults == 0;
    Ok(is_kept.then_some("the cluster deletes the files that a job has saved"))
}

async fn run_one(
    lab: &Lab,
    queue: &Queue,
    directory: &Path,
    model: &[u8],
    name: String,
) -> Result<(), Error> {
    sleep(lab.up_to(40)).await;
    let own = write_file(lab, &directory.join(&name));
    let options = Push::default().id(&name);
    let task = queue.push_with(name.clone(), options).await?;
    sleep(lab.up_to(20)).await;
    task.wait().await?;
    let returned = fs::read(directory.join(format!("{name}.out")));
    if returned.ok() != Some([&own, model].concat()) || !has_modules(directory, &name) {
        lab.ledger()
            .violate(format!("a result comes with its files: {name}"));
    }
    let parts: Vec<_> = task.logs(false).await?.try_collect().await?;
    let log: Vec<_> = parts.into_iter().flat_map(|part| part.bytes).collect();
    let whole = first_line(&name) + "done\n";
    // A log never delays its task for long, so faults may cut it short.
    let is_right =
        whole.as_bytes().starts_with(&log) && (log.len() == whole.len() || lab.plan.faults > 0);
    if !is_right {
        lab.ledger()
            .violate(format!("a task has its own log: {name}"));
    }
    lab.ledger().mark("task with files and a log");
    lab.ledger().note_progress();
    task.remove().await.map(drop)
}

fn first_line(name: &str) -> String {
    format!("working on {name}\n")
}

/// Creates the files that all tasks bring, and returns the bytes of the model.
fn write_shared(lab: &Lab, directory: &Path) -> Vec<u8> {
    write_modules(&directory.join(LIBRARY), |module| module.into());
    write_file(lab, &directory.join(MODEL))
}

fn write_modules(directory: &Path, bytes_of: impl Fn(&str) -> Vec<u8>) {
    fs::create_dir_all(directory).expect("a temporary directory");
    for module in MODULES {
        write(&directory.join(module), &bytes_of(module));
    }
}

fn has_modules(directory: &Path, name: &str) -> bool {
    let read = |module| fs::read(directory.join(format!("{name}.lib/{module}")));
    MODULES
        .iter()
        .all(|module| read(module).is_ok_and(|saved| saved == module.as_bytes()))
}

/// Creates a file of up to three blocks, and returns its bytes.
fn write_file(lab: &Lab, path: &Path) -> Vec<u8> {
    let mut rng = lab.rng();
    let bytes = rng.bytes().repeat(rng.one_of([0, 1, 2048, 5000]));
    write(path, &bytes);
    bytes
}

/// The time of a file travels with it, so the real one would make a seed unrepeatable.
fn write(path: &Path, bytes: &[u8]) {
    let written = fs::write(path, bytes).and_then(|()| fs::File::open(path));
    let dated = written.and_then(|file| file.set_modified(UNIX_EPOCH));
    dated.expect("a temporary directory");
}
