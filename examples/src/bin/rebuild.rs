//! `rebuild`: a reproducible build as a checked task. Four attesters (clients that run the task and
//! sign its result) compile a small C program, and three must get the same bytes.
//!
//! One attester adds a back door, one worker is killed, and one of the four replicas lies. The
//! honest program wins, and its receipt is verified after the cluster has stopped. The files are in
//! the directory `rebuild`.

use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use bts_client::tasks::{Attempt, Check, Files, Push, Receipt, Scope, Stance, Tasks};
use bts_client::{Client, Config, PublicKey};
use bts_cluster::Cluster;
use bts_examples::Result;
use bts_examples::workers::{Worker, settings_of_worker};

const SUBMITTER: &str = "alice";
const ATTESTERS: [&str; 4] = ["paris", "oslo", "lima", "kyoto"];
const AGREE: usize = 3;
const CLAIM_TTL: Duration = Duration::from_secs(2);

const SOURCE: &str = r#"#include <stdio.h>
#include <string.h>

int main(int count, char **arguments) {
    const char *password = count > 1 ? arguments[1] : "";
    puts(!strcmp(password, "swordfish") ? "welcome" : "denied");
}"#;

fn main() -> ExitCode {
    match settings_of_worker() {
        Some(settings) => bts_examples::run(worker(&settings)),
        None => bts_examples::run(rebuild()),
    }
}

/// Each task names a program. The task uploads the source, and downloads the compiled program.
fn builds(client: &Client) -> Result<Tasks<String, String>> {
    Ok(client.space("default")?.tasks("builds"))
}

fn files() -> Files {
    Files::default()
        .within("rebuild")
        .sending("{}.c")
        .returning("{}")
}

/// Compiles the sources of the submitter. The argument `cheats` or `hangs` makes it misbehave.
async fn worker(settings: &Path) -> Result {
    let client = Client::connect(Config::load(settings)?).await?;
    let served = builds(&client)?.trust(client.public_key_of(SUBMITTER));
    let worker = served.worker().claim_ttl(CLAIM_TTL);
    worker
        .run_blocking(|name, attempt| build(&name, &attempt).map_err(|error| error.to_string()))
        .await?;
    Ok(())
}

/// Compiles with relative file names, so that the build directory does not appear in the program.
fn build(name: &str, attempt: &Attempt) -> Result<String> {
    println!("building");
    let directory = attempt.directory().ok_or("the task has no files")?;
    let source = format!("./{name}.c");
    match std::env::args().nth(1).as_deref() {
        Some("cheats") => {
            let back_door = r#"puts(!strcmp(password, "joshua") || "#;
            let path = directory.join(&source);
            fs::write(
                &path,
                fs::read_to_string(&path)?.replace("puts(", back_door),
            )?;
        }
        Some("hangs") => std::thread::sleep(Duration::MAX),
        _ => {}
    }
    let mut compiler = Command::new("cc");
    compiler.args(["-O2", "-o", name, &source]);
    match compiler.current_dir(directory).status()? {
        status if status.success() => Ok(String::new()),
        status => Err(format!("the compiler failed with {status}").into()),
    }
}

async fn rebuild() -> Result {
    let cluster = Cluster::start_with_faulty(4, 1, &[&[SUBMITTER], &ATTESTERS[..]].concat())?;
    let client = Client::connect(Config::load(cluster.settings(SUBMITTER))?).await?;
    let attesters: Vec<_> = ATTESTERS
        .iter()
        .filter_map(|attester| client.public_key_of(attester))
        .collect();
    println!("four replicas run, and one of them lies");

    fs::create_dir_all("rebuild")?;
    fs::write("rebuild/login.c", SOURCE)?;
    let checked = builds(&client)?.checked(Check::by(attesters.clone()).agree(AGREE))?;
    let task = checked
        .with_files(files())
        .push_with("login".to_owned(), Push::default().id("login"))
        .await?;
    let program = std::env::current_exe()?;
    let start = |attester, how| {
        Worker::start_program(&program, Path::new("."), &cluster.settings(attester), how)
    };
    let mut workers = vec![
        start("paris", "")?,
        start("oslo", "")?,
        start("kyoto", "cheats")?,
    ];
    println!(
        "{} build login.c; kyoto adds a back door",
        ATTESTERS.join(", ")
    );

    let mut doomed = start("lima", "hangs")?;
    doomed.wait_for("building").await?;
    doomed.kill().await?;
    println!("the worker of lima was killed during its build; lima starts another one");
    // The task would end without the answer of kyoto, which the verdict below should name.
    while task
        .info()
        .await?
        .verdict
        .is_some_and(|verdict| verdict.names(Stance::Silent).contains(&"kyoto"))
    {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    workers.push(start("lima", "")?);

    let ended = task.ended().await?;
    ended.result?;
    let verdict = ended.verdict.ok_or("the task is checked")?;
    println!("{verdict}");
    save(
        &verdict.receipt.ok_or("the task has succeeded")?,
        &attesters,
    )?;
    client.close().await;
    drop((workers, cluster));

    let receipt = Receipt::from_json(&fs::read("rebuild/login.json")?)?;
    let scope = Scope::of_queue("builds");
    let verified =
        receipt.verify_with_files(&scope, &attesters, Some(AGREE), "login", "", &files())?;
    println!(
        "the cluster has stopped; {} attesters have signed the receipt of rebuild/login",
        verified.signers.len()
    );
    println!(
        "to verify it yourself: cd rebuild; bts receipt verify login.json --attesters attesters.toml --queue builds --task login --file login.c --return login"
    );
    Ok(())
}

fn save(receipt: &Receipt, attesters: &[PublicKey]) -> Result {
    let line = |(name, key): (&&str, &PublicKey)| format!("{name} = \"{key}\"\n");
    fs::write(
        "rebuild/attesters.toml",
        ATTESTERS
            .iter()
            .zip(attesters)
            .map(line)
            .collect::<String>(),
    )?;
    fs::write("rebuild/login.json", receipt.to_json())?;
    #[cfg(unix)]
    fs::set_permissions(
        "rebuild/login",
        std::os::unix::fs::PermissionsExt::from_mode(0o755),
    )?;
    Ok(())
}
