//! The operations of clients, and the history that results.

use std::collections::BTreeSet;

use bts_core::client::ListedPart;
use bts_core::client::{self, Handle, Op, Outcome};
use bts_core::configuration::Policy;
use bts_core::content::TakeRequest;
use bts_core::ids::VersionId;
use bts_core::message::FoundVersion;
use bts_core::rank::position;

use super::invocation::{Invocation, KeyCall, SwapResults, describe};
use crate::check::history::{Answer, Call, Effect, Moment, Operation, TupleVersion};
use crate::kit::node::Node;
use crate::sim::checks::watch_check::WatchCheck;
use crate::sim::world::World;

/// Time after which a client lists a part again that had versions without a quorum.
const LIST_AGAIN_US: u64 = 20_000;

impl World {
    /// Starts an operation.
    pub fn invoke(&mut self, client: usize, op: Op) -> Handle {
        let handle = Handle(self.invocations.len() as u64);
        let swap_results = SwapResults::default();
        let (space, call, waits, op) = describe(op, &swap_results);
        let listed_until = match op {
            Op::List { after, .. } | Op::ListOutlines { after, .. } => after,
            _ => None,
        };
        let key = self.clients[client].identity.key;
        if let Some(watch) = WatchCheck::of(&op, handle, key, &self.configuration) {
            let earlier = self.watches.insert(client, watch);
            assert!(earlier.is_none(), "c{client} has a watch already");
        }
        self.moment += 1;
        self.trace(|| match call {
            Call::Ghost => format!("c{client} calls {} {op:?}", handle.0),
            _ => format!("c{client} calls {} {call}", handle.0),
        });
        self.invocations.push(Invocation {
            client,
            handle,
            waits,
            space,
            call,
            started: self.moment,
            started_us: self.now_us(),
            ended: None,
            entry: None,
            listed: Vec::new(),
            listed_until,
            swap_results,
            key: KeyCall::of(&op),
        });
        let takes = self.observer.coverage.count("take");
        let sent = self.observer.sent_entries().len();
        self.drive_client(client, client::Input::Invoke(handle, op));
        // The client may send entries of earlier operations at the same time, because it signs
        // several together.
        let invocation = &mut self.invocations[handle.0 as usize];
        let mut new = self.observer.sent_entries().iter().skip(sent);
        let own =
            new.find(|entry| matches!(&invocation.call, Call::Out(own) if *own == entry.tuple));
        invocation.entry = own.map(|entry| entry.id.clone());
        if self.observer.coverage.count("take") > takes {
            self.observer.coverage.mark("take of a prefetched entry");
        }
        handle
    }

    pub fn cancel(&mut self, handle: Handle) {
        let client = self.invocation(handle).client;
        self.trace(|| format!("c{client} cancels {}", handle.0));
        self.observer.coverage.mark("operation cancelled");
        let invocation = self.invocation(handle);
        if invocation.waits && invocation.ended.is_none() {
            self.observer.coverage.mark("waiting operation cancelled");
        }
        self.drive_client(client, client::Input::Cancel(handle));
    }

    pub fn invocation(&self, handle: Handle) -> &Invocation {
        &self.invocations[handle.0 as usize]
    }

    /// Returns how an operation ended, or `None` if it has not.
    pub fn outcome(&self, handle: Handle) -> Option<&Outcome> {
        self.invocation(handle)
            .ended
            .as_ref()
            .map(|(_, outcome)| outcome)
    }

    /// Returns the operations that have not ended, of clients that run. Watches do not count.
    pub fn unfinished(&self) -> impl Iterator<Item = &Invocation> {
        let open = self
            .invocations
            .iter()
            .filter(|invocation| invocation.ended.is_none())
            .filter(|invocation| {
                self.watches
                    .values()
                    .all(|watch| watch.handle != invocation.handle)
            });
        open.filter(|invocation| self.is_alive(Node::Client(invocation.client)))
    }

    pub(crate) fn on_done(&mut self, client: usize, handle: Handle, outcome: Outcome) {
        self.moment += 1;
        let moment = self.moment;
        self.trace(|| format!("c{client} ends {} {outcome:?}", handle.0));
        self.check_outcome(client, &outcome);
        self.check_authors(client, &outcome);
        let Some(outcome) = self.join_parts(handle, outcome) else {
            return;
        };
        let invocation = self.invocations.get_mut(handle.0 as usize);
        let invocation = invocation.filter(|invocation| invocation.client == client);
        match invocation {
            Some(invocation) if invocation.ended.is_none() => {
                self.observer
                    .coverage
                    .note_outcome(&outcome, invocation.key.is_some());
                invocation.ended = Some((moment, outcome));
            }
            _ => self.violation(format!(
                "c{client} ends {handle:?} twice or unasked: {outcome:?}"
            )),
        }
    }

    /// Continues a listing with its next part. Returns the outcome of the whole operation when
    /// there is one.
    fn join_parts(&mut self, handle: Handle, outcome: Outcome) -> Option<Outcome> {
        let Outcome::Listed(part) = outcome else {
            return Some(outcome);
        };
        if !part.partial.is_empty() {
            // A history has no place for versions that may not exist yet, so the client lists the
            // part again, until the replicas have room.
            self.check_not_taken(handle, &part.partial);
            self.check_not_forged(&part.partial);
            self.list_next_part(handle, LIST_AGAIN_US);
            return None;
        }
        let invocation = &mut self.invocations[handle.0 as usize];
        invocation.listed.extend(part.found);
        invocation.listed_until = part.end;
        if part.end.is_none() {
            let all = std::mem::take(&mut invocation.listed);
            return Some(Outcome::Listed(ListedPart {
                found: self.check_order(all),
                ..ListedPart::default()
            }));
        }
        self.observer.coverage.mark("listing in parts");
        self.list_next_part(handle, 0);
        None
    }

    /// Checks that no take of these versions had ended when the listing began (R-4.2f).
    fn check_not_taken(&mut self, listing: Handle, partial: &[FoundVersion]) {
        let began = self.invocations[listing.0 as usize].started;
        let was_taken = |version: &&FoundVersion| {
            self.invocations.iter().any(|other| match &other.ended {
                Some((ended, Outcome::Taken(taken) | Outcome::Swapped(taken, _))) => {
                    *ended < began && (&taken.id, taken.hash) == (&version.id, version.hash)
                }
                _ => false,
            })
        };
        if let Some(version) = partial.iter().find(was_taken) {
            self.violation(format!("a listing returns {}, which was taken", version.id));
        }
    }

    /// Checks that a correct replica has stored each of these versions, or that its creator has the
    /// right to insert (R-4.2f).
    fn check_not_forged(&mut self, partial: &[FoundVersion]) {
        let initial = self.setup.configuration();
        let is_forged = |version: &&FoundVersion| {
            let may_insert = |policy: &Policy| {
                let creator = version.id.creator();
                creator.is_some_and(|creator| policy.may_insert(creator, version.id.space()))
            };
            let is_allowed =
                may_insert(initial.policy()) || may_insert(self.configuration.policy());
            !is_allowed && !self.contents.stored.contains_key(&version.hash)
        };
        if let Some(version) = partial.iter().find(is_forged) {
            self.violation(format!("a listing returns {}, which is forged", version.id));
        }
    }

    fn list_next_part(&mut self, handle: Handle, delay_us: u64) {
        let invocation = &self.invocations[handle.0 as usize];
        let (client, space) = (invocation.client, invocation.space.clone());
        let template = invocation.call.template().expect("a listing").clone();
        let after = invocation.listed_until;
        self.after(delay_us, move |world| {
            if world.is_alive(Node::Client(client)) {
                let op = Op::List {
                    space,
                    template,
                    after,
                };
                world.drive_client(client, client::Input::Invoke(handle, op));
            }
        });
    }

    /// Checks that the positions in a listing ascend. Returns each version once: one with
    /// contents of different ranks may be in several parts.
    fn check_order(&mut self, mut listed: Vec<FoundVersion>) -> Vec<FoundVersion> {
        let rank = |found: &FoundVersion| found.attributes.as_ref()?.rank;
        let positions = listed.iter().map(|found| position(&found.id, rank(found)));
        if !positions.is_sorted_by(|one, next| one < next) {
            self.violation(format!(
                "a listing repeats a content, or is out of order: {listed:?}"
            ));
        }
        let mut seen = BTreeSet::new();
        listed.retain(|found| seen.insert(found.id.clone()));
        listed
    }

    /// Checks that an outcome names the authors that signed its tuples.
    fn check_authors(&mut self, client: usize, outcome: &Outcome) {
        let found = match outcome {
            Outcome::Found(found)
            | Outcome::Taken(found)
            | Outcome::Swapped(found, _)
            | Outcome::Declined(found) => std::slice::from_ref(found),
            Outcome::Listed(all) => &all.found,
            _ => &[],
        };
        for found in found {
            // A client may learn of a replacement before any correct replica has stored it.
            let stored = self.contents.stored.get(&found.hash);
            if stored.is_some_and(|stored| (&stored.id, stored.author) != (&found.id, found.signer))
            {
                self.violation(format!("c{client} gets a wrong author: {found:?}"));
            }
        }
    }

    /// Returns the history so far. It contains the operations of correct clients. Other changes
    /// appear as ghosts: those by malicious clients, and those that correct clients made in the
    /// background.
    pub fn history(&self) -> Vec<Operation> {
        let invocations = self.invocations.iter().filter(|i| i.call != Call::Ghost);
        let mut history: Vec<_> = invocations.clone().map(|i| self.operation(i)).collect();
        history.extend(self.rewritten_entries(&history));
        history.extend(self.foreign_takes());
        history.extend(self.foreign_entries(&history));
        for (operation, invocation) in history.iter_mut().zip(invocations) {
            let client = self.clients[invocation.client].identity.key;
            operation.hidden = self.observer.hidden_from(&client, operation);
        }
        history
    }

    fn operation(&self, invocation: &Invocation) -> Operation {
        let answer = match &invocation.ended {
            Some((_, outcome)) => invocation.answer(outcome),
            None => Answer::Open(Vec::new()),
        };
        let ended = invocation.ended.as_ref().map(|(moment, _)| *moment);
        let (ended, answer) = match answer {
            Answer::Open(_) => (None, Answer::Open(self.possible(invocation))),
            known => (ended, known),
        };
        Operation {
            who: format!("c{}", invocation.client),
            session: self.clients[invocation.client].identity.session.0,
            waits: invocation.waits,
            space: invocation.space.clone(),
            call: invocation.call.clone(),
            started: invocation.started,
            ended,
            answer,
            hidden: Vec::new(),
        }
    }

    /// Returns the possible effects of an unanswered operation: the write of its entry, or the win
    /// of one of its take requests.
    fn possible(&self, invocation: &Invocation) -> Vec<Effect> {
        let client = self.clients[invocation.client].identity;
        let written = self.observer.sent_entries().iter().filter(|entry| {
            // Ids are compared, because the client may have written back an equal tuple that it had
            // taken.
            let is_its = invocation.entry.as_ref() == Some(&entry.id);
            is_its && !self.is_acknowledged(&entry.id)
        });
        let written = written
            .map(|entry| Effect::Write(TupleVersion::new(entry.id.clone(), entry.tuple.clone())));
        let takes = self.observer.takes().filter(|(hash, take)| {
            let winner = self.observer.decided_on(&take.payload.id);
            let may_win = winner.is_none_or(|winner| winner == **hash);
            take.payload.taker() == client && take.since >= invocation.started && may_win
        });
        let takes = takes.filter_map(|(_, take)| {
            let offered = || invocation.offered(&take.payload);
            let taken = self.content_of(&take.payload).or_else(offered)?;
            let template = invocation.call.template()?;
            let offered = invocation.replacement_for(&taken.tuple) == take.payload.replacement;
            (template.matches(&taken.tuple) && offered).then(|| replace(&take.payload, taken))
        });
        written.chain(takes).collect()
    }

    pub(crate) fn is_acknowledged(&self, id: &VersionId) -> bool {
        let outcomes = self.invocations.iter().filter_map(|i| i.ended.as_ref());
        outcomes
            .into_iter()
            .any(|(_, outcome)| matches!(outcome, Outcome::Written(written, _) if written == id))
    }

    /// Returns ghosts for the entries that clients wrote again after a cancelled `in` had taken
    /// them (R-4.3b).
    fn rewritten_entries(&self, history: &[Operation]) -> Vec<Operation> {
        let known: Vec<_> = history.iter().flat_map(all_written).collect();
        let own = self.observer.sent_entries().iter();
        own.filter(|entry| !known.contains(&entry.id))
            .map(|entry| {
                let content = TupleVersion::new(entry.id.clone(), entry.tuple.clone());
                ghost(
                    "rewrite",
                    &content.id.clone(),
                    entry.since,
                    Effect::Write(content),
                )
            })
            .collect()
    }

    /// Returns ghosts for the writes that only malicious clients can have done.
    fn foreign_entries(&self, history: &[Operation]) -> Vec<Operation> {
        let taken = history.iter().flat_map(Operation::possible);
        let taken = taken.filter_map(|effect| match effect {
            Effect::Replace(taken, _) => Some(taken),
            Effect::Write(_) => None,
        });
        let mut foreign: Vec<&TupleVersion> = Vec::new();
        for content in history.iter().flat_map(Operation::seen).chain(taken) {
            let is_foreign =
                content.id.version() == 0 && !self.observer.trusts(content.id.origin());
            if is_foreign && !foreign.contains(&content) {
                foreign.push(content);
            }
        }
        let write = |content: &TupleVersion| {
            ghost("malicious", &content.id, 0, Effect::Write(content.clone()))
        };
        foreign.into_iter().map(write).collect()
    }

    /// Returns ghosts for the tuples that malicious clients took, or that expired.
    fn foreign_takes(&self) -> Vec<Operation> {
        let decided = self.observer.decided();
        let foreign = decided.filter(|(id, take)| {
            let is_foreign =
                take.payload.is_expiry() || !self.observer.trusts(&take.payload.client);
            is_foreign && !id.is_key()
        });
        let ghosts = foreign.filter_map(|(id, take)| {
            let taken = self.content_of(&take.payload)?;
            Some(ghost(
                "malicious",
                id,
                take.since,
                replace(&take.payload, taken),
            ))
        });
        ghosts.collect()
    }

    /// Returns the version that a take request names, if its tuple is known.
    fn content_of(&self, take: &TakeRequest) -> Option<TupleVersion> {
        let tuple = match take.id.previous() {
            None => self.observer.tuple_of(&take.content).cloned(),
            Some(previous) => {
                let mut decided = self.observer.decided().filter(|(id, _)| **id == previous);
                let replacement = decided.next().map(|(_, take)| &take.payload.replacement)?;
                replacement
                    .as_ref()
                    .map(|replacement| replacement.tuple.clone())
            }
        };
        tuple.map(|tuple| TupleVersion {
            id: take.id.clone(),
            tuple,
        })
    }
}

fn all_written(operation: &Operation) -> Vec<VersionId> {
    let possible = operation
        .possible()
        .iter()
        .filter_map(|effect| match effect {
            Effect::Write(content) => Some(content.id.clone()),
            Effect::Replace(..) => None,
        });
    let written = operation.written().into_iter().map(|content| content.id);
    written.chain(possible).collect()
}

fn replace(take: &TakeRequest, taken: TupleVersion) -> Effect {
    let replacement = take
        .replacement
        .as_ref()
        .map(|replacement| TupleVersion::new(take.id.next(), replacement.tuple.clone()));
    Effect::Replace(taken, replacement.into_iter().collect())
}

fn ghost(who: &str, id: &VersionId, started: Moment, effect: Effect) -> Operation {
    Operation {
        who: who.to_owned(),
        session: 0,
        waits: false,
        space: id.space().clone(),
        call: Call::Ghost,
        started,
        ended: None,
        answer: Answer::Open(vec![effect]),
        hidden: Vec::new(),
    }
}
