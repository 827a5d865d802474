//! Keeps leases from running out while a namespace has no database or no owner. No node is ready then, so a
//! load balancer may keep healthy workers from reaching the owner, also for some time afterwards.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use windlass_core::store::keys::meta_key;
use windlass_core::store::{ReadError, Room, Write};
use windlass_core::time::millis;

use crate::background::Next;
use crate::clock::Clock;
use crate::namespaces::SharedCatalog;
use crate::queue::QueueRegistry;

/// How often the store is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A longer time without an owner is an outage. An ordinary fail-over holds no leases, because the workers on
/// the owner's machine are often lost with it.
const FAIL_OVER_MS_MAX: u64 = 5_000;

/// A load balancer needs several checks to take a node back, so a longer outage holds the leases longer.
const RETURN_FACTOR: u64 = 3;
const RETURN_MS_MAX: u64 = 60_000;

/// The record has the big-endian length of the last outage in milliseconds. It exists while the leases are
/// held, so that the next owner holds them too.
const KEY: &str = "outage";

/// Holds all leases during each outage, and afterwards until the workers have had time to return.
/// `unowned_since` is when this node last saw a sign of the previous owner.
///
/// An outage of the main database counts for every namespace if there are cluster tokens, because the workers
/// that use them are refused meanwhile.
pub fn hold_leases_during_outages(
    registry: &QueueRegistry,
    catalog: SharedCatalog,
    clock: Clock,
    lease_ms: u64,
    unowned_since: Option<Instant>,
) -> Result<(), ReadError> {
    let writer = registry.writer().clone();
    if !writer.store().is_shared() {
        return Ok(());
    }
    let hold_ms = move |outage_ms: u64| lease_ms + outage_ms.saturating_mul(RETURN_FACTOR).min(RETURN_MS_MAX);
    let record = writer.store().get(&meta_key(KEY))?;
    let mut stored_ms = record.and_then(|record| record.first_chunk().copied()).map(u64::from_be_bytes);
    let unowned_ms = unowned_since.map(|since| millis(since.elapsed())).filter(|ms| *ms > FAIL_OVER_MS_MAX);
    let mut outage_ms = stored_ms.max(unowned_ms);
    if let Some(ms) = outage_ms {
        clock.hold_leases(hold_ms(ms));
    }
    let mut available_at = clock.now().mono;
    let mut writing: Option<BoxFuture<'static, Result<Option<u64>, _>>> = None;
    registry.background().repeat("hold the leases during an outage", async move || {
        let now = clock.now().mono;
        if writer.store().room() == Room::Closed
            || catalog.is_outdated() && catalog.get().tokens().next().is_some()
        {
            let ms = now.0.saturating_sub(available_at.0);
            clock.hold_leases(hold_ms(ms));
            outage_ms = outage_ms.max(Some(ms));
        } else {
            available_at = now;
            outage_ms = clock.leases_held_until(now).and(outage_ms);
            // Waiting for the write would block this task if another outage began.
            if let Some(result) = writing.as_mut().and_then(FutureExt::now_or_never) {
                (stored_ms, writing) = (result.unwrap_or(stored_ms), None);
            }
            if writing.is_none() && stored_ms != outage_ms {
                let (written, ms) = (writer.write(vec![record_of(outage_ms)], true), outage_ms);
                writing = Some(written.map(move |result| result.map(|()| ms)).boxed());
            }
        }
        Ok(Next::after(tokio::time::sleep(CHECK_INTERVAL)))
    });
    Ok(())
}

fn record_of(outage_ms: Option<u64>) -> Write {
    let key = meta_key(KEY);
    match outage_ms {
        Some(ms) => Write::Put { key, value: Bytes::copy_from_slice(&ms.to_be_bytes()) },
        None => Write::Delete { key },
    }
}
