//! Starts erasures, and takes each through its [states](windlass_core::erasure) in one background task.
//!
//! `pass` finds and deletes what matches a filter, and `jobs` deletes jobs with their descendants.

mod jobs;
mod pass;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use windlass_core::erasure::{BackupCopies, ERASURES_MAX, ErasureRecord, parse_filter, remnants};
use windlass_core::limits::PAGE_MAX;
use windlass_core::queue::Command;
use windlass_core::requests::{ApiError, Erasure, ErasureCounts, ErasureState, ErrorCode};
use windlass_core::store::features::Feature;
use windlass_core::store::{ReadError, Space, Store, Write};

use self::pass::{Pass, Progress};
use crate::background::Next;
use crate::dispatch::DispatcherParts;
use crate::dispatch::schedule_runs::forget_deleted_runs;
use crate::mutex::lock;
use crate::queue::{retry_while_busy, unreadable, unwritten};

/// How long a count may take.
const COUNT_TIME_MAX: Duration = Duration::from_secs(5);
/// The pause while an erasure waits for running jobs or for a rewrite that has begun.
const SHORT_PAUSE: Duration = Duration::from_millis(100);
/// The pause while all erasures wait for a later rewrite or for the backup.
const LONG_PAUSE: Duration = Duration::from_secs(1);
/// The maximum number of erasures that share one cleaning of the chunks, and of records in one commit.
const ROUND_ERASURES_MAX: usize = 100;

/// The erasures of a namespace.
pub struct Erasures {
    records: Mutex<BTreeMap<u64, ErasureRecord>>,
    /// Held while a new erasure is stored, so that no two get the same id.
    starting: tokio::sync::Mutex<()>,
    started: Arc<Notify>,
}

impl Erasures {
    /// Reads the erasures of a store.
    ///
    /// # Errors
    /// [`ReadError`] if the store fails or a record is damaged.
    pub fn load(store: &dyn Store) -> Result<Erasures, ReadError> {
        let records = ErasureRecord::read_all(store)?.into_iter().map(|record| (record.view.id, record));
        Ok(Erasures {
            records: Mutex::new(records.collect()),
            starting: Default::default(),
            started: Arc::default(),
        })
    }

    pub(in crate::dispatch) fn list(&self) -> Vec<Erasure> {
        lock(&self.records).values().rev().take(PAGE_MAX as usize).map(|it| it.view.clone()).collect()
    }

    pub(in crate::dispatch) fn get(&self, id: u64) -> Result<Erasure, ApiError> {
        let view = lock(&self.records).get(&id).map(|record| record.view.clone());
        view.ok_or_else(|| ApiError::new(ErrorCode::NotFound, format!("there is no erasure {id}")))
    }

    fn select(&self, is_selected: impl Fn(&ErasureRecord) -> bool) -> Vec<ErasureRecord> {
        lock(&self.records).values().filter(|record| is_selected(record)).cloned().collect()
    }

    fn has(&self, state: ErasureState) -> bool {
        lock(&self.records).values().any(|record| record.view.state == state)
    }

    /// Changes what clients see, without storing it.
    fn show(&self, id: u64, change: impl FnOnce(&mut Erasure)) {
        if let Some(record) = lock(&self.records).get_mut(&id) {
            change(&mut record.view);
        }
    }
}

/// The task's state besides the records. It is not stored.
#[derive(Default)]
struct Eraser {
    progress: BTreeMap<u64, Progress>,
    /// For each erasure, the number of the first rewrite that removes its data. After a restart, any does.
    first_rewrites: BTreeMap<u64, u64>,
}

impl Eraser {
    /// Continues the erasures that are deleting.
    async fn delete(&mut self, parts: &DispatcherParts) -> Result<(), ApiError> {
        let mut finished = Vec::new();
        for mut record in parts.bulks.erasures.select(|record| record.view.state == ErasureState::Deleting) {
            let (id, counts) = (record.view.id, record.view.counts);
            let progress = self.progress.entry(id).or_insert_with(|| Progress::from(&record.view));
            let outcome = progress.advance(parts, &record).await;
            progress.show_in(&mut record.view);
            let obstacle =
                outcome.as_ref().map_or_else(|error| Some(error.message.clone()), |()| progress.obstacle());
            if progress.is_complete {
                finished.push(record);
            } else if progress.counts != counts {
                save_erasures(parts, vec![record], |_| {}).await?;
            }
            parts.bulks.erasures.show(id, |view| view.obstacle = obstacle);
            if finished.len() == ROUND_ERASURES_MAX {
                break;
            }
        }
        if finished.is_empty() {
            return Ok(());
        }
        let views = Vec::from_iter(finished.iter().map(|record| record.view.clone()));
        remove_remnants(parts).await.inspect_err(|error| {
            views.iter().for_each(|it| {
                parts.bulks.erasures.show(it.id, |view| view.obstacle = Some(error.message.clone()));
            });
        })?;
        for view in &views {
            // The entry also ends the reuse of earlier searches.
            parts.audit.record_erasure_end(view).await;
        }
        let (now, backup) = (parts.clock.now().wall, backup_copies(parts));
        let saved = save_erasures(parts, finished, |record| record.mark_deleted(now, backup)).await;
        let first_rewrite = parts.writer.store().rewrites().requested + 1;
        self.first_rewrites.extend(views.iter().map(|view| (view.id, first_rewrite)));
        saved?;
        for Erasure { id, counts, .. } in views {
            self.progress.remove(&id);
            tracing::info!(erasure = id, counts.jobs, counts.messages, counts.workflows, "data was erased");
        }
        Ok(())
    }

    /// Starts a rewrite if one is due, and notes the end of any, also of one that an operator has started.
    async fn follow_rewrites(&mut self, parts: &DispatcherParts) -> Result<(), ApiError> {
        let (store, now) = (parts.writer.store(), parts.clock.now().wall);
        let waiting = parts.bulks.erasures.select(|record| record.view.state == ErasureState::InStore);
        let last = lock(&parts.bulks.erasures.records).values().filter_map(|it| it.view.rewritten_at).max();
        let mut rewrites = store.rewrites();
        // A restart may have ended a rewrite, so the first one of a process does not wait.
        let last = last.filter(|_| rewrites.requested > 0);
        let first = |it: &ErasureRecord| self.first_rewrites.get(&it.view.id).copied().unwrap_or(1);
        let mut started = u64::MAX;
        if waiting.iter().any(|it| first(it) > rewrites.requested && it.needs_rewrite(last, now)) {
            (started, rewrites) = (store.start_rewrite(), store.rewrites());
        }
        let (rewritten, left): (Vec<_>, _) =
            waiting.into_iter().partition(|it| first(it).min(started) <= rewrites.completed);
        for record in left {
            parts.bulks.erasures.show(record.view.id, |view| view.obstacle.clone_from(&rewrites.obstacle));
        }
        let ids = Vec::from_iter(rewritten.iter().map(|record| record.view.id));
        save_erasures(parts, rewritten, |record| record.mark_rewritten(now)).await?;
        ids.iter().for_each(|id| _ = self.first_rewrites.remove(id));
        Ok(())
    }
}

pub(in crate::dispatch) async fn count_erasure(
    parts: &DispatcherParts,
    filter: &str,
) -> Result<ErasureCounts, ApiError> {
    let mut progress = Progress::default();
    let mut pass = Pass::new(parts, parse_filter(filter)?, None, &mut progress);
    let is_partial = tokio::time::timeout(COUNT_TIME_MAX, pass.run()).await.ok().transpose()?.is_none();
    progress.counts.is_partial = is_partial;
    Ok(progress.counts)
}

pub(in crate::dispatch) async fn start_erasure(
    parts: &DispatcherParts,
    filter: String,
) -> Result<Erasure, ApiError> {
    parse_filter(&filter)?;
    let _starting = parts.bulks.erasures.starting.lock().await;
    let (id, oldest) = {
        let records = lock(&parts.bulks.erasures.records);
        let done = records.values().find(|record| record.view.state == ErasureState::Done);
        let text = format!("{ERASURES_MAX} erasures are unfinished; name several subjects in one filter");
        let oldest =
            (records.len() >= ERASURES_MAX).then(|| done.ok_or(ApiError::new(ErrorCode::Busy, text)));
        (records.last_key_value().map_or(1, |(id, _)| id + 1), oldest.transpose()?.cloned())
    };
    let record = ErasureRecord::new(id, filter, parts.clock.now().wall, backup_copies(parts));
    let mut writes = vec![Feature::Erasure.marker(), record.write()];
    writes.extend(oldest.iter().map(|oldest| Write::Delete { key: oldest.key() }));
    parts.writer.write(writes, true).await.map_err(unwritten)?;
    let mut records = lock(&parts.bulks.erasures.records);
    oldest.iter().for_each(|oldest| _ = records.remove(&oldest.view.id));
    records.insert(id, record.clone());
    parts.bulks.erasures.started.notify_one();
    Ok(record.view)
}

/// Returns the text of the alert about the first missed deadline.
pub(in crate::dispatch) fn overdue_erasure(parts: &DispatcherParts) -> Option<String> {
    let (now, records) = (parts.clock.now().wall, lock(&parts.bulks.erasures.records));
    let (view, (deadline, place)) =
        records.values().find_map(|it| Some((&it.view, it.missed_deadline(now)?)))?;
    let why = view.obstacle.as_deref().unwrap_or("see `windlass erasure list`");
    Some(format!("the data of erasure {} had to leave {place} by {}: {why}", view.id, deadline.to_rfc3339()))
}

fn backup_copies(parts: &DispatcherParts) -> Option<BackupCopies> {
    let scope = parts.access.scope();
    let uploader = scope.backup.as_ref()?.uploader();
    let oldest = uploader.status(u128::from_be_bytes(scope.record.id.0)).oldest;
    Some(BackupCopies { keep_ms: uploader.keep_ms(), oldest })
}

/// Starts the task that runs the erasures.
pub fn keep_erasing(parts: &Arc<DispatcherParts>) {
    let (weak, mut eraser) = (Arc::downgrade(parts), Eraser::default());
    parts.registry.background().repeat("erase data", async move || {
        let Some(parts) = weak.upgrade() else { return Ok(Next::Never) };
        let deleted = eraser.delete(&parts).await;
        eraser.follow_rewrites(&parts).await?;
        follow_backup(&parts).await?;
        deleted?;
        let (erasures, is_rewriting) = (&parts.bulks.erasures, parts.writer.store().rewrites().is_pending());
        let pause = match erasures.has(ErasureState::InStore) {
            is_in_store if is_in_store && is_rewriting || erasures.has(ErasureState::Deleting) => SHORT_PAUSE,
            is_in_store if is_in_store || erasures.has(ErasureState::InBackup) => LONG_PAUSE,
            _ => Duration::MAX,
        };
        let started = Arc::clone(&erasures.started);
        Ok(Next::after(async move { tokio::time::timeout(pause, started.notified()).await }))
    });
}

/// Changes these erasures durably.
async fn save_erasures(
    parts: &DispatcherParts,
    records: Vec<ErasureRecord>,
    change: impl Fn(&mut ErasureRecord),
) -> Result<(), ApiError> {
    for some in records.chunks(ROUND_ERASURES_MAX) {
        let mut changed = some.to_vec();
        for record in &mut changed {
            record.view.obstacle = None;
            change(record);
        }
        parts
            .writer
            .write(changed.iter().map(ErasureRecord::write).collect(), true)
            .await
            .map_err(unwritten)?;
        lock(&parts.bulks.erasures.records)
            .extend(changed.into_iter().map(|record| (record.view.id, record)));
    }
    Ok(())
}

/// Removes what deleted jobs have left behind, whatever has deleted them. No filter can find those that
/// ended before the erasure.
async fn remove_remnants(parts: &DispatcherParts) -> Result<(), ApiError> {
    // The coordinator deletes the steps and the output of jobs.
    while !parts.workflows().has_counted_ends().await? {}
    forget_deleted_runs(parts).await?;
    lock(&parts.history.alerts.deaths).clear();
    for queue in parts.registry.all() {
        for range in remnants::ranges_of(queue.keys_no()) {
            let mut rest = Some(range);
            while let Some(range) = rest {
                let records;
                (records, rest) =
                    parts.writer.read(|store| remnants::scan(store, range)).await.map_err(unreadable)?;
                if records.is_empty() {
                    continue;
                }
                // A batch that the store refuses would stall the queue.
                if parts.writer.space() == Space::Low {
                    return Err(ApiError::new(
                        ErrorCode::StoreFull,
                        "the disk is nearly full; free some space",
                    ));
                }
                let command = |reply| Command::Clean { reply, records: records.clone() };
                retry_while_busy(|| queue.request::<u64>(command)).await?;
            }
        }
    }
    parts.history.series.remove_texts(&parts.writer).await.map_err(unwritten)
}

async fn follow_backup(parts: &DispatcherParts) -> Result<(), ApiError> {
    let (now, backup) = (parts.clock.now().wall, backup_copies(parts));
    save_erasures(parts, parts.bulks.erasures.select(|record| record.has_left(backup)), |it| {
        it.mark_done(now);
    })
    .await
}
