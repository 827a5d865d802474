//! Runs the [continuous backup](windlass_core::backup) on three threads. They are never joined, because a
//! target that hangs must not block a stop.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use windlass_core::backup::{
    Archive, Changes, Claim, Contents, Gap, Host, LagStarts, Mark, Settings, Source, StoreId, Target,
    TargetError, Uploader,
};
use windlass_core::catalog::Catalog;
use windlass_core::namespace::{NamespaceId, NamespaceRecord};
use windlass_core::store::{Space, Store};
use windlass_core::time::Timestamp;

use super::Location;
use super::archive::{ArchiveWriter, Header};
use super::location::Packer;
use crate::cipher::Keys;
use crate::sled::{Tail, files};
use crate::support::mutex::lock;
use crate::{OpenError, SledStore, StoreConfig, is_in, namespaces};

/// The file in the data directory that has its [`Claim`].
const CLAIM_FILE: &str = "BACKUP";
/// The file in the data directory that has its [`LagStarts`], while there are any.
const LAG_FILE: &str = "BACKUP-LAG";
/// The interval between the moments that can be restored, unless uploads are more frequent.
const NOTE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which the server looks for a newer run, and repeats a warning.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The least time between two looks for a question. They follow a note, so they are usually 2 s apart.
const QUESTION_INTERVAL: Duration = Duration::from_millis(1_500);
/// How long a start waits for the target's file system, which may be a network mount that hangs.
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a refusal, and after a failed base or deletion.
const RETRY_PAUSE: Duration = Duration::from_secs(20);
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings of a continuous backup.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ContinuousConfig {
    /// The target, or `None` for no backup.
    pub location: Option<Location>,
    /// Whether the keys come from the role of the machine.
    pub with_role: bool,
    /// The shortest time between uploads. Defaults to a second.
    pub interval: Duration,
    pub settings: Settings,
    /// The keys of the objects.
    pub keys: Keys,
}

impl Default for ContinuousConfig {
    fn default() -> ContinuousConfig {
        let interval = Duration::from_secs(1);
        ContinuousConfig {
            location: None,
            with_role: false,
            interval,
            settings: Settings::default(),
            keys: Keys::default(),
        }
    }
}

/// The data directory, clock and catalog of the server.
pub struct Surroundings {
    pub data_dir: PathBuf,
    pub now: Box<dyn Fn() -> Timestamp + Send + Sync>,
    pub catalog: Box<dyn Fn() -> Arc<Catalog> + Send + Sync>,
}

pub(super) fn save_claim(data_dir: &Path, claim: &Claim) -> Result<(), TargetError> {
    let path = data_dir.join(CLAIM_FILE);
    let saved = serde_json::to_vec(claim).map_err(Into::into).and_then(|json| files::replace(&path, &json));
    saved.map_err(|error| TargetError::Failed(format!("{}: {error}", path.display())))
}

impl Host for Surroundings {
    fn now(&self) -> Timestamp {
        (self.now)()
    }

    fn random(&self) -> u32 {
        rand::random()
    }

    fn name_of(&self, store: StoreId) -> Option<String> {
        (self.catalog)()
            .active()
            .find(|it| it.id == NamespaceId(store.to_be_bytes()))
            .map(|it| it.name.to_string())
    }

    fn claim(&self) -> Claim {
        let json = std::fs::read(self.data_dir.join(CLAIM_FILE)).unwrap_or_default();
        serde_json::from_slice(&json).unwrap_or_default()
    }

    fn save_claim(&self, claim: &Claim) -> Result<(), TargetError> {
        save_claim(&self.data_dir, claim)
    }

    fn lag_starts(&self) -> LagStarts {
        let json = std::fs::read(self.data_dir.join(LAG_FILE)).unwrap_or_default();
        serde_json::from_slice(&json).unwrap_or_default()
    }

    fn save_lag_starts(&self, lag_starts: &LagStarts) {
        let path = self.data_dir.join(LAG_FILE);
        let saved = match lag_starts.is_empty() {
            true if !path.exists() => Ok(()),
            true => std::fs::remove_file(&path),
            false => {
                serde_json::to_vec(lag_starts).map_err(Into::into).and_then(|it| files::replace(&path, &it))
            }
        };
        if let Err(error) = saved {
            tracing::warn!(%error, "cannot save the lag of the backup, so it may be wrong after a restart");
        }
    }
}

impl Source for Tail {
    fn end(&self) -> Mark {
        Tail::end(self)
    }

    fn read(&self, after: Mark, until: u64, bytes: usize) -> Result<Changes, Gap> {
        Tail::read(self, after, until, bytes).inspect_err(|_| {
            if until > after.lsn {
                tracing::warn!("the journal no longer has all unsent changes, so the backup has a gap until its next full copy");
            }
        })
    }

    fn release(&self, sent: Mark) {
        Tail::release(self, sent);
    }

    fn snapshot(&self, taken_at: Timestamp) -> Result<(u64, Archive), String> {
        const CLOSED: &str = "its store is closed";
        let (end, snapshot) = Tail::snapshot(self).ok_or(CLOSED)?;
        let header = Header { epoch: end.epoch, taken_at, estimated_bytes: snapshot.estimated_bytes() };
        // The target encrypts the parts.
        let (mut writer, tail, space_at_start) =
            (ArchiveWriter::new(snapshot, header, None), self.clone(), self.space());
        let next = move || match (space_at_start, tail.space()) {
            _ if writer.is_finished() => None,
            (_, None) => Some(Err(CLOSED.to_owned())),
            // The snapshot prevents the store from freeing space, and new jobs matter more.
            (Some(Space::Ample), Some(Space::Low)) => Some(Err("the disk is nearly full".to_owned())),
            _ => Some(writer.next_part().map_err(|error| error.to_string())),
        };
        Ok((end.lsn, Box::new(std::iter::from_fn(next))))
    }
}

/// The continuous backup of a server. Dropping it ends the threads.
pub struct ContinuousBackup {
    uploader: Arc<Uploader>,
    interval: Duration,
    /// A sender whose drop ends the threads, and a receiver that is closed when the last changes were sent.
    running: Mutex<Option<(SyncSender<()>, Receiver<()>)>>,
}

/// Refuses a directory that would be lost together with the data directory.
fn check_directory(target: &Path, data_dir: &Path) -> Result<(), String> {
    let real = |path: &Path| path.canonicalize().or_else(|_| std::path::absolute(path)).unwrap_or_default();
    let device = |path: &Path| real(path).ancestors().find_map(|it| it.metadata().ok()).map(|it| it.dev());
    if real(target).starts_with(real(data_dir)) {
        return Err("it is inside the data directory; choose a directory on another disk".to_owned());
    }
    if device(target) == device(data_dir) {
        tracing::warn!(
            "the backup is on the same file system as the data, so it does not survive the loss of that disk"
        );
    }
    Ok(())
}

/// Keeps a server that has lost its disk from beginning with no jobs. It does not restore by itself, because
/// the old server may still run.
fn check_new_store(target: &dyn Target, settings: &Settings, data_dir: &Path) -> Result<(), String> {
    let (dir, from) = (data_dir.display(), &settings.target);
    let run = Contents::any_run(target).map_err(|error| {
        format!("{error}; {dir} is empty, so the server must know whether there is a backup")
    })?;
    match run.filter(|run| settings.take_over.as_ref() != Some(run)) {
        None => Ok(()),
        Some(run) => Err(format!(
            "it has a backup, but {dir} is empty; restore it with `windlass backup {dir} --from {from}`, or \
             begin without data with --backup-take-over {run}"
        )),
    }
}

impl ContinuousBackup {
    /// Prepares the backup, or returns `None` if there is no target. Blocks the thread.
    ///
    /// # Errors
    /// Fails if the settings are incomplete, or the data directory is empty although the target may not be.
    pub fn new(config: ContinuousConfig, server: Surroundings) -> Result<Option<ContinuousBackup>, String> {
        let ContinuousConfig { location: Some(location), with_role, interval, mut settings, keys } = config
        else {
            return Ok(None);
        };
        settings.target = location.to_string();
        let checked = location.open(with_role, &Packer::new(&keys)).and_then(|target| {
            if let Location::Directory(path) = &location {
                let ((report, result), path, dir) = (sync_channel(1), path.clone(), server.data_dir.clone());
                let checking =
                    std::thread::Builder::new().spawn(move || report.send(check_directory(&path, &dir)));
                checking.map_err(|error| error.to_string())?;
                result.recv_timeout(DIRECTORY_TIMEOUT).unwrap_or_else(|_| {
                    tracing::warn!("the directory of the backup does not respond");
                    Ok(())
                })?;
            }
            if matches!(is_in(&server.data_dir), Ok(false)) {
                check_new_store(&*target, &settings, &server.data_dir)?;
            }
            Ok(target)
        });
        let target = checked.map_err(|why| format!("cannot back up to {location}: {why}"))?;
        let uploader = Arc::new(Uploader::new(target, Arc::new(server), settings));
        Ok(Some(ContinuousBackup { uploader, interval, running: Mutex::default() }))
    }

    pub fn uploader(&self) -> &Uploader {
        &self.uploader
    }

    /// Opens the store of a namespace, and includes it in the backup. Blocks the thread.
    pub fn open(&self, config: &StoreConfig, record: &NamespaceRecord) -> Result<Arc<dyn Store>, OpenError> {
        if !record.name.is_default() {
            namespaces::ensure_exists(config)?;
        }
        let (store, tail) = SledStore::open_with_tail(config)?;
        namespaces::check_id(&store, record)?;
        self.uploader.follow(StoreId::from_be_bytes(record.id.0), Arc::new(tail));
        Ok(Arc::new(store))
    }

    /// Begins to upload. Call it once the stores are open, so that they can be compared with the target.
    pub fn start(&self) -> std::io::Result<()> {
        let [(stop, stopped), (wake_bases, logged), (finish, finished)] = [1; 3].map(sync_channel);
        let (wake_log, noted) = sync_channel(1);
        let ([notes, log, bases], interval) = ([(); 3].map(|()| Arc::clone(&self.uploader)), self.interval);
        let thread = |name: &str| std::thread::Builder::new().name(name.to_owned());
        thread("backup-notes").spawn(move || keep_noting(&notes, interval, &stopped, &wake_log))?;
        thread("backup-bases").spawn(move || keep_sending_bases(&bases, &logged))?;
        thread("backup-log").spawn(move || {
            keep_sending_log(&log, &noted, &wake_bases);
            drop(finish);
        })?;
        *lock(&self.running) = Some((stop, finished));
        Ok(())
    }

    /// Sends the last changes of the stores, which should be closed. Blocks the thread for at most 10 s.
    pub fn finish(&self) {
        let Some((stop, finished)) = lock(&self.running).take() else { return };
        drop(stop);
        let _ = finished.recv_timeout(STOP_TIMEOUT);
        self.uploader.save_lag(0);
        if let lag_ms @ 1.. = self.uploader.lag_ms() {
            tracing::warn!(lag_ms, "the backup lacks the last changes; the next start sends them");
        }
    }
}

/// After each note, it tells `wake_log` whether an upload is due.
fn keep_noting(uploader: &Uploader, interval: Duration, stopped: &Receiver<()>, wake_log: &SyncSender<bool>) {
    let mut woken = Instant::now();
    while stopped.recv_timeout(interval.min(NOTE_INTERVAL)) == Err(RecvTimeoutError::Timeout) {
        uploader.note();
        let is_due = woken.elapsed() >= interval;
        if wake_log.try_send(is_due).is_ok() && is_due {
            woken = Instant::now();
        }
    }
    uploader.note();
    let _ = wake_log.send(true);
}

fn keep_sending_log(uploader: &Uploader, noted: &Receiver<bool>, wake_bases: &SyncSender<()>) {
    let (mut checked, mut not_before, mut is_failing) = (Instant::now(), Instant::now(), false);
    let mut polled = Instant::now();
    // An upload would show an error of the target, so it follows an error too.
    let mut is_asked = || {
        polled.elapsed() >= QUESTION_INTERVAL && {
            polled = Instant::now();
            uploader.is_asked() != Ok(false)
        }
    };
    loop {
        let is_check_due = checked.elapsed() >= CHECK_INTERVAL;
        if is_check_due {
            checked = Instant::now();
        }
        let sent =
            if is_check_due { uploader.check_run() } else { Ok(()) }.and_then(|()| uploader.send_log());
        match (&sent, std::mem::replace(&mut is_failing, sent.is_err())) {
            (Ok(_), true) => tracing::info!("the backup works again"),
            (Err(error), was_failing) if is_check_due || !was_failing => {
                tracing::warn!(%error, "changes are not being backed up; will retry");
            }
            _ => {}
        }
        match sent {
            Err(TargetError::Foreign(_)) => not_before = Instant::now() + RETRY_PAUSE,
            _ => _ = wake_bases.try_send(()),
        }
        let goes_on = |is_due| !is_failing && is_asked() || is_due && Instant::now() >= not_before;
        if sent != Ok(true) && !noted.iter().any(goes_on) {
            return;
        }
    }
}

fn keep_sending_bases(uploader: &Uploader, logged: &Receiver<()>) {
    while logged.recv().is_ok() {
        // Deleting comes first, because the target may be full.
        match uploader.prune().and(uploader.send_bases()) {
            Ok(()) => {}
            Err(error @ TargetError::Damaged(_)) => {
                tracing::error!(%error, "objects of the backup were deleted, so it begins again with full copies; remove any expiry rule");
            }
            Err(error) => {
                tracing::warn!(%error, "the backup cannot make a full copy or delete an old one; will retry");
                std::thread::sleep(RETRY_PAUSE);
            }
        }
    }
}
