//! The audit log records which caller performed which operation. The store keeps a limited number of entries,
//! and each entry is also logged with the target `windlass::audit`.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use windlass_core::access::{AuditRecord, Caller, Operation, Principal, decode_audit, encode_audit};
use windlass_core::job::clip;
use windlass_core::limits;
use windlass_core::requests::Erasure;
use windlass_core::requests::{ApiError, AuditEntry, AuditPage, BulkView, ErrorCode};
use windlass_core::store::Write;
use windlass_core::store::keys::{audit_key, audit_seq, region, region_range};
use windlass_support::privacy;

use super::AccessLoadError;
use crate::clock::Clock;
use crate::mutex::lock;
use crate::store::writer::StoreWriter;

/// Default number of entries per page.
const PAGE_DEFAULT: u32 = 50;
/// How long a failed operation waits for its entry. It may have failed because the store does not respond.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(2);

/// A cheap handle to the audit log, usable from any thread.
#[derive(Clone)]
pub struct Audit {
    writer: StoreWriter,
    clock: Clock,
    next: Arc<AtomicU64>,
    /// The numbers of the stored entries: those of operators, and the [routine](AuditRecord::is_routine)
    /// ones.
    stored: Arc<Mutex<[BTreeSet<u64>; 2]>>,
}

impl Audit {
    /// Opens the audit log and reads the sequence numbers of its entries.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn recover(writer: StoreWriter, clock: Clock) -> Result<Audit, AccessLoadError> {
        let (mut next, mut stored) = (1, [BTreeSet::new(), BTreeSet::new()]);
        let (from, to) = region_range(region::AUDIT);
        writer
            .store()
            .scan(&from, &to, &mut |key, value| {
                if let Some(seq) = audit_seq(key) {
                    next = seq.saturating_add(1);
                    stored[usize::from(decode_audit(&value).is_ok_and(|it| it.is_routine()))].insert(seq);
                }
                true
            })
            .map_err(|e| AccessLoadError(format!("the audit log cannot be read: {e}")))?;
        Ok(Audit {
            writer,
            clock,
            next: Arc::new(AtomicU64::new(next)),
            stored: Arc::new(Mutex::new(stored)),
        })
    }

    /// Records an operation if it is of an audited kind, and returns when the entry is durable. If the entry
    /// cannot be written, the failure is logged and the operation is not undone. A failed operation waits
    /// for at most two seconds.
    pub async fn note(
        &self,
        caller: &Caller,
        operation: Operation,
        target: String,
        outcome: Result<u64, &ApiError>,
    ) {
        // A denied request is not audited: it changed nothing, and the denial has already been logged.
        if !operation.is_audited() || outcome.is_err_and(|error| error.code == ErrorCode::Denied) {
            return;
        }
        let error = outcome.err().map(|error| match privacy::has_private_logs() {
            true => error.code.name().to_owned(),
            false => error.message.clone(),
        });
        let written = self.append(caller, operation.name(), target, outcome.unwrap_or(0), error);
        match outcome {
            Ok(_) => written.await,
            // A submitted entry is still stored after the timeout.
            Err(_) => _ = tokio::time::timeout(FAILURE_TIMEOUT, written).await,
        }
    }

    /// Records a change whose operation is audited only in some cases.
    pub async fn record_change(&self, caller: &Caller, operation: Operation, target: String) {
        self.append(caller, operation.name(), target, 1, None).await;
    }

    /// Writes the audit entry for a finished bulk operation, including the number of jobs that it changed.
    pub(crate) async fn record_bulk_end(&self, caller: &Caller, bulk: &BulkView) {
        if caller.principal == Principal::Process {
            return;
        }
        let target = format!("bulk {}: {} {}", bulk.id, bulk.act.name(), privacy::filter(&bulk.filter));
        let error = Some(bulk.error.clone()).filter(|error| !error.is_empty());
        self.append(caller, "bulk.end", target, bulk.done, error).await;
    }

    /// Writes the audit entry which says that the data of an erasure can no longer be read.
    pub(crate) async fn record_erasure_end(&self, erasure: &Erasure) {
        let (target, count) =
            (format!("erasure {}", erasure.id), erasure.counts.jobs + erasure.counts.messages);
        self.append(&Caller::process(), "erasure.end", target, count, None).await;
    }

    /// Writes the audit entry for the start of a purge, so that a purge is recorded even if a crash ends it.
    pub(crate) async fn record_purge_start(&self, caller: &Caller, target: String) {
        self.append(caller, "queue.purge.start", target, 0, None).await;
    }

    /// Returns a number that grows with every entry.
    pub(crate) fn entries(&self) -> u64 {
        self.next.load(Ordering::Relaxed)
    }

    /// Logs an entry and stores it.
    async fn append(
        &self,
        caller: &Caller,
        operation: &str,
        target: String,
        count: u64,
        error: Option<String>,
    ) {
        let short = |text: String| clip(text, limits::AUDIT_TEXT_BYTES_MAX);
        let record = AuditRecord {
            at: self.clock.now().wall,
            who: caller.name.clone(),
            token: match &caller.principal {
                Principal::Token(id) => Some(*id),
                Principal::Process | Principal::Anyone | Principal::Root | Principal::Password => None,
            },
            from: caller.from.clone(),
            operation: operation.to_owned(),
            target: short(target),
            count,
            error: error.map(short),
        };
        tracing::info!(
            target: "windlass::audit",
            who = record.who, from = record.from, operation = record.operation, on = record.target,
            count = record.count, error = record.error.as_deref().unwrap_or_default(), "audit"
        );
        let seq = self.next.fetch_add(1, Ordering::Relaxed);
        let mut writes = vec![Write::Put { key: audit_key(seq), value: encode_audit(&record) }];
        writes.extend(self.admit(seq, &record).map(|oldest| Write::Delete { key: audit_key(oldest) }));
        if let Err(error) = self.writer.write_when_free(&writes).await {
            tracing::error!(%error, operation = record.operation, "an audit entry could not be written");
        }
    }

    /// Notes a new entry, and returns the one that must make room for it.
    fn admit(&self, seq: u64, record: &AuditRecord) -> Option<u64> {
        let mut stored = lock(&self.stored);
        let own = &mut stored[usize::from(record.is_routine())];
        own.insert(seq);
        if own.len() > limits::AUDIT_ENTRIES_MAX { own.pop_first() } else { None }
    }

    /// Returns the first number of the page that ends before `end`, and whether there are older entries.
    fn page_start(&self, end: u64, limit: usize) -> (u64, bool) {
        let stored = lock(&self.stored);
        let mut newest = Vec::from_iter(stored.iter().flat_map(|own| own.range(..end).rev().take(limit + 1)));
        newest.sort_unstable_by(|a, b| b.cmp(a));
        (newest.iter().take(limit).next_back().map_or(end, |seq| **seq), newest.len() > limit)
    }

    /// Returns a page of entries, newest first.
    ///
    /// # Errors
    /// Returns `Invalid` if `limit` is zero or too large, or the store's error.
    pub(crate) fn page(&self, before: Option<u64>, limit: Option<u32>) -> Result<AuditPage, ApiError> {
        let limit = limit.unwrap_or(PAGE_DEFAULT);
        if limit == 0 || limit > limits::PAGE_MAX {
            let text = format!("the page size must be between 1 and {} entries", limits::PAGE_MAX);
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        let end = before.unwrap_or(u64::MAX).min(self.next.load(Ordering::Relaxed));
        let (begin, has_older) = self.page_start(end, limit as usize);
        let mut entries = Vec::new();
        let mut broken = None;
        let scanned = self.writer.store().scan(&audit_key(begin), &audit_key(end), &mut |key, value| {
            match (audit_seq(key), decode_audit(&value)) {
                (Some(seq), Ok(record)) => entries.push(entry(seq, record)),
                (_, Err(error)) => broken = Some(error.to_string()),
                (None, Ok(_)) => {}
            }
            true
        });
        if let Some(error) = broken.or_else(|| scanned.err().map(|e| e.to_string())) {
            return Err(ApiError::new(
                ErrorCode::StoreFailed,
                format!("the audit log cannot be read: {error}"),
            ));
        }
        entries.reverse();
        Ok(AuditPage { entries, next: has_older.then_some(begin) })
    }
}

fn entry(seq: u64, record: AuditRecord) -> AuditEntry {
    AuditEntry {
        seq,
        at: record.at,
        who: record.who,
        token: record.token,
        from: record.from,
        operation: record.operation,
        target: record.target,
        count: record.count,
        error: record.error,
    }
}
