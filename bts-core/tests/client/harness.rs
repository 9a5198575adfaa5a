//! Drives the state machine of a client step by step. The test has the keys of all replicas, and
//! sets the clock.

use std::ops::Range;

use bts_core::client::{Client, Handle, Input, Op, Options, Outcome, Outputs, WatchEvent};
use bts_core::codec;
use bts_core::consensus::certificate::VoteKind;
use bts_core::content::{Attributes, Content, NewTuple, TakeRequest};
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{
    ContentHash, PublicKey, ReplicaId, RequestId, Session, SpaceName, TakeNumber, VersionId,
};
use bts_core::message::{ClientBody, ReadMode, ReadRequest, Reply, ReplyBody, TakeMessage};
use bts_core::rank::Rank;
use bts_core::template::{Pattern, Template};
use bts_core::time::Time;
use bts_core::tuple::Tuple;
use bts_test_signing::Keys;
use bts_test_signing::forge::{ClientForge, take_hash_of};
use ed25519_dalek::SigningKey;

/// A request that the client sent to one replica.
#[derive(Clone, Debug)]
pub(crate) struct Sent {
    pub(crate) to: u16,
    pub(crate) request: RequestId,
    pub(crate) body: ClientBody,
}

pub(crate) struct Harness {
    pub(crate) client: Client,
    pub(crate) keys: Keys,
    pub(crate) me: PublicKey,
    pub(crate) events: Vec<(ReplicaId, String)>,
    pub(crate) watched: Vec<WatchEvent>,
    other_client: ClientForge,
    now: u64,
    sent: Vec<Sent>,
    settled_below: TakeNumber,
    done: Vec<(Handle, Outcome)>,
    invoked: u64,
}

/// An entry that another client wrote, as replicas hold it.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) id: VersionId,
    pub(crate) hash: ContentHash,
    pub(crate) content: Content,
    pub(crate) tuple: Tuple,
}

impl Harness {
    /// Creates a client that is connected to `n` replicas.
    pub(crate) fn new(n: u8, f: usize) -> Self {
        Self::thrifty(n, f, usize::MAX)
    }

    /// Creates a client that is connected to four replicas.
    pub(crate) fn of_four() -> Self {
        Self::new(4, 1)
    }

    /// Creates a client that sends reads to a quorum first if `thrifty_from` requests are open.
    pub(crate) fn thrifty(n: u8, f: usize, thrifty_from: usize) -> Self {
        let keys = Keys::new(100..100 + n, f);
        let client = Client::new(Options {
            thrifty_from,
            ..keys.client_options(1, Session(7))
        });
        let mut harness = Self {
            client,
            me: keys.client(1).public(),
            events: Vec::new(),
            watched: Vec::new(),
            other_client: keys.session(2, Session(3)),
            keys,
            now: 1_000_000,
            sent: Vec::new(),
            settled_below: TakeNumber(0),
            done: Vec::new(),
            invoked: 0,
        };
        for replica in 0..u16::from(n) {
            harness.input(Input::Connected(ReplicaId(replica)));
        }
        harness
    }

    pub(crate) fn input(&mut self, input: Input) {
        let mut out = Outputs::default();
        self.client
            .handle(Time::from_micros(self.now), input, &mut out);
        self.collect_outputs(out);
    }

    /// Gives the client one of several inputs that arrive together. Messages that need a signature
    /// wait for the others.
    pub(crate) fn input_in_batch(&mut self, input: Input) {
        let mut out = Outputs::default();
        self.client
            .accept(Time::from_micros(self.now), input, &mut out);
        self.collect_outputs(out);
    }

    /// Makes the client sign all waiting messages.
    pub(crate) fn sign(&mut self) {
        let mut out = Outputs::default();
        self.client.sign(Time::from_micros(self.now), &mut out);
        self.collect_outputs(out);
    }

    fn collect_outputs(&mut self, out: Outputs) {
        if let Some((_, last)) = out.send.last() {
            self.settled_below = last.settled_below;
        }
        self.sent
            .extend(out.send.into_iter().map(|(to, request)| Sent {
                to: to.0,
                request: request.request,
                body: request.body.clone(),
            }));
        self.done.extend(out.done);
        self.events.extend(out.faults);
        self.watched
            .extend(out.watched.into_iter().map(|watched| watched.1));
        if let Some((deadline, what)) = self.client.deadline() {
            assert!(
                deadline > Time::from_micros(self.now),
                "the deadline has passed: {what}"
            );
        }
    }

    pub(crate) fn invoke(&mut self, op: Op) -> Handle {
        self.invoked += 1;
        let handle = Handle(self.invoked);
        self.input(Input::Invoke(handle, op));
        handle
    }

    pub(crate) fn reply(&mut self, from: u16, request: RequestId, body: ReplyBody) {
        let reply = Reply { request, body };
        self.input(Input::Reply(ReplicaId(from), reply));
    }

    /// Sends this reply from each of these replicas.
    pub(crate) fn replies(
        &mut self,
        from: impl IntoIterator<Item = u16>,
        request: RequestId,
        body: &ReplyBody,
    ) {
        from.into_iter()
            .for_each(|replica| self.reply(replica, request, body.clone()));
    }

    pub(crate) fn time(&self) -> Time {
        Time::from_micros(self.now)
    }

    /// Lets time pass, and wakes the client at its deadlines.
    pub(crate) fn pass_ms(&mut self, ms: u64) {
        let end = self.now + 1000 * ms;
        while let Some((deadline, _)) = self.client.deadline()
            && deadline <= Time::from_micros(end)
        {
            self.now = self.now.max(deadline.as_micros());
            self.input(Input::Tick);
        }
        self.now = end;
    }

    /// Returns the number below which all take requests are settled, according to the last request.
    pub(crate) fn settled_below(&self) -> TakeNumber {
        self.settled_below
    }

    /// Returns the requests that were sent since the last call.
    pub(crate) fn sent(&mut self) -> Vec<Sent> {
        std::mem::take(&mut self.sent)
    }

    /// Returns what `pick` returns for the requests that were sent since the last call.
    pub(crate) fn sent_of<T>(
        &mut self,
        pick: impl Fn(&ClientBody) -> Option<T>,
    ) -> Vec<(u16, RequestId, T)> {
        let sent = self.sent().into_iter();
        sent.filter_map(|sent| pick(&sent.body).map(|what| (sent.to, sent.request, what)))
            .collect()
    }

    /// Returns the requests since the last call that `pick` selects, each with its replica.
    pub(crate) fn sent_where(
        &mut self,
        pick: impl Fn(&ClientBody) -> bool,
    ) -> Vec<(u16, RequestId)> {
        let sent = self.sent().into_iter().filter(|sent| pick(&sent.body));
        sent.map(|sent| (sent.to, sent.request)).collect()
    }

    /// Returns the take requests that were just sent, each with its replica.
    pub(crate) fn takes(&mut self) -> Vec<(u16, RequestId, TakeMessage)> {
        self.sent_of(|body| match body {
            ClientBody::Take(take) => Some(take.clone()),
            _ => None,
        })
    }

    /// Returns the reads that were just sent, each with its replica.
    pub(crate) fn reads(&mut self) -> Vec<(u16, RequestId, ReadRequest)> {
        self.sent_of(|body| match body {
            ClientBody::Read(read) => Some(read.clone()),
            _ => None,
        })
    }

    /// Returns the entries that were just written, each with its replica.
    pub(crate) fn outs(&mut self) -> Vec<(u16, RequestId, SignedBytes)> {
        self.sent_of(|body| match body {
            ClientBody::Out { entry } => Some(entry.clone()),
            _ => None,
        })
    }

    /// Returns the contents that were just requested, each with its replica.
    pub(crate) fn fetches(&mut self) -> Vec<(u16, RequestId, (VersionId, ContentHash))> {
        self.sent_of(|body| match body {
            ClientBody::Fetch { id, hash } => Some((id.clone(), *hash)),
            _ => None,
        })
    }

    /// Returns the waiter of each cancellation that was just sent.
    pub(crate) fn cancels(&mut self) -> Vec<RequestId> {
        let waiter = |sent: Sent| match sent.body {
            ClientBody::Cancel { waiter } => Some(waiter),
            _ => None,
        };
        self.sent().into_iter().filter_map(waiter).collect()
    }

    /// Returns the read that was just sent to all replicas.
    pub(crate) fn read_request(&mut self) -> (RequestId, ReadRequest) {
        let mut reads = self.reads();
        assert_eq!(reads.len(), self.keys.replicas.len(), "a read goes to all");
        let (_, request, read) = reads.remove(0);
        (request, read)
    }

    /// Returns the take request that was just sent to all replicas, and the message that each of
    /// them got.
    pub(crate) fn take_request(&mut self) -> (RequestId, TakeRequest, Vec<TakeMessage>) {
        let takes = self.takes();
        assert_eq!(takes.len(), self.keys.replicas.len(), "a take goes to all");
        let (request, payload) = (takes[0].1, payload_of(&takes[0].2.take));
        let takes = takes.into_iter().map(|(_, _, take)| take);
        (request, payload, takes.collect())
    }

    /// Returns the write-backs that were just sent, each with its replica.
    pub(crate) fn write_backs(&mut self) -> Vec<(u16, RequestId)> {
        self.sent_where(|body| matches!(body, ClientBody::WriteBack { .. }))
    }

    /// Returns the outcomes since the last call.
    pub(crate) fn done(&mut self) -> Vec<Outcome> {
        let done = std::mem::take(&mut self.done).into_iter();
        done.map(|(_, outcome)| outcome).collect()
    }

    /// Returns the only outcome since the last call.
    pub(crate) fn outcome(&mut self) -> Outcome {
        let mut done = self.done();
        assert_eq!(done.len(), 1, "one outcome in {done:?}");
        done.remove(0)
    }

    /// Asserts that the only outcome since the last call is a read of this entry.
    #[track_caller]
    pub(crate) fn assert_found(&mut self, entry: &Entry) {
        match self.outcome() {
            Outcome::Found(found) => {
                assert_eq!((&found.id, &found.tuple), (&entry.id, &entry.tuple))
            }
            other => panic!("{other:?}"),
        }
    }

    /// Asserts that the only outcome since the last call is a take of this entry.
    #[track_caller]
    pub(crate) fn assert_taken(&mut self, entry: &Entry) {
        match self.outcome() {
            Outcome::Taken(taken) => assert_eq!(taken.id, entry.id),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn assert_pending(&mut self) {
        assert_eq!(self.done(), [], "no operation has ended");
    }

    /// Returns an entry of another client.
    pub(crate) fn entry(&self, seq: u64) -> Entry {
        self.entry_of(seq, tuple(seq))
    }

    pub(crate) fn entry_of(&self, seq: u64, tuple: Tuple) -> Entry {
        self.entry_with(seq, tuple, None)
    }

    /// Returns an entry with this place in tier 0.
    pub(crate) fn ranked(&self, seq: u64, place: u64) -> Entry {
        let attributes = Attributes {
            rank: rank(place),
            ..Attributes::default()
        };
        self.entry_with(seq, tuple(seq), Some(attributes))
    }

    fn entry_with(&self, seq: u64, tuple: Tuple, attributes: Option<Attributes>) -> Entry {
        let id = self.other_client.id(&space(), seq);
        let signed = self
            .other_client
            .entry_with(id.clone(), tuple.clone(), attributes);
        Entry {
            id,
            hash: self.other_client.content_hash(&signed),
            content: Content::Signed(signed),
            tuple,
        }
    }

    /// Makes a key that the policy does not admit the creator of all further entries.
    pub(crate) fn write_as_stranger(&mut self) {
        let key = SigningKey::from_bytes(b"no seed repeats to form this key");
        self.other_client = ClientForge::new(&self.keys.configuration, key, Session(3));
    }

    /// Returns the entry with an invalid signature. Its hash is the same.
    pub(crate) fn forged(&self, entry: &Entry) -> Entry {
        let mut forged = entry.clone();
        if let (Content::Signed(signed), Content::Signed(other)) =
            (&mut forged.content, self.entry(99).content)
        {
            signed.signature = other.signature;
        }
        forged
    }

    /// Returns the replacement of a swap by which another client replaced this entry.
    pub(crate) fn replacement(&self, old: &Entry, replacement: NewTuple) -> Entry {
        self.replacement_proven_by(old, replacement, VoteKind::Commit, 0..3)
    }

    /// Returns the replacement of another client's swap, with these votes as its proof.
    pub(crate) fn replacement_proven_by(
        &self,
        old: &Entry,
        replacement: NewTuple,
        kind: VoteKind,
        voters: Range<u16>,
    ) -> Entry {
        let tuple = replacement.tuple.clone();
        let take = self
            .other_client
            .take(1, old.id.clone(), old.hash, Some(replacement));
        let hash = take_hash_of(&self.keys.configuration, &take);
        let decision = self.keys.decision(&take, kind, 0, voters);
        Entry {
            id: old.id.next(),
            hash: ContentHash(hash.0),
            content: Content::Replacement(Box::new(decision)),
            tuple,
        }
    }
}

/// Returns the replicas to which these requests were sent.
pub(crate) fn receivers(sent: &[(u16, RequestId)]) -> Vec<u16> {
    sent.iter().map(|(to, _)| *to).collect()
}

pub(crate) fn payload_of(take: &SignedBytes) -> TakeRequest {
    codec::decode_payload(&take.payload).expect("a take request")
}

pub(crate) fn space() -> SpaceName {
    SpaceName::new("jobs").expect("a valid name")
}

/// Returns a template that matches all tuples of these tests. They have one field.
pub(crate) fn any() -> Template {
    Template::new(vec![Pattern::Any])
}

pub(crate) fn rank(place: u64) -> Option<Rank> {
    Some(Rank { tier: 0, place })
}

pub(crate) fn tuple(number: u64) -> Tuple {
    Tuple(vec![number.into()])
}

/// Returns whether this is a read in this mode.
pub(crate) fn is_read(body: &ClientBody, wanted: ReadMode) -> bool {
    matches!(body, ClientBody::Read(read) if read.mode == wanted)
}
