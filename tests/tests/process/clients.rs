//! Clients that crash after each step of an `in` and of a swap, and in the middle of an `out`.

use std::sync::Arc;

use bts_client::template;
use bts_core::message::{ClientBody, ReplyBody};
use bts_core::tuple::Tuple;
use bts_tests::check::history::Call;
use bts_tests::process::{
    ClientResult, Cluster, Deployment, HistoryRecorder, KEYS, ScriptedClient, Target, Workers,
    of_key, space_name, until,
};

use crate::NODE;

/// Numbers of replicas that have voted for the take request when its client crashes.
const VOTES: [usize; 5] = [0, 1, 2, 3, 4];

/// Maximum number of attempts to crash after a given number of votes. An attempt fails if others
/// take the tuple first.
const ATTEMPTS_MAX: usize = 20;

#[tokio::test]
async fn clients_that_crash_in_an_in_leave_a_correct_space() {
    die_at_every_step(false).await;
}

#[tokio::test]
async fn clients_that_crash_in_a_swap_leave_a_correct_space() {
    die_at_every_step(true).await;
}

/// Lets clients crash after each step, while others work on the same keys.
async fn die_at_every_step(swaps: bool) {
    let cluster = Cluster::start(NODE, Deployment::new(4, 1, 4), &[]).await;
    let workers = Workers::working(cluster.deployment(), 20).await;
    for (votes, key) in VOTES.into_iter().zip(KEYS.iter().cycle()) {
        let mut attempts = 0..ATTEMPTS_MAX;
        while !die_after(votes, key, swaps, &cluster, workers.recorder()).await {
            assert!(attempts.next().is_some(), "{votes} votes cannot be reached");
        }
    }
    workers.finish().await;
}

/// Writes a tuple, begins to take it, and crashes. Returns false if others took the tuple before
/// this many replicas had voted.
async fn die_after(
    votes: usize,
    key: &str,
    swaps: bool,
    cluster: &Cluster,
    recorder: &Arc<HistoryRecorder>,
) -> bool {
    let mut scripted = cluster.scripted_client().await;
    let (target, taken) = scripted.write_recorded(recorder, "dying", key).await;
    let replacement = swaps.then(|| recorder.new_tuple(key));
    scripted.begin_inp(of_key(key)).await;
    let began = recorder.moment();
    match request_votes(votes, &mut scripted, &target, replacement.clone()).await {
        CrashPoint::Nothing => {}
        CrashPoint::Begun => {
            recorder.note_possible("dying", began, ClientResult::MaybeTaken(taken, replacement))
        }
        CrashPoint::Lost => {
            recorder.note_possible("dying", began, ClientResult::MaybeTaken(taken, replacement));
            return false;
        }
        // The client has enough replies to know that it won, so nobody else may get the tuple.
        CrashPoint::Won => {
            let (call, result) = match replacement {
                None => (Call::Take(of_key(key)), ClientResult::Found(taken)),
                Some(replacement) => (
                    Call::Swap(of_key(key)),
                    ClientResult::Swapped(taken, replacement),
                ),
            };
            recorder.note("dying", call, began, result);
        }
    }
    true
}

/// The last step of a client that crashed.
enum CrashPoint {
    Nothing,
    Begun,
    Won,
    Lost,
}

/// Sends a take request to this many replicas, and waits for their replies.
async fn request_votes(
    votes: usize,
    scripted: &mut ScriptedClient,
    target: &Target,
    replacement: Option<Tuple>,
) -> CrashPoint {
    if votes == 0 {
        return CrashPoint::Nothing;
    }
    let replicas = scripted.replicas();
    let size = scripted.configuration().size();
    let take = scripted.take_of(target, replacement);
    let replies = scripted
        .ask_for_votes(&replicas[..votes], target, &take)
        .await;
    let is_won = |(_, body): &(_, ReplyBody)| *body == ReplyBody::Won;
    let is_decided = replies.others.len() >= size.weak_quorum();
    if !replies.others.iter().all(is_won) {
        CrashPoint::Lost
    } else if is_decided || replies.voted.len() >= size.fast_quorum() {
        CrashPoint::Won
    } else {
        CrashPoint::Begun
    }
}

/// A writer crashes when only one replica has its entry. A client reads the entry, and then the
/// test pauses this replica. The next reader must find the entry too.
#[tokio::test]
async fn clients_that_crash_in_an_out_write_all_or_nothing() {
    let mut cluster = Cluster::start(NODE, Deployment::new(4, 1, 4), &[]).await;
    let mut workers = Workers::connect(cluster.deployment(), 1..=2).await;
    workers.start(5);
    for replica in cluster.correct() {
        let key = format!("half-written at {replica}");
        let mut scripted = ScriptedClient::new(cluster.deployment(), 0)
            .connect_to(&[replica])
            .await;
        let tuple = workers.recorder().new_tuple(&key);
        let entry = scripted.new_entry(&space_name(), tuple);
        let request = scripted.send(&[replica], ClientBody::Out { entry });
        scripted.answers(request, 1, Some).await;
        drop(scripted);
        let first = workers.space().rd(of_key(&key)).await;
        first.expect("one replica has it, so it can be read");
        cluster.node(replica.0).pause();
        let second = workers
            .space()
            .rdp(of_key(&key))
            .await
            .expect("three replicas answer");
        cluster.node(replica.0).resume();
        assert!(second.is_some(), "the entry of {replica} is lost");
    }
    workers.finish().await;
}

/// a client that closes right after a take leaves no decision.
#[tokio::test]
async fn clients_r64_leave_no_decision_when_they_close() {
    let cluster = Cluster::start(NODE, Deployment::new(4, 1, 2), &[]).await;
    let client = cluster.client(1).await;
    let space = client.space("jobs").expect("a valid name");
    space.out(("job", 1u64)).await.expect("written");
    space.take(template!["job", ?u64]).await.expect("taken");
    client.close().await;
    for replica in cluster.correct() {
        let has_forgotten = async || {
            let report = cluster.report(replica).await;
            ((report.entries, report.kept_decisions) == (0, 0)).then_some(())
        };
        until(&format!("{replica} forgets the decision"), has_forgotten).await;
    }
}
