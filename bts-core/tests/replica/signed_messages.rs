//! Test clients, and messages that tests sign for clients and replicas.

use bts_core::configuration::{Allow, Policy};
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::{Attributes, Content, NewTuple};
use bts_core::crypto::sign::SignedBytes;
use bts_core::expiry::{Expiry, Patch};
use bts_core::hash::Digest;
use bts_core::ids::{
    Ballot, ClientId, ContentHash, PublicKey, ReplicaId, SpaceName, TakeHash, VersionId,
};
use bts_core::message::{ClientBody, PeerMessage, Proposal, ReadMode, ReadRequest, TakeMessage};
use bts_core::template::{Pattern, Template};
use bts_core::tuple::{Field, Tuple};
use bts_test_signing::forge::ClientForge;
use bts_test_signing::open_policy;

use crate::support::World;

/// An entry that can be taken.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) id: VersionId,
    pub(crate) hash: ContentHash,
    pub(crate) content: Content,
}

impl Target {
    pub(crate) fn fetch(&self) -> ClientBody {
        ClientBody::Fetch {
            id: self.id.clone(),
            hash: self.hash,
        }
    }

    /// Returns the write-back of a reader that found the entry at too few replicas.
    pub(crate) fn write_back(&self) -> ClientBody {
        ClientBody::WriteBack {
            id: self.id.clone(),
            content: self.content.clone(),
        }
    }
}

pub(crate) struct Client {
    pub(crate) key: ClientForge,
    pub(crate) at: ClientId,
}

impl Client {
    pub(crate) fn entry(&self, seq: u64, tuple: Tuple) -> SignedBytes {
        self.entry_in("jobs", seq, tuple)
    }

    pub(crate) fn entry_with(
        &self,
        seq: u64,
        tuple: Tuple,
        attributes: Option<Attributes>,
    ) -> SignedBytes {
        self.key
            .entry_with(self.id_in("jobs", seq), tuple, attributes)
    }

    /// Returns the request that writes the task with this number.
    pub(crate) fn out_task(&self, number: u64) -> ClientBody {
        let entry = self.entry(number, task(number));
        ClientBody::Out { entry }
    }

    /// Returns the id of an entry that this client writes.
    pub(crate) fn id_in(&self, space: &str, seq: u64) -> VersionId {
        let space = SpaceName::new(space).expect("a valid name");
        self.key.id(&space, seq)
    }

    pub(crate) fn entry_in(&self, space: &str, seq: u64, tuple: Tuple) -> SignedBytes {
        self.key.entry(self.id_in(space, seq), tuple)
    }

    pub(crate) fn take(&self, target: &Target, number: u64) -> SignedBytes {
        self.take_or_swap(target, number, None)
    }

    /// Returns a signed take request that swaps the entry for this tuple.
    pub(crate) fn take_and_replace(
        &self,
        target: &Target,
        number: u64,
        tuple: Tuple,
    ) -> SignedBytes {
        self.take_or_swap(target, number, Some(tuple.into()))
    }

    pub(crate) fn take_or_swap(
        &self,
        target: &Target,
        number: u64,
        replacement: Option<NewTuple>,
    ) -> SignedBytes {
        self.key
            .take(number, target.id.clone(), target.hash, replacement)
    }
}

pub(crate) fn jobs() -> SpaceName {
    SpaceName::new("jobs").expect("a valid name")
}

pub(crate) fn task(number: u64) -> Tuple {
    Tuple(vec!["task".into(), number.into()])
}

/// Returns a template for all pairs whose first field is `kind`.
pub(crate) fn any(kind: &str) -> Template {
    Template::new(vec![Pattern::Exact(kind.into()), Pattern::Any])
}

/// Returns the message of a peer that has garbage-collected all versions of an entry.
pub(crate) fn collected(id: &VersionId) -> PeerMessage {
    PeerMessage::Collected {
        id: id.clone(),
        until: u64::MAX,
    }
}

/// Returns a part of a peer's stream of decisions.
pub(crate) fn applied(after: u64, items: Vec<(u64, VersionId, TakeHash)>) -> PeerMessage {
    PeerMessage::Applied {
        after,
        items,
        durable: Default::default(),
    }
}

pub(crate) fn read(template: Template, mode: ReadMode) -> ClientBody {
    ClientBody::Read(ReadRequest {
        space: jobs(),
        template,
        mode,
        start: 0,
        spread: 1,
        candidates: 16,
        full: ReplicaId(0),
    })
}

/// Returns the request for a page of a listing.
pub(crate) fn list(template: Template, after: Option<Digest>) -> ClientBody {
    ClientBody::List {
        space: jobs(),
        template,
        after,
    }
}

/// Returns a request for a vote, without the content of the entry.
pub(crate) fn vote_request(take: &SignedBytes) -> ClientBody {
    ClientBody::Take(TakeMessage {
        take: take.clone(),
        content: None,
    })
}

/// Returns a request for a vote, with the content of the entry.
pub(crate) fn vote_request_with(take: SignedBytes, content: &Content) -> ClientBody {
    let content = Some(content.clone());
    ClientBody::Take(TakeMessage { take, content })
}

/// Returns attributes with these access lists. `None` allows all clients.
pub(crate) fn access(read: Option<&[PublicKey]>, take: Option<&[PublicKey]>) -> Option<Attributes> {
    Some(Attributes {
        read: read.map(Vec::from),
        take: take.map(Vec::from),
        ..Attributes::default()
    })
}

/// Returns an expiry with this TTL. If there is a parent, the TTL begins when the parent is
/// removed.
pub(crate) fn after(ttl_ms: u64, parent: Option<&VersionId>) -> Expiry {
    Expiry {
        ttl_ms,
        written_at_ms: 0,
        parent: parent.cloned().map(Box::new),
    }
}

/// Returns the attributes of a content that is removed at `expiry`.
pub(crate) fn removed_at(expiry: Expiry) -> Option<Attributes> {
    Some(Attributes {
        expiry: Some(expiry),
        ..Attributes::default()
    })
}

/// Returns the attributes of a content that is patched at `expiry`.
pub(crate) fn patched_at(expiry: Expiry, patch: Patch) -> Option<Attributes> {
    let patch = Some(Box::new(patch));
    removed_at(expiry).map(|attributes| Attributes {
        patch,
        ..attributes
    })
}

/// Returns a patch that changes only one field.
pub(crate) fn set_field(position: u8, value: impl Into<Field>) -> Patch {
    Patch {
        fields: vec![(position, value.into())],
        expiry: None,
        rank: None,
    }
}

/// Returns the attributes of a lease of this client key.
pub(crate) fn lease_of(holder: PublicKey, ttl_ms: u64) -> Option<Attributes> {
    let expiry = Some(after(ttl_ms, None));
    access(None, Some(&[holder])).map(|attributes| Attributes {
        expiry,
        ..attributes
    })
}

/// Returns a policy that allows only these clients to read the space `jobs`.
pub(crate) fn readable_by(readers: &[PublicKey]) -> Policy {
    let mut policy = open_policy();
    policy.spaces.entry(jobs()).or_default().read = Allow::Keys(readers.iter().copied().collect());
    policy
}

/// Returns the key of the client that [`World::client`] creates for this seed.
pub(crate) fn key_of(seed: u8) -> PublicKey {
    World::with_real(&[]).client(seed).at.key
}

/// Returns a promise without first vote and prepared certificate.
pub(crate) fn promise_of(id: &VersionId, ballot: u32, takes: &[TakeHash]) -> PromisePayload {
    PromisePayload {
        id: id.clone(),
        ballot: Ballot(ballot),
        first: None,
        prepared: None,
        takes: takes.to_vec(),
    }
}

/// Returns a valid proposal of this take request. The promises behind it contain no votes or
/// prepared certificates.
pub(crate) fn proposal(
    world: &World,
    id: &VersionId,
    ballot: u32,
    take: &SignedBytes,
    by: &[u16],
) -> Proposal {
    let hash = world.hash(take);
    let promises = by
        .iter()
        .map(|i| world.keys.promise(*i, &promise_of(id, ballot, &[hash])));
    Proposal {
        id: id.clone(),
        ballot: Ballot(ballot),
        hash,
        promises: promises.collect(),
        takes: vec![take.clone()],
    }
}
