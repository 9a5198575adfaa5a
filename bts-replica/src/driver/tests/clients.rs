//! Tests of the driver that need a client's connection.

use bts_core::content::Content;
use bts_core::ids::{
    ClientId, PublicKey, RequestId, Seq, Session, SpaceName, TakeNumber, VersionId,
};
use bts_core::message::{ClientBody, ClientRequest};
use bts_link::{Authenticated, LinkLimits, Listener, ReplicaDialer};

use super::{StoreFault, driver, empty_entry, run_until};
use crate::inbox::Sender;
use crate::shared::{Arrival, Connection, Shared};

const CLIENT: ClientId = ClientId {
    key: PublicKey([1; 32]),
    session: Session(1),
};

/// A restored machine has lost the waiters, and clients repeat these only on a new connection.
#[tokio::test]
async fn driver_disconnects_clients_when_it_restores_the_machine() {
    let (mut driver, _) = driver(StoreFault::Full);
    let (connection, dialed, _open) = connect(&driver.shared).await;
    let lane = driver.shared.inbox.lane(Sender::Client(CLIENT.key));
    lane.send_now(Arrival::ClientOpened(CLIENT, connection));
    let why = run_until(&mut driver, dialed.link.closer.closed()).await;
    assert!(why.to_string().contains("disk"), "{why}");
}

/// The machine would otherwise consider the session disconnected, and serve it without waiters.
#[tokio::test]
async fn driver_ignores_the_late_end_of_a_replaced_connection() {
    let (mut driver, trace) = driver(StoreFault::Never);
    let (old, ..) = connect(&driver.shared).await;
    let (new, ..) = connect(&driver.shared).await;
    let (old_id, new_id) = (old.id, new.id);
    driver.on_arrival(Arrival::ClientOpened(CLIENT, old));
    driver.on_arrival(Arrival::ClientOpened(CLIENT, new));
    let inputs = || trace.lock().expect("not poisoned").len();
    let before = inputs();
    driver.on_arrival(Arrival::ClientClosed(CLIENT, old_id));
    assert_eq!(inputs(), before);
    driver.on_arrival(Arrival::ClientClosed(CLIENT, new_id));
    assert_eq!(inputs(), before + 1);
}

/// The requests of one client key do not wait behind those of another.
#[tokio::test]
async fn driver_r73_shares_its_time_among_client_keys() {
    let (mut driver, trace) = driver(StoreFault::Never);
    let space = SpaceName::new("jobs").expect("a valid name");
    let id = VersionId::written(space, CLIENT.key, CLIENT.session, Seq(0));
    let content = Content::Signed(empty_entry());
    for (seed, body) in [
        (1, ClientBody::WriteBack { id, content }),
        (2, ClientBody::Inspect),
    ] {
        let key = PublicKey([seed; 32]);
        let (client, (connection, ..)) =
            (ClientId { key, ..CLIENT }, connect(&driver.shared).await);
        let id = connection.id;
        driver.on_arrival(Arrival::ClientOpened(client, connection));
        let request = ClientRequest {
            request: RequestId(1),
            settled_below: TakeNumber(0),
            body,
        };
        let lane = driver.shared.inbox.lane(Sender::Client(key));
        (0..12).for_each(|_| lane.send_now(Arrival::Client(client, id, request.clone(), None)));
    }
    (0..6).for_each(|_| driver.on_arrivals());
    let trace = trace.lock().expect("not poisoned");
    let count = |name| trace.iter().filter(|step| *step == name).count();
    assert_eq!((count("write_back"), count("inspect")), (6, 6));
}

/// Returns the replica's end of a new connection, the client's end, and what keeps them open.
async fn connect(shared: &Shared) -> (Connection, Authenticated, impl Sized + use<>) {
    let settings = &shared.settings;
    let limits = LinkLimits::default();
    let listener = Listener::bind(
        settings.listen,
        &settings.identity,
        &settings.members,
        limits,
    );
    let mut listener = listener.expect("a port");
    let dialer = ReplicaDialer::bind(&settings.identity, limits).expect("a port");
    let mut own = settings
        .cluster
        .replicas()
        .next()
        .expect("a replica")
        .1
        .clone();
    own.address = listener.local_addr().expect("an address").to_string();
    let (dialed, accepted) =
        tokio::join!(dialer.connect(&own, &settings.cluster), listener.accept());
    let (reader, writer, closer) = accepted.expect("a link").link.split();
    let connection = Connection {
        generation: 0,
        id: shared.connection_id(),
        name: "alice".into(),
        writer,
        closer,
    };
    (
        connection,
        dialed.expect("a link"),
        (listener, dialer, reader),
    )
}
