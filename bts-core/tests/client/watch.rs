//! Tests of watches: how the client reads journals, and which changes it delivers.

use bts_core::client::WatchEvent::{self, Journal, Missed, Started};
use bts_core::client::{Handle, Input, Op, Outcome};
use bts_core::ids::{Lsn, PublicKey, ReplicaId, RequestId, Seq, Session, VersionId};
use bts_core::message::JournalChange;
use bts_core::message::{ClientBody, Cursor, JournalEvent, JournalPage, ReplyBody};

use crate::harness::{Harness, any, space, tuple};

/// A watch, and the end of the last page of each replica.
struct Fixture {
    harness: Harness,
    handle: Handle,
    request: RequestId,
    cursors: [Option<Cursor>; 4],
}

impl Fixture {
    /// Starts a watch with the answers of this many replicas.
    fn started(answers: u16) -> Self {
        let mut harness = Harness::of_four();
        let handle = harness.invoke(Op::Watch {
            space: space(),
            template: any(),
            with_existing: false,
            with_taken: true,
        });
        let mut fixture = Self {
            request: harness.sent()[0].request,
            harness,
            handle,
            cursors: [None; 4],
        };
        for from in 0..answers {
            fixture.harness.pass_ms(if from < 3 { 200 } else { 0 });
            assert_eq!(fixture.harness.watched, []);
            fixture.send(from, &[], false);
        }
        fixture.harness.pass_ms(100);
        assert_eq!(fixture.events(), [Started]);
        fixture
    }

    /// Sends the last page of a replica, and then a notice, so that the client asks for the next
    /// page.
    fn send(&mut self, from: u16, changes: &[JournalEvent], has_gap: bool) -> ReplyBody {
        let next = Cursor::at(Lsn(self.harness.time().as_micros()));
        let page = ReplyBody::Journal(Box::new(JournalPage {
            from: self.cursors[usize::from(from)].replace(next),
            events: changes.to_vec(),
            next,
            has_gap,
            has_more: false,
        }));
        self.harness.reply(from, self.request, page.clone());
        self.harness.reply(from, self.request, ReplyBody::NewEvents);
        self.harness.pass_ms(2);
        page
    }

    fn report(&mut self, from: u16, changes: &[JournalEvent]) -> Vec<WatchEvent> {
        self.send(from, changes, false);
        self.events()
    }

    /// Lets 5 seconds pass, in which a quorum reports nothing new.
    fn idle(&mut self) -> Vec<WatchEvent> {
        for from in (0..3).cycle().take(20) {
            self.harness.pass_ms(250);
            self.send(from, &[], false);
        }
        self.events()
    }

    fn events(&mut self) -> Vec<WatchEvent> {
        std::mem::take(&mut self.harness.watched)
    }

    /// Returns the requests for pages since the last call.
    fn asked(&mut self) -> Vec<(u16, RequestId, Option<Cursor>)> {
        self.harness.sent_of(|body| match body {
            ClientBody::Watch(watch) => Some(watch.cursor),
            _ => None,
        })
    }
}

fn written(number: u64) -> JournalEvent {
    JournalEvent {
        signer: PublicKey([5; 32]),
        is_anonymous: false,
        id: VersionId::written(space(), PublicKey([1; 32]), Session(1), Seq(number)),
        tuple: tuple(number),
        change: JournalChange::Written,
        leased_at_ms: None,
    }
}

fn taken(number: u64) -> JournalEvent {
    JournalEvent {
        change: JournalChange::Taken,
        ..written(number)
    }
}

#[test]
fn watch_r87_delivers_a_change_once_after_f_plus_1_equal_reports() {
    let mut fixture = Fixture::started(4);
    let forged = JournalEvent {
        tuple: tuple(9),
        ..written(1)
    };
    assert_eq!(fixture.report(3, &[forged, written(2), written(2)]), []);
    assert_eq!(fixture.report(0, &[written(1)]), []);
    assert_eq!(fixture.report(1, &[written(1)]), [Journal(written(1))]);
    assert_eq!(fixture.report(3, &[written(1)]), []);
    let page = fixture.send(2, &[written(1)], false);
    fixture.harness.reply(2, fixture.request, page);
    assert_eq!(fixture.report(3, &[written(1)]), []);
    assert_eq!(fixture.idle(), []);
}

#[test]
fn watch_r43b_faulty_replica_cannot_give_an_anonymous_tuple_an_author() {
    let mut fixture = Fixture::started(4);
    let anonymous = || JournalEvent {
        is_anonymous: true,
        ..written(1)
    };
    assert_eq!(fixture.report(0, &[anonymous()]), []);
    assert_eq!(fixture.report(3, &[written(1)]), []);
    assert_eq!(fixture.report(1, &[anonymous()]), [Journal(anonymous())]);
}

#[test]
fn watch_r87_faulty_replica_cannot_reverse_or_hold_back_a_removal() {
    let mut fixture = Fixture::started(4);
    assert_eq!(fixture.report(0, &[written(1), taken(1), taken(2)]), []);
    assert_eq!(fixture.report(3, &[taken(1), written(2), taken(2)]), []);
    let events = fixture.report(1, &[written(1)]);
    assert_eq!(events, [written(1), taken(1)].map(Journal));
    assert_eq!(fixture.idle(), [Journal(taken(2))]);
}

#[test]
fn watch_r87_warns_after_gaps_of_f_plus_1_replicas() {
    let mut fixture = Fixture::started(4);
    for _ in 0..2 {
        fixture.send(3, &[written(1)], true);
        fixture.send(3, &[], true);
        assert_eq!(fixture.idle(), []);
        fixture.send(0, &[], true);
        assert_eq!(fixture.events(), [Missed]);
    }
}

/// Malicious writers can give one replica many tuples that no other one ever reports.
#[test]
fn watch_r86_is_not_slowed_down_by_reports_that_stay_unconfirmed() {
    let mut fixture = Fixture::started(4);
    for from in 1..4 {
        fixture.report(from, &[]);
    }
    for page in 0..260 {
        let changes: Vec<_> = (page * 256..(page + 1) * 256).map(written).collect();
        fixture.report(0, &changes);
    }
    let next = (0, fixture.request, fixture.cursors[0]);
    assert!(fixture.asked().contains(&next));
}

#[test]
fn watch_r87_warns_even_if_it_never_reads_a_quorum_of_journals_to_the_end() {
    let mut fixture = Fixture::started(4);
    fixture.report(0, &[written(1)]);
    fixture.send(1, &[], true);
    fixture.harness.pass_ms(40_000);
    assert_eq!(fixture.events(), [Missed]);
}

/// Replica 3 answers after the start, which counts as a gap.
#[test]
fn watch_r87_warns_once_if_a_gap_may_hide_a_report() {
    let mut fixture = Fixture::started(3);
    assert_eq!(fixture.report(3, &[]), []);
    assert_eq!(fixture.report(0, &[written(1)]), []);
    assert_eq!(fixture.idle(), [Missed]);
    fixture.send(3, &[], true);
    assert_eq!(fixture.idle(), []);
}

#[test]
fn watch_r86_requests_no_new_page_until_the_caller_consumes_events() {
    let mut fixture = Fixture::started(4);
    let many: Vec<_> = (0..256).map(written).collect();
    fixture.report(0, &many);
    assert_eq!(fixture.report(1, &many).len(), 256);
    let next = (1, fixture.request, fixture.cursors[1]);
    fixture.harness.pass_ms(10_000);
    assert!(!fixture.asked().contains(&next));
    fixture.harness.input(Input::Consumed(fixture.handle, 256));
    assert!(fixture.asked().contains(&next));
}

#[test]
fn watch_r86_continues_on_a_new_connection_until_it_is_cancelled() {
    let mut fixture = Fixture::started(4);
    fixture.report(0, &[written(1)]);
    fixture.asked();
    fixture.harness.input(Input::Disconnected(ReplicaId(0)));
    fixture.harness.input(Input::Connected(ReplicaId(0)));
    assert_eq!(fixture.asked(), [(0, fixture.request, fixture.cursors[0])]);

    fixture.harness.input(Input::Cancel(fixture.handle));
    assert_eq!(fixture.harness.outcome(), Outcome::Cancelled);
    assert_eq!(fixture.harness.cancels(), [fixture.request; 4]);
    assert_eq!(fixture.report(1, &[written(1)]), []);
    fixture.harness.pass_ms(10_000);
    assert_eq!(fixture.asked(), []);
}
