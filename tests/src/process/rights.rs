//! Gives the tests of an ordinary user the rights to mount disks and to make networks.

use std::process::Command;
use std::{env, thread};

/// Is set in the process that repeats a test.
const REPEATED: &str = "BTS_TEST_IN_USER_NAMESPACE";

/// Returns false if this process has the rights. Otherwise runs the current test again in a user
/// namespace, panics unless it passes there, and returns true.
pub fn has_passed_in_user_namespace() -> bool {
    let probe = Command::new("unshare")
        .args(["--mount", "--net", "true"])
        .output();
    if env::var_os(REPEATED).is_some() || probe.is_ok_and(|output| output.status.success()) {
        return false;
    }
    let current = thread::current();
    let test = current.name().expect("the thread has the name of its test");
    // `ip` keeps the names of namespaces in /run.
    let script = r#"mount -t tmpfs bts-test /run && ip link set lo up && exec "$@""#;
    let output = Command::new("unshare")
        .args([
            "--map-root-user",
            "--mount",
            "--net",
            "sh",
            "-c",
            script,
            "sh",
        ])
        .arg(env::current_exe().expect("the program of the tests"))
        .args(["--exact", test, "--include-ignored"])
        .env(REPEATED, "1")
        .output()
        .expect("this test needs root, or `unshare`, `ip` and user namespaces");
    let printed = [output.stdout, output.stderr].concat();
    let printed = String::from_utf8_lossy(&printed);
    assert!(printed.contains("ok. 1 passed"), "{printed}");
    true
}
