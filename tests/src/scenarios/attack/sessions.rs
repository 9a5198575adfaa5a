//! Attacks with many sessions or operations that are all allowed.

use bts_client::template;
use bts_core::message::ReadMode;
use tokio::task::JoinSet;

use super::attacker::{Attacker, SPACE, read};
use super::correct_client;

/// Number of connected sessions that a replica allows one client key by default.
const SESSIONS: usize = 256;
/// Sessions that are opened at once.
const AT_ONCE: usize = 4;
/// Operations that the correct neighbour has in progress.
const OPERATIONS: u64 = 32;

/// Writes and takes tuples of its own. Replicas give it as much time as any other client.
pub(super) async fn neighbour(attacker: &Attacker) {
    let client = attacker.client().await;
    let space = client.space(SPACE).expect("a valid name");
    attacker.ready();
    let mut tasks = JoinSet::new();
    for task in 0..OPERATIONS {
        let space = space.clone();
        tasks.spawn(async move {
            loop {
                // If an operation fails, the next one may succeed.
                let _ = space.out((task, "work")).await;
                let _ = space.inp(template![task, ?String]).await;
            }
        });
    }
    tasks.join_all().await;
}

/// Opens as many sessions as one client key may have. Other clients must still be able to connect.
pub(super) async fn sessions(attacker: &Attacker) {
    let all = attacker.replicas();
    let mut sessions = Vec::new();
    for _ in 0..SESSIONS {
        let mut scripted = attacker.session(&all).await;
        let blocked = read(
            correct_client::SPACE,
            correct_client::jobs(),
            ReadMode::In,
            all[0],
        );
        scripted.send_waiting(&all, blocked).await;
        sessions.push(scripted);
    }
    attacker.ready();
    std::future::pending().await
}

/// Connects and leaves again. Each connection costs a replica a TLS handshake and a session.
pub(super) async fn connection_churn(attacker: &Attacker) {
    attacker.ready();
    let mut tasks = JoinSet::new();
    for _ in 0..AT_ONCE {
        let attacker = attacker.clone();
        tasks.spawn(async move {
            let all = attacker.replicas();
            loop {
                drop(attacker.session(&all).await);
            }
        });
    }
    tasks.join_all().await;
}
