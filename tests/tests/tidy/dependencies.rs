//! Checks what cargo-deny does not: the features of the dependencies, and the oldest compiler that
//! all of them support.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::Value;

use crate::demand_none;
use crate::tree;

/// Cargo gives a program the features that any of its dependencies asks for.
#[test]
fn dependencies_of_the_client_do_not_change_the_programs_of_users() {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--locked", "--package=bts-client", "--edges=normal"]);
    cargo.args(["--prefix=none", "--no-dedupe", "--format={p}|{f}"]);
    let listed = run(cargo.current_dir(tree::root()));
    let unwanted = [
        ("serde_json ", "preserve_order"),
        ("serde_json ", "arbitrary_precision"),
        ("tokio ", "rt-multi-thread"),
        ("tokio ", "signal"),
        ("tracing ", "log"),
    ];
    let mut findings = BTreeSet::new();
    for (name, features) in listed.lines().filter_map(|line| line.split_once('|')) {
        for (package, feature) in unwanted {
            if name.starts_with(package) && features.split(',').any(|enabled| enabled == feature) {
                findings.insert(format!("{name}: {feature}"));
            }
        }
    }
    demand_none(
        "features: enable them only in the package that needs them",
        &findings.into_iter().collect::<Vec<_>>(),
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
