//! The procedures of the manual work in any order, with one process and one directory for
//! each host.
//!
//! `BTS_PAIRS=all` runs each ordered pair of procedures, from both ways of founding and with each
//! disturbance. Any other value runs the pairs whose descriptions contain it.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use std::{env, fs, panic, thread};

use bts_cluster::{Process, durable};

use crate::site::{PATIENCE, Site, bts_in};

/// A small quota and short generations let a few deleted keys cause a checkpoint.
const SETTINGS: &str =
    "[limits]\nstored_bytes_per_client = 2097152\n[timing]\ngeneration_ms = 500\n";
const PARALLEL_RUNS: usize = 8;

#[derive(Clone, Copy, Debug)]
enum Procedure {
    Checkpoint,
    LightChange,
    FullChange,
    Backup,
    Restart,
    Replacement,
    Repair,
    Restore,
    Rescue,
}

#[derive(Clone, Copy, Debug)]
enum Founding {
    /// `bts cluster join --new` and `bts cluster found`.
    Found,
    /// `bts certs cluster`.
    Certs,
}

/// What happens to one replica during a procedure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disturbance {
    None,
    Down,
    /// The replica is down, and afterwards gets SIGTERM several times while it catches up.
    Interrupted,
}

type Step = (Procedure, Disturbance);

const PROCEDURES: [Procedure; 9] = [
    Procedure::Checkpoint,
    Procedure::LightChange,
    Procedure::FullChange,
    Procedure::Backup,
    Procedure::Restart,
    Procedure::Replacement,
    Procedure::Repair,
    Procedure::Restore,
    Procedure::Rescue,
];

#[test]
fn replica_is_replaced_and_repaired_after_a_checkpoint() {
    let procedures = [
        Procedure::Checkpoint,
        Procedure::Replacement,
        Procedure::Repair,
    ];
    run(
        Founding::Found,
        &procedures.map(|procedure| (procedure, Disturbance::None)),
    );
}

#[test]
fn replica_is_stopped_while_it_catches_up() {
    let checkpoint = (Procedure::Checkpoint, Disturbance::Interrupted);
    run(
        Founding::Certs,
        &[
            checkpoint,
            (Procedure::Rescue, Disturbance::Down),
            checkpoint,
        ],
    );
}

#[test]
fn replica_returns_after_all_peers_were_replaced() {
    for is_proven in [true, false] {
        let mut lab = Lab::found(Founding::Certs);
        lab.expect("cp cluster.toml first.toml", "");
        let mut absent = lab.hosts.remove(3);
        absent.stop();
        if !is_proven {
            // The new replicas never get the transition of this checkpoint.
            lab.make_checkpoint();
        }
        lab.replace(3);
        lab.write();
        absent.start(&lab.site);
        lab.site.until(
            &lab.script("ann --timeout 10 cluster status"),
            1,
            "restart it with the current cluster file",
        );
        absent.stop();
        lab.expect(
            &format!("ann cluster show > {}/cluster.toml", absent.name),
            "",
        );
        absent.start(&lab.site);
        let copies = format!("{}/.earlier-data-*", absent.data.display());
        let name = absent.name.clone();
        lab.hosts.push(absent);
        lab.check();
        if is_proven {
            lab.expect(&format!("! ls -d {copies}"), "");
        } else {
            lab.site.until(
                &lab.script("ann cluster status"),
                1,
                "`.earlier-data-1` in its data directory",
            );
            let rescue = format!(
                "cp first.toml cluster.toml; ann cluster rescue {name}=$(echo {copies}) kept"
            );
            lab.expect(&format!("rm ann.transitions; {rescue}"), "2 tuples");
        }
    }
}

#[test]
fn selected_pairs_work() {
    let Ok(selection) = env::var("BTS_PAIRS") else {
        let steps = [
            (Procedure::Restore, Disturbance::None),
            (Procedure::FullChange, Disturbance::Interrupted),
        ];
        return run(Founding::Found, &steps);
    };
    let mut pairs = all_pairs();
    pairs.retain(|pair| selection == "all" || format!("{pair:?}").contains(&selection));
    let count = pairs.len();
    assert!(count > 0, "BTS_PAIRS selects no pair");
    let pending = Mutex::new(pairs);
    let next = || pending.lock().expect("nobody panics with it").pop();
    let run_pending = || {
        let mut failed = Vec::new();
        while let Some(pair) = next() {
            let began = Instant::now();
            let has_passed = panic::catch_unwind(|| run(pair.0, &pair.1)).is_ok();
            let verdict = if has_passed { "ok" } else { "FAILED" };
            println!("{pair:?}: {verdict} after {:.1?}", began.elapsed());
            failed.extend((!has_passed).then_some(pair));
        }
        failed
    };
    let failed: Vec<_> = thread::scope(|scope| {
        let runners: Vec<_> = (0..PARALLEL_RUNS)
            .map(|_| scope.spawn(run_pending))
            .collect();
        let results = runners.into_iter().map(|runner| runner.join());
        results
            .flat_map(|failed| failed.expect("it catches panics"))
            .collect()
    });
    assert!(
        failed.is_empty(),
        "{} of {count} fail: {failed:?}",
        failed.len()
    );
}

fn all_pairs() -> Vec<(Founding, [Step; 2])> {
    let calm = Disturbance::None;
    let mut disturbances = vec![(calm, calm)];
    for disturbance in [Disturbance::Down, Disturbance::Interrupted] {
        disturbances.extend([(disturbance, calm), (calm, disturbance)]);
    }
    let mut pairs = Vec::new();
    for (during_first, during_second) in disturbances {
        for founding in [Founding::Found, Founding::Certs] {
            for first in PROCEDURES {
                let with = |second| (founding, [(first, during_first), (second, during_second)]);
                pairs.extend(PROCEDURES.map(with));
            }
        }
    }
    pairs
}

fn run(founding: Founding, steps: &[Step]) {
    let mut lab = Lab::found(founding);
    for (procedure, disturbance) in steps {
        if *disturbance != Disturbance::None {
            lab.absent = lab.hosts.pop();
            lab.absent.iter_mut().for_each(Host::stop);
            lab.write();
        }
        lab.follow(*procedure);
        lab.write();
        if let Some(mut host) = lab.absent.take() {
            if matches!(procedure, Procedure::Restore | Procedure::Rescue) {
                lab.expect(&host.prepare_restore(":"), "prepared");
            }
            if *disturbance == Disturbance::Interrupted {
                host.interrupt_catching_up(&lab.site);
            }
            host.start(&lab.site);
            lab.hosts.push(host);
        }
        lab.check();
    }
}

/// A cluster and its operator ann, whose files are in the directory of the site.
struct Lab {
    /// The replicas that run.
    hosts: Vec<Host>,
    absent: Option<Host>,
    site: Site,
    /// The name of ann's files, without their endings.
    operator: &'static str,
    /// The number of numbered tuples that were written.
    written: usize,
    /// The number of hosts and clients that have joined.
    joined: usize,
}

/// A replica, whose files are in the directory with its name.
struct Host {
    name: String,
    /// The data directory, relative to the site.
    data: PathBuf,
    process: Option<Process>,
}

impl Lab {
    fn found(founding: Founding) -> Self {
        let mut lab = Self {
            hosts: Vec::new(),
            absent: None,
            site: Site::empty(),
            operator: "client",
            written: 0,
            joined: 0,
        };
        match founding {
            Founding::Found => lab.found_by_codes(),
            Founding::Certs => lab.found_by_certs(),
        }
        for host in &mut lab.hosts {
            host.configure(&lab.site);
            host.start(&lab.site);
        }
        lab.await_ready();
        lab.expect(
            "seq 30000 > large && ann out --file large '(\"large\")'",
            "",
        );
        lab.write();
        lab
    }

    fn found_by_codes(&mut self) {
        self.expect("bts cluster join --new --name ann --dir .", "");
        for _ in 0..4 {
            let host = self.join("--new");
            self.hosts.push(host);
        }
        let found = self.found_command();
        self.expect(
            &format!("for dir in . replica-?; do {found} --dir $dir; done"),
            "",
        );
    }

    fn found_by_certs(&mut self) {
        let addresses = free_addresses(4).join(",");
        self.expect(
            &format!("bts certs cluster . --replicas 4 --operators ann --addresses {addresses}"),
            "",
        );
        self.operator = "ann";
        self.joined = 4;
        for name in (0..4).map(|index| format!("replica-{index}")) {
            let distribute = format!(
                "mkdir {name}; mv {name}.* {name}; cp cluster.toml {name}; mv {name}/{name}.toml {name}/replica.toml"
            );
            self.expect(&distribute, "");
            let data = format!("{name}/{name}.data").into();
            self.hosts.push(Host {
                name,
                data,
                process: None,
            });
        }
    }

    fn follow(&mut self, procedure: Procedure) {
        match procedure {
            Procedure::Checkpoint => self.make_checkpoint(),
            Procedure::LightChange => drop(self.add_client()),
            Procedure::FullChange => {
                let name = self.add_client();
                self.expect(&format!("ann cluster change --remove {name}"), "done");
            }
            Procedure::Backup => self.expect(
                "rm -f backup; ann cluster backup backup; bts cluster backup --verify backup",
                "",
            ),
            Procedure::Restart => {
                self.hosts.iter_mut().for_each(Host::stop);
                self.start_all();
            }
            Procedure::Replacement => self.replace(1),
            Procedure::Repair => self.repair(),
            Procedure::Restore => {
                self.expect(
                    "rm -f backup; ann cluster backup backup; ann cluster show > next.toml",
                    "",
                );
                self.restore("");
            }
            Procedure::Rescue => self.rescue(),
        }
    }

    /// Deletes keys until the replicas have made a checkpoint.
    fn make_checkpoint(&self) {
        let script = "genesis() { ann cluster show | grep -A 1 history.genesis || true; }
            before=$(genesis)
            for round in $(seq 300); do
                name=$(printf %050000d $$$round)
                ann key set $name 0 && ann key delete $name || true
                [ \"$(genesis)\" = \"$before\" ] || exit 0
            done
            exit 1";
        self.expect(script, "");
    }

    fn add_client(&mut self) -> String {
        self.joined += 1;
        let name = format!("guest-{}", self.joined);
        let code = format!("$(bts cluster join --new --name {name} --dir {name})");
        self.expect(&format!("ann cluster change --add {code}"), "done");
        name
    }

    /// Moves the first `count` replicas to new hosts.
    fn replace(&mut self, count: usize) {
        let mut options = String::new();
        for old in 0..count {
            let mut new = self.join("$(ann cluster invite)");
            new.configure(&self.site);
            new.start(&self.site);
            options += &format!(
                " --add-replica {} --remove {}",
                new.code(),
                self.hosts[old].name
            );
            self.hosts.push(new);
        }
        self.expect(&format!("ann cluster change{options}"), "done");
        self.hosts.drain(..count);
    }

    /// Gives a replica an empty disk. While another replica is down, the cluster could not afford
    /// that, so the repair only rewrites the disk.
    fn repair(&mut self) {
        let name = self.hosts[0].name.clone();
        if self.absent.is_some() {
            return self.expect(
                &format!("ann cluster repair {name} || true"),
                &format!("repaired {name}"),
            );
        }
        self.hosts[0].stop();
        let data = self.hosts[0].data.display();
        let prepare = format!(
            "ann cluster show > {name}/cluster.toml; rm -r {data}/*; bts replica prepare repair --config {name}/replica.toml"
        );
        self.expect(&prepare, "prepared");
        self.hosts[0].start(&self.site);
        self.expect(&format!("ann cluster repair {name}"), "done");
    }

    /// Restores the file `backup`, with the cluster file `next.toml`.
    fn restore(&mut self, choices: &str) {
        let restore = format!(
            "ann cluster restore backup --cluster next.toml --data-dir restored.data {choices}"
        );
        self.expect(&restore, "restored: give");
        self.hosts.iter_mut().for_each(Host::stop);
        for (index, host) in self.hosts.iter().enumerate() {
            let data = host.data.display();
            let fill = format!("cp -a restored.data/. {data}; rm -r restored.data");
            self.expect(
                &host.prepare_restore(if index == 0 { &fill } else { ":" }),
                "prepared",
            );
        }
        self.expect("cp next.toml cluster.toml", "");
        self.start_all();
    }

    /// Loses one host with its key, and rescues the others' data onto them and a new host.
    fn rescue(&mut self) {
        self.hosts.iter_mut().for_each(Host::stop);
        self.hosts.remove(0);
        let named = |host: &Host| format!("{}={}", host.name, host.data.display());
        let disks: Vec<_> = self.hosts.iter().map(named).collect();
        self.expect(
            &format!(
                "rm -f backup; ann cluster rescue {} backup",
                disks.join(" ")
            ),
            "",
        );
        let new = self.join("--new");
        let name = new.name.clone();
        self.hosts.insert(0, new);
        let found = self.found_command();
        let own = self.operator;
        let script = format!(
            "{found} --dir {name}
            mkdir founding; for ending in code crt key; do cp {own}.$ending founding/client.$ending; done
            {found} --dir founding; mv founding/cluster.toml next.toml; rm -r founding"
        );
        self.expect(&script, "");
        self.hosts[0].configure(&self.site);
        self.restore("--policy backup --replicas file");
    }

    /// Makes the files of a further host. `how` is an invitation or `--new`.
    fn join(&mut self, how: &str) -> Host {
        let name = format!("replica-{}", self.joined);
        self.joined += 1;
        let address = free_addresses(1).remove(0);
        self.expect(
            &format!("bts cluster join {how} --name {name} --replica {address} --dir {name}"),
            "",
        );
        let data = format!("{name}/replica.data").into();
        Host {
            name,
            data,
            process: None,
        }
    }

    fn found_command(&self) -> String {
        let mut command = format!(
            "bts cluster found --add-operator $(cat {}.code)",
            self.operator
        );
        for host in self.hosts.iter().chain(&self.absent) {
            command += &format!(" --add-replica {}", host.code());
        }
        command
    }

    fn start_all(&mut self) {
        for host in &mut self.hosts {
            host.start(&self.site);
        }
        self.site
            .until(&self.script("ann --timeout 10 count '(_)'"), 0, "");
    }

    fn write(&mut self) {
        self.written += 1;
        let number = self.written;
        self.expect(
            &format!("ann out '({number})' '(0)'; ann inp '(0)'; ann key set last {number}"),
            "",
        );
    }

    fn await_ready(&mut self) {
        let status = self.script("ann --timeout 10 cluster status --ready");
        let began = Instant::now();
        while !self.site.shell(&status).status.success() {
            for process in self.hosts.iter_mut().flat_map(|host| &mut host.process) {
                assert_eq!(process.ended(), None);
            }
            if began.elapsed() > PATIENCE {
                return self.expect(&status, "");
            }
            thread::sleep(Duration::from_millis(200));
        }
    }

    /// Checks that all replicas are ready, and that the cluster has exactly the written data.
    fn check(&mut self) {
        self.await_ready();
        let written = self.written;
        let script = format!(
            "seq {written} > expected
            ann rdp --all '(_)' | tr -d '()' | sort -n | cmp - expected
            [ $(ann key get last) = {written} ]
            ann rdp --field 1 '(\"large\", _)' | cmp - large"
        );
        self.expect(&script, "");
    }

    /// Runs a script whose commands must all succeed.
    #[track_caller]
    fn expect(&self, script: &str, text: &str) {
        self.site.expect(&self.script(script), 0, text);
    }

    fn script(&self, commands: &str) -> String {
        let own = self.operator;
        let seconds = PATIENCE.as_secs();
        format!("set -e; ann() {{ timeout {seconds} bts --config {own}.toml \"$@\"; }}; {commands}")
    }
}

impl Host {
    fn configure(&self, site: &Site) {
        let path = site.file(&format!("{}/replica.toml", self.name));
        let text = fs::read_to_string(&path).expect("the replica has settings");
        fs::write(path, text + SETTINGS).expect("disk space");
    }

    fn start(&mut self, site: &Site) {
        let command = bts_in(site.path(), &["replica", "--end-with-stdin"]);
        let settings = site.file(&format!("{}/replica.toml", self.name));
        self.process = Some(Process::start(command, &settings).expect("bts runs"));
    }

    /// Ends the process by SIGTERM.
    fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            assert_eq!(process.ended(), None);
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_time()
                .build();
            runtime.expect("a runtime").block_on(process.stop(PATIENCE));
        }
    }

    /// Stops the replica after each of the first files that it stores. If it has nothing to fetch,
    /// it stops after a second.
    fn interrupt_catching_up(&mut self, site: &Site) {
        let changes = site.path().join(&self.data).join("changes");
        let names = || -> BTreeSet<OsString> {
            let entries = fs::read_dir(&changes).into_iter().flatten().flatten();
            let names = entries.map(|entry| entry.file_name());
            names.filter(|name| name != "unfinished").collect()
        };
        for _ in 0..3 {
            let before = names();
            let began = Instant::now();
            self.start(site);
            while names() == before && began.elapsed() < Duration::from_secs(1) {
                thread::sleep(Duration::from_millis(1));
            }
            self.stop();
        }
    }

    /// Returns a script that sets the data aside, runs `fill`, and prepares the disk for the
    /// restored cluster in `next.toml`.
    fn prepare_restore(&self, fill: &str) -> String {
        let name = &self.name;
        let data = self.data.display();
        format!(
            "mv {data}/* $(mktemp -d {data}/.before-restore-XXXX); {fill}; cp next.toml {name}/cluster.toml
            bts replica prepare restore --config {name}/replica.toml"
        )
    }

    /// Returns an expression of the shell for the join code.
    fn code(&self) -> String {
        format!("$(cat {}/replica*.code)", self.name)
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if let Some(process) = self.process.as_ref().filter(|_| thread::panicking()) {
            eprintln!(
                "the end of the log of {}:\n{}",
                self.name,
                process.end_of_log()
            );
        }
    }
}

fn free_addresses(count: u32) -> Vec<String> {
    durable(count, &[], &[]).expect("free ports").addresses
}
