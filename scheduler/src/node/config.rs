//! Defines the settings of a node as plain data.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use windlass_broker::access::{AdminToken, ConfiguredTokens};
use windlass_broker::alerts::AlertSettings;
use windlass_broker::clock::Clock;
use windlass_broker::listener::TlsFiles;
use windlass_broker::outbox::Outboxes;
use windlass_broker::queue::horizon::ClockReference;
use windlass_core::id::NodeName;
use windlass_core::limits;
use windlass_faktory::Password;

use super::StartError;
use crate::rng::Rng;
use crate::store::backup::ContinuousConfig;
use crate::store::{DatabaseUrl, StoreConfig};

/// Default port of the Faktory Work Protocol.
pub(crate) const FAKTORY_PORT: u16 = 7_419;
/// Default port of the dashboard and the HTTP API.
pub(crate) const HTTP_PORT: u16 = 7_420;
/// Default port of the native protocol.
pub(crate) const NATIVE_PORT: u16 = 7_421;
/// Default UDP port of the gossip.
pub(crate) const GOSSIP_PORT: u16 = 7_422;

/// The memory limit for a node's jobs, in bytes. The methods divide it among the components. Requests in
/// progress use additional memory, which has separate limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeMemory(pub u64);

impl NodeMemory {
    /// The default: 256 MiB.
    pub(crate) const DEFAULT: NodeMemory = NodeMemory(256 * 1024 * 1024);
    /// Smallest accepted value: 32 MiB.
    pub(crate) const MIN: NodeMemory = NodeMemory(limits::MEMORY_BYTES_MIN);
    /// Largest accepted value: 64 TiB. A larger value is almost certainly a mistake in the unit.
    pub(crate) const MAX: NodeMemory = NodeMemory(limits::MEMORY_BYTES_MAX);

    /// Returns the size of the memtable, which is a sixteenth of the memory limit. During a checkpoint, the
    /// memtables may use up to four times as much.
    pub(crate) fn overlay_bytes(self) -> usize {
        self.part(16)
    }

    /// Returns the size of sled's cache, a sixteenth of the limit.
    pub(crate) fn sled_cache_bytes(self) -> u64 {
        self.0 / 16
    }

    /// Returns the memory for the waiting jobs of all queues, an eighth of the limit.
    pub(crate) fn window_bytes(self) -> usize {
        self.part(8)
    }

    /// Returns the memory for batches that wait for the store writer, a quarter of the limit. When half of it
    /// is used, new work is refused with `Busy`. With a smaller share, producers of large payloads would be
    /// refused so often that some would starve.
    pub(crate) fn waiting_bytes(self) -> usize {
        self.part(4)
    }

    /// Returns the memory for jobs that are being received from clients, a quarter of the limit.
    pub(crate) fn enqueue_bytes(self) -> usize {
        self.part(4)
    }

    fn part(self, divisor: u64) -> usize {
        usize::try_from(self.0 / divisor).unwrap_or(usize::MAX)
    }
}

impl Default for NodeMemory {
    fn default() -> NodeMemory {
        NodeMemory::DEFAULT
    }
}

/// Settings of a node.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// The store settings. Required.
    pub store: StoreConfig,
    /// Address of the dashboard and the HTTP API. Port 0 selects a free port. Defaults to `127.0.0.1:7420`.
    pub http: Option<SocketAddr>,
    /// Address of the native port. Defaults to `127.0.0.1:7421`.
    pub native: Option<SocketAddr>,
    /// Address of the Faktory Work Protocol. Defaults to `127.0.0.1:7419`.
    pub faktory: Option<SocketAddr>,
    /// Address of the AMQP 0-9-1 port. With a shared store, standbys forward its connections to the owner.
    /// Defaults to `None`, which turns the port off.
    pub amqp: Option<SocketAddr>,
    /// Password for Faktory clients. Defaults to none, in which case the port requires authentication only if
    /// there are access tokens.
    pub faktory_password: Option<Password>,
    /// Address of the gossip. With `None`, dead workers are detected only by missed heartbeats. Defaults to
    /// `127.0.0.1:7422`.
    pub gossip: Option<SocketAddr>,
    /// Id of the cluster. Gossip members with a different id are ignored. Defaults to `windlass`.
    pub cluster: String,
    /// Name of this node, unique among those that share a store. Defaults to host name and native port.
    pub name: Option<NodeName>,
    /// Host name or address at which other nodes reach this node. Defaults to the listen address of each
    /// port.
    pub advertise: Option<String>,
    /// Host names accepted in HTTP requests, in addition to IP addresses, loopback names and `advertise`.
    /// Defaults to none.
    pub hosts: Vec<String>,
    /// Gossip members to contact first, as `host:port`. Defaults to none, which is enough for one server
    /// because the workers contact it.
    pub seeds: Vec<String>,
    /// While there are no access tokens, admits every user and allows listening on addresses that other
    /// machines can reach. Defaults to `false`.
    pub insecure_bind: bool,
    /// Whether the start fails if the database has no tables, instead of creating them. Defaults to `false`.
    pub require_tables: bool,
    /// The certificate and key files. If set, the native, HTTP, Faktory and AMQP ports accept only TLS.
    /// Defaults to none.
    pub tls: Option<TlsFiles>,
    /// An access token with all permissions, in addition to the tokens in the store. Defaults to none. If
    /// there is no token at all, only the user of this process and root can connect.
    pub admin_token: Option<AdminToken>,
    /// An access token for clients and workers that run inside this process. Setting it does not make
    /// authentication mandatory for other clients. Defaults to none.
    pub own_token: Option<AdminToken>,
    /// Makes dashboard and HTTP API read-only. Defaults to `false`.
    pub read_only_dashboard: bool,
    /// Name of the environment, shown on the dashboard's pages. Defaults to none.
    pub badge: Option<String>,
    /// Memory limit for jobs; see [`NodeMemory`]. Defaults to 256 MiB.
    pub memory: NodeMemory,
    /// Time without a heartbeat after which a worker loses its leases, in milliseconds. Defaults to 8,000.
    pub lease_ms: u64,
    /// Interval of workers' heartbeats, in milliseconds. Defaults to 1,000.
    pub heartbeat_ms: u64,
    /// How long a worker may take to reconnect and keep its leases, in milliseconds. Defaults to 3,000.
    pub resume_grace_ms: u64,
    /// How long the ids of finished jobs are retained to detect duplicates. Defaults to a day, and to ten
    /// minutes for ids that client libraries generate.
    pub ids: windlass_core::queue::Memory,
    /// The outboxes that are turned into jobs. Defaults to none.
    pub outboxes: Outboxes,
    /// The continuous backup of an embedded store. Defaults to none.
    pub backup: ContinuousConfig,
    /// The additional databases that namespaces can be stored in, by name. Defaults to none.
    pub databases: BTreeMap<String, DatabaseUrl>,
    /// Whether the node hands namespaces over to nodes that own fewer. Defaults to `true`.
    pub rebalance: bool,
    /// Where alerts are sent. By default they are not sent.
    pub alerts: AlertSettings,
    /// The URL of a trace, with `{trace_id}` in place of its id. Defaults to none.
    pub trace_url: Option<String>,
    /// Whether failed Celery tasks are stored as dead jobs. Defaults to `true`.
    pub celery_failures: bool,
    /// Whether only cluster tokens may manage the installation, from the start. Defaults to `false`.
    pub reserve_management: bool,
    /// The time with which the clock is compared when a namespace is opened. Defaults to none.
    pub clock_reference: ClockReference,
    /// The node's clock. Defaults to the system clock.
    pub clock: Clock,
    /// The random number generator. Defaults to one seeded by the operating system.
    pub rng: Rng,
}

impl NodeConfig {
    /// Returns the default settings, with all ports on loopback at their standard numbers.
    pub fn new(store: StoreConfig) -> NodeConfig {
        let loopback = |port| Some(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port));
        NodeConfig {
            store,
            http: loopback(HTTP_PORT),
            native: loopback(NATIVE_PORT),
            faktory: loopback(FAKTORY_PORT),
            amqp: None,
            faktory_password: None,
            gossip: loopback(GOSSIP_PORT),
            cluster: "windlass".to_owned(),
            name: None,
            advertise: None,
            hosts: Vec::new(),
            seeds: Vec::new(),
            insecure_bind: false,
            require_tables: false,
            tls: None,
            admin_token: None,
            own_token: None,
            read_only_dashboard: false,
            badge: None,
            memory: NodeMemory::default(),
            lease_ms: limits::LEASE_MS_DEFAULT,
            heartbeat_ms: limits::HEARTBEAT_MS_DEFAULT,
            resume_grace_ms: limits::RESUME_GRACE_MS_DEFAULT,
            ids: windlass_core::queue::Memory::default(),
            outboxes: Outboxes::default(),
            backup: ContinuousConfig::default(),
            databases: BTreeMap::new(),
            rebalance: true,
            alerts: AlertSettings::default(),
            trace_url: None,
            celery_failures: true,
            reserve_management: false,
            clock_reference: ClockReference::default(),
            clock: Clock::system(),
            rng: Rng::system(),
        }
    }

    /// Checks the settings before anything is opened.
    ///
    /// # Errors
    /// Returns [`StartError::Timing`] if the heartbeat interval is zero or more than half of the lease time.
    pub fn validate(&self) -> Result<(), StartError> {
        if self.heartbeat_ms == 0 || self.lease_ms < 2 * self.heartbeat_ms {
            return Err(StartError::Timing(format!(
                "a lease of {} ms would expire after one lost heartbeat; set the lease time to at \
                 least twice the heartbeat interval of {} ms",
                self.lease_ms, self.heartbeat_ms
            )));
        }
        Ok(())
    }

    /// Checks that no port is reachable from other machines without authentication. `closed` must be `true`
    /// if the store or these settings contain an access token. The caller therefore has to open the store
    /// first.
    ///
    /// # Errors
    /// Returns [`StartError::Exposed`] for the first port that other machines could reach without
    /// authentication.
    pub fn check_exposure(&self, closed: bool) -> Result<(), StartError> {
        let ports = [
            ("HTTP", self.http, closed),
            ("the native port", self.native, closed),
            ("the Faktory port", self.faktory, closed || self.faktory_password.is_some()),
            ("the AMQP port", self.amqp, closed),
            ("the gossip", self.gossip, closed),
        ];
        for (door, addr, guarded) in ports {
            if let Some(addr) = addr.filter(|addr| !addr.ip().is_loopback())
                && !guarded
                && !self.insecure_bind
            {
                return Err(StartError::Exposed { door, addr });
            }
        }
        Ok(())
    }

    pub(super) fn tokens(&self) -> ConfiguredTokens {
        ConfiguredTokens {
            admin: self.admin_token.clone(),
            own: self.own_token.clone(),
            admits_anyone: self.insecure_bind,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listening_on_a_public_address_requires_a_token_or_insecure_bind() {
        let mut config = NodeConfig::new(StoreConfig::memory());
        assert!(config.check_exposure(false).is_ok());
        config.native = Some("0.0.0.0:7421".parse().unwrap());
        let exposed = |config: &NodeConfig, closed| match config.check_exposure(closed) {
            Err(StartError::Exposed { door, .. }) => Some(door),
            _ => None,
        };
        assert_eq!((exposed(&config, false), exposed(&config, true)), (Some("the native port"), None));
        config.native = None;
        config.faktory = Some("0.0.0.0:7419".parse().unwrap());
        assert_eq!((exposed(&config, false), exposed(&config, true)), (Some("the Faktory port"), None));
        config.faktory_password = Password::new("secret");
        assert_eq!(exposed(&config, false), None);
        config.http = Some("192.0.2.1:80".parse().unwrap());
        assert_eq!((exposed(&config, false), exposed(&config, true)), (Some("HTTP"), None));
        config.insecure_bind = true;
        assert_eq!(exposed(&config, false), None);
    }

    #[test]
    fn lease_duration_must_be_at_least_twice_the_heartbeat_interval() {
        let mut config = NodeConfig::new(StoreConfig::memory());
        assert!(config.validate().is_ok());
        config.heartbeat_ms = config.lease_ms;
        assert!(matches!(config.validate(), Err(StartError::Timing(_))));
    }
}
