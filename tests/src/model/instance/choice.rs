//! The take requests that a faulty proposer can propose. For each ballot, these are all take
//! requests that some set of valid promises allows. Each set is checked once.

use std::collections::HashMap;
use std::rc::Rc;

use bts_core::consensus::choose::choose;
use rustc_hash::FxBuildHasher;

use super::messages::Messages;
use super::steps::ReportedVotes;
use super::{Bounds, Picks};

/// The number of a promise, or 0 for none.
pub(super) type Code = u8;

/// The take requests that the proposers of ballots can propose.
pub(super) struct Choices {
    bounds: Bounds,
    messages: Rc<Messages>,
    promises: usize,
    by_set: HashMap<(u8, Vec<Code>), Picks, FxBuildHasher>,
    by_all: HashMap<(u8, u64, u64), Picks, FxBuildHasher>,
}

impl Choices {
    pub(super) fn new(bounds: &Bounds, messages: &Rc<Messages>) -> Self {
        Self {
            bounds: bounds.clone(),
            messages: Rc::clone(messages),
            promises: messages.size().all_but_f(),
            by_set: HashMap::default(),
            by_all: HashMap::default(),
        }
    }

    /// Returns the number of distinct sets of promises that were checked.
    pub(super) fn asked(&self) -> usize {
        self.by_set.len()
    }

    /// Returns the number of a promise with this content.
    pub(super) fn code(&self, told: ReportedVotes) -> Code {
        let takes = self.bounds.takes;
        let first = told.first.map_or(0, |pick| pick + 1);
        let prepared = told
            .prepared
            .map_or(0, |(ballot, pick)| 1 + ballot * takes + pick);
        1 + first + (takes + 1) * prepared
    }

    /// Returns the content of the promise with this number.
    pub(super) fn told(&self, code: Code) -> ReportedVotes {
        let takes = self.bounds.takes;
        let (first, prepared) = ((code - 1) % (takes + 1), (code - 1) / (takes + 1));
        let prepared = prepared.checked_sub(1);
        ReportedVotes {
            first: first.checked_sub(1),
            prepared: prepared.map(|prepared| (prepared / takes, prepared % takes)),
        }
    }

    /// Returns the take requests that can be proposed in a ballot after correct replicas gave these
    /// promises (0 stands for none). The proposer uses `P` promises, and up to `f` of them may be
    /// lies by faulty replicas, which cannot forge a prepared certificate. `certificates` contains
    /// for each ballot the index of the prepared take request plus one, or 0.
    pub(super) fn permitted(
        &mut self,
        ballot: u8,
        mut promised: Vec<Code>,
        certificates: &[u8],
    ) -> Picks {
        promised.retain(|code| *code > 0);
        if promised.len() + self.bounds.faults < self.promises {
            return 0;
        }
        promised.sort_unstable();
        let lower = &certificates[..usize::from(ballot).min(certificates.len())];
        let pack = |bytes: &[u8]| {
            bytes
                .iter()
                .fold(0, |sum, byte| sum << 8 | u64::from(*byte))
        };
        let key = (ballot, pack(&promised), pack(lower));
        if let Some(known) = self.by_all.get(&key) {
            return *known;
        }
        let claims = self.claims(lower);
        let mut picks = 0;
        for subset in 0..1u32 << promised.len() {
            let chosen = (0..promised.len()).filter(|index| subset >> index & 1 == 1);
            let chosen: Vec<_> = chosen.map(|index| promised[index]).collect();
            let lacking = self.promises.checked_sub(chosen.len());
            if let Some(lacking) = lacking.filter(|lacking| *lacking <= self.bounds.faults) {
                picks |= self.completed(ballot, chosen, &claims, lacking);
            }
        }
        self.by_all.insert(key, picks);
        picks
    }

    /// Returns all promises that faulty replicas can give.
    fn claims(&self, certificates: &[u8]) -> Vec<Code> {
        let ballots = (0..)
            .zip(certificates)
            .filter(|(_, prepared)| **prepared > 0);
        let certificates = ballots.map(|(ballot, prepared)| Some((ballot, prepared - 1)));
        let firsts = || self.bounds.picks().map(Some).chain([None]);
        certificates
            .chain([None])
            .flat_map(|prepared| firsts().map(move |first| ReportedVotes { first, prepared }))
            .map(|told| self.code(told))
            .collect()
    }

    fn completed(
        &mut self,
        ballot: u8,
        promises: Vec<Code>,
        claims: &[Code],
        lacking: usize,
    ) -> Picks {
        if lacking == 0 {
            return self.choice(ballot, promises);
        }
        let mut picks = 0;
        for (index, claim) in claims.iter().enumerate() {
            let mut promises = promises.clone();
            promises.push(*claim);
            picks |= self.completed(ballot, promises, &claims[index..], lacking - 1);
        }
        picks
    }

    fn choice(&mut self, ballot: u8, mut promises: Vec<Code>) -> Picks {
        promises.sort_unstable();
        let key = (ballot, promises);
        if let Some(picks) = self.by_set.get(&key) {
            return *picks;
        }
        let told: Vec<_> = key.1.iter().map(|code| self.told(*code)).collect();
        let (messages, picks) = (&self.messages, self.bounds.picks());
        let permitted: Vec<_> = match &messages.successors {
            Some(real) => picks
                .filter(|pick| real.permits(ballot, &told, *pick))
                .collect(),
            None => {
                let promises = (0..)
                    .zip(&told)
                    .map(|(i, told)| messages.promise(i, ballot, *told));
                let choice = choose(messages.size(), &promises.collect::<Vec<_>>());
                let choice = choice.expect("P valid promises of distinct replicas for one ballot");
                picks
                    .filter(|pick| choice.permits(messages.hash(*pick)))
                    .collect()
            }
        };
        let picks = permitted.iter().fold(0, |set, pick| set | 1 << pick);
        self.by_set.insert(key, picks);
        picks
    }
}
