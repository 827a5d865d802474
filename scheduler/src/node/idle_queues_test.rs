//! Checks which queues a list of alerts wakes. Waking thousands of idle queues takes seconds.

use std::time::Duration;

use windlass_core::requests::{GroupLimits, Request};
use windlass_worker::{Client, Job, Worker};

use super::{Node, NodeConfig};
use crate::queue::QueueHandle;
use crate::store::StoreConfig;

#[tokio::test(flavor = "multi_thread")]
async fn alerts_wake_only_queues_with_running_jobs_or_ordered_groups() {
    let dir = tempfile::tempdir().unwrap();
    let (defaults, native) =
        (NodeConfig::new(StoreConfig::sled(dir.path().join("data"))), "127.0.0.1:0".parse().ok());
    let node =
        Node::start(NodeConfig { native, http: None, faktory: None, gossip: None, ..defaults }).unwrap();
    let address = node.native_addr().unwrap().to_string();
    let client = Client::connect(address.clone()).await.unwrap();
    let worker = Worker::builder(address).queues(["running"]);
    let _worker = worker.handle("k", |_: u32| std::future::pending::<()>()).build().start().unwrap();
    let in_order = GroupLimits { in_order: true, ..GroupLimits::default() };
    client.set_group_limits("ordered", "g", in_order).await.unwrap();
    for queue in ["ordered", "running", "waiting"] {
        client.enqueue(Job::new("k", &1).unwrap().queue(queue).group("g")).await.unwrap();
    }

    let (queues, mut woken) = (node.api().queues(), Vec::new());
    // A queue counts as idle a second after its last message, and background tasks also send some.
    for _ in 0..20 {
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        let before: Vec<_> = queues.iter().map(QueueHandle::messages_sent).collect();
        client.call(Request::ListAlerts).await.unwrap();
        let changed = queues.iter().zip(before).filter(|(queue, sent)| queue.messages_sent() != *sent);
        woken = changed.map(|(queue, _)| queue.name().as_str()).collect();
        if !woken.contains(&"waiting") {
            break;
        }
    }
    assert_eq!(woken, ["ordered", "running"]);
}
