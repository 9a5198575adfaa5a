//! Tests of the driver that need a client's connection.

use std::time::Duration;

use bts_core::ids::{ClientId, PublicKey, Session};
use bts_link::{Dialer, LinkLimits, Listener};

use super::{StoreFault, driver};
use crate::inbox::Sender;
use crate::shared::{Arrival, Connection};

/// A restored machine has lost the waiters, and clients repeat these only on a new connection.
#[tokio::test]
async fn driver_disconnects_clients_when_it_restores_the_machine() {
    let (mut driver, _) = driver(StoreFault::Full);
    let (address, identity) = (
        driver.shared.settings.listen,
        &driver.shared.settings.identity,
    );
    let mut listener = Listener::bind(address, identity, LinkLimits::default()).expect("a port");
    let dialer = Dialer::bind(address, identity, LinkLimits::default()).expect("a port");
    let address = listener.local_addr().expect("an address");
    let (dialed, accepted) = tokio::join!(dialer.connect(address, "replica-0"), listener.accept());
    let (dialed, (_reader, writer, closer)) = (
        dialed.expect("a link"),
        accepted.expect("a link").link.split(),
    );
    let client = ClientId {
        key: PublicKey([1; 32]),
        session: Session(1),
    };
    let connection = Connection {
        id: driver.shared.connection_id(),
        name: "alice".into(),
        writer,
        closer,
    };
    let lane = driver.shared.inbox.lane(Sender::Client(client.key));
    lane.send_now(Arrival::ClientOpened(client, connection));
    tokio::select! {
        ended = driver.run() => panic!("{ended:?}"),
        why = dialed.link.closer.closed() => assert!(why.to_string().contains("disk"), "{why}"),
        () = tokio::time::sleep(Duration::from_secs(20)) => panic!("the connection stays open"),
    }
}
