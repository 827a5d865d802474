//! Makes the records that were salvaged from a damaged store consistent with each other, and describes the
//! loss. In doubt a job is kept, because a second run is better than a loss.
//!
//! The rules for queues are in `queues`. Streams and workflows each have a module `repair`.

mod queues;

use crate::damage::Repair;
use crate::store::keys::region;
use crate::store::{ReadError, Store, Write};
use crate::time::Timestamp;
use crate::{stream, transfer, workflow};

pub use queues::check_queues;

pub use crate::damage::{Effects, Loss, LostRange, QueueLoss};

/// The records whose loss may leave no other trace than their key range.
const UNREFERENCED: [(u8, &str); 11] = [
    (region::TRANSFER, "messages that had not reached their queues"),
    (region::ROUTING, "exchanges, bindings and declared queues"),
    (region::WORKFLOWS, "workflows"),
    (region::STREAMS, "streams and their readers"),
    (region::NAMESPACES, "quotas of namespaces and cluster tokens"),
    (region::TOKEN, "access tokens"),
    (region::META, "alert settings and the default retention"),
    (region::QUEUE, "whole queues"),
    (region::SCHEDULE, "schedules"),
    (region::BUDGETS, "budgets and their waiters, whose jobs draw again within six hours"),
    (region::AUDIT, "the audit log"),
];

/// Returns the writes that make `store` consistent, which must be applied in order, and the effects of the
/// loss.
///
/// # Errors
/// [`ReadError`] if the store fails, or a record cannot be decoded.
pub fn reconcile(store: &dyn Store, loss: &Loss, now: Timestamp) -> Result<(Vec<Write>, Effects), ReadError> {
    let (effects, members, writes) = Default::default();
    let mut repair = Repair { store, loss, now, effects, members, writes };
    if !loss.is_empty() {
        // Queues and transfers go first, because they count the surviving jobs of each workflow in `members`.
        queues::reconcile(&mut repair)?;
        transfer::reconcile(&mut repair)?;
        workflow::repair::reconcile(&mut repair)?;
        stream::repair::reconcile(&mut repair)?;
    }
    for (_, what) in UNREFERENCED.iter().filter(|(region, _)| loss.range_with(&[*region]).is_some()) {
        repair.effects.notes.push(format!("the lost records may include {what}"));
    }
    Ok((repair.writes, repair.effects))
}
