//! Runs the server's member of the gossip. No other file of the server uses the chitchat library. The
//! encrypted socket and the failure detector are those of the workers, from [`windlass_worker::gossip`].
//!
//! If the gossip task fails (a socket error, or a failed assertion about another member's state), the error
//! is logged and the task is restarted. While the task is down, dead workers are detected only by missed
//! heartbeats.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use chitchat::{Chitchat, ChitchatHandle};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use windlass_core::time::Now;
use windlass_core::wire::GossipKey;
use windlass_worker::gossip::{MemberConfig, join};

use super::facts::{self, Facts};
use super::membership::{MemberFacts, Membership};
use crate::clock::Clock;
use crate::task;

/// Delay before the gossip is restarted.
const RESTART: Duration = Duration::from_secs(1);
/// Minimum interval between updates of this node's published values, because every update is sent to every
/// member.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum interval between two counts of the gossip members.
const RECOUNT: Duration = Duration::from_secs(60);
/// The number of times that a stop is announced, because a datagram can be lost, and the time for each.
const STOP_ROUNDS: usize = 3;
const STOP_ROUND: Duration = Duration::from_millis(70);

/// The gossip settings of a server.
#[derive(Debug, Clone)]
pub struct GossipConfig {
    /// The address to listen on. Port 0 selects a free port.
    pub listen: SocketAddr,
    /// Host name or address at which other members reach this node. Defaults to the address of `listen`. A
    /// name is resolved each time the gossip starts.
    pub advertise: Option<String>,
    /// The cluster id. Members with a different id are ignored.
    pub cluster: String,
    /// The key that encrypts the gossip. Members with a different key are ignored.
    pub key: GossipKey,
    /// The members to contact first, as `host:port`.
    pub seeds: Vec<String>,
    /// Stable id of this node.
    pub node: String,
    /// The initial key-value pairs to publish, such as role, addresses and version.
    /// [`Cluster::set`](super::Cluster::set) changes them later.
    pub facts: Facts,
}

/// The error returned when the gossip cannot start.
#[derive(Debug, thiserror::Error)]
#[error("gossip cannot listen on {addr}/udp: {reason}")]
pub struct GossipError {
    addr: SocketAddr,
    reason: String,
}

/// The handle to a running gossip task.
pub(super) struct Gossip {
    pub addr: SocketAddr,
    /// The membership of the cluster, including this node.
    pub membership: watch::Receiver<Membership>,
    /// The key-value pairs that this node publishes.
    pub facts: watch::Sender<Facts>,
}

/// Starts the gossip and restarts it after failures, until `stop` is cancelled.
pub(super) async fn start(
    mut config: GossipConfig,
    clock: Clock,
    stop: CancellationToken,
) -> Result<Gossip, GossipError> {
    let mut handle = open(&mut config, &clock).await?;
    let addr = config.listen;
    let (membership, watch) = watch::channel(Membership::default());
    let (facts, mut own_facts) = watch::channel(config.facts.clone());
    task::guarded("gossip", async move {
        loop {
            follow(&handle, &membership, &mut own_facts, &clock, &stop).await;
            if stop.is_cancelled() {
                let servers = membership.borrow().other_servers(&config.node);
                announce_stop(&handle, &servers).await;
                // There is no need to wait for the shutdown, because other members detect the missing
                // heartbeats.
                let _ = handle.initiate_shutdown();
                return;
            }
            handle.abort();
            handle = loop {
                tokio::time::sleep(RESTART).await;
                config.facts.clone_from(&own_facts.borrow_and_update());
                match open(&mut config, &clock).await {
                    Ok(handle) => break handle,
                    Err(error) => tracing::warn!(%error, "gossip stopped"),
                }
            };
        }
    });
    Ok(Gossip { addr, membership: watch, facts })
}

/// Copies membership changes to `membership` and publishes this node's changed values, until the gossip fails
/// or `stop` is cancelled.
async fn follow(
    handle: &ChitchatHandle,
    membership: &watch::Sender<Membership>,
    own_facts: &mut watch::Receiver<Facts>,
    clock: &Clock,
    stop: &CancellationToken,
) {
    let mut live = handle.with_chitchat(|chitchat| chitchat.live_nodes_watcher()).await;
    let ended = handle.termination_watcher();
    tokio::pin!(ended);
    let mut publish_at = Instant::now();
    loop {
        let known = handle.with_chitchat(|chitchat| known(chitchat)).await;
        let all: Vec<MemberFacts> = live
            .borrow_and_update()
            .iter()
            .map(|(id, state)| MemberFacts {
                id: id.node_id.to_string(),
                addr: id.gossip_advertise_addr,
                facts: facts::keep(state.key_values()),
            })
            .collect();
        // Use the unadjusted system time, because it is compared with the system time that members publish.
        let now = Now { wall: clock.system_wall(), ..clock.now() };
        membership.send_if_modified(|membership| {
            let next = Membership { known, ..membership.update(all, now) };
            let changed = *membership != next;
            *membership = next;
            changed
        });
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            result = &mut ended => {
                let error = result.err().map_or_else(|| "the gossip task exited unexpectedly".to_owned(), |e| e.to_string());
                tracing::warn!(error, "gossip stopped");
                return;
            }
            changed = live.changed() => if changed.is_err() {
                return;
            },
            // chitchat removes dead members after a while without sending a notification, so recount the
            // members periodically.
            () = tokio::time::sleep(RECOUNT) => {}
            () = changed_after(own_facts, publish_at) => {
                publish_facts(handle, own_facts).await;
                publish_at = Instant::now() + PUBLISH_INTERVAL;
            }
        }
    }
}

/// Tells the other servers that this node stops on purpose, without waiting for the next round of the gossip.
async fn announce_stop(handle: &ChitchatHandle, servers: &[SocketAddr]) {
    handle.with_chitchat(|chitchat| chitchat.self_node_state().set(facts::STOPPED, "true")).await;
    for _ in (0..STOP_ROUNDS).filter(|_| !servers.is_empty()) {
        // This fails only if the gossip has ended.
        servers.iter().for_each(|addr| _ = handle.gossip(*addr));
        tokio::time::sleep(STOP_ROUND).await;
    }
}

/// Returns the number of members listed in each gossip message. Dead members stay listed for some minutes.
fn known(chitchat: &Chitchat) -> usize {
    chitchat.node_states().len() - chitchat.scheduled_for_deletion_nodes().count()
}

/// Resolves when one of this node's values has changed, but not before `at`.
async fn changed_after(own_facts: &mut watch::Receiver<Facts>, at: Instant) {
    tokio::time::sleep_until(at).await;
    if own_facts.changed().await.is_err() {
        // All senders are gone, so the values can no longer change.
        std::future::pending::<()>().await;
    }
}

/// Publishes this node's key-value pairs. Unchanged values cause no traffic.
async fn publish_facts(handle: &ChitchatHandle, own_facts: &mut watch::Receiver<Facts>) {
    let facts = own_facts.borrow_and_update().clone();
    handle
        .with_chitchat(|chitchat| {
            let own = chitchat.self_node_state();
            facts.iter().for_each(|(name, value)| own.set(name, value));
        })
        .await;
}

/// Opens the socket. If the port is 0, chooses a free port and stores it in `config` for later restarts.
async fn open(config: &mut GossipConfig, clock: &Clock) -> Result<ChitchatHandle, GossipError> {
    let addr = config.listen;
    let advertise = match &config.advertise {
        Some(host) => look_up(host, addr).await,
        None => None,
    };
    let member = MemberConfig {
        id: config.node.clone(),
        generation: clock.system_wall().0,
        cluster: config.cluster.clone(),
        key: config.key,
        listen: addr,
        advertise,
        seeds: config.seeds.clone(),
        facts: config.facts.clone().into_iter().collect(),
    };
    let (handle, listen) = join(member).await.map_err(|e| GossipError { addr, reason: format!("{e:#}") })?;
    config.listen = listen;
    Ok(handle)
}

/// Resolves a host name to an address of the same IP version as `listen`. If that fails, the node still
/// starts, but other members may be unable to reach it.
async fn look_up(host: &str, listen: SocketAddr) -> Option<IpAddr> {
    let found = tokio::net::lookup_host((host, listen.port())).await;
    let found = found.inspect_err(|error| {
        tracing::warn!(host, %error, "cannot resolve the advertised host name; advertising the gossip listen address \
         instead");
    });
    Some(found.ok()?.find(|addr| addr.is_ipv4() == listen.is_ipv4())?.ip())
}

#[cfg(test)]
mod tests {
    use chitchat::ChitchatId;

    use super::super::invitations::KNOWN_MAX;
    use super::*;

    fn config(node: &str, seeds: Vec<String>) -> GossipConfig {
        let role = (facts::ROLE.to_owned(), facts::SERVER.to_owned());
        let listen = SocketAddr::from(([127, 0, 0, 1], 0));
        GossipConfig {
            listen,
            advertise: None,
            cluster: "test".to_owned(),
            key: GossipKey([1; 32]),
            seeds,
            node: node.to_owned(),
            facts: [role].into(),
        }
    }

    async fn until(membership: &mut watch::Receiver<Membership>, holds: impl Fn(&Membership) -> bool) {
        // With a thousand members, a busy machine needs more than half a minute for the gossip to converge.
        let seen = tokio::time::timeout(Duration::from_secs(180), membership.wait_for(holds)).await;
        seen.expect("the membership changes before the timeout").expect("the gossip is running");
    }

    /// Other members cannot reach a wildcard listen address, so the `advertise` address is published instead.
    #[actix_rt::test]
    async fn other_gossip_members_receive_the_advertised_address() {
        let stop = CancellationToken::new();
        let _guard = stop.clone().drop_guard();
        let clock = Clock::system();
        let named = GossipConfig {
            listen: SocketAddr::from(([127, 0, 0, 2], 0)),
            advertise: Some("127.0.0.1".to_owned()),
            ..config("a", Vec::new())
        };
        let a = start(named, clock.clone(), stop.clone()).await.expect("a starts");
        let mut b =
            start(config("b", vec![a.addr.to_string()]), clock, stop.clone()).await.expect("b starts");
        let at = SocketAddr::from(([127, 0, 0, 1], a.addr.port()));
        until(&mut b.membership, |membership| membership.live.get("a").is_some_and(|a| a.addr == at)).await;
    }

    #[actix_rt::test]
    async fn changed_gossip_value_reaches_other_members() {
        let stop = CancellationToken::new();
        let _guard = stop.clone().drop_guard();
        let clock = Clock::system();
        let a = start(config("a", Vec::new()), clock.clone(), stop.clone()).await.expect("a starts");
        let seeds = vec![a.addr.to_string()];
        let mut b = start(config("b", seeds), clock, stop.clone()).await.expect("b starts");
        until(&mut b.membership, |membership| membership.live.len() == 2).await;
        let begun = Instant::now();
        for epoch in 1..=3 {
            a.facts.send_modify(|facts| _ = facts.insert(facts::EPOCH.to_owned(), epoch.to_string()));
            let own_facts = |membership: &Membership| {
                facts::number(&membership.live["a"].facts, facts::EPOCH) == Some(epoch)
            };
            until(&mut b.membership, own_facts).await;
        }
        assert!(begun.elapsed() >= 2 * PUBLISH_INTERVAL, "changes are published at most once a second");
    }
    /// chitchat sends the list of all members in one datagram of at most 65,507 bytes
    /// (`MAX_UDP_DATAGRAM_PAYLOAD_SIZE` in its `lib.rs`). Even with the maximum number of members, there must
    /// be room left for changed values.
    #[actix_rt::test]
    #[ignore = "long"]
    async fn gossip_update_fits_in_one_datagram_with_the_maximum_number_of_members() {
        let stop = CancellationToken::new();
        let _guard = stop.clone().drop_guard();
        let clock = Clock::system();
        let mut alone = config("a", Vec::new());
        let a = open(&mut alone, &clock).await.expect("a starts");
        a.with_chitchat(|chitchat| {
            for n in 0..KNOWN_MAX as u128 + 100 {
                // Use ids of the maximum length that are as incompressible as real worker ids.
                let name =
                    format!("worker-{:032x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835));
                let ip =
                    IpAddr::from((n.wrapping_mul(0xd134_2543_de82_ef95_d134_2543_de82_ef95)).to_be_bytes());
                let id = ChitchatId::new(name, clock.system_wall().0 + n as u64, SocketAddr::new(ip, 40_000));
                chitchat.reset_node_state_if_update(&id, std::iter::empty(), 1, 0);
            }
        })
        .await;
        let mut b =
            start(config("b", vec![alone.listen.to_string()]), clock, stop.clone()).await.expect("b starts");
        until(&mut b.membership, |membership| {
            membership.live.contains_key("a") && membership.known > KNOWN_MAX
        })
        .await;
        a.with_chitchat(|chitchat| chitchat.self_node_state().set(facts::EPOCH, "7")).await;
        until(&mut b.membership, |membership| {
            membership.live.get("a").and_then(|a| facts::number(&a.facts, facts::EPOCH)) == Some(7)
        })
        .await;
    }
}
