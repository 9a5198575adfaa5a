//! An attack with reservations: a replica that answers an `inp` reserves the first match for this
//! session.

use std::time::Duration;

use bts_core::message::ReadMode;
use tokio::time::sleep;

use super::attacker::{Attacker, read};
use super::correct_client;

/// Sessions at each replica that reserve in turn.
const SESSIONS: usize = 4;
/// Time between two reservations. It is shorter than a reservation lasts.
const INTERVAL: Duration = Duration::from_millis(2);

/// Reserves the tuples of correct clients in one session after the other, and never takes them.
pub(super) async fn queue(attacker: &Attacker) {
    let all = attacker.replicas();
    let mut sessions = Vec::new();
    for _ in 0..SESSIONS {
        let mut scripted = attacker.session(&all).await;
        scripted.ignore_answers();
        sessions.push(scripted);
    }
    attacker.ready();
    loop {
        for scripted in &mut sessions {
            for template in [correct_client::jobs(), correct_client::handed()] {
                let enter = read(correct_client::SPACE, template, ReadMode::Inp, all[0]);
                scripted.send_waiting(&all, enter).await;
            }
            sleep(INTERVAL).await;
        }
    }
}
