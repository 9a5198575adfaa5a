//! A client that runs operations of the state machine, and so can write any attributes.

use std::time::Duration;

use bts_core::client::{Op, Outcome};
use bts_core::content::NewTuple;
use bts_core::ids::{ContentHash, Session, SpaceName, VersionId};
use bts_core::message::FoundVersion;
use bts_core::template::Template;
use tokio::time::sleep;

use super::lab::Lab;
use super::plan::CLIENTS;

pub(super) const SESSION: Session = Session(7);

pub(super) type Version = (VersionId, ContentHash);

pub(super) struct Forger<'a> {
    lab: &'a Lab,
    client: usize,
}

impl<'a> Forger<'a> {
    pub(super) async fn start(lab: &'a Lab, name: &str) -> Self {
        let number = CLIENTS.iter().position(|known| *known == name);
        let number = number.expect("a client of the lab");
        let client = lab.in_world(move |world| {
            let client = world.add_client_of(world.setup.client_key(number), SESSION);
            world.connect_client(client, 0);
            client
        });
        let client = client.await;
        Self { lab, client }
    }

    pub(super) async fn out(&self, new: NewTuple) -> Version {
        let space = SpaceName::new("lab").expect("a good name");
        match self.run(Op::Out { space, new }).await {
            Outcome::Written(id, hash) => (id, hash),
            other => panic!("an out ends with {other:?}"),
        }
    }

    pub(super) async fn swap(&self, (id, hash): Version, new: NewTuple) -> Version {
        let (next, replacement) = (id.next(), Some(new));
        let op = Op::CompareAndSwap {
            id,
            hash,
            replacement,
            partial_content: None,
        };
        match self.run(op).await {
            Outcome::Replaced(hash) => (next, hash),
            other => panic!("a swap without competition ends with {other:?}"),
        }
    }

    /// Waits for a match.
    pub(super) async fn rd(&self, template: Template) -> FoundVersion {
        let space = SpaceName::new("lab").expect("a good name");
        let wait = true;
        match self
            .run(Op::Read {
                space,
                template,
                wait,
            })
            .await
        {
            Outcome::Found(found) => found,
            other => panic!("a read ends with {other:?}"),
        }
    }

    async fn run(&self, op: Op) -> Outcome {
        let (lab, client) = (self.lab, self.client);
        let handle = lab.in_world(move |world| world.invoke(client, op)).await;
        loop {
            sleep(Duration::from_millis(100)).await;
            let outcome = lab.in_world(move |world| world.outcome(handle).cloned());
            if let Some(outcome) = outcome.await {
                return outcome;
            }
        }
    }
}
