//! Fuzz targets for the JSON bodies of workflows and settings, and for the inputs of streams.

use std::collections::BTreeSet;

use windlass_core::job::JobSpec;
use windlass_core::limits;
use windlass_core::requests::{NodeWork, QueueDefaultsChange, SettingsChange, StreamStart, body};
use windlass_core::stream::keys::ChunkKey;

use super::NOW;

/// Parses a workflow, and an addition to a batch. Accepted nodes must have distinct names, accepted jobs must
/// be valid and have no id, and a byte-order mark must not change the result.
pub fn workflow(data: &[u8]) {
    let check = |job: &JobSpec| assert!(job.id.is_none() && job.validate(NOW).is_ok(), "{job:?}");
    for (_, job) in body::batch_members(data, NOW).unwrap_or_default() {
        check(&job);
    }
    let spec = match body::workflow(data, NOW) {
        Ok(spec) => spec,
        Err(error) => return assert!(!error.to_string().is_empty()),
    };
    let names: BTreeSet<&str> = spec.nodes.iter().map(|node| node.name.as_str()).collect();
    assert!(names.len() == spec.nodes.len() && names.len() <= limits::WORKFLOW_NODES_MAX);
    for node in &spec.nodes {
        if let NodeWork::Job { job, has_payload, .. } = &node.work {
            check(job);
            assert!(*has_payload || job.payload.data == "null", "{job:?}");
        }
    }
    let mark = "\u{feff}".as_bytes();
    let marked = [mark, data.strip_prefix(mark).unwrap_or(data)].concat();
    assert_eq!(body::workflow(&marked, NOW), Ok(spec));
}

/// Parses a batch of messages, a position and the key of a chunk. Accepted messages must be valid, an
/// accepted number must be that offset, and a key must have only one encoding.
pub fn stream_input(data: &[u8]) {
    if let Ok(many) = body::messages(data, NOW) {
        assert_eq!(many.jobs.len(), many.routing_keys.len());
        assert!(many.jobs.iter().all(|job| job.validate(NOW).is_ok()), "{many:?}");
    }
    let text = String::from_utf8_lossy(data);
    if let (Ok(start), Ok(offset)) = (text.parse::<StreamStart>(), text.parse::<u64>()) {
        assert_eq!(start, StreamStart::Offset(offset));
    }
    if let Ok(key) = ChunkKey::decode(data) {
        assert_eq!(key.encode(), data);
    }
}

/// Parses a change of settings and of defaults. An accepted change must arrive unchanged over the native
/// port, where an absent member and `null` must stay distinct.
pub fn settings_change(data: &[u8]) {
    if let Ok(change) = body::object::<SettingsChange>(data) {
        let _ = change.validate();
        let sent = serde_json::to_vec(&change).unwrap();
        assert_eq!(body::object(&sent).ok(), Some(SettingsChange { sources: None, ..change }));
    }
    if let Ok(change) = body::object::<QueueDefaultsChange>(data) {
        let _ = change.validate();
        assert_eq!(body::object(&serde_json::to_vec(&change).unwrap()).ok(), Some(change));
    }
}
