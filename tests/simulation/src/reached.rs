//! Counts how often a run reaches certain situations, such as a stale report. A run tests an invariant only
//! if the relevant situation occurs, so a test asserts that each situation occurs in at least one run.

use windlass_core::job::JobState;
use windlass_core::wire::Verdict;

use crate::history::{Act, Acted, Event};

/// The names of the situations that the simulation is expected to reach.
pub const SITUATIONS: [&str; 24] = [
    "duplicate enqueue",
    "enqueue with unknown outcome",
    "enqueue refused",
    "lease expired",
    "lease ended because the worker was lost",
    "worker resumed its leases",
    "stale report",
    "report recorded",
    "retry",
    "snooze",
    "release",
    "death",
    "cancel while waiting",
    "cancel while running",
    "retry by the operator",
    "delete",
    "dead jobs retried or deleted",
    "pause",
    "firing",
    "batches lost in a crash",
    "message for several queues",
    "duplicate by its unique key",
    "update",
    "update refused",
];

/// Returns the index in `SITUATIONS` of the situation that an event represents, if any.
pub fn situation(event: &Event, undurable: bool) -> Option<usize> {
    Some(match event {
        Event::Accepted { duplicate: true, params, key, .. } if params.id != Some(key.1) => 21,
        Event::Accepted { duplicate: true, .. } => 0,
        Event::EnqueueUnknown { .. } => 1,
        Event::EnqueueRefused { .. } => 2,
        Event::LeaseEnded { told: false, .. } => 3,
        Event::LeaseEnded { told: true, .. } => 4,
        Event::Resumed { kept, .. } if !kept.is_empty() => 5,
        Event::ReportHandled { recorded: false, .. } => 6,
        Event::ReportHandled { recorded: true, verdict, .. } => match verdict {
            Verdict::Retry { .. } => 8,
            Verdict::Snooze { .. } | Verdict::Throttle { .. } => 9,
            Verdict::Released => 10,
            Verdict::Dead { .. } => 11,
            Verdict::Done(_) | Verdict::Cancelled { .. } => 7,
        },
        Event::ActedOn { act: Act::Cancel, acted: Acted::Job(JobState::Cancelled), .. } => 12,
        Event::ActedOn { act: Act::Cancel, acted: Acted::Job(JobState::Running), .. } => 13,
        Event::ActedOn { act: Act::Retry, acted: Acted::Job(_), .. } => 14,
        Event::ActedOn { act: Act::Delete, acted: Acted::Done, .. } => 15,
        Event::ActedOn { act: Act::Update(..), acted: Acted::Job(_), .. } => 22,
        Event::ActedOn { act: Act::Update(..), acted: Acted::Refused, .. } => 23,
        Event::DeadActed { count, .. } if *count > 0 => 16,
        Event::Paused { paused: true, .. } => 17,
        Event::Accepted { params, duplicate: false, .. } if params.firing.is_some() => 18,
        Event::ServerDied if undurable => 19,
        Event::PublishOk { .. } => 20,
        _ => return None,
    })
}
