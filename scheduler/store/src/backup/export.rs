//! Serves the backups in progress. Each has a thread that owns a snapshot of the store and encodes the next
//! part of the archive when the client asks for it, so a slow client causes no buffering.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use windlass_core::limits::{BACKUP_IDLE_MS_MAX, BACKUPS_MAX};
use windlass_core::requests::{ApiError, BackupPart, BackupView, ErrorCode};
use windlass_core::store::keys::meta_key;
use windlass_core::store::{ReadError, Space, Store, Write};
use windlass_core::time::Timestamp;

use super::archive::{ArchiveWriter, Header};
use crate::support::mutex::lock;

/// The name of the store-wide value that holds the time at which the last backup was completed.
const LAST_COMPLETED: &str = "backup";
/// The number of read requests that may wait for one backup. A client sends one at a time, but may repeat it
/// on a new connection.
const READS_WAITING_MAX: usize = 4;

/// A request for the part of the archive that starts at `offset`.
struct ReadPart {
    offset: u64,
    reply: oneshot::Sender<Result<BackupPart, ApiError>>,
}

/// A backup in progress.
struct Running {
    reads: SyncSender<ReadPart>,
    is_reserved: bool,
}

/// The backups of one open store.
pub struct Backups {
    store: Arc<dyn Store>,
    /// The backups in progress, by id. Removing an entry ends its thread.
    running: Arc<Mutex<BTreeMap<u64, Running>>>,
    last_completed_at: Mutex<Option<Timestamp>>,
    idle_max: Duration,
}

impl Backups {
    pub(crate) fn new(store: Arc<dyn Store>) -> Backups {
        // The time is only used for monitoring, so a failure to read it must not prevent a start.
        let stored = store.get(&meta_key(LAST_COMPLETED)).ok().flatten();
        let last = stored.and_then(|value| Some(Timestamp(u64::from_be_bytes(*value.first_chunk()?))));
        let idle_max = Duration::from_millis(BACKUP_IDLE_MS_MAX);
        Backups { store, running: Arc::default(), last_completed_at: Mutex::new(last), idle_max }
    }

    /// Takes a snapshot of the store. Fails with `Busy` if too many backups are in progress.
    pub async fn start(&self, now: Timestamp) -> Result<BackupView, ApiError> {
        self.start_counted(now, false).await
    }

    /// Like [`start`](Self::start), for the operators of the installation. Their backups are counted
    /// separately, so that the users of a namespace cannot block them.
    pub async fn start_reserved(&self, now: Timestamp) -> Result<BackupView, ApiError> {
        self.start_counted(now, true).await
    }

    async fn start_counted(&self, now: Timestamp, is_reserved: bool) -> Result<BackupView, ApiError> {
        // The id is random, so that a client cannot continue with another backup after a restart.
        let id = rand::random();
        let reads = self.register(id, is_reserved)?;
        let (started, has_started) = oneshot::channel();
        let (store, running, idle_max) =
            (Arc::clone(&self.store), Arc::downgrade(&self.running), self.idle_max);
        let run = move || {
            match Export::new(store, now) {
                Ok((export, header)) => {
                    if started
                        .send(Ok(BackupView { id, taken_at: now, estimated_bytes: header.estimated_bytes }))
                        .is_ok()
                    {
                        export.serve(&reads, idle_max);
                    }
                }
                Err(error) => _ = started.send(Err(unreadable(&error))),
            }
            if let Some(running) = running.upgrade() {
                lock(&running).remove(&id);
            }
        };
        if let Err(error) = std::thread::Builder::new().name("store-backup".to_owned()).spawn(run) {
            self.end(id);
            return Err(ApiError::new(
                ErrorCode::Busy,
                format!("cannot start a thread for the backup: {error}"),
            ));
        }
        has_started.await.unwrap_or_else(|_| Err(unknown()))
    }

    fn register(&self, id: u64, is_reserved: bool) -> Result<Receiver<ReadPart>, ApiError> {
        let mut running = lock(&self.running);
        if running.values().filter(|it| it.is_reserved == is_reserved).count() >= BACKUPS_MAX {
            let text = format!(
                "{BACKUPS_MAX} backups are already in progress; wait until one has finished, or {} s if its \
                 client was killed",
                self.idle_max.as_secs()
            );
            return Err(ApiError::new(ErrorCode::Busy, text));
        }
        let (sender, receiver) = sync_channel(READS_WAITING_MAX);
        running.insert(id, Running { reads: sender, is_reserved });
        Ok(receiver)
    }

    /// Returns the part of the archive at `offset`, which must be the next part or the previous one.
    pub async fn read(&self, id: u64, offset: u64) -> Result<BackupPart, ApiError> {
        let (reply, replied) = oneshot::channel();
        let sent =
            lock(&self.running).get(&id).ok_or_else(unknown)?.reads.try_send(ReadPart { offset, reply });
        if let Err(TrySendError::Full(_)) = sent {
            return Err(ApiError::new(ErrorCode::Busy, "read the parts of a backup one at a time"));
        }
        replied.await.unwrap_or_else(|_| Err(unknown()))
    }

    /// Ends a backup, and returns whether it was in progress.
    pub fn end(&self, id: u64) -> bool {
        lock(&self.running).remove(&id).is_some()
    }

    /// Returns whether a backup is in progress.
    pub fn is_running(&self) -> bool {
        !lock(&self.running).is_empty()
    }

    /// Ends all backups, because their snapshots would keep the files of a closed store open.
    pub(crate) fn end_all(&self) {
        lock(&self.running).clear();
    }

    /// Returns when the last part of a backup was last sent.
    pub fn last_completed_at(&self) -> Option<Timestamp> {
        *lock(&self.last_completed_at)
    }

    /// Records that a backup was read to its end, and returns the write that stores this time.
    pub fn complete(&self, now: Timestamp) -> Write {
        *lock(&self.last_completed_at) = Some(now);
        Write::Put { key: meta_key(LAST_COMPLETED), value: Bytes::copy_from_slice(&now.0.to_be_bytes()) }
    }
}

/// The state of one backup, which its thread owns.
struct Export {
    store: Arc<dyn Store>,
    space_at_start: Space,
    archive: ArchiveWriter,
    /// The part that was sent last, and its offset. The client asks for it again if the response was lost.
    sent: BackupPart,
    sent_offset: u64,
}

impl Export {
    fn new(store: Arc<dyn Store>, taken_at: Timestamp) -> Result<(Export, Header), ReadError> {
        let snapshot = store.snapshot()?;
        let header = Header { epoch: store.epoch(), taken_at, estimated_bytes: snapshot.estimated_bytes() };
        let (archive, space_at_start) =
            (ArchiveWriter::new(snapshot, header, store.archive_key()), store.space());
        Ok((Export { store, space_at_start, archive, sent: BackupPart::default(), sent_offset: 0 }, header))
    }

    /// Responds to read requests until the backup is ended, fails, or gets no request for `idle_max`.
    fn serve(mut self, reads: &Receiver<ReadPart>, idle_max: Duration) {
        while let Ok(ReadPart { offset, reply }) = reads.recv_timeout(idle_max) {
            let part = self.part_at(offset);
            let has_failed = part.as_ref().is_err_and(|error| error.code != ErrorCode::Invalid);
            // If the client's connection was lost, it may still ask again.
            let _ = reply.send(part);
            if has_failed {
                return;
            }
        }
    }

    fn part_at(&mut self, offset: u64) -> Result<BackupPart, ApiError> {
        let next = self.sent_offset + self.sent.data.len() as u64;
        if offset == next {
            // The snapshot prevents the store from freeing space, and new jobs matter more than the backup.
            // A store that was already full can still be backed up, for example to move it to a larger disk.
            if (self.space_at_start, self.store.space()) == (Space::Ample, Space::Low) {
                let trouble = self.store.trouble().unwrap_or_else(|| "space is low".to_owned());
                let text = format!("the server has cancelled the backup because of its store: {trouble}");
                return Err(ApiError::new(ErrorCode::StoreFull, text));
            }
            let data = self.archive.next_part().map_err(|error| unreadable(&error))?;
            (self.sent, self.sent_offset) = (BackupPart { data, is_last: self.archive.is_finished() }, next);
        } else if offset != self.sent_offset {
            let text = format!("the next part of the backup is at offset {next}, not {offset}");
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        Ok(self.sent.clone())
    }
}

fn unreadable(error: &ReadError) -> ApiError {
    ApiError::new(ErrorCode::StoreFailed, error.to_string())
}

fn unknown() -> ApiError {
    let text = format!(
        "the server no longer has this backup, because it has restarted, another node has taken over, or \
         nothing was read for {} s; start a new backup",
        BACKUP_IDLE_MS_MAX / 1_000
    );
    ApiError::new(ErrorCode::NotFound, text)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use windlass_core::store::memory::MemoryStore;
    use windlass_core::store::scripted::{Script, ScriptedStore};

    use super::*;

    const NOW: Timestamp = Timestamp(1);

    fn code<T>(result: Result<T, ApiError>) -> Option<ErrorCode> {
        result.err().map(|error| error.code)
    }

    #[tokio::test]
    async fn previous_part_can_be_read_again_but_other_offsets_are_refused() {
        let backups = Backups::new(Arc::new(MemoryStore::new()));
        let id = backups.start(NOW).await.unwrap().id;
        let first = backups.read(id, 0).await.unwrap();
        assert_eq!(backups.read(id, 0).await.unwrap(), first);
        assert_eq!(code(backups.read(id, 1).await), Some(ErrorCode::Invalid));
        let last = backups.read(id, first.data.len() as u64).await.unwrap();
        assert_eq!((first.is_last, last.is_last), (false, true));
        assert_eq!(code(backups.read(id, 0).await), Some(ErrorCode::Invalid));
        assert!(backups.end(id));
        assert_eq!(code(backups.read(id, 0).await), Some(ErrorCode::NotFound));
    }

    #[tokio::test]
    async fn number_of_backups_in_progress_is_limited() {
        let backups = Backups::new(Arc::new(MemoryStore::new()));
        let mut id = 0;
        for _ in 0..BACKUPS_MAX {
            id = backups.start(NOW).await.unwrap().id;
        }
        assert_eq!(code(backups.start(NOW).await), Some(ErrorCode::Busy));
        assert!(backups.start_reserved(NOW).await.is_ok());
        backups.end(id);
        assert!(backups.start(NOW).await.is_ok());
    }

    #[tokio::test]
    async fn backup_that_is_not_read_is_released() {
        let idle_max = Duration::from_millis(1);
        let backups = Backups { idle_max, ..Backups::new(Arc::new(MemoryStore::new())) };
        backups.start(NOW).await.unwrap();
        let released = async {
            while !lock(&backups.running).is_empty() {
                tokio::time::sleep(idle_max).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), released).await.unwrap();
    }

    #[derive(Default)]
    struct IsFull(AtomicBool);

    impl Script for IsFull {
        fn space(&self) -> Space {
            if self.0.load(Ordering::Relaxed) { Space::Low } else { Space::Ample }
        }
    }

    #[tokio::test]
    async fn backup_is_cancelled_if_the_disk_fills_up_but_a_full_store_can_be_backed_up() {
        let store = Arc::new(ScriptedStore::<IsFull>::default());
        let backups = Backups::new(store.clone());
        let earlier = backups.start(NOW).await.unwrap().id;
        store.script.0.store(true, Ordering::Relaxed);
        let later = backups.start(NOW).await.unwrap().id;
        assert_eq!(code(backups.read(earlier, 0).await), Some(ErrorCode::StoreFull));
        assert_eq!(code(backups.read(earlier, 0).await), Some(ErrorCode::NotFound));
        assert_eq!(code(backups.read(later, 0).await), None);
    }
}
