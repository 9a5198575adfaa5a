//! Keys, logs, expiry and watches: samples of their messages, the form of their take requests, and
//! the rights for them.

use bts_core::configuration::{Allow, SpacePolicy};
use bts_core::content::{Attributes, Content, EntryPayload, HeldContent, NewTuple, TakeRequest};
use bts_core::crypto::sign::{Kind, SignedBytes};
use bts_core::expiry::Expiry;
use bts_core::ids::{Lsn, PublicKey, Session, SpaceName, TakeNumber, VersionId};
use bts_core::invalid::{InvalidMessage, Malformed};
use bts_core::limits::SPACE_NAME_BYTES_MAX;
use bts_core::message::JournalChange;
use bts_core::message::{
    ClientBody, Cursor, Disclosed, JournalEvent, JournalPage, Position, ReplyBody, WatchRequest,
};
use bts_core::state::State;
use bts_core::tuple::Tuple;
use bts_core::verified::Verified;
use bts_core::{codec, key};
use bts_test_signing::{Keys, open_policy};

use crate::samples::{Named, Samples};
use crate::support::{entry_payload, id_in, signed, take_payload, verify_entry, verify_take};

const EXPIRING: Attributes = Attributes {
    state: State::Free,
    patch: None,
    rank: None,
    read: None,
    take: None,
    expiry: Some(Expiry {
        ttl_ms: 5_000,
        written_at_ms: 1_700_000_000_000,
        parent: None,
    }),
};
const CURSOR: Cursor = Cursor {
    after: Position {
        happened_at: Lsn(300),
        written_at: Lsn(7),
    },
    since: Lsn(5),
};

impl Samples {
    /// Returns the first write of a key, with a value that expires.
    pub(crate) fn key_take(&self) -> Verified<TakeRequest> {
        write(
            &self.cluster,
            &key::id(&jobs(), "k", 0),
            value(Some(EXPIRING)),
        )
        .unwrap()
    }

    /// Returns the take request that deletes this value.
    pub(crate) fn expiry_take(&self) -> Verified<TakeRequest> {
        self.cluster.verifier.expiry_take(&self.key_content())
    }

    pub(crate) fn key_requests(&self) -> Vec<Named<ClientBody>> {
        let watch = WatchRequest {
            space: jobs().keys(),
            template: key::template("k"),
            with_taken: true,
            cursor: Some(CURSOR),
        };
        let get = |id| ClientBody::Get { id };
        vec![
            ("request.get", get(key::id(&jobs(), "k", 0))),
            ("request.get-log", get(key::log_id(&jobs(), "k", 2))),
            ("request.watch", ClientBody::Watch(watch)),
        ]
    }

    pub(crate) fn key_replies(&self) -> Vec<Named<ReplyBody>> {
        let content = self.key_content();
        let current = ReplyBody::Current(Some((1, Disclosed(content.to_wire()))));
        let change = JournalEvent {
            signer: PublicKey([5; 32]),
            is_anonymous: false,
            id: content.id.clone(),
            tuple: content.tuple.clone(),
            change: JournalChange::Taken,
            leased_at_ms: Some(7),
        };
        let page = JournalPage {
            from: Some(CURSOR),
            events: vec![change],
            next: Cursor::at(Lsn(301)),
            has_gap: true,
            has_more: false,
        };
        vec![
            ("reply.current", current),
            ("reply.current-unwritten", ReplyBody::Current(None)),
            ("reply.journal", ReplyBody::Journal(Box::new(page))),
            ("reply.new-events", ReplyBody::NewEvents),
        ]
    }

    fn key_content(&self) -> HeldContent {
        let (take, verifier) = (self.key_take(), &self.cluster.verifier);
        let content = Content::Replacement(Box::new(self.decision_of(&take)));
        verifier.content(content, &take.id.next()).unwrap()
    }
}

fn jobs() -> SpaceName {
    SpaceName::new("jobs").unwrap()
}

fn value(attributes: Option<Attributes>) -> Option<NewTuple> {
    let tuple = key::tuple("k", Some(7_u64.into()));
    Some(NewTuple { tuple, attributes })
}

/// Signs and verifies the first write of a key.
fn write(
    cluster: &Keys,
    id: &VersionId,
    replacement: Option<NewTuple>,
) -> Result<Verified<TakeRequest>, InvalidMessage> {
    let client = cluster.client(41);
    let take = TakeRequest {
        content: key::UNWRITTEN,
        replacement,
        ..take_payload(&client, id)
    };
    verify_take(cluster, &client, &take)
}

#[test]
fn key_r81_only_a_swap_with_its_name_writes_a_key() {
    let (cluster, id) = (Keys::of_four(), key::id(&jobs(), "k", 0));
    let plain = |tuple: Tuple| Some(tuple.into());
    let secret = Attributes {
        read: Some(Vec::new()),
        ..Attributes::default()
    };
    let deleted_with_value = Tuple(vec!["k".into(), false.into(), 7_u64.into()]);
    for (replacement, why) in [
        (value(None), None),
        (plain(key::tuple("k", None)), None),
        (None, Some(Malformed::TupleAmongKeys)),
        (plain(key::tuple("l", None)), Some(Malformed::NotThisKey)),
        (plain(Tuple(vec!["k".into()])), Some(Malformed::NotThisKey)),
        (plain(deleted_with_value), Some(Malformed::NotThisKey)),
        (value(Some(secret)), Some(Malformed::KeyWithReadList)),
    ] {
        assert_eq!(write(&cluster, &id, replacement).err(), why.map(Into::into));
    }
    let other_session = id_in("jobs#keys", *id.origin(), 0);
    let refusal = write(&cluster, &other_session, value(None)).err();
    assert_eq!(refusal, Some(Malformed::NotThisKey.into()));

    let writer = cluster.client(40);
    let out = EntryPayload {
        id: id_in("jobs#keys", writer.public(), 0),
        ..entry_payload(&writer, 0)
    };
    let entry = verify_entry(&cluster, &writer, &out);
    assert_eq!(entry.err(), Some(Malformed::TupleAmongKeys.into()));
}

#[test]
fn key_r81_space_with_the_longest_name_has_keys() {
    let longest = SpaceName::new(&"x".repeat(SPACE_NAME_BYTES_MAX)).unwrap();
    let id = key::id(&longest, "k", 0);
    assert!(write(&Keys::of_four(), &id, value(None)).is_ok());
    assert_eq!(id.space().keys(), *id.space());
}

#[test]
fn key_r81_has_the_rights_of_its_space_by_default() {
    let samples = Samples::new();
    let (take, expiry) = (samples.key_take(), samples.expiry_take());
    let read_only = SpacePolicy {
        insert: Allow::Keys([].into()),
        ..SpacePolicy::default()
    };
    let mut policy = open_policy();
    policy.spaces.insert(jobs(), read_only);
    assert!(!policy.allows(&take, None));
    assert!(policy.allows(&expiry, Some(&EXPIRING)), "R-8.5");
    policy.spaces.insert(jobs().keys(), SpacePolicy::default());
    assert!(policy.allows(&take, None) && !policy.may_insert(&take.client, &jobs()));
    assert!(!policy.allows(&take, Some(&Attributes::PERMANENT)));
    assert!(!policy.allows(&expiry, Some(&Attributes::PERMANENT)) && !policy.allows(&expiry, None));
}

#[test]
fn log_r82_values_are_permanent() {
    let (cluster, id) = (Keys::of_four(), key::log_id(&jobs(), "k", 0));
    assert!(write(&cluster, &id, value(Some(Attributes::PERMANENT))).is_ok());
    let expiring = Attributes {
        take: Some(Vec::new()),
        ..EXPIRING
    };
    let deleted = NewTuple {
        tuple: key::tuple("k", None),
        attributes: Some(Attributes::PERMANENT),
    };
    for replacement in [value(None), value(Some(expiring)), Some(deleted)] {
        let refusal = write(&cluster, &id, replacement).err();
        assert_eq!(refusal, Some(Malformed::LogNotPermanent.into()));
    }
}

/// anybody can make a take request without a signature, so it must not be able to do
/// anything else.
#[test]
fn expiry_r85_take_has_exactly_one_form() {
    let samples = Samples::new();
    let (cluster, expiry) = (&samples.cluster, samples.expiry_take());
    assert!(cluster.verifier.take(expiry.signed().clone()).is_ok());
    let edits: [fn(&mut TakeRequest); 4] = [
        |take| take.session = Session(1),
        |take| take.number = TakeNumber(1),
        |take| take.replacement = value(None),
        |take| take.replacement.as_mut().unwrap().attributes = Some(Attributes::PERMANENT),
    ];
    let altered = edits.map(|edit| {
        let mut take = (*expiry).clone();
        edit(&mut take);
        SignedBytes::unsigned(codec::encode(&take))
    });
    let by_client = signed(&cluster.client(41), Kind::Take, &*expiry);
    let (mut signed, mut padded) = (expiry.signed().clone(), expiry.signed().clone());
    signed.signature = by_client.signature.clone();
    // Encodes the session, which follows the client's key, in three bytes instead of one.
    padded.payload.splice(33..34, [0xfb, 0, 0]);
    assert!(cluster.verifier.take(padded).is_err());
    for take in altered.into_iter().chain([by_client, signed]) {
        let refusal = cluster.verifier.take(take).err();
        assert_eq!(refusal, Some(Malformed::BadExpiry.into()));
    }
}
