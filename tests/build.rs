//! Finds out whether the tests can have namespaces of their own. Tests that need them are ignored
//! otherwise, except in CI.

use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=CI");
    println!("cargo::rustc-check-cfg=cfg(has_namespaces)");
    let is_ci = std::env::var_os("CI").is_some_and(|value| !value.is_empty());
    if is_ci || works(&[]) || works(&["--map-root-user"]) {
        println!("cargo::rustc-cfg=has_namespaces");
    }
}

fn works(options: &[&str]) -> bool {
    let script = "mount -t tmpfs probe /run && ip netns add probe && ip link add one type veth peer name other";
    let mut command = Command::new("unshare");
    command
        .args(options)
        .args(["--mount", "--net", "sh", "-c", script]);
    command.output().is_ok_and(|output| output.status.success())
}
