//! Checks which queues a list of alerts wakes. Waking thousands of idle queues takes seconds.

use std::time::Duration;

use windlass_broker::queue::QueueHandle;
use windlass_core::id::QueueName;
use windlass_core::job::{JobSpec, Payload};
use windlass_core::requests::{FetchJobs, GroupLimits, HttpWorkerInfo, Timeouts, ops};

use super::{Node, NodeConfig};
use crate::store::StoreConfig;

#[tokio::test(flavor = "multi_thread")]
async fn alerts_wake_only_queues_with_running_jobs_or_ordered_groups() {
    let dir = tempfile::tempdir().unwrap();
    let defaults = NodeConfig::new(StoreConfig::sled(dir.path().join("data")));
    let config = NodeConfig { native: None, http: None, faktory: None, gossip: None, ..defaults };
    let node = Node::start(config).unwrap();
    let (api, name) = (node.api(), |name: &str| QueueName::new(name).unwrap());
    let limits = GroupLimits { in_order: true, ..GroupLimits::default() };
    api.call(ops::ChangeGroupLimits::replacing(name("ordered"), "g", limits)).await.unwrap();
    let mut job = JobSpec::new("k", Payload::json("1"));
    job.options_mut().set_group(Some("g".into()));
    for queue in ["ordered", "running", "waiting"].map(name) {
        api.call(ops::Enqueue { queue, jobs: vec![job.clone()] }).await.unwrap();
    }
    let (worker, queues) = (HttpWorkerInfo::default(), vec![(name("running"), 1)]);
    let fetch = FetchJobs {
        worker,
        queues,
        strict: false,
        count: 1,
        wait_ms: 10_000,
        lease_ms: Some(600_000),
        free_slots: 0,
        timeouts: Timeouts::Server,
    };
    api.work(fetch.into()).await.unwrap();

    let (queues, mut woken) = (api.queues(), Vec::new());
    // A queue counts as idle a second after its last message, and background tasks also send some.
    for _ in 0..20 {
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        let before: Vec<_> = queues.iter().map(QueueHandle::messages_sent).collect();
        api.call(ops::GetAlerts { brief: true }).await.unwrap();
        let changed = queues.iter().zip(before).filter(|(queue, sent)| queue.messages_sent() != *sent);
        woken = changed.map(|(queue, _)| queue.name().as_str()).collect();
        if !woken.contains(&"waiting") {
            break;
        }
    }
    assert_eq!(woken, ["ordered", "running"]);
}
