//! Measures what a malicious client with a valid certificate does to a correct one.
//!
//! Both clients share the machine, so any work of the attacker slows down the correct client. The
//! baseline is therefore a first round beside another correct client, which works as fast as it
//! can. Expect floods of expensive requests to cost more than that, because replicas finish each
//! request that they have begun.

mod absence_checks;
mod attacker;
mod claims;
mod contents;
mod correct_client;
mod entries;
mod handshakes;
mod indices;
mod kinds;
mod recoveries;
mod reservations;
mod sessions;
mod storage;
mod waiters;

use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use bts_certs::deployment::settings_path;
use bts_cluster::Process;
use bts_core::ids::ReplicaId;
use tokio::time::sleep;

use super::{Result, Scenario};
use crate::process::usage::{disk_kib, latency, memory, mib};
use crate::process::{Cluster, Deployment, block_on, positive};
use attacker::{Attacker, NUMBER, READY};
use correct_client::CorrectClient;
use kinds::Attack;

const REPLICAS: [u16; 4] = [0, 1, 2, 3];
/// Time limit for the preparation of an attack.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// A malicious client attacks, and the operations of a correct client must succeed.
#[derive(Debug, clap::Args)]
pub struct Attacked {
    attack: Attack,
    /// Duration of the baseline, and of the attack, in seconds.
    #[arg(long, default_value_t = 10, value_parser = positive::<u64>())]
    seconds: u64,
    #[arg(skip)]
    has_baseline: bool,
}

/// The process of the attacker.
#[derive(Debug, clap::Args)]
pub struct AttackerProcess {
    attack: Attack,
    /// The settings of the client.
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
}

impl AttackerProcess {
    /// Attacks until standard input is closed.
    pub fn run(&self) -> ExitCode {
        bts_replica::command::end_with_stdin();
        let directory = self.config.parent().expect("a file of a deployment");
        block_on(self.attack.run(&Attacker::load(directory)));
        ExitCode::SUCCESS
    }
}

impl Scenario for Attacked {
    type Round = (CorrectClient, Process);

    async fn deployment(&mut self) -> Deployment {
        let mut deployment = Deployment::new(4, 1, NUMBER + 1).durable();
        if let Some(mib) = self.attack.conditions().disk_mib {
            for replica in REPLICAS {
                // Without a small disk, the size of the store is the limit.
                let _ = deployment.mount_small_disk(replica, mib);
            }
            deployment = deployment.with_limits(&format!("store_bytes = {}", mib << 20));
        }
        deployment
    }

    fn rounds(&self) -> u64 {
        2
    }

    async fn prepare(&self, cluster: &mut Cluster) -> Result<Self::Round> {
        let conditions = self.attack.conditions();
        let correct = CorrectClient::connect(cluster, conditions).await?;
        if !self.has_baseline {
            correct.write_stock().await?;
        }
        let mut command = Command::new(cluster.program());
        command.arg("attacker").arg(self.current().name());
        let settings = settings_path(cluster.deployment().path(), &format!("c{NUMBER}"));
        let (mut attacker, began) = (Process::start(command, &settings)?, Instant::now());
        while !attacker.log().contains(READY) {
            if !attacker.is_alive() || began.elapsed() > READY_TIMEOUT {
                return Err(format!("the attack does not begin: {}", attacker.end_of_log()).into());
            }
            sleep(Duration::from_millis(20)).await;
        }
        Ok((correct, attacker))
    }

    async fn workload(&self, (correct, _): &Self::Round) -> Result {
        correct.work(Duration::from_secs(self.seconds)).await
    }

    /// The workload has checked its answers.
    async fn check(&mut self, round: Self::Round, cluster: &mut Cluster) -> Result<String> {
        let (correct, mut attacker) = round;
        cluster.check_alive()?;
        if let Some(why) = attacker.ended() {
            return Err(format!("the attacker {why}").into());
        }
        attacker.kill();
        attacker.clear_log()?;
        let memory = REPLICAS.map(|replica| mib(memory(cluster.node(replica).pid()).peak_kib));
        let disk = REPLICAS
            .map(|replica| mib(disk_kib(&cluster.deployment().data_of(ReplicaId(replica)))));
        let (name, latency) = (self.current().name(), latency(correct.took.take()));
        self.has_baseline = true;
        Ok(format!(
            "{name}: {latency}; memory {memory:.0?} MiB; disk {disk:.0?} MiB"
        ))
    }
}

impl Attacked {
    /// Returns the attack of this round.
    fn current(&self) -> Attack {
        if self.has_baseline {
            self.attack
        } else {
            Attack::Neighbour
        }
    }
}
