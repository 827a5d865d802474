//! Publishes a node's clock and load in the gossip once a second. Other nodes use these heartbeats to show
//! when the node was last seen, its clock skew and its load. A node with an embedded store sends none.

use std::time::Duration;

use super::facts;
use crate::clock::Clock;
use crate::cluster::Cluster;
use crate::task;

/// Interval of the heartbeats. The gossip sends changes at most once a second anyway.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Current load of a node.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct NodeLoad {
    /// Number of jobs that succeed per second.
    pub rate: f64,
    /// Number of connected workers.
    pub workers: u32,
    /// Number of open connections on the native port, including those forwarded by other nodes.
    pub connections: u32,
}

/// Publishes heartbeats until this node leaves the gossip or `load` returns `None`. Must be called on the
/// node's actix arbiter.
pub fn keep_heartbeat(cluster: Cluster, clock: Clock, load: impl AsyncFn() -> Option<NodeLoad> + 'static) {
    task::guarded("publish heartbeats", async move {
        let mut beats = tokio::time::interval(HEARTBEAT_INTERVAL);
        beats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = beats.tick() => {}
                () = cluster.left() => return,
            }
            let Some(load) = load().await else { return };
            cluster.set_all([
                (facts::LOAD, format!("{:.2}", load.rate)),
                (facts::WORKERS, load.workers.to_string()),
                (facts::CONNECTIONS, load.connections.to_string()),
                // Publish the unadjusted system time, so that other nodes can measure the real clock skew.
                (facts::CLOCK, clock.system_wall().0.to_string()),
            ]);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::facts::Facts;

    #[actix_rt::test]
    async fn node_heartbeat_publishes_the_clock_and_load_in_the_gossip() {
        let cluster = Cluster::alone("test", Facts::new());
        let begun = Clock::system().system_wall().0;
        let load = NodeLoad { rate: 12.5, workers: 3, connections: 9 };
        keep_heartbeat(cluster.clone(), Clock::system(), async move || Some(load));
        let published = async {
            while cluster.facts().len() < 4 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), published)
            .await
            .expect("the first heartbeat is sent immediately");
        let facts = cluster.facts();
        assert_eq!((facts["load"].as_str(), facts["workers"].as_str()), ("12.50", "3"));
        assert!(facts["clock"].parse::<u64>().is_ok_and(|clock| clock >= begun));
        cluster.leave();
    }
}
