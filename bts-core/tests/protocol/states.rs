//! The states of contents.

use bts_core::content::{Attributes, EntryPayload, NewTuple, TakeRequest};
use bts_core::expiry::Expiry;
use bts_core::ids::{PublicKey, Seq, Session, SpaceName, TakeNumber, VersionId};
use bts_core::invalid::Malformed;
use bts_core::key;
use bts_core::limits::NOTE_BYTES_MAX;
use bts_core::rank::Rank;
use bts_core::reconfiguration::Selection;
use bts_core::state::{Note, State};
use bts_core::tuple::Tuple;

const SIGNER: PublicKey = PublicKey([1; 32]);

fn id_in(space: SpaceName) -> VersionId {
    VersionId::written(space, SIGNER, Session(1), Seq(1))
}

fn id() -> VersionId {
    id_in(SpaceName::new("jobs").expect("a good name"))
}

fn foreign_id() -> VersionId {
    VersionId::written(id().space().clone(), PublicKey([2; 32]), Session(1), Seq(1))
}

fn free() -> NewTuple {
    let attributes = Attributes {
        read: Some(vec![SIGNER]),
        expiry: Some(Expiry {
            ttl_ms: 7,
            written_at_ms: 9,
            parent: None,
        }),
        rank: Some(Rank { tier: 1, place: 2 }),
        ..Attributes::default()
    };
    NewTuple {
        tuple: Tuple(vec!["job".into()]),
        attributes: Some(attributes),
    }
}

fn changed(mut new: NewTuple, change: impl FnOnce(&mut Attributes)) -> NewTuple {
    change(new.attributes.get_or_insert_default());
    new
}

fn check_out(NewTuple { tuple, attributes }: NewTuple) -> Result<(), Malformed> {
    EntryPayload {
        id: id(),
        tuple,
        attributes,
    }
    .well_formed(&SIGNER)
}

fn check_swap(id: VersionId, new: NewTuple) -> Result<(), Malformed> {
    let take = TakeRequest {
        client: SIGNER,
        session: Session(1),
        number: TakeNumber(1),
        generation: 0,
        id,
        content: key::UNWRITTEN,
        replacement: Some(new),
    };
    take.well_formed(&SIGNER)
}

#[test]
fn expired_claim_restores_its_tuple() {
    let returned = |deliveries| changed(free(), |new| new.state = State::Anonymous { deliveries });
    assert_eq!(free().claimed(1000).patched(), Some(returned(1)));
    assert_eq!(returned(1).claimed(1000).patched(), Some(returned(2)));
    assert_eq!(
        returned(u32::MAX).claimed(1000).patched(),
        Some(returned(u32::MAX))
    );
}

#[test]
fn expired_commit_record_never_expires_again() {
    let note = Note::from(vec![1]);
    let unfinished = changed(free(), |new| {
        new.state = State::Unfinished(note.clone());
        new.expiry = None;
    });
    assert_eq!(
        free().claimed(1000).committed(note).patched(),
        Some(unfinished)
    );
}

#[test]
fn hidden_contents_must_end_or_return() {
    let claimed = || free().claimed(1000);
    let record = |bytes| claimed().committed(vec![0; bytes].into());
    let unfinished = || record(0).patched().expect("a record has a patch");
    let without_parent = || changed(free(), |new| new.state = State::Staged { ttl_ms: None });
    let staged = changed(without_parent(), |new| {
        new.expiry.as_mut().expect("it has a TTL").parent = Some(Box::new(id()));
    });
    assert_eq!(check_out(staged.clone()), Ok(()));
    assert_eq!(check_swap(id(), staged.clone()), Ok(()));
    assert_eq!(check_swap(foreign_id(), staged), Err(Malformed::BadState));
    for valid in [claimed(), record(NOTE_BYTES_MAX), unfinished()] {
        assert_eq!(check_swap(id(), valid.clone()), Ok(()));
        assert_eq!(check_out(valid.clone()), Err(Malformed::BadState));
        let anchor = id_in(id().space().files());
        assert_eq!(check_swap(anchor, valid), Err(Malformed::BadState));
    }
    let without_patch = changed(claimed(), |new| new.patch = None);
    for invalid in [
        without_patch,
        free().claimed(600_001),
        record(NOTE_BYTES_MAX + 1),
        without_parent(),
    ] {
        assert_eq!(check_swap(id(), invalid), Err(Malformed::BadState));
    }
}

#[test]
fn dropping_an_author_spares_what_it_has_only_claimed() {
    let id = foreign_id();
    let droppers = |new: &NewTuple| {
        [*id.origin(), SIGNER]
            .map(|key| Selection::Author(key).contains(&id, &SIGNER, new.attributes.as_ref()))
    };
    let open = || NewTuple::from(free().tuple);
    assert_eq!(droppers(&open()), [false, true]);
    assert_eq!(droppers(&open().claimed(1000)), [true, false]);
    assert_eq!(droppers(&open().anonymous()), [true, false]);
}

#[test]
fn dropping_the_creator_spares_commit_records() {
    let id = foreign_id();
    let creator = Selection::Client(*id.origin());
    let is_dropped =
        |signer, new: &NewTuple| creator.contains(&id, signer, new.attributes.as_ref());
    let claimed = free().claimed(1000);
    let record = claimed.clone().committed(Note::default());
    assert!(is_dropped(&SIGNER, &claimed));
    assert!(!is_dropped(&SIGNER, &record));
    assert!(is_dropped(id.origin(), &record));

    // Otherwise no drop would remove a record that only the creator may take.
    let mut protected = record.attributes.expect("it is hidden");
    protected.take = Some(vec![*id.origin()]);
    assert!(Selection::Client(SIGNER).contains(&id, &SIGNER, Some(&protected)));
}
