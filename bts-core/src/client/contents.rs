//! Lazy verification of contents: they match a reported hash, but their proofs are verified only on
//! demand. If `f+1` replicas report the hash, the client skips the verification, because a correct
//! replica has done it. The client always verifies a content before relaying it.

use std::collections::BTreeMap;

use crate::codec;
use crate::content::{
    Attributes, Content, Decision, EntryPayload, HeldContent, NewTuple, TakeRequest,
};
use crate::crypto::sign::{Kind, SignedBytes, SigningContext};
use crate::hash::Digest;
use crate::ids::{ContentHash, PublicKey, ReplicaId, VersionId};
use crate::invalid::InvalidMessage;
use crate::rank;
use crate::tuple::Tuple;
use crate::verified::Verifier;

/// A content that matches its hash. Its proof may be invalid.
#[derive(Clone, Debug)]
pub(super) struct UnverifiedContent {
    pub(super) author: PublicKey,
    pub(super) tuple: Tuple,
    pub(super) attributes: Option<Attributes>,
    /// The replica that sent the content. If the proof is invalid, only this replica is at fault,
    /// because the other replicas reported just the hash, which does not cover the proof.
    pub(super) from: ReplicaId,
    /// The content with its proof. `None` for the replacement of this client's own swap, and for
    /// an outline.
    proof: Option<Content>,
    /// The same content with the proofs of other replicas, in case the first proof is invalid.
    others: BTreeMap<ReplicaId, Content>,
    /// The content, once its proof is verified.
    held: Option<HeldContent>,
}

impl UnverifiedContent {
    /// Decodes a content and computes its hash. Returns `None` unless it is a content of the
    /// version `id`.
    pub(super) fn new(
        context: &SigningContext,
        id: &VersionId,
        from: ReplicaId,
        content: Content,
    ) -> Option<(ContentHash, Self)> {
        let (hash, author, tuple, attributes) = match &content {
            Content::Signed(signed) => entry(context, id, signed)?,
            Content::Replacement(decision) => replacement(context, id, decision)?,
        };
        let content = Self {
            author,
            tuple,
            attributes,
            from,
            proof: Some(content),
            others: BTreeMap::new(),
            held: None,
        };
        Some((hash, content))
    }

    /// Returns a content that the client trusts without a proof: the replacement of its own swap,
    /// or an outline on which `f+1` replicas agree.
    pub(super) fn without_proof(author: PublicKey, content: &NewTuple) -> Self {
        Self {
            author,
            tuple: content.tuple.clone(),
            attributes: content.attributes.clone(),
            from: ReplicaId::default(),
            proof: None,
            others: BTreeMap::new(),
            held: None,
        }
    }

    /// Returns the position of this content of the version `id`.
    pub(super) fn position(&self, id: &VersionId) -> Digest {
        rank::position(id, Attributes::rank_of(self.attributes.as_ref()))
    }

    pub(super) fn is_ranked(&self) -> bool {
        Attributes::rank_of(self.attributes.as_ref()).is_some()
    }

    pub(super) fn has_proof(&self) -> bool {
        self.proof.is_some()
    }

    /// Adds the proof of another replica for the same content.
    pub(super) fn add(&mut self, other: Self) {
        if other.from != self.from && other.proof != self.proof {
            let proof = other.proof.map(|proof| (other.from, proof));
            self.others.extend(proof);
        }
    }

    /// Replaces an invalid proof with the proof of another replica. Returns `false` if no other
    /// proof is left.
    pub(super) fn use_next_proof(&mut self) -> bool {
        let Some((from, proof)) = self.others.pop_first() else {
            return false;
        };
        (self.from, self.proof) = (from, Some(proof));
        true
    }

    /// Verifies the content. Returns `None` if there is no proof.
    pub(super) fn verified(
        &mut self,
        verifier: &Verifier,
        id: &VersionId,
    ) -> Option<Result<&HeldContent, InvalidMessage>> {
        let held = match self.held.take() {
            Some(held) => held,
            None => match verifier.content(self.proof.clone()?, id) {
                Ok(held) => held,
                Err(invalid) => return Some(Err(invalid)),
            },
        };
        Some(Ok(self.held.insert(held)))
    }
}

/// The hash, author, tuple and attributes of a content.
type Parts = (ContentHash, PublicKey, Tuple, Option<Attributes>);

fn entry(context: &SigningContext, id: &VersionId, signed: &SignedBytes) -> Option<Parts> {
    let leaf = context.leaf(Kind::Entry, &signed.signer, &signed.payload);
    let payload: EntryPayload = codec::decode_payload(&signed.payload).ok()?;
    (payload.id == *id).then_some((
        ContentHash(leaf),
        signed.signer,
        payload.tuple,
        payload.attributes,
    ))
}

fn replacement(context: &SigningContext, id: &VersionId, decision: &Decision) -> Option<Parts> {
    let signed = &decision.take;
    let hash = context.leaf(Kind::Take, &signed.signer, &signed.payload);
    let take: TakeRequest = codec::decode_payload(&signed.payload).ok()?;
    let replacement = take.replacement.filter(|_| take.id.next() == *id)?;
    Some((
        ContentHash(hash),
        take.client,
        replacement.tuple,
        replacement.attributes,
    ))
}
