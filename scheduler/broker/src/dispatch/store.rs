//! Reports the encryption of the namespace's store, and starts its rewrites.

use windlass_core::requests::ops::StoreStatus;

use super::DispatcherParts;
use crate::cluster::facts;

pub(super) fn store_status(parts: &DispatcherParts) -> StoreStatus {
    let store = parts.writer.store();
    let (rewrites, encryption) = (store.rewrites(), store.encryption());
    StoreStatus {
        keys: encryption.keys,
        has_plain_data: encryption.has_plain_data,
        is_rewriting: rewrites.is_pending(),
        obstacle: rewrites.obstacle,
        epoch: store.epoch(),
    }
}

pub(super) fn rewrite_store(parts: &DispatcherParts) -> StoreStatus {
    parts.writer.store().start_rewrite();
    store_status(parts)
}

/// Returns the texts of the alerts about keys and rewrites.
pub(super) fn encryption_problems(parts: &DispatcherParts) -> Vec<String> {
    let (store, mut texts) = (parts.writer.store(), Vec::new());
    let (rewrites, encryption) = (store.rewrites(), store.encryption());
    texts.extend(encryption.problem.map(|why| format!("the next start of the server will fail: {why}")));
    texts.extend(rewrites.obstacle.map(|why| format!("the store cannot be rewritten: {why}")));
    let members = if encryption.keys.is_empty() { Vec::new() } else { parts.cluster.members() };
    for node in members.iter().filter(|node| node.id != parts.node) {
        let Some(theirs) = node.facts.get(facts::KEYS) else { continue };
        let missing = encryption.keys.iter().find(|key| !theirs.contains(*key));
        texts.extend(missing.map(|key| {
            format!(
                "node {} lacks the encryption key {key}, so it cannot take over; add it to its key file",
                node.id
            )
        }));
    }
    texts
}
