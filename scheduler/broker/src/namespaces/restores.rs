//! Holds the store of a namespace while a client sends it the records of a backup.
//!
//! The catalog lists the namespace as `Deleting` until it is complete, and the keeper skips it only while its
//! restore runs. So the partial copy is removed after a cancellation, a timeout, a crash or a fail-over.

use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use litemap::LiteMap;
use tokio::sync::oneshot;
use windlass_core::limits::{BACKUP_IDLE_MS_MAX, BACKUPS_MAX};
use windlass_core::namespace::{NamespaceId, NamespaceRecord};
use windlass_core::requests::{ApiError, ErrorCode, RestoreRecords};
use windlass_core::store::{CommitError, Epoch};

use crate::mutex::lock;
use crate::store::StoreConfig;
use crate::store::copy::CopyError;
use crate::store::copy::incoming::Incoming;

/// The number of steps that may wait. A client sends one at a time, but may repeat it on a new connection.
const STEPS_WAITING_MAX: usize = 2;

/// A step of a restore. Each may be repeated.
pub(crate) enum Step {
    Open(Box<(StoreConfig, NamespaceRecord, Epoch)>),
    Write(RestoreRecords),
    /// Checks the number of records, and closes the store.
    Close(u64),
}

type Order = (Step, oneshot::Sender<Result<(), ApiError>>);

type Mailbox = Option<SyncSender<Order>>;

/// The restores of a node. Each has a thread, and an entry until that thread has closed the store. The entry
/// of a restore that has been ended has no sender.
#[derive(Default)]
pub struct Restores(Arc<Mutex<LiteMap<[u8; 16], Mailbox>>>);

impl Restores {
    /// Starts a restore unless it runs.
    ///
    /// # Errors
    /// Returns `Busy` if too many are in progress.
    pub(crate) fn begin(&self, id: NamespaceId) -> Result<(), ApiError> {
        let mut running = lock(&self.0);
        if running.contains_key(&id.0) {
            return Ok(());
        }
        if running.len() >= BACKUPS_MAX {
            let text = format!("{BACKUPS_MAX} restores are already in progress; wait until one has finished");
            return Err(ApiError::new(ErrorCode::Busy, text));
        }
        let ((sender, orders), all) = (sync_channel(STEPS_WAITING_MAX), Arc::clone(&self.0));
        let spawned = std::thread::Builder::new().name("store-restore".to_owned()).spawn(move || {
            serve(&orders);
            lock(&all).remove(&id.0);
        });
        spawned.map_err(|error| ApiError::new(ErrorCode::Busy, format!("cannot start a thread: {error}")))?;
        running.insert(id.0, Some(sender));
        Ok(())
    }

    /// Executes a step.
    ///
    /// # Errors
    /// Returns `NotFound` if the restore has ended, or the error of the store.
    pub(crate) async fn run(&self, id: NamespaceId, step: Step) -> Result<(), ApiError> {
        let (reply, replied) = oneshot::channel();
        let sender = lock(&self.0).get(&id.0).cloned().flatten().ok_or_else(ended)?;
        if let Err(TrySendError::Full(_)) = sender.try_send((step, reply)) {
            return Err(ApiError::new(ErrorCode::Busy, "send the parts of a restore one at a time"));
        }
        drop(sender);
        replied.await.unwrap_or_else(|_| Err(ended()))
    }

    /// Ends a restore. Its data is removed unless the namespace has become active.
    pub(crate) fn end(&self, id: NamespaceId) {
        lock(&self.0).entry(id.0).and_modify(|sender| *sender = None);
    }

    /// Returns whether the store of this namespace may be in use by a restore.
    pub fn is_running(&self, id: NamespaceId) -> bool {
        lock(&self.0).contains_key(&id.0)
    }
}

/// Executes the steps until one fails, the restore is ended, or its client has gone.
fn serve(orders: &Receiver<Order>) {
    let (mut store, mut is_closed) = (None, false);
    while let Ok((step, reply)) = orders.recv_timeout(Duration::from_millis(BACKUP_IDLE_MS_MAX)) {
        let result = match (step, store.take()) {
            (Step::Open(place), None) if !is_closed => {
                Incoming::create(&place.0, &place.1, place.2).map(|created| store = Some(created))
            }
            (Step::Open(_), Some(open)) => {
                store = Some(open);
                Ok(())
            }
            (Step::Write(records), Some(open)) => store.insert(open).write(records.0),
            (Step::Close(records), Some(open)) => open.close(Some(records)).map(|()| is_closed = true),
            (Step::Close(_), None) if is_closed => Ok(()),
            _ => break,
        };
        let has_failed = result.is_err();
        // If the client's connection was lost, it repeats the step.
        let _ = reply.send(result.map_err(|error| failure(&error)));
        if has_failed {
            break;
        }
    }
    // The partial copy is about to be removed, so an error does not matter.
    let _ = store.map(|open| open.close(None));
}

/// The texts of [`CopyError`] advise to empty the target, which the server does by itself here.
pub(crate) fn failure(error: &CopyError) -> ApiError {
    let (code, cause) = match error {
        CopyError::Commit(full @ CommitError::Full(_)) => (ErrorCode::StoreFull, full.to_string()),
        CopyError::Commit(other) => (ErrorCode::StoreFailed, other.to_string()),
        CopyError::Incomplete { pairs, copied } => {
            (ErrorCode::Conflict, format!("{copied} of {pairs} records have arrived"))
        }
        other => (ErrorCode::StoreFailed, other.to_string()),
    };
    ApiError::new(code, format!("the restore has failed, and nothing of it is kept: {cause}"))
}

pub(crate) fn ended() -> ApiError {
    let text = format!(
        "the server no longer has this restore, because it has restarted, another node has taken over, the namespace \
         was deleted, or nothing was sent for {} s; start it again",
        BACKUP_IDLE_MS_MAX / 1_000
    );
    ApiError::new(ErrorCode::NotFound, text)
}
