//! Checks that no client learns a tuple that it may not read. Records the access
//! lists of all signed contents, and searches each reply of a correct replica for tuples that its
//! client has no right to read. Also tells the checkers of histories which entries were hidden from
//! each operation.

use std::collections::BTreeMap;

use bts_core::codec;
use bts_core::configuration::Policy;
use bts_core::content::{Attributes, EntryPayload, TakeRequest};
use bts_core::ids::{PublicKey, SpaceName, VersionId};
use bts_core::message::{Disclosed, JournalEvent, ReplyBody};
use bts_core::tuple::Tuple;

use crate::check::history::{Call, Operation, TupleVersion, short};
use crate::kit::node::Message;
use crate::kit::parts::{self, Part};

/// The access lists of all contents, and the policy.
#[derive(Debug)]
pub(crate) struct Secrets {
    policy: Policy,
    /// A malicious client can sign the same tuple for one id with different lists.
    lists: BTreeMap<(VersionId, Tuple), Vec<Option<Attributes>>>,
}

impl Secrets {
    pub(crate) fn new(policy: Policy) -> Self {
        Self {
            policy,
            lists: BTreeMap::new(),
        }
    }

    /// Records the attributes of a signed entry.
    pub(crate) fn note_entry(&mut self, entry: &EntryPayload) {
        self.note(entry.id.clone(), &entry.tuple, entry.attributes.as_ref());
    }

    /// Records the attributes of the replacement in a take request.
    pub(crate) fn note_take(&mut self, take: &TakeRequest) {
        if let Some(replacement) = &take.replacement {
            self.note(
                take.id.next(),
                &replacement.tuple,
                replacement.attributes.as_ref(),
            );
        }
    }

    fn note(&mut self, id: VersionId, tuple: &Tuple, attributes: Option<&Attributes>) {
        let lists = self.lists.entry((id, tuple.clone())).or_default();
        if !lists.iter().any(|known| known.as_ref() == attributes) {
            lists.push(attributes.cloned());
        }
    }

    /// Returns the entries that match, and that an operation of this client must not find.
    pub(crate) fn hidden_from(
        &self,
        client: &PublicKey,
        operation: &Operation,
    ) -> Vec<TupleVersion> {
        let takes = matches!(operation.call, Call::Take(_) | Call::Swap(_));
        let is_hidden = |(id, lists): (&VersionId, &Vec<Option<Attributes>>)| {
            let may = |attributes: &Option<Attributes>| {
                let attributes = attributes.as_ref();
                self.policy.may(client, id.space(), attributes, takes)
            };
            !lists.iter().all(may)
        };
        let hidden = self
            .lists
            .iter()
            .filter(|((id, _), lists)| is_hidden((id, lists)));
        let hidden = hidden.map(|((id, tuple), _)| TupleVersion::new(id.clone(), tuple.clone()));
        hidden.filter(|content| operation.finds(content)).collect()
    }

    /// Describes the tuples in a message that this client has no right to read. Ignores tuples that
    /// the client has signed itself.
    pub(crate) fn leaks(&self, client: &PublicKey, message: &Message) -> Vec<String> {
        let mut leaks = Vec::new();
        let mut look = |space: &SpaceName, tuple: &Tuple, attributes: Option<&Attributes>| {
            if !self.policy.may_read(client, space, attributes) {
                leaks.push(short(tuple));
            }
        };
        parts::visit(message, &mut |part| match part {
            Part::Entry(signed) if signed.signer != *client => {
                if let Ok(entry) = codec::decode_payload::<EntryPayload>(&signed.payload) {
                    look(entry.id.space(), &entry.tuple, entry.attributes.as_ref());
                }
            }
            Part::Take(signed) if signed.signer != *client => {
                if let Ok(take) = codec::decode_payload::<TakeRequest>(&signed.payload) {
                    let replacement = take.replacement.iter();
                    replacement.for_each(|replacement| {
                        look(
                            take.id.space(),
                            &replacement.tuple,
                            replacement.attributes.as_ref(),
                        )
                    });
                }
            }
            _ => {}
        });
        if let Message::Reply(reply) = message
            && let ReplyBody::Summaries { summaries, .. } = &reply.body
        {
            for summary in summaries {
                if let Some(Disclosed(outline)) = &summary.outline {
                    let attributes = outline.attributes.as_ref();
                    look(summary.id.space(), &outline.first_fields, attributes);
                }
            }
        }
        if let Message::Reply(reply) = message
            && let ReplyBody::Journal(page) = &reply.body
        {
            for JournalEvent { id, tuple, .. } in &page.events {
                let may = |attributes: &Option<Attributes>| {
                    self.policy
                        .may_read(client, id.space(), attributes.as_ref())
                };
                let lists = self.lists.get(&(id.clone(), tuple.clone()));
                if !lists.map_or(may(&None), |lists| lists.iter().any(may)) {
                    leaks.push(short(tuple));
                }
            }
        }
        leaks
    }
}
