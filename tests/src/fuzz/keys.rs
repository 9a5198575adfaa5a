//! Messages and operations about keys, expiry and watches. The bytes determine them.

use bts_core::client::Op;
use bts_core::content::{Attributes, NewTuple, TakePayload};
use bts_core::crypto::sign::SignedBytes;
use bts_core::expiry::Expiry;
use bts_core::ids::{EntryId, Lsn, PublicKey, Session, SpaceName, TakeNumber};
use bts_core::message::{
    Cursor, Disclosed, JournalPage, Position, ReplyBody, TupleChange, WatchRequest,
};
use bts_core::{codec, key};

use super::words::Speaker;

/// The name of all keys and logs.
const NAME: &str = "k";

impl Speaker<'_, '_> {
    /// Returns version 0 of a key, or of an index of a log.
    pub(super) fn key_id(&mut self) -> EntryId {
        let index = [0, 0, 1, u64::MAX][self.draw.below(4)];
        match self.draw.once_in(3) {
            false => key::id(&self.space(), NAME, index),
            true => key::log_id(&self.space(), NAME, index),
        }
    }

    /// Returns the replacement in a Take of this entry. For a key, the replacement is usually well-formed.
    pub(super) fn replacement(&mut self, id: &EntryId, author: PublicKey) -> Option<NewTuple> {
        if !id.is_key() || self.draw.once_in(8) {
            return self.draw.once_in(2).then(|| NewTuple {
                tuple: self.tuple(),
                attributes: self.draw.once_in(4).then(|| Attributes {
                    read: Some(vec![author]),
                    ..Attributes::default()
                }),
            });
        }
        let value = (!self.draw.once_in(4)).then(|| u64::from(self.draw.byte()).into());
        let attributes = match self.draw.below(3) {
            0 => None,
            1 => Some(Attributes::PERMANENT),
            _ => Some(self.expiring()),
        };
        let tuple = key::tuple(NAME, value);
        Some(NewTuple { tuple, attributes })
    }

    /// Returns the expiry Take of the content that this Take names.
    pub(super) fn expiry_of(take: TakePayload) -> SignedBytes {
        let is_key = take.id.is_key();
        SignedBytes::unsigned(codec::encode(&TakePayload {
            session: Session(0),
            number: TakeNumber::EXPIRY,
            replacement: is_key.then(|| key::tuple(NAME, None).into()),
            ..take
        }))
    }

    fn expiring(&mut self) -> Attributes {
        let expiry = Some(Expiry {
            ttl_ms: self.number(),
            written_at_ms: self.number(),
        });
        Attributes {
            expiry,
            ..Attributes::default()
        }
    }

    /// Returns an operation on a key, or a watch.
    pub(super) fn key_operation(&mut self) -> Op {
        let id = self.key_id();
        match self.draw.below(3) {
            0 => Op::Get { id },
            1 => Op::CompareAndSwap {
                hash: self.hash(&id),
                replacement: self.replacement(&id, SignedBytes::NOBODY),
                id,
            },
            _ => Op::Watch {
                space: self.watched_space(),
                template: self.template(),
                with_existing: self.draw.once_in(2),
                with_taken: self.draw.once_in(2),
            },
        }
    }

    pub(super) fn current(&mut self, id: &EntryId) -> ReplyBody {
        let version = [None, Some(1), Some(self.number())][self.draw.below(3)];
        ReplyBody::Current(version.map(|version| (version, Disclosed(self.full(&id.at(version))))))
    }

    pub(super) fn watch(&mut self) -> WatchRequest {
        let space = self.watched_space();
        WatchRequest {
            template: match space.holds_keys() {
                true => key::template(NAME),
                false => self.template(),
            },
            space,
            with_taken: self.draw.once_in(2),
            cursor: (!self.draw.once_in(3)).then(|| self.cursor()),
        }
    }

    /// Returns a page that answers a request with the cursor `from`.
    pub(super) fn journal(&mut self, from: Option<Cursor>) -> ReplyBody {
        let changes = (0..self.draw.below(4)).map(|_| TupleChange {
            id: self.id(),
            tuple: self.tuple(),
            is_taken: self.draw.once_in(2),
        });
        ReplyBody::Journal(Box::new(JournalPage {
            from,
            changes: changes.collect(),
            next: self.cursor(),
            has_gap: self.draw.once_in(4),
            has_more: self.draw.once_in(2),
        }))
    }

    pub(super) fn cursor(&mut self) -> Cursor {
        Cursor {
            after: Position {
                changed_at: Lsn(self.number()),
                written_at: Lsn(self.number()),
            },
            since: Lsn(self.number()),
        }
    }

    fn watched_space(&mut self) -> SpaceName {
        match self.draw.once_in(3) {
            false => self.space(),
            true => self.space().keys(),
        }
    }

    /// Returns a small number, or the largest one.
    fn number(&mut self) -> u64 {
        [0, 1, 2, 3, 5, 20, 200, u64::MAX][self.draw.below(8)]
    }
}
