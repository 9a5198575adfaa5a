//! The state of the connections to all replicas. The connection tasks update this state, and errors
//! and status reports read it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bts_core::ids::ReplicaId;
use bts_core::message::{Attestation, Pause};
use bts_link::Route;
use bts_link::cluster::Cluster;
use tokio::sync::{Notify, watch};

use super::attestations::Attestations;
use crate::config::Timeout;
use crate::error::{self, LinkState, MissingAnswer, ReplicaAnswers, Stage};
use crate::runtime::calls::CallState;
use crate::runtime::clock::uptime;
use crate::runtime::mutex::lock;

/// Number of consecutive refusals after which the client considers a replica's refusal persistent.
/// A replica that is starting may refuse once.
const PERSISTENT_REFUSALS_MIN: u32 = 2;
/// After the process has been suspended for this long, its connections no longer show that the
/// configuration is current. A generation lasts longer.
const SUSPENSION_MIN: Duration = Duration::from_secs(3);
/// How often the client polls a paused replica, unless the client holds a short lease.
const PAUSE_POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct ConnectionTable {
    /// The current configuration. It may be newer than the cluster file.
    cluster: Mutex<Arc<Cluster>>,
    /// The uptime until which the configuration counts as current.
    current_until: Mutex<Duration>,
    links: Mutex<Vec<Link>>,
    attestations: watch::Sender<Attestations>,
    pause_poll_interval: Mutex<Duration>,
    /// The uptime at which a quorum last reported a pause.
    paused_at: Mutex<Option<Duration>>,
    closing: AtomicBool,
    reconnected: Notify,
    pub(crate) received_bytes: AtomicU64,
}

#[derive(Clone, Debug)]
struct Link {
    state: LinkState,
    /// The route of the last connection.
    route: Option<Route>,
    /// Consecutive refused attempts.
    refusals: u32,
}

impl ConnectionTable {
    pub(crate) fn new(cluster: Cluster) -> Self {
        Self {
            links: Mutex::new(new_links(&cluster)),
            attestations: watch::Sender::new(Attestations::new(cluster.configuration())),
            pause_poll_interval: Mutex::new(PAUSE_POLL_INTERVAL),
            paused_at: Mutex::default(),
            cluster: Mutex::new(Arc::new(cluster)),
            current_until: Mutex::default(),
            closing: AtomicBool::new(false),
            reconnected: Notify::new(),
            received_bytes: AtomicU64::new(0),
        }
    }

    pub(crate) fn cluster(&self) -> Arc<Cluster> {
        Arc::clone(&lock(&self.cluster))
    }

    /// Returns whether the client has been awake, and connected to a quorum, since replicas last
    /// confirmed its configuration.
    pub(crate) fn is_current(&self) -> bool {
        uptime() < *lock(&self.current_until)
    }

    /// Records that the replicas served the configuration at this uptime, or later.
    pub(crate) fn confirm(&self, at: Duration) {
        let mut until = lock(&self.current_until);
        *until = (at + SUSPENSION_MIN).max(*until);
    }

    /// Records that the client is awake and connected. After a suspension, only
    /// [`confirm`](Self::confirm) makes the configuration current again.
    pub(crate) fn stay_current(&self) {
        let now = uptime();
        let mut until = lock(&self.current_until);
        if now < *until {
            *until = now + SUSPENSION_MIN;
        }
    }

    /// Marks the configuration as possibly stale, because the client could miss its end.
    pub(crate) fn mark_stale(&self) {
        *lock(&self.current_until) = Duration::ZERO;
    }

    /// Drops the state of the connections to the replicas of the old configuration.
    pub(crate) fn reconfigure(&self, next: Cluster) {
        *lock(&self.links) = new_links(&next);
        self.attestations
            .send_replace(Attestations::new(next.configuration()));
        *lock(&self.cluster) = Arc::new(next);
    }

    /// Sets the state. Returns whether it has changed.
    pub(crate) fn set_state(&self, replica: ReplicaId, state: LinkState) -> bool {
        let mut links = lock(&self.links);
        let Some(link) = links.get_mut(usize::from(replica.0)) else {
            return false;
        };
        link.refusals = if state.is_refusal() {
            link.refusals.saturating_add(1)
        } else {
            0
        };
        let has_changed = std::mem::replace(&mut link.state, state.clone()) != state;
        if has_changed && state == LinkState::Connected {
            self.reconnected.notify_waiters();
        }
        has_changed
    }

    pub(crate) fn set_route(&self, replica: ReplicaId, route: Route) {
        if let Some(link) = lock(&self.links).get_mut(usize::from(replica.0)) {
            link.route = Some(route);
        }
    }

    /// Returns the route of the connection to a replica, if the replica is connected.
    pub(crate) fn route(&self, replica: ReplicaId) -> Option<Route> {
        let links = lock(&self.links);
        let link = links.get(usize::from(replica.0))?;
        link.route.filter(|_| link.state == LinkState::Connected)
    }

    /// Waits until a replica accepts the client. Other replicas may then be reachable again as
    /// well, for example after a power cut.
    pub(crate) async fn any_reconnects(&self) {
        self.reconnected.notified().await;
    }

    pub(crate) fn states(&self) -> Vec<LinkState> {
        lock(&self.links)
            .iter()
            .map(|link| link.state.clone())
            .collect()
    }

    /// Records that the client is closing. Connections that end from now on are not replaced.
    pub(crate) fn close(&self) {
        self.closing.store(true, Ordering::Relaxed);
        for link in lock(&self.links).iter_mut() {
            link.state = LinkState::Unreachable("the client is closed".into());
        }
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Relaxed)
    }

    /// Returns how many replicas have refused the client, or had the wrong identity, at least twice
    /// in a row. Further attempts are probably useless until an operator changes something.
    pub(crate) fn persistent_refusals(&self) -> usize {
        let links = lock(&self.links);
        links
            .iter()
            .filter(|link| link.refusals >= PERSISTENT_REFUSALS_MIN)
            .count()
    }

    /// Records the reply of a paused replica to a poll that was sent at `asked_at` or later.
    pub(crate) fn on_paused(
        &self,
        replica: ReplicaId,
        pause: Pause,
        attestation: Option<Attestation>,
        asked_at: Duration,
    ) {
        self.set_state(replica, LinkState::Paused(error::Pause(pause)));
        let now = uptime();
        if let Some(attestation) = attestation {
            self.attestations
                .send_modify(|all| all.add(replica, attestation, asked_at, now));
        }
        let states = self.states().into_iter();
        let pausing = states.filter(|state| matches!(state, LinkState::Paused(_)));
        if pausing.count() >= self.cluster().configuration().size().quorum() {
            *lock(&self.paused_at) = Some(now);
        }
    }

    pub(crate) fn attestations(&self) -> watch::Receiver<Attestations> {
        self.attestations.subscribe()
    }

    /// Makes the client poll paused replicas at least this often from now on.
    pub(crate) fn limit_pause_poll_interval(&self, interval: Duration) {
        let mut shortest = lock(&self.pause_poll_interval);
        *shortest = interval.min(*shortest);
    }

    pub(crate) fn pause_poll_interval(&self) -> Duration {
        *lock(&self.pause_poll_interval)
    }

    /// Returns how much of its timeout a call has left, or `None` if it has no timeout.
    pub(crate) fn left_of(&self, timeout: Timeout, call: &CallState) -> Option<Duration> {
        let left = match timeout {
            Timeout::Total(total) => call.left_of(total),
            default => call.left_except_queued(default.duration()?),
        };
        Some(left.max(self.left_after_pause(timeout)))
    }

    /// Returns the time left of a timeout that restarted at the end of the last pause. Only
    /// timeouts that the program has not set explicitly restart.
    pub(crate) fn left_after_pause(&self, timeout: Timeout) -> Duration {
        match (timeout, *lock(&self.paused_at)) {
            (Timeout::ExceptWaiting(total) | Timeout::ExceptPauses(total), Some(at)) => {
                total.saturating_sub(uptime().saturating_sub(at))
            }
            _ => Duration::ZERO,
        }
    }

    /// Returns the pause of the cluster, if `f+1` replicas are paused and a quorum answers. This
    /// kind of pause ends without intervention.
    pub(crate) fn pause(&self) -> Option<Pause> {
        let size = self.cluster().configuration().size();
        let states = self.states();
        let connected = states
            .iter()
            .filter(|state| **state == LinkState::Connected);
        let pause_of = |state: &LinkState| match state {
            LinkState::Paused(pause) => Some(pause.0),
            _ => None,
        };
        let mut pauses: Vec<_> = states.iter().filter_map(pause_of).collect();
        pauses.sort_by_key(|pause| Reverse(pause.duration_ms));
        let has_quorum = connected.count() + pauses.len() >= size.quorum();
        pauses.get(size.faults()).copied().filter(|_| has_quorum)
    }

    /// Returns whether the first attempt to reach each replica has ended.
    pub(crate) fn has_tried_all(&self) -> bool {
        lock(&self.links)
            .iter()
            .all(|link| link.state != LinkState::Connecting)
    }

    /// Returns which replicas answered, with the state of the connections to the others.
    pub(crate) fn answers(&self, answered: Vec<ReplicaId>) -> ReplicaAnswers {
        let cluster = self.cluster();
        let silent = cluster.replicas().zip(self.states());
        let silent = silent.filter(|((replica, _), _)| !answered.contains(replica));
        ReplicaAnswers {
            needed: cluster.configuration().size().quorum(),
            silent: silent
                .map(|((_, info), link)| MissingAnswer {
                    replica: info.name.clone(),
                    address: info.address.clone(),
                    link,
                })
                .collect(),
            answered: answered
                .iter()
                .map(|replica| cluster.name_at(*replica).into())
                .collect(),
            refused: BTreeMap::new(),
            stage: Stage::Other,
        }
    }
}

fn new_links(cluster: &Cluster) -> Vec<Link> {
    let link = Link {
        state: LinkState::Connecting,
        route: None,
        refusals: 0,
    };
    vec![link; cluster.configuration().size().replicas()]
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use bts_core::configuration::ReplicaInfo;
    use bts_core::ids::ClusterId;
    use bts_test_signing::{key, policy_of, public};
    use tokio::time::timeout;

    use super::*;

    fn table_of_two() -> ConnectionTable {
        let replica = |index: u8| ReplicaInfo {
            name: format!("replica-{index}"),
            address: format!("127.0.0.1:740{index}"),
            key: public(&key(index)),
        };
        let cluster = Cluster::new(
            ClusterId([7; 32]),
            0,
            &[0, 1].map(replica),
            &policy_of(public(&key(9))),
        );
        ConnectionTable::new(cluster.expect("a cluster"))
    }

    #[test]
    fn replicas_refusal_counts_after_two_in_a_row() {
        let (connections, replica) = (table_of_two(), ReplicaId(1));
        let refusal = || LinkState::RefusesUs("not ready".into());
        connections.set_state(replica, refusal());
        assert_eq!(connections.persistent_refusals(), 0);
        connections.set_state(replica, LinkState::Unreachable("gone".into()));
        connections.set_state(replica, refusal());
        assert_eq!(connections.persistent_refusals(), 0, "not in a row");
        connections.set_state(replica, refusal());
        assert_eq!(connections.persistent_refusals(), 1);
        assert!(!connections.has_tried_all(), "the other is not reached yet");
        connections.set_state(ReplicaId(0), LinkState::Connected);
        assert!(connections.has_tried_all());
        connections.set_state(ReplicaId(7), LinkState::Connected);
        assert_eq!(connections.states(), [LinkState::Connected, refusal()]);
    }

    #[tokio::test]
    async fn replicas_reconnect_wakes_the_other_connections() {
        let connections = table_of_two();
        let (one, other) = (ReplicaId(0), ReplicaId(1));
        let mut waiting = pin!(connections.any_reconnects());
        let moment = Duration::from_millis(1);
        assert!(timeout(moment, &mut waiting).await.is_err());
        connections.set_state(one, LinkState::Unreachable("gone".into()));
        assert!(timeout(moment, &mut waiting).await.is_err());
        connections.set_state(other, LinkState::Connected);
        waiting.await;
        let mut waiting = pin!(connections.any_reconnects());
        assert!(timeout(moment, &mut waiting).await.is_err());
        connections.set_state(other, LinkState::Connected);
        assert!(timeout(moment, &mut waiting).await.is_err(), "it was up");
    }
}
