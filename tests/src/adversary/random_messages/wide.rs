//! The additions of the wide mode, which the fuzz targets use: replies that fit a request, keys,
//! watches, sessions, altered signed parts and extreme numbers. This mode invents the parts that
//! the adversaries do not know.

use bts_core::content::{Attributes, Content, NewTuple, TakeRequest};
use bts_core::crypto::sign::SignedBytes;
use bts_core::expiry::Expiry;
use bts_core::hash::Digest;
use bts_core::ids::{
    ContentHash, Lsn, PublicKey, Session, SpaceName, TakeHash, TakeNumber, VersionId,
};
use bts_core::key;
use bts_core::message::JournalChange;
use bts_core::message::{
    ClientBody, CountPage, CountRequest, Cursor, Disclosed, JournalEvent, JournalPage, Position,
    ReplyBody, SpaceUsage, SpacesPage, WatchRequest,
};
use bts_core::rank::Rank;
use bts_core::state::{Note, Scope, State};
use bts_core::template::{Pattern, Template};
use bts_core::tuple::{FieldType, Tuple};

use super::super::{forge, keys};
use super::RandomMessages;
use crate::adversary::false_listings::summary_of;
use crate::kit::tuples::{self, anything};

/// The name of all keys and logs.
const NAME: &str = "k";

impl RandomMessages<'_> {
    /// Returns a reply of a kind with which a correct replica answers this request. Its content is
    /// random. For `RemovalHint` and `Cancel`, its kind is random too.
    pub(crate) fn reply_to(&mut self, request: &ClientBody) -> Option<ReplyBody> {
        let is_negative = self.rng.once_in(3);
        Some(match request.clone() {
            ClientBody::WriteBack { id, .. } if is_negative => ReplyBody::Removed { id },
            ClientBody::Out { .. } | ClientBody::WriteBack { .. } | ClientBody::Settle => {
                ReplyBody::Ack
            }
            ClientBody::Read(_) => self.found(),
            ClientBody::StillEmpty { check, nonce } => {
                let since = self.since();
                ReplyBody::EmptySince {
                    nonce,
                    check,
                    since,
                }
            }
            ClientBody::Take(_) if self.rng.once_in(3) => ReplyBody::Won,
            ClientBody::Take(_) => ReplyBody::Voted,
            ClientBody::Fetch { id, hash } if is_negative => ReplyBody::NotHeld { id, hash },
            ClientBody::Fetch { id, .. } => ReplyBody::FetchReply {
                content: Disclosed(self.content(&id)?.1),
                id,
            },
            ClientBody::Inspect => ReplyBody::Report(Box::default()),
            ClientBody::List { .. } | ClientBody::ListIds { .. } => self.page(),
            ClientBody::ListSummaries { .. } => self.summaries(),
            ClientBody::Count(_) => self.counts(),
            ClientBody::Spaces { .. } => self.spaces(),
            ClientBody::Get { id } => self.current(&id),
            ClientBody::Watch(watch) => self.journal(watch.cursor),
            ClientBody::RemovalHint { .. } | ClientBody::Cancel { .. } => self.reply()?,
        })
    }

    /// Returns a number below `usual`, or below `wide` in the wide mode.
    pub(super) fn kind(&mut self, usual: u64, wide: u64) -> u64 {
        self.rng.below(if self.is_wide { wide } else { usual })
    }

    /// Returns a number below `bound`. The wide mode ignores the bound, and prefers the smallest
    /// and the largest numbers.
    pub(crate) fn number(&mut self, bound: u64) -> u64 {
        match self.kind(bound, 16) {
            number if !self.is_wide => number,
            number @ 0..8 => number % 4,
            number @ 8..12 => number - 4,
            12 | 13 => self.rng.below(256),
            14 => u64::MAX - 1,
            _ => u64::MAX,
        }
    }

    /// Returns true for one choice in `times`, and only in the wide mode.
    pub(super) fn wide_once_in(&mut self, times: u64) -> bool {
        self.is_wide && self.rng.once_in(times)
    }

    /// Returns whether the wide mode invents a part: always if none is known, or else for one
    /// choice in `times`.
    pub(super) fn is_invented<T>(&mut self, known: &Option<T>, times: u64) -> bool {
        self.is_wide && (known.is_none() || self.rng.once_in(times))
    }

    /// Returns one item, or up to three in the wide mode.
    pub(super) fn one_or_several<T>(&mut self, item: impl Fn(&mut Self) -> Option<T>) -> Vec<T> {
        let count = if self.is_wide { self.rng.below(4) } else { 1 };
        (0..count).filter_map(|_| item(self)).collect()
    }

    /// Returns this id. The wide mode sometimes returns another one.
    pub(super) fn related(&mut self, id: &VersionId) -> VersionId {
        let other = self.wide_once_in(4).then(|| self.id()).flatten();
        other.unwrap_or_else(|| id.clone())
    }

    /// Returns the space that the correct clients of the fuzz targets use, or another one.
    pub(crate) fn space(&mut self) -> SpaceName {
        let name = if self.rng.once_in(8) { "t" } else { "s" };
        SpaceName::new(name).expect("a valid name")
    }

    /// Returns one of five tuples, so that templates often match.
    pub(super) fn common_tuple(&mut self) -> Tuple {
        let all = [
            ("a", 1, 2),
            ("a", 2, 2),
            ("b", 1, 2),
            ("", 0, 0),
            ("a", 1, 3),
        ];
        let (key, number, fields) = all[self.rng.index(all.len())];
        tuples::tuple(key.into(), number, fields)
    }

    /// Returns a template that matches all tuples of correct clients. The wide mode also returns
    /// narrower ones.
    pub(crate) fn template(&mut self) -> Template {
        match self.is_wide.then(|| self.rng.below(8)) {
            None | Some(0) => anything(self.adversaries.fields()),
            Some(1) => Template::new(vec![Pattern::Exact("a".into()), Pattern::Any]),
            Some(2) => Template::new(vec![Pattern::Any, Pattern::Typed(FieldType::Uint)]),
            Some(3) => Template::new(vec![Pattern::Typed(FieldType::Bytes)]),
            Some(4) => Template::new(Vec::new()),
            Some(5) => self.tuple().into(),
            Some(6) => {
                // Replicas refuse a prefix that is too long, and a second one.
                let prefix = self.rng.one_of(["", "a", "k", "é/"]);
                let prefix = Pattern::Prefix(prefix.repeat(self.rng.one_of([1, 1, 256])));
                let second = self
                    .rng
                    .one_of([&Pattern::Any, &Pattern::Any, &prefix])
                    .clone();
                Template::new(vec![prefix, second])
            }
            Some(_) => {
                let scopes = [Scope::Claimable, Scope::Pending, Scope::All];
                anything(self.adversaries.fields()).with_scope(self.rng.one_of(scopes))
            }
        }
    }

    /// Returns the id of a known entry, of a new one, or of a key. The version may not exist.
    pub(super) fn any_id(&mut self) -> Option<VersionId> {
        let known = self.known_id();
        let id = if self.is_invented(&known, 4) {
            self.client()?.id(&self.space(), self.rng.below(4))
        } else {
            known?
        };
        Some(match self.rng.below(8) {
            5 => self.key_id(),
            6 => id.next(),
            7 => id.at(self.number(4)),
            _ => id,
        })
    }

    /// Returns version 0 of a key, or of an index of a log.
    pub(crate) fn key_id(&mut self) -> VersionId {
        let index = [0, 0, 1, u64::MAX][self.rng.index(4)];
        if self.rng.once_in(3) {
            key::log_id(&self.space(), NAME, index)
        } else {
            key::id(&self.space(), NAME, index)
        }
    }

    /// Returns a new entry or replacement. The hash sometimes belongs to another content.
    pub(super) fn any_content(&mut self, id: &VersionId) -> Option<(ContentHash, Content)> {
        let (configuration, id) = (self.adversaries.configuration(), &self.related(id));
        let (hash, content) = if self.rng.once_in(3) {
            let decision = self.decision(&id.previous().unwrap_or(id.clone()))?;
            let hash = forge::take_hash_of(configuration, &decision.take);
            (
                ContentHash(hash.0),
                Content::Replacement(Box::new(decision)),
            )
        } else {
            let entry = self.any_entry(id)?;
            (
                forge::content_hash(configuration, &entry),
                Content::Signed(entry),
            )
        };
        let other = self.rng.once_in(4).then(|| self.hash(id)).flatten();
        Some((other.unwrap_or(hash), content))
    }

    /// Returns a new entry that any malicious client has signed. Some are altered, and some are
    /// take requests instead.
    pub(super) fn any_entry(&mut self, id: &VersionId) -> Option<SignedBytes> {
        let mut entry = self.client()?.entry(id.clone(), self.tuple());
        match self.rng.below(16) {
            13 | 14 => self.alter(&mut entry.payload),
            15 => entry = self.take(id)?.1,
            _ => {}
        }
        Some(entry)
    }

    /// Returns a new take request of a malicious client, or an expiry take request. Some are
    /// altered.
    pub(super) fn any_take(&mut self, id: &VersionId) -> Option<(TakeHash, SignedBytes)> {
        let client = self.client()?;
        let payload = TakeRequest {
            client: client.public(),
            session: client.session(),
            number: TakeNumber(self.number(5)),
            generation: self.adversaries.configuration().generation().number,
            id: id.clone(),
            content: self.hash(id)?,
            replacement: self.replacement(id, client.public()),
        };
        let mut take = if self.rng.once_in(8) {
            keys::unsigned(&TakeRequest {
                session: Session(0),
                number: TakeNumber::EXPIRY,
                replacement: if id.is_key() {
                    Some(key::tuple(NAME, None).into())
                } else {
                    payload.replacement
                },
                ..payload
            })
        } else {
            client.sign_take(&payload)
        };
        if self.rng.once_in(16) {
            self.alter(&mut take.payload);
        }
        let hash = forge::take_hash_of(self.adversaries.configuration(), &take);
        Some((hash, take))
    }

    /// Returns the replacement in a take request for this version. For a key, the replacement is
    /// usually well-formed.
    pub(crate) fn replacement(&mut self, id: &VersionId, author: PublicKey) -> Option<NewTuple> {
        if self.wide_once_in(7) {
            return Some(self.hidden_content(id));
        }
        if !id.is_key() || self.rng.once_in(8) {
            return self.rng.once_in(2).then(|| NewTuple {
                tuple: self.tuple(),
                attributes: self.rng.once_in(4).then(|| Attributes {
                    read: self.rng.once_in(2).then(|| vec![author]),
                    rank: self.rng.once_in(2).then(|| self.rank()),
                    ..Attributes::default()
                }),
            });
        }
        let attributes = match self.rng.below(4) {
            0 => None,
            1 => Some(Attributes::PERMANENT),
            2 => return keys::replacement(NAME, self.rng),
            _ => Some(Attributes {
                expiry: Some(Expiry {
                    parent: self.id().filter(|_| self.rng.once_in(3)).map(Box::new),
                    ttl_ms: self.number(200),
                    written_at_ms: self.number(200),
                }),
                ..Attributes::default()
            }),
        };
        let value = (!self.rng.once_in(4)).then(|| self.rng.below(256).into());
        let tuple = key::tuple(NAME, value);
        Some(NewTuple { tuple, attributes })
    }

    /// Returns a claim, a commit record or a staged tuple. Replicas refuse some of them.
    fn hidden_content(&mut self, parent: &VersionId) -> NewTuple {
        let mut new = NewTuple::from(self.tuple()).claimed(self.number(200));
        let note = Note::from(vec![self.rng.byte(); self.rng.index(4)]);
        let attributes = new.attributes.get_or_insert_default();
        match self.rng.below(4) {
            0 => {}
            1 => attributes.state = State::Committed(note),
            2 => attributes.state = State::Unfinished(note),
            _ => {
                attributes.state = State::Staged { ttl_ms: None };
                attributes.patch = None;
                if let Some(expiry) = &mut attributes.expiry {
                    expiry.parent = Some(Box::new(parent.clone()));
                }
            }
        }
        new
    }

    /// Changes one byte.
    pub(super) fn alter(&mut self, bytes: &mut [u8]) {
        if let Some(byte) = bytes.get_mut(self.rng.index(bytes.len())) {
            *byte ^= self.rng.byte() | 1;
        }
    }

    pub(super) fn page(&mut self) -> ReplyBody {
        let (candidates, next) = (self.candidates(), self.page_position());
        ReplyBody::Page { candidates, next }
    }

    pub(super) fn summaries(&mut self) -> ReplyBody {
        let summaries = self.candidates().into_iter().map(summary_of).collect();
        let next = self.page_position();
        ReplyBody::Summaries { summaries, next }
    }

    pub(super) fn page_position(&mut self) -> Option<Digest> {
        self.rng.once_in(2).then(|| Digest([self.rng.byte(); 32]))
    }

    /// Returns a request for a page of a count. Its positions may be malformed.
    pub(crate) fn count(&mut self) -> CountRequest {
        CountRequest {
            space: self.space(),
            template: self.template(),
            by: self.one_or_several(|random| Some(random.number(3) as u8)),
            from: self.number(4),
        }
    }

    pub(super) fn counts(&mut self) -> ReplyBody {
        ReplyBody::Counts(CountPage {
            groups: self.one_or_several(|random| Some((random.tuple(), random.number(4)))),
            next: self.rng.once_in(2).then(|| self.number(4)),
            quota_bytes: self.number(4),
        })
    }

    pub(super) fn spaces(&mut self) -> ReplyBody {
        let usage = |random: &mut Self| SpaceUsage {
            name: random.space(),
            entries: random.number(4),
            bytes: random.number(4),
            clients: Vec::new(),
        };
        ReplyBody::Spaces(SpacesPage {
            spaces: self.one_or_several(|random| Some(usage(random))),
            is_last: self.rng.once_in(2),
        })
    }

    /// Returns a rank that may be out of range.
    fn rank(&mut self) -> Rank {
        let (tier, place) = (self.number(4) as u8, self.number(4));
        Rank { tier, place }
    }

    pub(super) fn current(&mut self, id: &VersionId) -> ReplyBody {
        let version = [None, Some(1), Some(self.number(4))][self.rng.index(3)];
        let with_content = |version| Some((version, Disclosed(self.content(&id.at(version))?.1)));
        ReplyBody::Current(version.and_then(with_content))
    }

    pub(crate) fn watch(&mut self) -> WatchRequest {
        let (space, template) = if !self.rng.once_in(3) {
            (self.space(), self.template())
        } else if self.rng.once_in(4) {
            (self.space().keys(), self.template())
        } else {
            (self.space().keys(), key::template(NAME))
        };
        WatchRequest {
            space,
            template,
            with_taken: self.rng.once_in(2),
            cursor: (!self.rng.once_in(3)).then(|| self.cursor()),
        }
    }

    /// Returns a page that answers a request with the cursor `from`.
    pub(super) fn journal(&mut self, from: Option<Cursor>) -> ReplyBody {
        let events = self.one_or_several(|random| {
            let id = random.id()?;
            Some(JournalEvent {
                leased_at_ms: (id.version() % 2 == 1).then_some(1),
                signer: *id.origin(),
                is_anonymous: false,
                id,
                tuple: random.tuple(),
                change: random.rng.one_of([
                    JournalChange::Written,
                    JournalChange::Taken,
                    JournalChange::Renewed,
                ]),
            })
        });
        ReplyBody::Journal(Box::new(JournalPage {
            from,
            events,
            next: self.cursor(),
            has_gap: self.rng.once_in(4),
            has_more: self.rng.once_in(2),
        }))
    }

    pub(super) fn cursor(&mut self) -> Cursor {
        let [happened_at, written_at, since] = [(); 3].map(|()| Lsn(self.number(4)));
        let after = Position {
            happened_at,
            written_at,
        };
        Cursor { after, since }
    }
}
