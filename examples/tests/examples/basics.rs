//! Tests of the list of examples, and of `hello`, `lock`, `factors`, `interpreter`, `queens`,
//! `rebuild` and `render`.

use std::fs::File;
use std::io::BufReader;
use std::process::Command;

use bts_client::{Client, Config, Error, template};
use bts_cluster::Cluster;
use bts_examples::picture::{HEIGHT, Tile, WIDTH};

use crate::support::{Process, RealCluster, run, succeed, text};

#[test]
fn render_is_exact_although_replicas_lie_and_workers_fail() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let output = run(Command::new(env!("CARGO_BIN_EXE_render")).current_dir(directory.path()));
    assert!(output.status.success(), "{}", text(&output.stderr));
    let shown = text(&output.stdout);
    assert!(shown.starts_with("48 tiles in "), "{shown}");

    let file = File::open(directory.path().join("render.png")).expect("the picture");
    let mut reader = png::Decoder::new(BufReader::new(file))
        .read_info()
        .expect("a PNG file");
    let mut found = vec![0; 3 * WIDTH * HEIGHT];
    reader
        .next_frame(&mut found)
        .expect("red, green and blue of each pixel");
    // Checks only every seventh tile, because computing all of them takes as long as the example.
    for tile in Tile::all().step_by(7) {
        let mut expected = bts_examples::picture::Picture::from_pixels(found.clone());
        expected.add(tile, &tile.render());
        assert!(expected.pixels() == found, "{tile:?}");
    }
}

#[test]
fn rebuild_names_the_cheat_and_keeps_the_honest_program() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let shown = succeed(Command::new(env!("CARGO_BIN_EXE_rebuild")).current_dir(directory.path()));
    assert!(
        shown.contains("agreed: paris, oslo, lima; differed: kyoto"),
        "{shown}"
    );
    assert!(shown.contains("3 attesters have signed"), "{shown}");
    let login =
        |password| succeed(Command::new(directory.path().join("rebuild/login")).arg(password));
    assert_eq!(
        [login("swordfish"), login("joshua")],
        ["welcome\n", "denied\n"]
    );
}

/// Runs the program as a worker, and twice to add tasks. Ctrl-C then stops the worker.
#[test]
fn factors_works_as_a_worker_and_as_a_submitter() {
    let cluster = Cluster::start(4, &["alice", "bob"]).expect("four replicas");
    let factors = |client| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_factors"));
        command.env("BTS_CONFIG", cluster.settings(client));
        command
    };
    let mut worker = Process::start(&mut factors("bob"));
    for _ in 0..2 {
        let shown = succeed(factors("alice").args(["97", "91"]));
        assert_eq!(shown, "97: [97]\n91: [7, 13]\n");
    }
    succeed(Command::new("kill").args(["-INT", &worker.0.id().to_string()]));
    assert!(worker.0.wait().expect("it is ours").success());
}

/// The first worker is killed while its commit appears.
#[tokio::test]
async fn queens_is_exact_although_a_replica_lies_and_a_worker_dies() -> Result<(), Error> {
    let cluster = RealCluster::start(4, 1);
    let queens = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_queens"));
        command.args(arguments).env("BTS_CONFIG", cluster.config());
        command
    };
    let client = Client::start(Config::load(cluster.config())?)?;
    let space = client.space("default")?.without_timeout();
    space.out(("board", 9, Vec::<usize>::new())).await?;
    let first = Process::start(&mut queens(&["work"]));
    space.rd(template!["solution", _, _]).await?;
    drop(first);
    let _second = Process::start(&mut queens(&["work"]));
    assert_eq!(succeed(&mut queens(&["sum", "9"])), "352 solutions\n");
    Ok(())
}

#[test]
fn interpreter_keeps_its_shell_until_a_command_ends_it() {
    let shown = succeed(&mut Command::new(env!("CARGO_BIN_EXE_interpreter")));
    for line in ["knows 42", "has exited", "time limit", "knows nothing"] {
        assert!(shown.contains(line), "{shown}");
    }
}

#[test]
fn hello_prints_what_it_reads() {
    let output = run(&mut Command::new(env!("CARGO_BIN_EXE_hello")));
    assert!(output.status.success(), "{}", text(&output.stderr));
    let expected = "read greeting 1: hello, world\nvisitors: 1\n";
    assert!(
        text(&output.stdout).starts_with(expected),
        "{}",
        text(&output.stdout)
    );
    assert!(text(&output.stdout).ends_with("another one: None\n"));
}

#[test]
fn lock_fencing_tokens_increase() {
    let output = run(&mut Command::new(env!("CARGO_BIN_EXE_lock")));
    assert!(output.status.success(), "{}", text(&output.stderr));
    let shown = text(&output.stdout);
    assert_eq!(shown.matches("holds the lock").count(), 10, "{shown}");
}

#[test]
fn hello_and_lock_run_on_a_real_cluster_with_a_liar() {
    let cluster = RealCluster::start(4, 1);
    let run = |program| succeed(Command::new(program).arg("--config").arg(cluster.config()));
    assert!(run(env!("CARGO_BIN_EXE_hello")).ends_with("another one: None\n"));
    let shown = run(env!("CARGO_BIN_EXE_lock"));
    assert_eq!(shown.matches("holds the lock").count(), 10, "{shown}");
}

#[test]
fn list_has_one_line_for_each_program() {
    let shown = succeed(&mut Command::new(env!("CARGO_BIN_EXE_bts-examples")));
    let programs = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/bin"));
    for program in programs.expect("the directory of the programs") {
        let path = program.expect("a program").path();
        let name = path.file_stem().expect("a name").to_string_lossy();
        let lines = shown
            .lines()
            .filter(|line| line.starts_with(&format!("{name} ")));
        assert_eq!(lines.count(), 1, "{name} in {shown}");
    }
}
