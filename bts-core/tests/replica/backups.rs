//! The merge of a backup, beside a faulty replica that writes its snapshot late or relays later
//! decisions.

use std::sync::Arc;

use bts_core::configuration::Configuration;
use bts_core::consensus::certificate::VoteKind;
use bts_core::content::HeldContent;
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{Session, SpaceName};
use bts_core::message::PeerMessage;
use bts_core::reconfiguration::{BackupMerge, BackupProgress, MergedState, sign_snapshot};
use bts_core::replica::{Input, Record};
use bts_core::tuple::Tuple;
use bts_test_signing::archives::MemoryFiles;
use bts_test_signing::forge::{ClientForge, first_statement};
use bts_test_signing::{Keys, key, signer};

use crate::support::World;

/// The backup that ends generation 0. The correct replicas hold one entry.
struct Fixture {
    keys: Keys,
    next: Configuration,
    client: ClientForge,
    entry: SignedBytes,
    merge: BackupMerge,
    files: MemoryFiles,
}

impl Fixture {
    fn new() -> Self {
        let keys = Keys::of_four();
        let next = keys.configuration.at(1, None);
        let client = keys.session(50, Session(1));
        Self {
            entry: entry(&client, 1),
            merge: BackupMerge::new(&next),
            files: MemoryFiles::default(),
            client,
            next,
            keys,
        }
    }

    /// Adds a snapshot. Returns the entries of the backup once it is complete.
    fn add(&mut self, replica: u8, records: Vec<Record>) -> Option<Vec<Record>> {
        let snapshot = self.files.snapshot_of_records(&self.next, records);
        let signer = signer(&self.next.for_backup(), key(replica));
        self.merge.announce(&sign_snapshot(&signer, snapshot, None));
        let BackupProgress::Complete(genesis) = self.merge.merge(&self.files).ok()? else {
            return None;
        };
        let saved = Arc::new(self.next.after_checkpoint(Some(genesis)));
        let mut records = self.files.initial_records(&saved);
        records.retain(|record| matches!(record, Record::Entry(..)));
        Some(records)
    }

    fn held(&self) -> Vec<Record> {
        vec![Record::Entry(self.entry.clone(), None)]
    }

    fn expiry(&self) -> SignedBytes {
        let entry = self.keys.verifier.entry(self.entry.clone());
        let content = HeldContent::from_entry(entry.expect("it is valid"));
        self.keys.verifier.expiry_take(&content).signed().clone()
    }

    fn decided(&self, take: &SignedBytes) -> Record {
        Record::Decided(self.keys.decision(take, VoteKind::Commit, 1, 0..3))
    }
}

fn entry(client: &ClientForge, seq: u64) -> SignedBytes {
    let space = SpaceName::new("jobs").expect("a name");
    client.entry(client.id(&space, seq), Tuple(vec![seq.into()]))
}

#[test]
fn backup_r912_has_nothing_that_happened_after_it() {
    let later_entry = |fixture: &Fixture| Record::Entry(entry(&fixture.client, 1 << 40), None);
    let later_take = |fixture: &Fixture| {
        let mut take = (*fixture.keys.verifier.take(fixture.expiry()).expect("valid")).clone();
        take.client = fixture.client.public();
        take.session = fixture.client.session();
        take.number.0 = 1;
        take.generation = 1;
        fixture.decided(&fixture.client.sign_take(&take))
    };
    let later_expiry = |fixture: &Fixture| {
        Record::Decided(
            fixture
                .keys
                .at(1)
                .decision(&fixture.expiry(), VoteKind::Commit, 1, 0..3),
        )
    };
    let later_prepared = |fixture: &Fixture| {
        let prepared = fixture
            .keys
            .at(1)
            .decision(&fixture.expiry(), VoteKind::Prepare, 1, 0..3);
        Record::CommitVote(prepared.certificate, prepared.take)
    };
    let lies: [fn(&Fixture) -> Record; 4] = [later_entry, later_take, later_expiry, later_prepared];
    for (number, lie) in lies.into_iter().enumerate() {
        let mut fixture = Fixture::new();
        let held = fixture.held();
        fixture.add(0, vec![lie(&fixture)]);
        let saved = (1..4).find_map(|replica| fixture.add(replica, held.clone()));
        assert_eq!(saved, Some(held), "lie {number}");
    }
}

#[test]
fn backup_r912_needs_no_fourth_snapshot_for_an_expiry_that_one_replica_has_applied() {
    let mut fixture = Fixture::new();
    let voted = [fixture.held(), vec![Record::FirstVote(fixture.expiry())]].concat();
    fixture.add(0, vec![fixture.decided(&fixture.expiry())]);
    fixture.add(1, voted.clone());
    assert_eq!(fixture.add(2, voted), Some(Vec::new()));
}

/// Replicas may have voted for the expiry before the backup, and their votes stay.
#[test]
fn backup_r916_does_not_alter_an_expiry_request() {
    let mut fixture = Fixture::new();
    let before = fixture.expiry();
    fixture.keys = fixture.keys.at(1);
    assert_eq!(fixture.expiry(), before);
}

#[test]
fn backup_r98_makes_no_request_old() {
    let after_backups = Keys::of_four().at(5);
    let merged = MergedState::default().forget(&after_backups.verifier, &[]);
    assert!(!merged.is_old(0));
}

#[test]
fn backup_r912_replica_refuses_a_decision_until_it_enters_the_generation_of_the_votes() {
    let (mut world, client, target) = World::with_entry(&[0]);
    let decision = world
        .keys
        .at(1)
        .decision(&client.take(&target, 1), VoteKind::Commit, 1, 1..4);
    world.peer(3, 0, PeerMessage::Decide(decision.clone()));
    assert_eq!(world.decided(0, &target.id), None);
    world.step(0, Input::Reconfigured(world.keys.at(2).configuration));
    world.peer(2, 0, PeerMessage::Decide(decision));
    assert!(world.decided(0, &target.id).is_some());
}

#[test]
fn backup_r912_vote_names_the_generation_in_which_it_is_signed() {
    let (mut world, client, target) = World::with_entry(&[0]);
    let take = client.take(&target, 1);
    let next = world.keys.at(1).configuration;
    let payload = first_statement(&next, &take)
        .expect("a take request")
        .to_payload(1);
    world.send_take(&client, &[0], &take);
    world.step(0, Input::Reconfigured(next));
    world.pass_ms(100);
    let is_signed_again = |message: &PeerMessage| matches!(message, PeerMessage::Votes(batch) if *batch.votes[0].1 == payload);
    assert!(world.sent(is_signed_again) > 0);
}

#[test]
fn backup_r916_votes_that_are_signed_again_decide() {
    let (mut world, client, target) = World::with_entry(&[0]);
    let take = client.take(&target, 1);
    world.send_take(&client, &[0], &take);
    world.votes(&[1, 2], 0, VoteKind::Commit, 1, &take);
    let next = world.keys.at(1);
    world.step(0, Input::Reconfigured(Arc::clone(&next.configuration)));
    world.keys = next;
    world.votes(&[3], 0, VoteKind::Commit, 1, &take);
    assert_eq!(world.decided(0, &target.id), None);
    world.votes(&[1, 2], 0, VoteKind::Commit, 1, &take);
    assert!(world.decided(0, &target.id).is_some());
    assert_eq!(world.report(&client, 0).evidence, []);
}
