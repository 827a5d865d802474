//! Puts sled's files back after a refused start.
//!
//! sled takes damage in its log for a torn write, and erases what follows while it opens. That happens before
//! any block can be verified, and also if the damaged bytes were obsolete, so checking the blocks first
//! would not prevent it. The copy is synced only if it is needed, so it rarely reaches the disk.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::files;

/// A copy of sled's directory from before it was opened.
pub(super) struct Undo {
    original: PathBuf,
    copy: PathBuf,
}

impl Undo {
    /// Returns `None` if there is nothing to copy, or less than `spare_bytes` would stay free. A server must
    /// start on a full disk, so that jobs can end and free space.
    pub(super) fn prepare(original: PathBuf, spare_bytes: u64) -> io::Result<Option<Undo>> {
        let copy = original.with_extension("before");
        if copy.exists() {
            fs::remove_dir_all(&copy)?;
        }
        if !original.is_dir() {
            return Ok(None);
        }
        let has_room = files::file_system(&original)?.free > files::disk_bytes(&original) + spare_bytes;
        let copied =
            if has_room { files::copy_dir(&original, &copy) } else { Err(io::ErrorKind::StorageFull.into()) };
        let Err(error) = copied else { return Ok(Some(Undo { original, copy })) };
        let _ = fs::remove_dir_all(&copy);
        tracing::warn!(%error, "opening the store without a safety copy of its blocks");
        Ok(None)
    }

    /// Deletes the copy, or puts it back if the start `is_refused`. sled must then have been closed.
    pub(super) fn finish(self, is_refused: bool) {
        if !is_refused {
            // Otherwise it is removed with the other leftovers.
            let _ = fs::remove_dir_all(&self.copy);
        } else if let Err(error) = self.put_back() {
            let (copy, advice) =
                (self.copy.display(), "keep this copy of them, which the next start deletes");
            tracing::error!(%error, %copy, advice, "failed to put the blocks back");
        }
    }

    fn put_back(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.copy)? {
            File::open(entry?.path())?.sync_all()?;
        }
        files::sync_dir(&self.copy)?;
        // A crash must not leave a mixture, because an intact store is refused too, by an older version.
        renameat_with(CWD, &self.copy, CWD, &self.original, RenameFlags::EXCHANGE)?;
        let data_dir = self.original.parent().expect("sled's directory is inside the data directory");
        files::sync_dir(data_dir)?;
        files::share_owner(data_dir)?;
        fs::remove_dir_all(&self.copy)
    }
}
