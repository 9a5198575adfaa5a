//! Checks what cargo-deny does not: the features of the dependencies, and the oldest compiler that all of them
//! support.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::Value;

use crate::demand_none;
use crate::tree;

/// The README builds the examples and then the programs. If a crate had other features in the second build, cargo would compile it
/// again, and everything that depends on it.
#[test]
fn dependencies_have_the_same_features_in_both_builds_of_the_readme() {
    let features = |packages: &[&str]| {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["tree", "--locked", "--edges=normal", "--prefix=none"]);
        cargo
            .args(["--no-dedupe", "--format={p}|{f}"])
            .args(packages);
        run(cargo.current_dir(tree::root()))
    };
    let (examples, programs) = (features(&["--package=bts-examples"]), features(&[]));
    let programs: BTreeSet<_> = programs
        .lines()
        .filter_map(|it| it.split_once('|'))
        .collect();
    let examples: BTreeSet<_> = examples
        .lines()
        .filter_map(|it| it.split_once('|'))
        .collect();
    let findings: Vec<String> = examples
        .difference(&programs)
        .filter(|(name, _)| programs.iter().any(|(other, _)| other == name))
        .map(|(name, features)| format!("{name}: {features}"))
        .collect();
    demand_none(
        "features: enable them for both builds in Cargo.toml",
        &findings,
    );
}

#[test]
fn dependencies_compile_with_the_oldest_compiler() {
    let ours = manifest("Cargo.toml")["workspace"]["package"]["rust-version"]
        .as_str()
        .map(release);
    let newer = packages()
        .into_iter()
        .filter(|p| Some(release(&p.rust_version)) > ours);
    let findings: Vec<String> = newer
        .map(|p| format!("{} {}: Rust {}", p.name, p.version, p.rust_version))
        .collect();
    demand_none(
        "rust-version in Cargo.toml promises an older compiler than these need",
        &findings,
    );
}

#[derive(Debug)]
struct Package {
    name: String,
    version: String,
    rust_version: String,
}

/// Returns all packages that are linked on this platform, including the members of the workspace.
fn packages() -> Vec<Package> {
    let host = run(Command::new("rustc").arg("-vV"));
    let host = host
        .lines()
        .find_map(|line| line.strip_prefix("host: "))
        .expect("rustc names its host");
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args([
        "metadata",
        "--format-version",
        "1",
        "--locked",
        "--filter-platform",
        host,
    ]);
    let metadata: Value =
        serde_json::from_str(&run(cargo.current_dir(tree::root()))).expect("cargo writes JSON");
    let nodes = metadata["resolve"]["nodes"]
        .as_array()
        .expect("the packages in use");
    let is_used = |package: &Value| nodes.iter().any(|node| node["id"] == package["id"]);
    let packages = metadata["packages"].as_array().expect("a list of packages");
    packages
        .iter()
        .filter(|p| is_used(p))
        .map(package)
        .collect()
}

fn package(package: &Value) -> Package {
    let text = |name: &str| package[name].as_str().unwrap_or_default().to_owned();
    Package {
        name: text("name"),
        version: text("version"),
        rust_version: text("rust_version"),
    }
}

fn run(command: &mut Command) -> String {
    let output = command
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).expect("cargo and rustc write UTF-8")
}

fn manifest(path: &str) -> toml::Table {
    tree::read(path)
        .text
        .parse()
        .unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns the three numbers of a version. Missing ones are 0.
fn release(version: &str) -> [u64; 3] {
    let mut numbers = version.split('.').map(|part| part.parse().unwrap_or(0));
    std::array::from_fn(|_| numbers.next().unwrap_or(0))
}
