//! Hosts found and join a cluster by pasted lines. Each host has its own home directory.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use bts_certs::PrivateKey;
use bts_cluster::in_memory;
use tempfile::TempDir;

use crate::authority::Authority;
use crate::site::{Outcome, bts_in, stderr, stdout};

const REPLICAS: [&str; 4] = ["kyoto", "lima", "oslo", "paris"];

struct Hosts {
    replicas: Vec<Child>,
    homes: TempDir,
    authority: Authority,
}

impl Hosts {
    fn home(&self, host: &str) -> PathBuf {
        let home = self.homes.path().join(host);
        fs::create_dir_all(&home).expect("disk space");
        home
    }

    fn command(&self, host: &str, line: &str) -> Command {
        let home = self.home(host);
        let mut command = bts_in(&home, &line.split_whitespace().collect::<Vec<_>>());
        command.env("XDG_DATA_HOME", home.join("data"));
        command
    }

    /// Checks the exit code of a command, and that its stderr contains a text. Returns its stdout.
    #[track_caller]
    fn run(&self, host: &str, line: &str, code: i32, text: &str) -> String {
        let output = self.command(host, line).output().expect("bts runs");
        let is_expected = output.status.code() == Some(code) && stderr(&output).contains(text);
        assert!(is_expected, "{host}: {line}: {output:?}");
        stdout(&output)
    }

    /// Writes the certificate of a host to `new.crt`.
    fn certify(&self, host: &str, role: &str) -> Outcome {
        let key = fs::read_to_string(self.home(host).join(format!("bts/{role}.key")))?;
        let key = PrivateKey::from_pem(&key)?;
        Ok(fs::write(
            self.home(host).join("new.crt"),
            self.authority.issue(&key),
        )?)
    }

    fn start(&mut self, host: &str) -> Outcome {
        let mut command = self.command(host, "replica --end-with-stdin");
        self.replicas.push(
            command
                .stdin(Stdio::piped())
                .stderr(Stdio::null())
                .spawn()?,
        );
        Ok(())
    }

    fn found(&mut self, addresses: &[String]) -> Outcome {
        fs::write(self.homes.path().join("lab.crt"), self.authority.pem())?;
        let ann = self.run("ann", "cluster join --new --name ann", 0, "client.csr");
        let mut replicas = String::new();
        for (host, address) in REPLICAS.iter().zip(addresses) {
            let line = format!("cluster join --new --name {host} --replica {address}");
            let code = self.run(host, &line, 0, "bts cluster found");
            let as_client = format!("cluster found --add-operator {ann} --add {code}");
            self.run(host, &as_client, 2, "use --add-replica");
            replicas += &format!("--add-replica {code}");
        }
        let without_operator = format!("cluster found {replicas} --add {ann}");
        self.run("ann", &without_operator, 2, "--add-operator");
        let codes = format!("{replicas} --add-operator {ann}");
        let found = format!("cluster found {codes} --authority ../lab.crt");
        self.run("ann", &found, 4, "the certificate of ann is self-signed");
        self.run("eve", &found, 2, "run `bts cluster join --new` first");
        self.certify("ann", "client")?;
        let found = format!("{found} --certificate new.crt");
        let shown = self.run("ann", &found, 0, "the same hash after");
        assert!(shown.contains("\noperator ann, key "), "{shown}");
        for host in REPLICAS {
            self.certify(host, "replica")?;
            assert_eq!(self.run(host, &found, 0, "`bts replica`"), shown);
            self.start(host)?;
        }
        Ok(())
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for replica in &mut self.replicas {
            let _ = replica.kill();
            let _ = replica.wait();
        }
    }
}

#[test]
fn join_founds_a_cluster_adds_a_client_and_replaces_a_replica() -> Outcome {
    let addresses = in_memory(5, &[])?.addresses;
    let mut hosts = Hosts {
        replicas: Vec::new(),
        homes: tempfile::tempdir()?,
        authority: Authority::new("lab"),
    };
    hosts.found(&addresses)?;
    hosts.run("ann", "--timeout 120 out (1)", 0, "");
    let invitation = hosts.run("ann", "cluster invite", 0, "");

    let join = format!("cluster join {invitation} --name bob");
    hosts.run(
        "bob",
        &join,
        4,
        "client.csr; run this command again with --certificate",
    );
    hosts.certify("bob", "client")?;
    let code = hosts.run(
        "bob",
        &format!("--timeout 1 {join} --certificate new.crt"),
        3,
        "not added yet",
    );
    hosts.run("bob", "rdp (1)", 4, "does not list the public key");
    let waiting = hosts
        .command("bob", &join)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    hosts.run("ann", &format!("cluster change --add {code}"), 0, "");
    assert!(stderr(&waiting.wait_with_output()?).ends_with("bob has joined\n"));
    assert_eq!(hosts.run("bob", "rdp (1)", 0, ""), "(1)\n");

    hosts.replicas[2].kill()?;
    let join = format!(
        "cluster join {invitation} --name oslo --replica {}",
        addresses[4]
    );
    hosts.run("new", &join, 4, "replica.csr");
    hosts.certify("new", "replica")?;
    let code = hosts.run(
        "new",
        &format!("{join} --certificate new.crt"),
        0,
        "`bts replica`",
    );
    hosts.start("new")?;
    hosts.run(
        "ann",
        &format!("cluster change --remove oslo --add-replica {code}"),
        0,
        "",
    );
    // The new replica must now be part of every quorum.
    hosts.replicas[0].kill()?;
    assert_eq!(hosts.run("bob", "--timeout 120 inp (1)", 0, ""), "(1)\n");
    Ok(())
}

#[test]
fn found_warns_that_three_replicas_tolerate_no_fault() -> Outcome {
    let hosts = Hosts {
        replicas: Vec::new(),
        homes: tempfile::tempdir()?,
        authority: Authority::new("lab"),
    };
    let ann = hosts.run("ann", "cluster join --new --name ann", 0, "");
    let mut found = format!("cluster found --add-operator {ann}");
    for host in &REPLICAS[..3] {
        let line = format!("cluster join --new --name {host} --replica {host}.example:7400");
        found += &format!("--add-replica {}", hosts.run(host, &line, 0, ""));
    }
    hosts.run("ann", &found, 0, "tolerates no faulty replica");
    Ok(())
}
