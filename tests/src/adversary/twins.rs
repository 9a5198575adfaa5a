//! Two correct replicas with one private key, the *twins* (Bano et al. 2020). Each of them
//! communicates with a different subset of the nodes. Each of their messages is plausible, but
//! together they equivocate.

use bts_core::ids::{ClientId, ReplicaId};
use bts_core::replica::{Input, Options, Outgoing, Outputs, Replica};
use bts_core::time::Time;
use bts_replica::StateMachine;

use super::forge::ReplicaForge;
use super::knowledge::Adversaries;
use crate::kit::machine::{ReplicaMachine, handle};
use crate::kit::rng::Rng;

#[derive(Debug)]
pub struct Twins {
    twins: [Replica; 2],
    adversaries: Adversaries,
    /// The salt of the hash that determines which nodes see which twin.
    salt: u64,
    /// How many of a thousand messages both twins receive.
    both_per_mille: u64,
    rng: Rng,
}

impl Twins {
    /// Creates a replica whose twins both receive `both_per_mille` of 1000 messages.
    pub fn new(
        options: Options,
        adversaries: Adversaries,
        both_per_mille: u64,
        mut rng: Rng,
    ) -> Self {
        let forge = ReplicaForge::new(&options.configuration, options.id, options.key.clone());
        adversaries.knowledge().replicas.push(forge);
        Self {
            twins: [Replica::new(options.clone()), Replica::new(options)],
            adversaries,
            salt: rng.number(),
            both_per_mille,
            rng,
        }
    }

    fn twin_for(&self, bytes: &[u8]) -> usize {
        let mix = |sum: u64, byte: &u8| Rng::new(sum ^ u64::from(*byte)).number();
        (bytes.iter().fold(self.salt, mix) & 1) as usize
    }

    fn twin_for_client(&self, client: &ClientId) -> usize {
        self.twin_for(&client.key.0)
    }

    fn twin_for_replica(&self, replica: ReplicaId) -> usize {
        self.twin_for(&replica.0.to_le_bytes())
    }

    /// Returns which twins receive an input.
    fn receivers(&mut self, input: &Input) -> [bool; 2] {
        let twin = match input {
            Input::Client(client, _) => self.twin_for_client(client),
            Input::Peer(replica, _) => self.twin_for_replica(*replica),
            _ => return [true, true],
        };
        let both = self.rng.chance(self.both_per_mille);
        [twin == 0 || both, twin == 1 || both]
    }
}

impl ReplicaMachine for Twins {}

impl StateMachine for Twins {
    fn handle(&mut self, now: Time, input: Input, out: &mut Outputs) {
        self.adversaries.learn_input(&input);
        let receivers = self.receivers(&input);
        for twin in (0..2).filter(|twin| receivers[*twin]) {
            let mut of_twin = Outputs::default();
            handle(&mut self.twins[twin], now, input.clone(), &mut of_twin);
            for outgoing in of_twin.send {
                let seen_by = match &outgoing {
                    Outgoing::Client(client, _) => self.twin_for_client(client),
                    Outgoing::Peer(replica, _) => self.twin_for_replica(*replica),
                };
                if seen_by == twin {
                    out.send.push(outgoing);
                }
            }
        }
    }

    fn deadline(&self) -> Option<(Time, &'static str)> {
        let deadlines = self.twins.iter().filter_map(Replica::deadline);
        deadlines.min_by_key(|(at, _)| *at)
    }

    fn stream_next(&self, peer: ReplicaId) -> u64 {
        self.twins[self.twin_for_replica(peer)].stream_next(peer)
    }
}
