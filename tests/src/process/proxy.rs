//! A slow or unreliable network: a UDP proxy in front of a replica, which drops and delays
//! datagrams.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bts_link::cluster::Cluster;
use rand::random_range;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::Deployment;

/// Larger than any QUIC datagram.
const DATAGRAM_BYTES_MAX: usize = 65_536;
/// A link of limited speed makes up for this much idle time, because timers are late.
const BURST: Duration = Duration::from_millis(50);

/// The faults of the network. They may change at any time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NetworkConditions {
    /// Percentage of datagrams that are lost.
    pub loss_percent: u32,
    /// Constant delay of each datagram.
    pub latency_ms: u64,
    /// Maximum further delay of each datagram. These delays also change the order.
    pub delay_ms_max: u64,
    /// The speed towards the replica, if it is limited. Datagrams wait in the buffer of the proxy's
    /// socket.
    pub bytes_per_second: Option<u32>,
    /// Whether all datagrams to the replica are lost.
    pub cut_towards: bool,
    /// Whether all datagrams from the replica are lost.
    pub cut_back: bool,
    /// When this number changes, all senders get new ports and lose their old ones, as behind a
    /// NAT.
    pub mapping: u32,
}

impl NetworkConditions {
    /// All datagrams are lost.
    pub const CUT: Self = Self {
        loss_percent: 0,
        latency_ms: 0,
        delay_ms_max: 0,
        bytes_per_second: None,
        cut_towards: true,
        cut_back: true,
        mapping: 0,
    };
}

/// One proxy in front of each replica. The proxies stop when the handle is dropped.
#[derive(Debug)]
pub struct Proxies {
    /// The cluster file for a client that uses the proxies.
    pub cluster: Cluster,
    proxies: Vec<Proxy>,
}

impl Proxies {
    /// Starts the proxies, without faults.
    pub async fn start(deployment: &Deployment) -> Self {
        let (mut addresses, mut proxies) = (BTreeMap::new(), Vec::new());
        for replica in deployment.cluster().configuration().replicas() {
            let proxy = Proxy::start(deployment.address_of(replica)).expect("a free port");
            addresses.insert(replica, proxy.address);
            proxies.push(proxy);
        }
        Self {
            cluster: deployment.cluster_through(&addresses),
            proxies,
        }
    }

    /// Changes the faults on the way to and from these replicas.
    pub fn set(&self, replicas: Range<usize>, conditions: NetworkConditions) {
        for proxy in &self.proxies[replicas] {
            proxy.set(conditions);
        }
    }
}

/// A proxy in front of a replica. It stops when it is dropped.
#[derive(Debug)]
struct Proxy {
    /// The address to use instead of the replica's.
    address: SocketAddr,
    conditions: Shared,
    _task: JoinSet<()>,
}

type Shared = Arc<Mutex<NetworkConditions>>;

impl Proxy {
    /// Starts a proxy without faults, in the current runtime.
    fn start(replica: SocketAddr) -> io::Result<Self> {
        let socket = std::net::UdpSocket::bind("127.0.0.1:0")?;
        socket.set_nonblocking(true)?;
        let (address, socket) = (socket.local_addr()?, UdpSocket::from_std(socket)?);
        let (conditions, mut task) = (Shared::default(), JoinSet::new());
        task.spawn(serve(Arc::new(socket), replica, conditions.clone()));
        Ok(Self {
            address,
            conditions,
            _task: task,
        })
    }

    /// Changes the faults on the way to and from the replica.
    fn set(&self, conditions: NetworkConditions) {
        *self
            .conditions
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = conditions;
    }
}

/// Forwards datagrams. Each sender gets its own socket towards the replica.
async fn serve(socket: Arc<UdpSocket>, replica: SocketAddr, conditions: Shared) {
    let mut tasks = JoinSet::new();
    let mut towards = HashMap::<(SocketAddr, u32), Arc<UdpSocket>>::new();
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    let mut sent_at = Instant::now();
    loop {
        // Errors are about earlier datagrams that could not be delivered.
        let Ok((length, from)) = socket.recv_from(&mut buffer).await else {
            continue;
        };
        let now = *conditions.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(speed) = now.bytes_per_second {
            sent_at =
                sent_at.max(Instant::now() - BURST) + Duration::from_secs(length as u64) / speed;
            sleep_until(sent_at).await;
        }
        let from = (from, now.mapping);
        let own = match towards.get(&from) {
            Some(own) => own.clone(),
            None => {
                let Ok(own) = UdpSocket::bind(("127.0.0.1", 0)).await.map(Arc::new) else {
                    continue;
                };
                tasks.spawn(answer(
                    own.clone(),
                    socket.clone(),
                    from,
                    conditions.clone(),
                ));
                towards.insert(from, own.clone());
                own
            }
        };
        if !now.cut_towards {
            pass(now, &own, replica, buffer[..length].to_vec());
        }
    }
}

async fn answer(
    own: Arc<UdpSocket>,
    socket: Arc<UdpSocket>,
    (to, mapping): (SocketAddr, u32),
    conditions: Shared,
) {
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let Ok((length, _)) = own.recv_from(&mut buffer).await else {
            continue;
        };
        let now = *conditions.lock().unwrap_or_else(PoisonError::into_inner);
        if !now.cut_back && now.mapping == mapping {
            pass(now, &socket, to, buffer[..length].to_vec());
        }
    }
}

fn pass(conditions: NetworkConditions, socket: &Arc<UdpSocket>, to: SocketAddr, datagram: Vec<u8>) {
    if random_range(0..100) < conditions.loss_percent {
        return;
    }
    let (socket, delay) = (
        socket.clone(),
        conditions.latency_ms + random_range(0..=conditions.delay_ms_max),
    );
    tokio::spawn(async move {
        if delay > 0 {
            tokio::time::sleep(Duration::from_millis(delay)).await;
        }
        // A datagram that cannot be sent is lost.
        let _ = socket.send_to(&datagram, to).await;
    });
}
