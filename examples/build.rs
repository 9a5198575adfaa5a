//! Finds out which mail clients are installed. Tests that need a missing one are ignored, except in
//! CI.

use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=CI");
    println!("cargo::rustc-check-cfg=cfg(has_python, has_postfix)");
    let is_ci = std::env::var_os("CI").is_some_and(|value| !value.is_empty());
    let starts = |program| Command::new(program).arg("-V").output().is_ok();
    if is_ci || starts("python3") {
        println!("cargo::rustc-cfg=has_python");
    }
    if is_ci || starts("/usr/sbin/smtp-source") {
        println!("cargo::rustc-cfg=has_postfix");
    }
}
