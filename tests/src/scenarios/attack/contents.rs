//! An attack with many contents for one entry.

use bts_core::codec;
use bts_core::content::{Attributes, EntryPayload};
use bts_core::crypto::sign::{Kind, SignedBytes};
use bts_core::state::State;

use super::attacker::{Attacker, answered, space_name};
use super::correct_client;
use crate::adversary::forge::write_back;

/// Contents of one entry. One signature covers all of them.
const CONTENTS: u64 = 1000;

/// Signs many contents for one entry that correct clients can read but not take. If replicas stored
/// all of them, each read and write-back would take longer than the one before.
pub(super) async fn contents(attacker: &Attacker) {
    let all = attacker.replicas();
    let mut scripted = attacker.session(&all).await;
    let attributes = Some(Attributes {
        read: None,
        take: Some(vec![attacker.key()]),
        expiry: None,
        state: State::Free,
        patch: None,
        rank: None,
    });
    loop {
        let id = scripted.new_id(&space_name(correct_client::SPACE));
        let payload = |number| {
            codec::encode(&EntryPayload {
                id: id.clone(),
                tuple: correct_client::foreign_job(number),
                attributes: attributes.clone(),
            })
        };
        let payloads: Vec<_> = (0..CONTENTS).map(payload).collect();
        let messages: Vec<_> = payloads
            .iter()
            .map(|payload| (Kind::Entry, &payload[..]))
            .collect();
        let signatures = scripted.signer().sign_batch(&messages);
        let signer = scripted.signer().public();
        for (payload, signature) in payloads.into_iter().zip(signatures) {
            let entry = SignedBytes {
                payload,
                signer,
                signature,
            };
            let sent = scripted.send_waiting(&all, write_back(entry)).await;
            answered(&mut scripted, sent, all.len()).await;
            attacker.ready();
        }
    }
}
