//! Attacks with tuples that correct clients or the attacker may not read. Replicas must leave them
//! out of their answers.

use bts_client::Access;
use bts_core::ids::PublicKey;
use bts_core::message::ClientBody;
use bts_core::template::{Pattern, Template};
use tokio::task::JoinSet;

use super::attacker::{Attacker, SPACE, space_name};
use super::correct_client;
use crate::process::ScriptedClient;

/// Number of tuples that match the template of the correct client, but that it may not read.
const HIDDEN: u64 = 1500;
/// Number of tuples that are listed: as many as fit into one page.
const LISTED: u64 = 256;
/// Bytes of each tuple that is listed.
const LONG_BYTES: usize = 60_000;
/// Number of concurrent writes.
const AT_ONCE: usize = 64;

/// Writes tuples that only the attacker may read. A replica examines a limited number of tuples for
/// each read. These tuples must not count against that limit, or the correct client would be told
/// that nothing matches.
pub(super) async fn hide(attacker: &Attacker) {
    write(
        attacker,
        correct_client::SPACE,
        attacker.key(),
        HIDDEN,
        correct_client::PAYLOAD_BYTES,
    )
    .await;
    attacker.ready();
    std::future::pending().await
}

/// Lists tuples that the attacker may not read. A replica must not decode all of them, 15 MB, for
/// each short request.
pub(super) async fn listing(attacker: &Attacker) {
    // No client has this key.
    write(attacker, SPACE, PublicKey([1; 32]), LISTED, LONG_BYTES).await;
    attacker.ready();
    let flood = |mut scripted: ScriptedClient, replica| async move {
        let list = ClientBody::List {
            space: space_name(SPACE),
            template: Template::new(vec![Pattern::Any; 4]),
            after: None,
        };
        let frame = scripted.frame(list);
        scripted.ignore_answers();
        scripted.flood(replica, frame).await;
    };
    attacker.at_each(flood).await;
}

/// Writes tuples that only this key may read. They match the template of the correct client.
async fn write(attacker: &Attacker, space: &str, reader: PublicKey, count: u64, bytes: usize) {
    let client = attacker.client().await;
    let access = Access {
        read: Some(vec![reader]),
        take: None,
    };
    let space = client
        .space(space)
        .expect("a valid name")
        .with_access(access);
    let mut writes = JoinSet::new();
    for number in 0..count {
        if writes.len() == AT_ONCE {
            writes.join_next().await;
        }
        let space = space.clone();
        writes.spawn(async move { space.out(correct_client::job(number, bytes)).await });
    }
    writes.join_all().await;
}
