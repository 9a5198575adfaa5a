//! Brings the slots of a worker and its claims together, and says how many tasks the worker should claim.
//!
//! A worker claims one task for each waiting slot. While its tasks are *short*, it also claims *ahead*: as many as its slots have lately
//! needed for two round trips, which is the time to read and to claim. Each short task raises this number by at most one, so it doubles
//! with each batch, like the window of TCP in slow start.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bts_core::limits::RESERVED_AT_ONCE_MAX;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep_until};

use super::offer::Offer;
use crate::error::Error;
use crate::mutex::lock;

/// The time to get new tasks, in round trips.
const LEAD_ROUND_TRIPS: u32 = 2;
/// A task is short if it takes less than the time to get new tasks, or than this.
const SHORT_MIN: Duration = Duration::from_millis(50);
/// A claim waits for a slot for the time to get new tasks, or for this time.
const PATIENCE_MIN: Duration = Duration::from_millis(200);
/// Short tasks no longer count when none has finished for this many times that wait.
const STALE_FACTOR: u32 = 2;
/// A claim that takes longer has met an outage, which says nothing about the next one.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Line {
    slot_count: u32,
    state: Mutex<State>,
    /// Wakes the claimer.
    changed: watch::Sender<()>,
}

/// A slot that waits for a task.
#[derive(Debug)]
pub(super) struct Slot {
    /// `None` if the program claims by itself. Nothing is claimed ahead for it.
    pub(super) number: Option<usize>,
    pub(super) offer: oneshot::Sender<Result<Offer, Error>>,
}

/// The place of a claim that has no slot yet. Dropping it leaves the line.
#[derive(Debug)]
pub(super) struct Place {
    line: Arc<Line>,
    number: u64,
    /// Whether no slot was waiting for this claim.
    pub(super) is_ahead: bool,
    slot: oneshot::Receiver<Slot>,
}

#[derive(Debug)]
struct State {
    slots: VecDeque<Slot>,
    /// The claims without a slot, the oldest first.
    claims: BTreeMap<u64, Unserved>,
    next_number: u64,
    /// The durations of the latest short tasks, the oldest first.
    short_tasks: VecDeque<Duration>,
    /// After this time, they no longer count.
    ahead_until: Instant,
    ahead_max: usize,
    round_trip: Duration,
    phase: Phase,
}

#[derive(Debug)]
struct Unserved {
    is_won: bool,
    slot: oneshot::Sender<Slot>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Open,
    /// The worker claims nothing ahead any more.
    Finishing,
    /// The claimer has ended with its client.
    Closed,
}

impl Line {
    pub(super) fn new(slot_count: usize) -> Self {
        let state = State {
            slots: VecDeque::new(),
            claims: BTreeMap::new(),
            next_number: 0,
            short_tasks: VecDeque::new(),
            ahead_until: Instant::now(),
            ahead_max: RESERVED_AT_ONCE_MAX,
            round_trip: Duration::ZERO,
            phase: Phase::Open,
        };
        Self {
            slot_count: slot_count.try_into().unwrap_or(u32::MAX),
            state: Mutex::new(state),
            changed: watch::Sender::new(()),
        }
    }

    /// Waits for an offer. If the future is dropped, the claim that was meant for it is given up.
    pub(super) async fn offer_for(&self, number: Option<usize>) -> Result<Offer, Error> {
        struct Leaving<'a>(&'a Line);
        impl Drop for Leaving<'_> {
            fn drop(&mut self) {
                self.0.change(State::drop_gone_slots);
            }
        }
        let _leaving = Leaving(self);
        let (offer, offered) = oneshot::channel();
        self.change(|it| it.slots.push_back(Slot { number, offer }));
        offered.await.unwrap_or(Err(Error::Closed))
    }

    /// Lets a slot wait again, because its task has not run.
    pub(super) fn put_back(&self, slot: Slot) {
        self.change(|it| {
            it.slots.push_front(slot);
            it.drop_gone_slots();
        });
    }

    /// Passes an error to all waiting slots, and claims nothing ahead for now.
    pub(super) fn fail(&self, error: &Error) {
        self.change(|it| {
            it.short_tasks.clear();
            for slot in it.slots.drain(..) {
                drop(slot.offer.send(Err(error.clone())));
            }
        });
    }

    /// Claims nothing ahead from now on.
    pub(super) fn finish(&self) {
        self.change(|it| {
            if it.phase == Phase::Open {
                it.phase = Phase::Finishing;
            }
            it.drop_surplus();
        });
    }

    /// Ends all waits for offers, also later ones.
    pub(super) fn close(&self) {
        self.change(|it| it.phase = Phase::Closed);
    }

    /// Returns how many further tasks the worker should claim.
    pub(super) fn wanted(&self) -> usize {
        lock(&self.state).wanted()
    }

    /// Returns how many tasks the worker holds besides those that its slots wait for.
    pub(super) fn ahead(&self) -> usize {
        lock(&self.state).ahead()
    }

    /// Limits the number of tasks that the worker claims ahead.
    pub(super) fn limit_ahead(&self, tasks: u64) {
        lock(&self.state).ahead_max = tasks.try_into().unwrap_or(usize::MAX);
    }

    /// Returns whether the latest tasks were short, however long ago that was.
    pub(super) fn has_short_tasks(&self) -> bool {
        !lock(&self.state).short_tasks.is_empty()
    }

    /// Notes that the claimer has paused. This says nothing about the tasks, so they count for as much longer.
    pub(super) fn note_pause(&self, pause: Duration) {
        lock(&self.state).ahead_until += pause;
    }

    /// Waits until it is time to claim. This is when half of the tasks ahead are used up, so that claims come in batches.
    pub(super) async fn until_wanted(&self) {
        let is_due = |_: &()| {
            let state = lock(&self.state);
            state.wanted() > 0 && state.claims.len() <= state.slots.len() + state.ahead() / 2
        };
        let _ = self.changed.subscribe().wait_for(is_due).await;
    }

    /// Waits until the worker should claim nothing.
    pub(super) async fn until_unwanted(&self) {
        let mut changed = self.changed.subscribe();
        while self.wanted() > 0 {
            let until = lock(&self.state).ahead_until;
            tokio::select! {
                biased;
                _ = changed.changed() => {}
                () = sleep_until(until), if self.ahead() > 0 => {}
            }
        }
    }

    /// Notes that the worker tries to claim one more task.
    pub(super) fn add_claim(self: &Arc<Self>) -> Place {
        let (sender, slot) = oneshot::channel();
        let mut state = lock(&self.state);
        let number = state.next_number;
        let is_ahead = state.claims.len() >= state.slots.len();
        let claim = Unserved {
            is_won: false,
            slot: sender,
        };
        state.next_number += 1;
        state.claims.insert(number, claim);
        Place {
            line: Arc::clone(self),
            number,
            is_ahead,
            slot,
        }
    }

    /// Notes that a task has succeeded after this time in its slot, and that its tuple holds all its data.
    pub(super) fn note_finished(&self, took: Duration) {
        self.change(|it| {
            let lead = SHORT_MIN.max(LEAD_ROUND_TRIPS * it.round_trip);
            if took >= lead || it.ahead() == 0 {
                it.short_tasks.clear();
            }
            if took >= lead {
                return;
            }
            it.short_tasks.push_back(took);
            while it.short_tasks.len() > RESERVED_AT_ONCE_MAX
                || it.short_tasks.iter().sum::<Duration>() > lead * self.slot_count
            {
                it.short_tasks.pop_front();
            }
            it.ahead_until = Instant::now() + STALE_FACTOR * patience(it.round_trip);
        });
    }

    /// Notes that a task has not succeeded, or has a large result. The next ones may be alike.
    pub(super) fn note_other(&self) {
        self.change(|it| it.short_tasks.clear());
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = lock(&self.state);
        change(&mut state);
        state.serve();
        drop(state);
        self.changed.send_replace(());
    }
}

impl Place {
    /// Waits until no slot needs the claim any more. Use this only until the claim is won. Cancel-safe.
    pub(super) async fn until_unneeded(&mut self) {
        if !self.slot.is_terminated() {
            let _ = (&mut self.slot).await;
        }
    }

    /// Waits for a slot, after the claim was won in this time. Returns `None` if none becomes free soon.
    pub(super) async fn slot(mut self, round_trip: Duration) -> Option<Slot> {
        if self.slot.is_terminated() {
            return None;
        }
        let round_trip = round_trip.min(ROUND_TRIP_MAX);
        self.line.change(|it| {
            it.round_trip = round_trip;
            it.claims
                .entry(self.number)
                .and_modify(|it| it.is_won = true);
        });
        let slot = tokio::time::timeout(patience(round_trip), &mut self.slot).await;
        slot.ok()?.ok()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.line.change(|it| {
            it.claims.remove(&self.number);
            // A slot may have arrived after the last look.
            if let Ok(slot) = self.slot.try_recv() {
                it.slots.push_front(slot);
            }
        });
    }
}

impl State {
    fn ahead(&self) -> usize {
        match self.phase == Phase::Open && Instant::now() < self.ahead_until {
            true => self.short_tasks.len().min(self.ahead_max),
            false => 0,
        }
    }

    fn wanted(&self) -> usize {
        let wanted = (self.slots.len() + self.ahead()).saturating_sub(self.claims.len());
        wanted.min(RESERVED_AT_ONCE_MAX)
    }

    /// Gives the waiting slots to the oldest claims. A slot stays free for one that is not won yet, so that tasks keep their order.
    fn serve(&mut self) {
        if self.phase == Phase::Closed {
            self.slots.clear();
        }
        while let Some((&number, _)) =
            (self.claims.iter().take(self.slots.len())).find(|(_, it)| it.is_won)
            && let Some(claim) = self.claims.remove(&number)
            && let Some(slot) = self.slots.pop_front()
        {
            if let Err(slot) = claim.slot.send(slot) {
                self.slots.push_front(slot);
            }
        }
    }

    fn drop_gone_slots(&mut self) {
        let before = self.slots.len();
        self.slots.retain(|it| !it.offer.is_closed());
        if self.slots.len() < before {
            self.drop_surplus();
        }
    }

    fn drop_surplus(&mut self) {
        while self.claims.len() > self.slots.len() + self.ahead() {
            self.claims.pop_last();
        }
    }
}

fn patience(round_trip: Duration) -> Duration {
    PATIENCE_MIN.max(LEAD_ROUND_TRIPS * round_trip)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::{advance, sleep};

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn line() -> Arc<Line> {
        Arc::new(Line::new(2))
    }

    #[tokio::test(start_paused = true)]
    async fn only_recent_short_tasks_are_claimed_ahead() {
        let line = line();
        let after = |tasks: usize, took: u32| {
            (0..tasks).for_each(|_| line.note_finished(took * MS));
            line.wanted()
        };
        assert_eq!(after(3, 1), 3);
        assert_eq!(after(100, 1), 64);
        assert_eq!(after(100, 10), 10, "two slots need these for 50 ms");
        assert_eq!(after(1, 50), 0, "the task was long");
        assert_eq!(after(3, 1), 3);
        advance(400 * MS).await;
        assert_eq!(line.wanted(), 0, "nothing has finished lately");
        assert_eq!(after(1, 1), 1);
        line.limit_ahead(5);
        assert_eq!(after(9, 1), 5);
    }

    #[tokio::test(start_paused = true)]
    async fn claim_waits_for_a_slot_only_briefly() {
        for (round_trip, patience) in [(1, 200), (300, 600), (3_600_000, 2_000)] {
            let began = Instant::now();
            assert!(line().add_claim().slot(round_trip * MS).await.is_none());
            assert_eq!(began.elapsed(), patience * MS);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn claim_overtakes_an_older_one_only_if_another_slot_waits() {
        let line = line();
        let _older = line.add_claim();
        let mut slot = Box::pin(line.add_claim().slot(MS));
        let mut waiting = [0, 1].map(|it| Box::pin(line.offer_for(Some(it))));
        assert!((&mut waiting[0]).now_or_never().is_none());
        assert!((&mut slot).now_or_never().is_none());
        assert!((&mut waiting[1]).now_or_never().is_none());
        assert!(slot.now_or_never().is_some_and(|it| it.is_some()));
    }

    #[tokio::test(start_paused = true)]
    async fn claim_is_given_up_with_its_slot() {
        let line = line();
        let mut waiting = Box::pin(line.offer_for(None));
        assert!((&mut waiting).now_or_never().is_none());
        let mut place = line.add_claim();
        assert!(!place.is_ahead && line.add_claim().is_ahead);
        sleep(1000 * MS).await;
        assert!(place.until_unneeded().now_or_never().is_none());
        drop(waiting);
        assert!(place.until_unneeded().now_or_never().is_some());
    }
}
