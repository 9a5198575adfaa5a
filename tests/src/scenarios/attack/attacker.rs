//! The malicious client, with the functions that all attacks use.

use std::path::Path;
use std::sync::Once;
use std::time::Duration;

use bts_client::{Client, Config};
use bts_core::ids::{PublicKey, ReplicaId, RequestId, SpaceName};
use bts_core::message::{ClientBody, ReadMode, ReadRequest};
use bts_core::template::Template;
use bts_link::LocalIdentity;
use bts_link::cluster::Cluster;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::process::{ScriptedClient, load};

/// The attacker's client number in the deployment.
pub(super) const NUMBER: usize = 3;
/// The attacker's own space.
pub(super) const SPACE: &str = "attack";
/// The line that the attacker logs when the measurement can begin.
pub(super) const READY: &str = "the attack is ready";
/// Time limit for the answer to a request. Replicas may refuse to answer an attacker.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// Pause before a new session if a replica refuses one or ends it.
const PAUSE: Duration = Duration::from_millis(20);

/// A client with a valid certificate that does not follow the protocol.
#[derive(Clone, Debug)]
pub(super) struct Attacker {
    cluster: Cluster,
    identity: LocalIdentity,
}

impl Attacker {
    /// Loads the attacker's certificate from the directory of a deployment.
    pub(super) fn load(directory: &Path) -> Self {
        let (cluster, identity) = load(directory, NUMBER);
        Self { cluster, identity }
    }

    pub(super) fn replicas(&self) -> Vec<ReplicaId> {
        self.cluster.configuration().replicas().collect()
    }

    pub(super) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    pub(super) fn key(&self) -> PublicKey {
        PublicKey(self.identity.identity().key)
    }

    /// Tells the measurement that the attack is prepared. Only the first call matters.
    pub(super) fn ready(&self) {
        static TOLD: Once = Once::new();
        TOLD.call_once(|| eprintln!("{READY}"));
    }

    /// Connects with the client library, for attacks that need nothing else.
    pub(super) async fn client(&self) -> Client {
        loop {
            let config = Config::new(self.cluster.clone(), self.identity.clone());
            let config = config.expect("the certificate is that of a client");
            if let Ok(client) = Client::connect(config).await {
                return client;
            }
            sleep(PAUSE).await;
        }
    }

    /// Opens a new session at these replicas, or at those of them that accept it.
    pub(super) async fn session(&self, replicas: &[ReplicaId]) -> ScriptedClient {
        let mut scripted = ScriptedClient::of(self.identity.clone(), self.cluster.clone());
        for replica in replicas {
            if scripted.connect(*replica).await.is_err() {
                sleep(PAUSE).await;
            }
        }
        scripted
    }

    /// Runs `attack` against all replicas at once, each in a session of its own. Whenever `attack`
    /// returns, starts it again in a new session.
    pub(super) async fn at_each<W>(
        &self,
        attack: impl Fn(ScriptedClient, ReplicaId) -> W + Clone + Send + 'static,
    ) where
        W: Future<Output = ()> + Send + 'static,
    {
        let mut attacks = JoinSet::new();
        for replica in self.replicas() {
            let (attacker, attack) = (self.clone(), attack.clone());
            attacks.spawn(async move {
                loop {
                    let scripted = attacker.session(&[replica]).await;
                    attack(scripted, replica).await;
                    sleep(PAUSE).await;
                }
            });
        }
        attacks.join_all().await;
    }
}

/// Waits until `count` replicas have answered the request, or until the time limit.
pub(super) async fn answered(scripted: &mut ScriptedClient, request: RequestId, count: usize) {
    // The attack continues without an answer.
    let _ = timeout(ANSWER_TIMEOUT, scripted.answers(request, count, Some)).await;
}

/// Returns a read request. The replica `full` answers it with the whole tuple.
pub(super) fn read(space: &str, template: Template, mode: ReadMode, full: ReplicaId) -> ClientBody {
    ClientBody::Read(ReadRequest {
        space: space_name(space),
        template,
        mode,
        start: 0,
        spread: 1,
        candidates: 1,
        full,
    })
}

pub(super) fn space_name(name: &str) -> SpaceName {
    SpaceName::new(name).expect("a valid name")
}
