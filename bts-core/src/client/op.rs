//! The operations that a caller can invoke, and their outcomes.

use std::collections::BTreeMap;
use std::fmt;

use super::window::Queue;
use crate::codec;
use crate::content::{Attributes, Content, NewTuple};
use crate::hash::Digest;
use crate::ids::{ContentHash, PublicKey, ReplicaId, SpaceName, VersionId};
use crate::key;
use crate::message::{FoundVersion, JournalEvent, Refused, SpaceUsage, StatusReport};
use crate::state::State;
use crate::template::Template;
use crate::time::Span;
use crate::tuple::Field;

/// The bytes of a write besides its tuple.
const WRITE_OVERHEAD_BYTES: usize = 256;

/// Returns the replacement of a tuple, or `None` to leave the tuple in the space.
pub type Replace = Box<dyn FnMut(&FoundVersion) -> Option<NewTuple> + Send>;

/// A callback that inspects a tuple before the tuple is taken. It is called once per attempt, so
/// possibly several times.
///
/// If the callback declines the tuple, the operation takes nothing and ends with
/// [`Outcome::Declined`]. If the declined tuple was removed meanwhile, the operation looks for
/// another match instead.
pub enum TakeCallback {
    /// Returns whether the caller can use the tuple.
    Check(Box<dyn FnMut(&FoundVersion) -> bool + Send>),
    /// Makes the operation a swap.
    Swap(Replace),
}

impl TakeCallback {
    /// Returns the callback that accepts every tuple.
    pub fn any() -> Self {
        Self::Check(Box::new(|_| true))
    }
}

impl fmt::Debug for TakeCallback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Check(_) => "check",
            Self::Swap(_) => "swap",
        })
    }
}

/// A tuple that depends on the id of its own entry, for example because it contains a signature of
/// this id.
pub struct Draft {
    /// A placeholder with about the length of the final tuple, and the same attributes.
    pub unfinished: NewTuple,
    /// Returns the final tuple, given the id of version 0 of the entry.
    pub finish: Box<dyn FnOnce(&VersionId) -> NewTuple + Send>,
}

impl fmt::Debug for Draft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.unfinished.fmt(f)
    }
}

/// An operation that a caller can invoke.
#[derive(Debug)]
pub enum Op {
    /// Writes a tuple.
    Out { space: SpaceName, new: NewTuple },
    /// Chooses the id of a new entry, and then writes the tuple that the draft builds for this id.
    OutDraft { space: SpaceName, draft: Draft },
    /// Reads a matching tuple. Blocks if `wait` is set.
    Read {
        space: SpaceName,
        template: Template,
        wait: bool,
    },
    /// Takes a matching tuple. Blocks if `wait` is set. [`TakeCallback::Swap`] makes the operation
    /// a swap.
    Take {
        space: SpaceName,
        template: Template,
        wait: bool,
        /// The callback that inspects the tuple before the take.
        with: TakeCallback,
    },
    /// Reads versions that the client may take, and reserves them for a short time (R-4.3d). The
    /// caller then replaces each version with a [`CompareAndSwap`](Self::CompareAndSwap).
    Reserve(Wanted),
    /// Lists the next part (page) of the matching tuples. Ranked tuples come first, in the order of
    /// their ranks. The parts together are not a snapshot.
    List {
        space: SpaceName,
        template: Template,
        /// Where the previous part ended, or `None` for the first part.
        after: Option<Digest>,
    },
    /// Like `List`, but the caller needs only the first `fields` fields of each tuple (R-4.6c). The
    /// other fields of the result may be `false` instead of their values.
    ListOutlines {
        space: SpaceName,
        template: Template,
        after: Option<Digest>,
        fields: u8,
    },
    /// Like `List`, but returns only ids, in [`ListedPart::ids`] and [`ListedPart::changed`].
    ListIds {
        space: SpaceName,
        template: Template,
        after: Option<Digest>,
    },
    /// Counts the matching tuples that the client may read. The result is not a snapshot.
    /// Ends with [`Refused::Limit`] if the groups exceed
    /// [`COUNT_BYTES_MAX`](crate::limits::COUNT_BYTES_MAX).
    Count {
        space: SpaceName,
        template: Template,
        /// The positions of the wildcards by whose values the matches are grouped, from 0 and in
        /// ascending order.
        by: Vec<u8>,
    },
    /// Lists the next part of the spaces that the client may read.
    Spaces {
        /// Where the previous part ended, or `None` for the first part.
        after: Option<SpaceName>,
    },
    /// Requests a status report from every replica. Ends when all replicas have answered, or when
    /// the operation is cancelled.
    Inspect,
    /// Sends the last watermark of a closing client, which tells the replicas that the
    /// client knows the outcomes of all take requests below a number. The watermark covers all take
    /// requests if no other operation runs.
    Settle,
    /// Reads the current version of a key. `id` names its version 0.
    Get { id: VersionId },
    /// Waits in the wait queue until the replicas offer a version of a key that the client may
    /// replace. Ends with [`Outcome::Current`]. The replicas reserve the version for a
    /// short time. They never offer version 0.
    Turn {
        /// Version 0 of the first key that the caller can use.
        id: VersionId,
        /// The number of keys that the caller can use. They have the same name and consecutive
        /// indexes.
        keys: u64,
        template: Template,
        /// When the caller began to wait, in microseconds since 1970. It determines the place in
        /// the wait queue.
        since_us: u64,
    },
    /// Replaces or removes a version that the caller has read or written. Ends with
    /// [`Outcome::None`] if the version is removed.
    CompareAndSwap {
        id: VersionId,
        hash: ContentHash,
        replacement: Option<NewTuple>,
        /// See [`FoundVersion::partial_content`].
        partial_content: Option<Box<Content>>,
    },
    /// Produces [`WatchEvent`]s for matching tuples until it is cancelled.
    Watch {
        space: SpaceName,
        template: Template,
        /// Whether the watch also reports the tuples that are present when it starts.
        with_existing: bool,
        /// Whether the watch also reports taken tuples.
        with_taken: bool,
    },
}

/// The parameters of [`Op::Reserve`].
#[derive(Debug)]
pub struct Wanted {
    pub space: SpaceName,
    pub template: Template,
    /// Whether the operation blocks until there is a match.
    pub wait: bool,
    /// The maximum number of versions, from 1 to
    /// [`RESERVED_AT_ONCE_MAX`](crate::limits::RESERVED_AT_ONCE_MAX).
    pub count: usize,
    /// Whether another client has taken a version of the caller's earlier reservations.
    pub has_lost: bool,
}

impl Op {
    /// Returns the compensating operation for an outcome that the caller will never receive: it
    /// puts the taken or claimed tuple back. Returns `None` for all other outcomes.
    pub fn put_back(undelivered: Outcome) -> Option<Self> {
        match undelivered {
            Outcome::Taken(taken) => Some(Self::Out {
                space: taken.id.space().clone(),
                new: taken.into_put_back(),
            }),
            Outcome::Claimed(free, hash) => Some(Self::CompareAndSwap {
                id: free.id.next(),
                hash,
                replacement: Some(free.into_put_back()),
                partial_content: None,
            }),
            _ => None,
        }
    }

    /// Returns whether the operation waits for matching tuples to appear.
    pub fn waits(&self) -> bool {
        match self {
            Self::Read { wait, .. }
            | Self::Take { wait, .. }
            | Self::Reserve(Wanted { wait, .. }) => *wait,
            Self::Watch { .. } | Self::Turn { .. } => true,
            Self::List { .. }
            | Self::ListOutlines { .. }
            | Self::ListIds { .. }
            | Self::Count { .. }
            | Self::Out { .. }
            | Self::OutDraft { .. }
            | Self::Spaces { .. }
            | Self::Inspect
            | Self::Settle
            | Self::Get { .. }
            | Self::CompareAndSwap { .. } => false,
        }
    }

    /// Returns the name of the operation in traces, or `None` if it is not traced.
    pub fn trace_name(&self) -> Option<&'static str> {
        Some(match self {
            Self::Out { .. } | Self::OutDraft { .. } => "out",
            Self::Read { wait: true, .. } => "rd",
            Self::Read { wait: false, .. } => "rdp",
            Self::Take { wait, with, .. } => match (with, wait) {
                (TakeCallback::Check(_), true) => "in",
                (TakeCallback::Check(_), false) => "inp",
                (TakeCallback::Swap(_), true) => "swap",
                (TakeCallback::Swap(_), false) => "swapp",
            },
            Self::Reserve(_) => "reserve",
            Self::List { .. } | Self::ListOutlines { .. } | Self::ListIds { .. } => "list",
            Self::Count { .. } => "count",
            Self::Get { .. } => "get",
            Self::Turn { .. } => "turn",
            Self::CompareAndSwap { .. } => "compare_and_swap",
            Self::Spaces { .. } | Self::Inspect | Self::Settle | Self::Watch { .. } => {
                return None;
            }
        })
    }

    /// Returns the queue in which the operation waits to begin, or `None` if it bypasses the window.
    pub(super) fn queue(&self) -> Option<Queue> {
        let expires = |new: &NewTuple| new.attributes.iter().any(|new| new.expiry.is_some());
        let is_staged =
            |new: &NewTuple| matches!(State::of(new.attributes.as_ref()), State::Staged { .. });
        match self {
            // Leases, claims and heartbeats are renewed by swaps whose replacements expire.
            Self::CompareAndSwap {
                replacement: Some(new),
                ..
            } if expires(new) => None,
            Self::Inspect | Self::Settle => None,
            // These finish what earlier operations have begun. If commits waited for new claims, the
            // renewals of the unfinished claims would use up the cluster.
            Self::CompareAndSwap { .. } => Some(Queue::Resumed),
            Self::Out { new, .. } if is_staged(new) => Some(Queue::Resumed),
            _ => Some(Queue::New),
        }
    }

    /// Returns about how many bytes the operation writes, as far as they are known in advance.
    pub(super) fn written_bytes(&self) -> usize {
        let new = match self {
            Self::Out { new, .. } => Some(new),
            Self::OutDraft { draft, .. } => Some(&draft.unfinished),
            Self::CompareAndSwap { replacement, .. } => replacement.as_ref(),
            _ => None,
        };
        new.map_or(0, |new| {
            codec::encoded_len(&new.tuple) + WRITE_OVERHEAD_BYTES
        })
    }

    pub(super) fn template(&self) -> Option<&Template> {
        match self {
            Self::Read { template, .. }
            | Self::Take { template, .. }
            | Self::Reserve(Wanted { template, .. })
            | Self::List { template, .. }
            | Self::ListOutlines { template, .. }
            | Self::ListIds { template, .. }
            | Self::Count { template, .. }
            | Self::Turn { template, .. }
            | Self::Watch { template, .. } => Some(template),
            Self::Out { .. }
            | Self::OutDraft { .. }
            | Self::Spaces { .. }
            | Self::Inspect
            | Self::Settle
            | Self::Get { .. }
            | Self::CompareAndSwap { .. } => None,
        }
    }
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// `q` replicas have stored the entry, as this version with this content.
    Written(VersionId, ContentHash),
    /// The tuple that was read.
    Found(FoundVersion),
    /// The tuple that `in` or `inp` has taken.
    Taken(FoundVersion),
    /// The tuple that a swap has replaced, and the hash of its replacement.
    Swapped(FoundVersion, ContentHash),
    /// Like `Swapped`, for a swap whose replacement is a claim.
    Claimed(FoundVersion, ContentHash),
    /// The tuple that the [`TakeCallback`] declined. The tuple was present at some instant during
    /// the operation. The caller should [release](super::Input::Release) it.
    Declined(FoundVersion),
    /// Nothing matched at some instant during the operation. For a compare-and-swap: the version is
    /// removed.
    None,
    /// The result of a reservation. It has at least one version.
    Reserved(Reserved),
    /// One part of the versions that match.
    Listed(ListedPart),
    /// The numbers of matches.
    Counted(Counts),
    /// One part of the list of spaces, and the name at which the part ends (`None` for the last
    /// part). A space with 0 bytes may have been invented by a faulty replica, or too few of the
    /// answering replicas have its entries yet.
    Spaces(Vec<SpaceUsage>, Option<SpaceName>),
    /// The version that a key had at some instant during the operation.
    Current(KeyVersion),
    /// Operators have deleted this index of a log, and all further indexes up to and including the
    /// given index.
    Dropped(u64),
    /// A compare-and-swap succeeded. Its replacement, if there is one, has this hash.
    Replaced(ContentHash),
    /// The status reports of the replicas that have answered, and how long each answer took.
    Inspected(BTreeMap<ReplicaId, (StatusReport, Span)>),
    /// `q` replicas have acknowledged the last watermark.
    Settled,
    /// `f+1` replicas refuse the operation permanently, or a new policy excludes the client. If the
    /// reason is `TooOld` or `Excluded`, the operation may still have had an effect.
    Refused(Refused),
    /// The tuple, template or replacement is malformed, for example too long. The operation had no
    /// effect.
    Malformed(String),
    /// The operation was cancelled before it had an effect that others can see.
    Cancelled,
    /// The operation was cancelled, but may still take effect. An `out` may become visible, and a
    /// swap may replace a tuple. The client finishes an `in`, an `inp` or a claim in the
    /// background, and puts the tuple back if the take succeeded.
    Unknown,
}

/// The result of a reservation (R-4.3d).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reserved {
    /// The versions, in the order of their positions.
    pub found: Vec<FoundVersion>,
    /// Whether other clients compete for the matches: the reservations of the replicas differed so
    /// much that fewer than half of the versions were usable.
    pub was_contended: bool,
}

/// One part of a listing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListedPart {
    /// The versions that were present, in the order of their positions. Each entry occurs once.
    pub found: Vec<FoundVersion>,
    /// The versions that fewer than `q` replicas hold, because the other replicas have no capacity
    /// (R-4.2f). These versions were not taken, but a read may still miss them if their `out` has
    /// not ended.
    pub partial: Vec<FoundVersion>,
    /// For [`Op::ListIds`], the entries that were present. The other two lists are then empty.
    pub ids: Vec<VersionId>,
    /// The other listed entries, whose versions were taken or swapped before the client could
    /// confirm them. A complete listing reads each of them by its id.
    pub changed: Vec<VersionId>,
    /// Where the part ends. `None` means that it is the last one.
    pub end: Option<Digest>,
}

/// The result of a count. Each number lies between the numbers of two correct replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counts {
    /// The values at the positions `by`, in ascending order, each with the number of its matches.
    /// No number is 0.
    pub groups: Vec<(Vec<Field>, u64)>,
    /// The quota of each client key at a replica, in bytes.
    pub quota_bytes: u64,
}

/// One version of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyVersion {
    pub id: VersionId,
    pub hash: ContentHash,
    /// The client key that wrote this version, or `None` if the key is unwritten.
    pub signer: Option<PublicKey>,
    /// The content, or `None` if the key is unwritten.
    pub content: Option<NewTuple>,
}

impl KeyVersion {
    /// Returns the first version of a key, which has this id.
    pub fn unwritten(id: VersionId) -> Self {
        Self {
            id,
            hash: key::UNWRITTEN,
            signer: None,
            content: None,
        }
    }

    /// If the version is a lease, returns when the signer acquired the lease, by the signer's
    /// clock.
    pub fn leased_at_ms(&self) -> Option<u64> {
        Attributes::leased_at_ms(self.signer?, self.content.as_ref()?.attributes.as_ref())
    }

    /// Returns the signer, unless the version is anonymous.
    pub fn author(&self) -> Option<PublicKey> {
        let attributes = self.content.as_ref()?.attributes.as_ref();
        self.signer
            .filter(|_| !Attributes::are_anonymous(attributes))
    }

    /// Returns the value, unless the key is unwritten, was deleted, or has expired.
    pub fn value(&self) -> Option<&Field> {
        key::parse(&self.content.as_ref()?.tuple)?.1
    }

    /// Returns whether nobody can ever replace this version.
    pub fn is_permanent(&self) -> bool {
        let attributes = self
            .content
            .as_ref()
            .and_then(|content| content.attributes.as_ref());
        attributes.is_some_and(Attributes::is_permanent)
    }
}

/// An event of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchEvent {
    /// The first event. The watch reports the effects of all operations that begin from now on.
    Started,
    /// A tuple was written or removed.
    Journal(JournalEvent),
    /// The watch may have missed writes or removals before this event.
    Missed,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takes_have_the_names_of_linda_in_traces() {
        let name = |wait, with| {
            let space = SpaceName::new("jobs").expect("a legal name");
            let template = Template::new(Vec::new());
            Op::Take {
                space,
                template,
                wait,
                with,
            }
            .trace_name()
        };
        let swap = || TakeCallback::Swap(Box::new(|_| None));
        assert_eq!(name(true, TakeCallback::any()), Some("in"));
        assert_eq!(name(false, TakeCallback::any()), Some("inp"));
        assert_eq!(name(true, swap()), Some("swap"));
        assert_eq!(name(false, swap()), Some("swapp"));
        assert_eq!(Op::Inspect.trace_name(), None);
    }
}
