//! Starts a member of the gossip. Servers and workers use the same socket and failure detector.
//!
//! A killed member is detected after about one second, or after 2.5 seconds if it had just started.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::Context;
use chitchat::transport::{Socket, Transport};
use chitchat::{
    ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, ProtocolVersion, spawn_chitchat,
};
use windlass_protocol::wire::GossipKey;

use super::socket::EncryptedSocket;
use crate::mutex::Mutex;

/// Time between two rounds of gossip.
const INTERVAL: Duration = Duration::from_millis(200);
/// The heartbeat interval that the failure detector assumes until it has measured one.
const INITIAL_INTERVAL: Duration = Duration::from_millis(500);
/// The failure detector ignores heartbeat intervals that are longer than this.
const INTERVAL_MAX: Duration = Duration::from_secs(3);
/// The failure detector's threshold: a member counts as dead after this many mean intervals of silence.
const PHI: f64 = 8.0;
/// The number of intervals in the failure detector's sampling window.
const SAMPLES: usize = 1_000;
/// How long gossip keeps the state of dead members and deleted keys.
const GRACE: Duration = Duration::from_secs(15 * 60);

/// The settings of a gossip member.
#[derive(Debug)]
pub struct MemberConfig {
    /// The member's stable id.
    pub id: String,
    /// A number that increases with every start, or other members ignore the restarted member.
    pub generation: u64,
    /// The cluster's name. Members with a different name are ignored.
    pub cluster: String,
    /// The cluster's key. Members with a different key are ignored.
    pub key: GossipKey,
    /// The address to listen on. Port 0 selects a free port.
    pub listen: SocketAddr,
    /// The IP address at which other members reach this one, if it is not that of `listen`.
    pub advertise: Option<IpAddr>,
    /// The members to contact first, as `host:port`.
    pub seeds: Vec<String>,
    /// The initial key-value pairs to publish.
    pub facts: Vec<(String, String)>,
}

/// Starts a member, and returns it with the address that it listens on.
///
/// # Errors
/// Fails if the address cannot be bound.
pub async fn join(member: MemberConfig) -> anyhow::Result<(ChitchatHandle, SocketAddr)> {
    // Bind the socket first, because the configuration must contain the port that the system assigns.
    let socket = EncryptedSocket::bind(member.listen, &member.key).await?;
    let listen = socket.local_addr()?;
    let advertised = SocketAddr::new(member.advertise.unwrap_or(listen.ip()), listen.port());
    let detector = FailureDetectorConfig::new(PHI, SAMPLES, INTERVAL_MAX, INITIAL_INTERVAL, GRACE);
    let config = ChitchatConfig {
        chitchat_id: ChitchatId::new(member.id, member.generation, advertised),
        cluster_id: member.cluster,
        gossip_interval: INTERVAL,
        listen_addr: listen,
        seed_nodes: member.seeds,
        failure_detector_config: detector,
        marked_for_deletion_grace_period: GRACE,
        catchup_callback: None,
        extra_liveness_predicate: None,
        protocol_version: ProtocolVersion::V1,
    };
    let transport = BoundTransport(Mutex::new(Some(Box::new(socket))));
    Ok((spawn_chitchat(config, member.facts, &transport).await?, listen))
}

/// A chitchat transport that returns a socket that is already bound.
struct BoundTransport(Mutex<Option<Box<dyn Socket>>>);

#[async_trait::async_trait]
impl Transport for BoundTransport {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        self.0.lock().take().context("the gossip socket was already taken")
    }
}
