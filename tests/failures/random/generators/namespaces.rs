//! The generators for namespaces and cluster tokens.

use anyhow::{Result, ensure};
use serde_json::json;
use windlass_core::job::{JobSpec, Payload};
use windlass_core::namespace::{NamespaceId, NamespaceName, NamespaceState};
use windlass_core::requests::{RestoreRecords, StartRestore, ops};
use windlass_core::store::keys::meta_key;

use crate::random::node::ROOT_TOKEN;
use crate::random::ports::native::NativeClient;
use crate::random::ports::send;
use crate::random::tester::RandomTester;

/// The namespace that these generators create and delete.
const NEIGHBOUR: &str = "neighbour";

/// Creates the neighbour, or changes, uses or deletes it. Its jobs have the names of the run's own queues,
/// and must never appear there.
pub(super) fn manage(tester: &mut RandomTester) -> Result<()> {
    let name: NamespaceName = NEIGHBOUR.parse()?;
    let all = tester.admin(ops::ListNamespaces)?;
    let change = serde_json::from_value(json!({
        "memory_bytes": tester.dice.maybe(0.3, &[1, 32 << 20, 48 << 20]),
        "max_bytes": tester.dice.maybe(0.3, &[0, 1 << 20]),
        "max_connections": tester.dice.maybe(0.3, &[0, 1, 100]),
    }))?;
    let Some(view) = all.into_iter().find(|view| view.name == name) else {
        return send(tester, &ops::CreateNamespace { name, change }).map(drop);
    };
    match tester.dice.below(4) {
        0 => send(tester, &ops::ChangeNamespace { name, change }).map(drop),
        1 if view.state == NamespaceState::Active => enqueue(tester, name),
        _ => {
            let force = view.figures.jobs > 0 && tester.dice.chance(0.7);
            send(tester, &ops::DeleteNamespace { name, force }).map(drop)
        }
    }
}

fn enqueue(tester: &mut RandomTester, namespace: NamespaceName) -> Result<()> {
    let mut client = NativeClient::connect_in(tester.server().native, Some(namespace), ROOT_TOKEN, None)?;
    // The namespace may be restarting or at its connection limit.
    if !client.is_closed() {
        let jobs = vec![JobSpec::new(NEIGHBOUR, Payload::json("1"))];
        client.call(ops::Enqueue { queue: "shop".parse()?, jobs })?;
    }
    tester.covered.append(&mut client.covered);
    let filter = format!("kind:{NEIGHBOUR}");
    let page = tester.admin(ops::SearchJobs { filter, cursor: None, limit: Some(1) })?;
    ensure!(page.jobs.is_empty(), "a job of another namespace has appeared: {:?}", page.jobs);
    Ok(())
}

/// Begins to restore the neighbour, and completes or cancels that.
pub(super) fn restore(tester: &mut RandomTester) -> Result<()> {
    let id = NamespaceId(std::array::from_fn(|_| tester.dice.pick(&[1, 2, 3, 5, 8, 13, 21, 34])));
    if !send(tester, &StartRestore { name: NEIGHBOUR.parse()?, id, ..StartRestore::default() })?.is_accepted()
    {
        return Ok(());
    }
    let records = RestoreRecords(vec![(meta_key("example").to_vec(), vec![1])]);
    send(tester, &ops::WriteRestore { id, records })?;
    let records = tester.dice.maybe(0.7, &[1, 1, 2]);
    send(tester, &ops::EndRestore { id, records })?;
    tester.admin(ops::EndRestore { id, records: None }).map(drop)
}

/// Creates a cluster token, and revokes it again.
pub(super) fn cluster_token(tester: &mut RandomTester) -> Result<()> {
    let spec = json!({"name": "everywhere", "role": tester.dice.pick(&["worker", "viewer", "admin"])});
    send(tester, &ops::CreateClusterToken { spec: serde_json::from_value(spec)? })?;
    send(tester, &ops::RevokeToken { token: "everywhere".to_owned() }).map(drop)
}
