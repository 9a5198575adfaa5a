//! The ledger of a run about claims: the tuples and commits of a computation that counts the nodes
//! of a tree. It learns from the logs of the correct replicas which tuples are visible, so its checks
//! do not depend on the client.
//!
//! Each tuple has a unique number, also if a worker repeats the work of another. Each check returns
//! the guarantee that is broken.

use std::collections::BTreeSet;
use std::time::Duration;

use bts_client::{Access, Field, PublicKey, Tuple};
use bts_core::content::Attributes;
use bts_core::ids::{ContentHash, VersionId};
use bts_core::state::State;
use tokio::sync::broadcast;

use crate::kit::rng::Rng;
use crate::sim::world::World;

pub(super) const NODE: &str = "node";
pub(super) const COUNT: &str = "count";

pub(super) type Checked = Result<(), String>;

/// A set of nodes, with one bit for each.
pub(super) type Nodes = u64;

#[derive(Debug)]
pub(super) struct Tree {
    /// The parent of each node. The root, node 0, is its own parent.
    parents: Vec<usize>,
    tuples: Vec<Written>,
    commits: Vec<Commit>,
    seen: BTreeSet<ContentHash>,
    /// Announces each step when the first correct replica has logged it, with its signer.
    pub(super) steps: broadcast::Sender<(Step, PublicKey)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Item {
    /// The work of counting this node and its descendants.
    Node(usize),
    /// Work without a result, which a commit without tuples ends.
    DeadEnd,
    Count(Nodes),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Claim,
    Stage,
    Decide,
    Abandon,
    Reveal,
}

/// One call of `commit`, or the `out` of the root.
#[derive(Debug, Default)]
pub(super) struct Commit {
    /// The number of the claimed tuple.
    pub(super) claimed: Option<usize>,
    pub(super) access: Access,
    pub(super) ttl: Option<Duration>,
    /// Whether the call has reported that it had no effect.
    pub(super) is_void: bool,
}

#[derive(Debug)]
struct Written {
    item: Item,
    commit: usize,
    bytes: usize,
    fate: Fate,
    /// Whether the tuple may leave no trace: it was handled in memory, or visible before a restore.
    may_be_forgotten: bool,
}

#[derive(Debug, Default)]
struct Fate {
    /// The entry in which the tuple has become visible.
    entry: Option<VersionId>,
    visible_versions: usize,
    /// The greatest number of deliveries of a visible version.
    returns: u32,
    /// When each claim was reported, and its number of deliveries.
    claims: Vec<(Duration, u32)>,
    /// The commit of this tuple that has taken effect.
    ended_by: Option<usize>,
}

impl Tree {
    pub(super) fn draw(mut rng: Rng) -> Self {
        let nodes = 2 + rng.index(6);
        Self {
            parents: (0..nodes).map(|node| rng.index(node.max(1))).collect(),
            tuples: Vec::new(),
            commits: Vec::new(),
            seen: BTreeSet::new(),
            steps: broadcast::Sender::new(256),
        }
    }

    pub(super) fn children(&self, node: usize) -> impl Iterator<Item = usize> {
        (1..self.parents.len()).filter(move |child| self.parents[*child] == node)
    }

    pub(super) fn subtree(&self, node: usize) -> Nodes {
        let descendants = self.children(node).map(|child| self.subtree(child));
        descendants.sum::<Nodes>() + (1 << node)
    }

    pub(super) fn item(&self, number: usize) -> Item {
        self.tuples[number].item
    }

    /// Adds a commit of these items, each with a value of this size. Returns the number of the
    /// commit, and its tuples.
    pub(super) fn add(&mut self, commit: Commit, items: &[(Item, usize)]) -> (usize, Vec<Tuple>) {
        let (number, first) = (self.commits.len(), self.tuples.len());
        self.commits.push(commit);
        self.tuples
            .extend(items.iter().map(|&(item, bytes)| Written {
                item,
                commit: number,
                bytes,
                fate: Fate::default(),
                may_be_forgotten: false,
            }));
        let tuples = (first..self.tuples.len()).map(|number| self.tuple(number));
        (number, tuples.collect())
    }

    /// Returns `("node", number, value)` or `("count", number, nodes, value)`.
    pub(super) fn tuple(&self, number: usize) -> Tuple {
        let Written { item, bytes, .. } = self.tuples[number];
        let value = Field::Bytes(vec![number as u8; bytes]);
        let number = Field::from(number as u64);
        Tuple(match item {
            Item::Node(_) | Item::DeadEnd => vec![NODE.into(), number, value],
            Item::Count(nodes) => vec![COUNT.into(), number, nodes.into(), value],
        })
    }

    /// Returns the number of tuples that programs have tried to write.
    pub(super) fn tuples(&self) -> usize {
        self.tuples.len()
    }

    /// Notes and checks the contents that correct replicas have stored since the last call.
    pub(super) fn observe(&mut self, world: &World) -> Checked {
        let stored = &world.contents.stored;
        if stored.len() == self.seen.len() {
            return Ok(());
        }
        for (hash, content) in stored {
            let is_new = self.seen.insert(*hash);
            let Some(number) = number_of(&content.new.tuple).filter(|_| is_new) else {
                continue;
            };
            let attributes = content.new.attributes.clone().unwrap_or_default();
            let step = match attributes.state {
                State::Free | State::Anonymous { .. } => {
                    self.on_visible(number, content.id.at(0), attributes)?;
                    Step::Reveal
                }
                State::Claimed { .. } => Step::Claim,
                State::Staged { .. } => Step::Stage,
                State::Committed(_) => Step::Decide,
                State::Unfinished(_) => Step::Abandon,
            };
            // Nobody may be listening.
            let _ = self.steps.send((step, content.author));
        }
        Ok(())
    }

    /// Forgets what has happened to the tuples, because the cluster returns to a backup.
    pub(super) fn on_restore(&mut self) {
        self.seen.clear();
        for tuple in &mut self.tuples {
            tuple.may_be_forgotten |= std::mem::take(&mut tuple.fate).entry.is_some();
        }
    }

    /// Checks a claim that has begun at `began`. Returns the number of its tuple.
    pub(super) fn on_claim(
        &mut self,
        tuple: &Tuple,
        deliveries: u32,
        (began, now): (Duration, Duration),
    ) -> Result<usize, String> {
        let number = self.on_read(tuple, began)?;
        let fate = &mut self.tuples[number].fate;
        let is_repeated = fate.claims.iter().any(|claim| claim.1 == deliveries);
        fate.claims.push((now, deliveries));
        let is_right = !is_repeated && (1..=fate.returns + 1).contains(&deliveries);
        ensure(is_right, || {
            format!("a claim counts the deliveries of tuple {number}: {fate:?}")
        })?;
        Ok(number)
    }

    /// Notes that a handler has got a tuple. Returns whether it has done so in memory, so that the
    /// tuple need never appear.
    pub(super) fn on_handled(&mut self, number: usize) -> bool {
        let tuple = &mut self.tuples[number];
        tuple.may_be_forgotten |= tuple.fate.entry.is_none();
        tuple.fate.entry.is_none()
    }

    /// Checks a tuple that an ordinary read has returned, which has begun at `began`. Returns its
    /// number.
    pub(super) fn on_read(&self, tuple: &Tuple, began: Duration) -> Result<usize, String> {
        let number = number_of(tuple).filter(|number| self.tuple(*number) == *tuple);
        let number = number.ok_or("a tuple keeps its fields")?;
        self.check_visible(number, began)?;
        Ok(number)
    }

    /// Fails if a tuple has been hidden ever since this time.
    pub(super) fn check_visible(&self, number: usize, since: Duration) -> Checked {
        let fate = &self.tuples[number].fate;
        let hides = |(at, deliveries): &(Duration, u32)| *at < since && *deliveries > fate.returns;
        ensure(fate.entry.is_some(), || {
            format!("no read shows a staged tuple: {number}")
        })?;
        ensure(!fate.claims.iter().any(hides), || {
            format!("no read shows a claimed tuple: {number}")
        })
    }

    /// Checks a watch that has reported this many writes of a tuple.
    pub(super) fn on_watched(&self, number: usize, writes: usize) -> Checked {
        ensure(writes <= self.tuples[number].fate.visible_versions, || {
            format!("no watch shows a hidden version: tuple {number}")
        })
    }

    pub(super) fn on_no_effect(&mut self, commit: usize) -> Checked {
        self.commits[commit].is_void = true;
        let claimed = self.commits[commit].claimed;
        match claimed.and_then(|claimed| self.tuples[claimed].fate.ended_by) {
            Some(winner) if winner == commit => self.take_effect(commit),
            _ => Ok(()),
        }
    }

    /// Fails unless each node is counted, and no work is left.
    pub(super) fn check_finished(&self) -> Checked {
        const PROMISE: &str = "wait_none returns only after all nodes are counted";
        let mut counts = Vec::new();
        for (number, tuple) in self.tuples.iter().enumerate() {
            let may_have_ended =
                |commit: &Commit| commit.claimed == Some(number) && !commit.is_void;
            match tuple.item {
                _ if tuple.fate.entry.is_none() => {}
                Item::Count(nodes) => counts.push(nodes),
                Item::Node(_) | Item::DeadEnd => {
                    ensure(self.commits.iter().any(may_have_ended), || {
                        format!("{PROMISE}: tuple {number} has no commit")
                    })?;
                }
            }
            if let Some(missing) = tuple.fate.ended_by.and_then(|commit| self.missing(commit)) {
                return Err(format!("{PROMISE}: tuple {missing} is missing"));
            }
        }
        self.check_counts(&counts)
            .map_err(|wrong| format!("{PROMISE}: {wrong}"))
    }

    /// Fails unless each node is in exactly one of these counts.
    pub(super) fn check_counts(&self, counts: &[Nodes]) -> Checked {
        let all = self.subtree(0);
        let union = counts.iter().fold(0, |union, nodes| union | nodes);
        ensure(union == all && counts.iter().sum::<Nodes>() == all, || {
            format!("each node is counted once: {counts:x?} of {all:x}")
        })
    }

    fn on_visible(&mut self, number: usize, entry: VersionId, attributes: Attributes) -> Checked {
        let Written { commit, fate, .. } = &mut self.tuples[number];
        fate.visible_versions += 1;
        fate.returns = fate.returns.max(attributes.state.deliveries());
        ensure(*fate.entry.get_or_insert(entry.clone()) == entry, || {
            format!("each tuple of a commit appears once: {number}")
        })?;
        let commit = *commit;
        let Commit { access, ttl, .. } = &self.commits[commit];
        let expiry = attributes.expiry.as_ref();
        let is_as_written = (&attributes.read, &attributes.take) == (&access.read, &access.take)
            && expiry.map(|expiry| Duration::from_millis(expiry.ttl_ms)) == *ttl
            && expiry.is_none_or(|expiry| expiry.parent.is_none())
            && attributes.patch.is_none();
        ensure(is_as_written, || {
            format!("a tuple keeps its access lists and its TTL: {number} has {attributes:?}")
        })?;
        self.take_effect(commit)
    }

    pub(super) fn take_effect(&mut self, commit: usize) -> Checked {
        ensure(!self.commits[commit].is_void, || {
            format!("a commit that reports no effect has none: commit {commit}")
        })?;
        let Some(claimed) = self.commits[commit].claimed else {
            return Ok(());
        };
        let first = *self.tuples[claimed].fate.ended_by.get_or_insert(commit);
        ensure(first == commit, || {
            format!("no node is counted twice: commits {first} and {commit} of tuple {claimed}")
        })
    }

    /// Returns a tuple of this commit that has not appeared.
    fn missing(&self, commit: usize) -> Option<usize> {
        let is_missing = |tuple: &Written| {
            tuple.commit == commit && tuple.fate.entry.is_none() && !tuple.may_be_forgotten
        };
        self.tuples.iter().position(is_missing)
    }
}

/// Returns the number of a tuple of the computation. Sealing and large values leave it unchanged.
pub(super) fn number_of(tuple: &Tuple) -> Option<usize> {
    match tuple.fields() {
        [Field::Text(kind), Field::Int(number), ..] if kind == NODE || kind == COUNT => {
            let number = u64::try_from(*number).ok()?;
            Some(number as usize)
        }
        _ => None,
    }
}

pub(super) fn ensure(holds: bool, broken: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(broken()) }
}
