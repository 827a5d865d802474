//! Writes the metrics of what a namespace stores, of its quota and of the disk.

use std::cmp::Reverse;

use windlass_protocol::requests::Usage;

use super::family;
use super::queues::{OTHER, QUEUES_LABELLED_MAX};
use crate::format::float;

/// Writes the sizes. The largest queues get their own label.
pub(super) fn usage_series(out: &mut String, usage: &Usage) {
    let disk = usage.disk;
    let gauges = [
        ("windlass_stored_bytes", "Size of the queues, streams and workflows.", Some(usage.bytes)),
        ("windlass_quota_bytes", "Limit on the size of the namespace.", usage.max_bytes),
        ("windlass_workflow_stored_bytes", "Size of the workflows.", Some(usage.workflow_bytes)),
        ("windlass_disk_bytes", "Size of the disk of the data directory.", disk.map(|it| it.total_bytes)),
        ("windlass_disk_free_bytes", "Free space of that disk.", disk.map(|it| it.free_bytes)),
        (
            "windlass_disk_reserved_bytes",
            "Free space below which new jobs are refused.",
            disk.map(|it| it.reserved_bytes),
        ),
    ];
    for (name, help, bytes) in gauges {
        bytes.into_iter().for_each(|bytes| family(out, name, "gauge", help).line(&[], float(bytes)));
    }
    let mut queues: Vec<_> = usage.queues.iter().map(|(name, bytes)| (name.as_str(), *bytes)).collect();
    queues.sort_by_key(|(_, bytes)| Reverse(*bytes));
    if queues.len() > QUEUES_LABELLED_MAX {
        let rest = queues.drain(QUEUES_LABELLED_MAX..).map(|(_, bytes)| bytes).sum();
        queues.push((OTHER, rest));
    }
    let mut sizes = family(out, "windlass_queue_stored_bytes", "gauge", "Size of all that a queue stores.");
    queues.into_iter().for_each(|(queue, bytes)| sizes.line(&[("queue", queue)], float(bytes)));
}
