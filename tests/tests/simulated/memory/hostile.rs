//! Hostile clients that send every kind of request. Each seed draws a [`Style`], which concentrates
//! on a few kinds of requests and on extreme sizes. Otherwise the charges of cheap requests would
//! hide a request that is charged too little (swarm testing).

use std::collections::{BTreeMap, BTreeSet};

use bts_core::content::{Attributes, Content, EntryPayload, NewTuple};
use bts_core::crypto::sign::{Kind, SignedBytes};
use bts_core::expiry::{Expiry, Patch};
use bts_core::ids::{
    AbsenceCheckId, ClientId, ContentHash, Lsn, PublicKey, ReplicaId, RequestId, Session,
    SpaceName, TakeNumber, VersionId,
};
use bts_core::limits::{ACCESS_KEYS_MAX, FIELDS_MAX, NOTE_BYTES_MAX};
use bts_core::message::{
    ClientBody, ClientRequest, CountRequest, Cursor, ReadMode, ReadRequest, ReplyBody, WatchRequest,
};
use bts_core::replica::Input;
use bts_core::state::{Note, Scope, State};
use bts_core::template::{Pattern, Template};
use bts_core::tuple::{Field, FieldType, Tuple};
use bts_core::{codec, key};
use bts_test_signing::forge::{ClientForge, write_back};
use bts_tests::kit::messages::take_message;
use bts_tests::kit::rng::Rng;
use bts_tests::kit::tuples::draw_rank;

use crate::memory::metered::{Cluster, REPLICAS};

/// The number of fields of the honest tuples.
pub(crate) const HONEST_FIELDS: usize = 13;
/// The space that the hostile clients share with the honest one.
pub(crate) const SHARED: &str = "shared";
/// The beginning of the first field of each hostile tuple. Each of its prefixes has its own index.
const LABEL: &str = "a/label/with/many/different/prefixes/";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Out,
    /// Another content for the last id.
    Equivocate,
    WriteBack,
    Read(ReadMode),
    List,
    Count,
    Watch,
    Take,
    /// The take of a new entry, which comes with the request.
    TakeNew,
    Swap,
    WriteKey,
    /// A request about a version that changes nothing.
    Ask,
    Cancel,
    Forge,
    Reconnect,
    NewSession,
}

#[derive(Debug)]
pub(crate) struct Style {
    pub(crate) actions: Vec<Action>,
    fields: usize,
    /// The length of the last field.
    pub(crate) bytes: usize,
    /// The length of access lists.
    listed: usize,
    pub(crate) ttl_ms: Option<u64>,
    has_parents: bool,
    /// The number of fields that patches change, and the TTL of their replacements.
    pub(crate) patch: Option<(usize, Option<u64>)>,
    spaces: u64,
    /// The number of messages that share a signature.
    batch: usize,
    /// How often a request reaches only some replicas.
    partial_per_mille: u64,
    /// How often a client cancels a request at once, or continues in a new session.
    cancel_per_mille: u64,
    churn_per_mille: u64,
    settles: bool,
}

impl Style {
    pub(crate) fn draw(rng: &mut Rng) -> Self {
        use Action::*;
        let modes = [ReadMode::Rdp, ReadMode::Inp, ReadMode::Rd, ReadMode::In];
        let mut actions = vec![Equivocate, WriteBack, List, Watch, Take, Swap, WriteKey];
        actions.extend([Count, TakeNew, Ask, Cancel, Forge, Reconnect, NewSession]);
        actions.extend(modes.map(Read));
        rng.shuffle(&mut actions);
        actions.truncate(rng.one_of([1, 2, 3, 4, 6, usize::MAX]));
        actions.extend(rng.chance(750).then_some(Out));
        Self {
            actions,
            fields: rng.one_of([2, HONEST_FIELDS, HONEST_FIELDS, FIELDS_MAX]),
            bytes: rng.one_of([0, 0, 0, 3_000, 60_000]),
            listed: rng.one_of([0, 0, 2, 8, ACCESS_KEYS_MAX]),
            ttl_ms: rng.one_of([None, None, Some(0), Some(300), Some(u64::MAX)]),
            has_parents: rng.chance(400),
            spaces: rng.one_of([1, 1, 3, u64::MAX]),
            batch: rng.one_of([1, 1, 1, 128]),
            partial_per_mille: rng.one_of([0, 0, 300, 1000]),
            cancel_per_mille: rng.one_of([0, 0, 500, 1000]),
            churn_per_mille: rng.one_of([0, 0, 50, 1000]),
            settles: rng.chance(500),
            patch: rng.chance(600).then(|| {
                let fields = rng.one_of([0, 1, 33, FIELDS_MAX]);
                (fields, rng.one_of([None, Some(0), Some(u64::MAX)]))
            }),
        }
    }
}

/// A client that signs its requests, and counts its requests, entries and take requests together.
pub(crate) struct Client {
    pub(crate) forge: ClientForge,
    pub(crate) counter: u64,
}

impl Client {
    pub(crate) fn id(&self) -> ClientId {
        self.forge.identity()
    }

    pub(crate) fn connect(&self, cluster: &mut Cluster) {
        (0..REPLICAS).for_each(|to| _ = cluster.step(to, || Input::ClientConnected(self.id())));
    }

    pub(crate) fn disconnect(&self, cluster: &mut Cluster) {
        (0..REPLICAS).for_each(|to| _ = cluster.step(to, || Input::ClientDisconnected(self.id())));
    }

    /// Returns the next request. With `settles`, the request settles all earlier take requests.
    pub(crate) fn request(&mut self, body: ClientBody, settles: bool) -> ClientRequest {
        self.counter += 1;
        ClientRequest {
            request: RequestId(self.counter),
            settled_below: TakeNumber(if settles { self.counter - 1 } else { 0 }),
            body,
        }
    }

    /// Sends a request to all replicas.
    pub(crate) fn send(&mut self, cluster: &mut Cluster, body: ClientBody) {
        let request = self.request(body, true);
        (0..REPLICAS).for_each(|to| _ = cluster.request(to, self.id(), &request));
    }

    /// Takes a content. Like a correct client, sends the entry for the replicas that lack it.
    pub(crate) fn take(
        &mut self,
        cluster: &mut Cluster,
        id: VersionId,
        hash: ContentHash,
        entry: Option<SignedBytes>,
    ) {
        let take = self.forge.take(self.counter, id, hash, None);
        self.send(cluster, take_message(take, entry.map(Content::Signed)));
    }
}

pub(crate) struct Attack {
    pub(crate) style: Style,
    /// The last client may only read.
    pub(crate) clients: Vec<Client>,
    /// The client key that all access lists name, so that it can take all tuples in the end.
    cleaner: PublicKey,
    /// The names of the requests that were sent.
    pub(crate) sent: BTreeSet<&'static str>,
    /// All entries that were signed.
    pub(crate) entries: BTreeMap<ContentHash, SignedBytes>,
    rng: Rng,
    /// Chooses states and scopes, if the attack uses them.
    hiding: Option<Rng>,
    /// The contents that a replica held at the beginning of the burst.
    present: Vec<(VersionId, ContentHash)>,
    /// Contents and absence checks that replies have shown.
    shown: Vec<(VersionId, Content)>,
    checks: Vec<AbsenceCheckId>,
    last_id: Option<VersionId>,
}

impl Attack {
    pub(crate) fn new(style: Style, clients: Vec<Client>, cleaner: PublicKey, rng: Rng) -> Self {
        Self {
            style,
            clients,
            cleaner,
            sent: BTreeSet::new(),
            entries: BTreeMap::new(),
            rng,
            hiding: None,
            present: Vec::new(),
            shown: Vec::new(),
            checks: Vec::new(),
            last_id: None,
        }
    }

    /// Lets the attack also write hidden contents, and read in all scopes.
    pub(crate) fn hide_contents(&mut self, rng: Rng) {
        self.style.actions.extend([Action::Out, Action::Swap]);
        self.hiding = Some(rng);
    }

    /// Lets each hostile session that has won a kept decision connect, settle all its take
    /// requests, and leave.
    pub(crate) fn settle_all(&self, cluster: &mut Cluster) {
        let winners = cluster
            .replicas
            .iter()
            .flat_map(|metered| metered.replica.kept());
        let winners: BTreeSet<_> = winners.map(|(_, winner)| winner).collect();
        for client in &self.clients {
            client.disconnect(cluster);
            for winner in winners
                .iter()
                .filter(|winner| winner.key == client.forge.public())
            {
                let mut session = Client {
                    forge: client.forge.in_session(winner.session),
                    counter: u64::MAX - 1,
                };
                session.connect(cluster);
                session.send(cluster, ClientBody::Settle);
                session.disconnect(cluster);
            }
        }
    }

    /// Repeats one action, and calls `check` after each request.
    pub(crate) fn burst(&mut self, cluster: &mut Cluster, mut check: impl FnMut(&Cluster)) {
        self.learn(cluster);
        let action = *self.rng.pick(&self.style.actions).expect("some action");
        let (clients, is_alone) = (self.clients.len(), self.rng.chance(500));
        let (mut who, settles_often) = (self.rng.index(clients), self.rng.chance(500));
        for _ in 0..self.rng.one_of([1, 10, 60]) {
            who = if is_alone { who } else { (who + 1) % clients };
            if let Some(body) = self.act(cluster, who, action) {
                self.send(cluster, who, body);
            }
            if self.rng.chance(self.style.cancel_per_mille) {
                let waiter = RequestId(self.clients[who].counter);
                self.send(cluster, who, ClientBody::Cancel { waiter });
            }
            if self.rng.chance(self.style.churn_per_mille) {
                self.act(cluster, who, Action::NewSession);
            }
            if settles_often {
                cluster.settle();
            }
            check(cluster);
        }
    }

    fn learn(&mut self, cluster: &mut Cluster) {
        self.present = cluster.replicas[self.rng.index(REPLICAS.into())].present();
        for (_, reply) in cluster.replies.drain(..) {
            if let ReplyBody::Found { candidates, check } = reply {
                self.checks.extend(check);
                let shown = candidates.into_iter().take(1);
                self.shown
                    .extend(shown.filter_map(|candidate| Some((candidate.id, candidate.full?.0))));
            }
        }
    }

    fn send(&mut self, cluster: &mut Cluster, who: usize, body: ClientBody) {
        self.sent.insert(body.name());
        let client = &mut self.clients[who];
        let request = client.request(body, self.style.settles);
        let reached = if self.rng.chance(self.style.partial_per_mille) {
            self.rng.between(1, 14)
        } else {
            u64::MAX
        };
        for to in (0..REPLICAS).filter(|to| reached >> to & 1 == 1) {
            cluster.request(to, client.id(), &request);
        }
    }

    /// Executes an action, or returns the request that executes it.
    fn act(&mut self, cluster: &mut Cluster, who: usize, action: Action) -> Option<ClientBody> {
        let (space, template) = (self.space(), self.template());
        Some(match action {
            Action::Out | Action::Equivocate => ClientBody::Out {
                entry: self.entry(who, action == Action::Equivocate),
            },
            Action::WriteBack => match self.rng.pick(&self.shown).cloned() {
                Some((id, content)) if self.rng.chance(500) => {
                    ClientBody::WriteBack { id, content }
                }
                _ => write_back(self.entry(0, false)),
            },
            Action::Read(mode) => ClientBody::Read(ReadRequest {
                space,
                template,
                mode,
                start: self.rng.number(),
                spread: self.rng.one_of([1, u16::MAX]),
                candidates: self.rng.one_of([1, u8::MAX]),
                full: ReplicaId(0),
            }),
            Action::List if self.sent.contains("list") && !self.sent.contains("list_ids") => {
                ClientBody::ListIds {
                    space,
                    template,
                    after: None,
                }
            }
            Action::List if self.sent.contains("list") && !self.sent.contains("list_summaries") => {
                ClientBody::ListSummaries {
                    space,
                    template,
                    after: None,
                    outline_fields: Some(u8::MAX),
                }
            }
            Action::List => ClientBody::List {
                space,
                template,
                after: None,
            },
            Action::Count => self.count(space, template),
            Action::Watch => ClientBody::Watch(WatchRequest {
                space,
                template,
                with_taken: true,
                cursor: Some(Cursor::at(Lsn(self.rng.one_of([0, 1 << 40, 1 << 40])))),
            }),
            Action::Take | Action::Swap | Action::WriteKey => self.take(who, action)?,
            Action::TakeNew => self.take_new(who),
            Action::Ask => self.question()?,
            Action::Cancel => ClientBody::Cancel {
                waiter: RequestId(self.rng.below(self.clients[who].counter)),
            },
            Action::Forge => {
                let mut entry = self.entry(who, false);
                entry.signature.of_root[0] ^= 1;
                ClientBody::Out { entry }
            }
            Action::Reconnect | Action::NewSession => {
                self.reconnect(cluster, who, action == Action::NewSession);
                return None;
            }
        })
    }

    fn reconnect(&mut self, cluster: &mut Cluster, who: usize, is_new: bool) {
        let session = self.clients[who].forge.session();
        if is_new && self.style.settles {
            self.send(cluster, who, ClientBody::Settle);
        }
        let client = &mut self.clients[who];
        client.disconnect(cluster);
        client.forge = client
            .forge
            .in_session(Session(session.0 + u64::from(is_new)));
        client.connect(cluster);
    }

    /// Returns a count by some of the wildcards.
    fn count(&mut self, space: SpaceName, template: Template) -> ClientBody {
        let wildcards = (0..).zip(template.patterns());
        let wildcards = wildcards.filter(|(_, pattern)| !matches!(pattern, Pattern::Exact(_)));
        let (skipped, taken) = (self.rng.index(2), self.rng.one_of([0, 1, FIELDS_MAX]));
        let by = wildcards.map(|(at, _)| at).skip(skipped).take(taken);
        ClientBody::Count(CountRequest {
            by: by.collect(),
            space,
            template,
            from: 0,
        })
    }

    fn question(&mut self) -> Option<ClientBody> {
        let (id, hash) = self.rng.pick(&self.present)?.clone();
        Some(match self.rng.below(8) {
            0 => ClientBody::Fetch { id, hash },
            1 => ClientBody::Get { id },
            2 => ClientBody::Inspect,
            3 => ClientBody::Settle,
            5 => ClientBody::Spaces { after: None },
            4 => ClientBody::StillEmpty {
                check: self.rng.pick(&self.checks).copied().unwrap_or_default(),
                nonce: 0,
            },
            _ => ClientBody::RemovalHint { id },
        })
    }

    /// Returns a take request. Some are for versions that do not exist yet.
    fn take(&mut self, who: usize, action: Action) -> Option<ClientBody> {
        let name = self
            .rng
            .below(self.style.spaces.saturating_mul(4))
            .to_string();
        let (id, hash) = match action {
            Action::WriteKey => {
                let new = key::id(&self.space(), &name, 0);
                let current = self.present.iter().find(|(id, _)| id.at(0) == new);
                current.cloned().unwrap_or((new, key::UNWRITTEN))
            }
            _ => self.rng.pick(&self.present)?.clone(),
        };
        let mut new = self.content();
        if let Some(rng) = &mut self.hiding {
            new = hide(new, &id, rng);
        }
        if action == Action::WriteKey {
            new.tuple = key::tuple(&name, Some(Field::Bytes(vec![0; self.style.bytes])));
            let attributes = new.attributes.get_or_insert_default();
            (attributes.read, attributes.patch) = (None, None);
        }
        let id = if self.rng.chance(100) { id.next() } else { id };
        let Client { forge, counter } = &self.clients[who];
        let take = forge.take(*counter, id, hash, (action != Action::Take).then_some(new));
        Some(take_message(self.sign(who, Kind::Take, take.payload), None))
    }

    fn take_new(&mut self, who: usize) -> ClientBody {
        let entry = self.entry(0, false);
        let id = self.last_id.clone().expect("it was just signed");
        let Client { forge, counter } = &self.clients[who];
        let take = forge.take(*counter, id, forge.content_hash(&entry), None);
        take_message(take, Some(Content::Signed(entry)))
    }

    fn entry(&mut self, who: usize, repeats_id: bool) -> SignedBytes {
        let (space, mut new) = (self.space(), self.content());
        let client = &mut self.clients[who];
        // The gaps keep tombstone ranges from merging.
        client.counter += 1;
        let is_own = |id: &VersionId| id.creator() == Some(&client.forge.public());
        let last = self.last_id.take().filter(|id| repeats_id && is_own(id));
        let id = last.unwrap_or_else(|| client.forge.id(&space, client.counter));
        self.last_id = Some(id.clone());
        if let Some(rng) = &mut self.hiding {
            new = hide(new, &id.at(u64::MAX), rng);
        }
        let entry = EntryPayload {
            id,
            tuple: new.tuple,
            attributes: new.attributes,
        };
        let signed = self.sign(who, Kind::Entry, codec::encode(&entry));
        let hash = self.clients[who].forge.content_hash(&signed);
        self.entries.insert(hash, signed.clone());
        signed
    }

    /// Signs a message as the first of a batch.
    fn sign(&self, who: usize, kind: Kind, payload: Vec<u8>) -> SignedBytes {
        let mut batch = vec![(kind, &[][..]); self.style.batch];
        batch[0].1 = &payload;
        let signer = self.clients[who].forge.signer();
        SignedBytes {
            signature: signer.sign_batch(&batch).remove(0),
            signer: signer.public(),
            payload,
        }
    }

    fn space(&mut self) -> SpaceName {
        match self.rng.below(self.style.spaces) {
            0 => space(SHARED),
            number => space(&format!("{number:064}")),
        }
    }

    fn content(&mut self) -> NewTuple {
        let mut fields = vec![Field::from(0); self.style.fields];
        fields[0] = format!("{LABEL}{}", self.rng.below(100)).into();
        fields[self.style.fields - 1] = Field::Bytes(vec![0; self.style.bytes]);
        let parent = key::id(&self.space(), &self.rng.number().to_string(), 0);
        let expiry = self.style.ttl_ms.map(|ttl_ms| Expiry {
            ttl_ms,
            written_at_ms: 0,
            parent: self.style.has_parents.then(|| Box::new(parent)),
        });
        let patch = self.style.patch.zip(expiry.clone());
        let patch = patch.map(|((changed, ttl_ms), expiry)| {
            let mut fields: Vec<_> = (0..).zip(fields.clone()).take(changed).collect();
            if let Some((_, last)) = fields.last_mut() {
                *last = Field::Bytes(vec![1; self.style.bytes.min(3_000)]);
            }
            Box::new(Patch {
                fields,
                expiry: ttl_ms.map(|ttl_ms| Expiry { ttl_ms, ..expiry }),
                rank: None,
            })
        });
        let invented = std::iter::repeat_with(|| PublicKey(self.rng.bytes()));
        let keys = self.clients.iter().map(|client| client.forge.public());
        let keys = [self.cleaner].into_iter().chain(keys);
        let keys: Vec<_> = keys.chain(invented).take(self.style.listed).collect();
        let mut list = || (!keys.is_empty() && self.rng.chance(600)).then(|| keys.clone());
        let (read, take) = (list(), list());
        NewTuple {
            tuple: Tuple(fields),
            attributes: Some(Attributes {
                read,
                take,
                expiry,
                state: State::Free,
                patch,
                rank: draw_rank(&mut self.rng),
            }),
        }
    }

    /// Returns a template with a random shape that fits the tuples. Half of the templates match all
    /// tuples.
    fn template(&mut self) -> Template {
        let typed = Pattern::Typed(FieldType::Uint);
        let kinds = [Pattern::Any, typed, Pattern::Exact(0.into())];
        let mut patterns: Vec<_> = (0..self.style.fields)
            .map(|_| kinds[self.rng.index(3)].clone())
            .collect();
        patterns[0] = match self.rng.below(4) {
            0 => Pattern::Exact(self.rng.number().into()),
            1 => Pattern::Prefix(LABEL[..self.rng.index(LABEL.len())].into()),
            _ => Pattern::Any,
        };
        patterns[self.style.fields - 1] = if self.rng.chance(500) {
            Pattern::Exact(Field::Bytes(vec![0; self.style.bytes]))
        } else {
            Pattern::Any
        };
        let scopes = [Scope::Visible, Scope::Claimable, Scope::Pending, Scope::All];
        let scope = self.hiding.as_mut().map(|rng| rng.one_of(scopes));
        Template::new(patterns).with_scope(scope.unwrap_or_default())
    }
}

/// Gives a content a random state. Replicas refuse some states in version 0, and a note that is too
/// long.
fn hide(mut new: NewTuple, parent: &VersionId, rng: &mut Rng) -> NewTuple {
    let note = Note::from(vec![1; rng.one_of([0, NOTE_BYTES_MAX, NOTE_BYTES_MAX + 1])]);
    let ttl_ms = rng.one_of([0, 300, 600_000]);
    let attributes = new.attributes.get_or_insert_default();
    match rng.below(6) {
        0 => return new.claimed(ttl_ms),
        1 => return new.claimed(ttl_ms).committed(note),
        2 => attributes.state = State::Unfinished(note),
        3 | 4 => {
            attributes.state = State::Staged { ttl_ms: None };
            attributes.patch = None;
            attributes.expiry = Some(Expiry {
                ttl_ms,
                written_at_ms: 0,
                parent: Some(Box::new(parent.clone())),
            });
        }
        _ => {}
    }
    new
}

pub(crate) fn space(name: &str) -> SpaceName {
    SpaceName::new(name).expect("a valid name")
}
