//! An attack with take requests that their client never finishes.

use std::time::Duration;

use bts_core::message::{ClientBody, ReadMode, ReplyBody, TakeMessage};
use tokio::time::{sleep, timeout};

use super::attacker::{Attacker, read};
use super::correct_client;

/// Pause before the attacker looks for tuples of the correct client again.
const INTERVAL: Duration = Duration::from_millis(2);

/// Sends a take request for each tuple of the correct client to one replica. The correct client
/// then gets too few first votes to win at once, and the replicas must exchange commit votes.
pub(super) async fn claims(attacker: &Attacker) {
    let all = attacker.replicas();
    let mut scripted = attacker.session(&all).await;
    attacker.ready();
    for replica in all.iter().cycle() {
        let look = read(
            correct_client::SPACE,
            correct_client::jobs(),
            ReadMode::Rdp,
            *replica,
        );
        let look = scripted.send_waiting(&[*replica], look).await;
        let found = scripted.answers(look, 1, |answer| match answer {
            ReplyBody::Found { candidates, .. } => Some(candidates),
            _ => Some(Vec::new()),
        });
        let found = timeout(Duration::from_secs(1), found).await;
        for candidate in found.into_iter().flatten().flat_map(|(_, found)| found) {
            let take = TakeMessage {
                take: scripted.take(&candidate.id, candidate.hash, None),
                content: None,
            };
            scripted
                .send_waiting(&[*replica], ClientBody::Take(take))
                .await;
        }
        sleep(INTERVAL).await;
    }
}
