//! Implements the advisory lock that restricts a data directory to one process. The operating system releases
//! it when the process exits.

use std::fs::File;
use std::io::{ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::Path;

use rustix::fs::{Access, FlockOperation, access, flock};

use super::files;
use crate::OpenError;

/// Name of the lock file. It contains the holder's process id, which is used only in error messages.
const FILE: &str = "LOCK";

/// The lock, held until it is dropped.
#[derive(Debug)]
pub(super) struct Lock {
    file: File,
}

impl Lock {
    /// Locks a data directory.
    pub(super) fn take(dir: &Path) -> Result<Lock, OpenError> {
        let path = dir.join(FILE);
        let opened = files::options().truncate(false).open(&path);
        let mut file = opened.map_err(|source| OpenError::io(&path, source))?;
        hold(&mut file, dir)?;
        let write_pid = |file: &mut File| {
            file.set_len(0)?;
            file.seek(SeekFrom::Start(0))?;
            writeln!(file, "{}", std::process::id())
        };
        // The lock works even if a full disk has no room for the process id.
        if let Err(error) = write_pid(&mut file) {
            tracing::warn!(%error, "failed to write the process id to the lock file");
        }
        Ok(Lock { file })
    }

    /// Locks a data directory without writing to it, because the file system may be read-only. Returns `None`
    /// if there is no lock file, as in a backup. In that case no process has the store open.
    pub(super) fn take_read_only(dir: &Path) -> Result<Option<Lock>, OpenError> {
        let path = dir.join(FILE);
        match File::open(&path) {
            Ok(mut file) => {
                if file.metadata().is_ok_and(|found| found.is_dir()) {
                    return Err(OpenError::io(&path, ErrorKind::IsADirectory.into()));
                }
                hold(&mut file, dir)?;
                Ok(Some(Lock { file }))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(source) => Err(OpenError::io(&path, source)),
        }
    }
}

/// Checks whether a server run by this user could open a store in `dir`, without changing anything. A missing
/// directory is fine, because the server would create it.
///
/// # Errors
/// Returns the error that the server would report.
pub fn could_open(dir: &Path) -> Result<(), OpenError> {
    let whole = std::path::absolute(dir).map_err(|source| OpenError::io(dir, source))?;
    let nearest = whole.ancestors().find(|path| path.exists()).unwrap_or(&whole).to_owned();
    for path in [nearest, dir.join(FILE)] {
        match access(&path, Access::WRITE_OK) {
            Ok(()) | Err(rustix::io::Errno::NOENT) => {}
            Err(errno) => return Err(OpenError::io(&path, errno.into())),
        }
    }
    Lock::take_read_only(dir).map(drop)
}

/// Takes the file lock. If another process holds it, the error names that process.
fn hold(file: &mut File, dir: &Path) -> Result<(), OpenError> {
    let Err(errno) = flock(&*file, FlockOperation::NonBlockingLockExclusive) else { return Ok(()) };
    if errno != rustix::io::Errno::WOULDBLOCK {
        return Err(OpenError::io(&dir.join(FILE), errno.into()));
    }
    let mut holder = String::new();
    // The process id is only informational, so ignore a failure to read it.
    let _ = file.read_to_string(&mut holder);
    let holder = holder.trim().to_owned();
    let holder = if holder.is_empty() { "unknown".to_owned() } else { holder };
    Err(OpenError::Locked { dir: dir.to_owned(), holder })
}

impl Drop for Lock {
    /// Unlocks explicitly, because a child process that is being spawned may still hold a copy of the file
    /// descriptor.
    fn drop(&mut self) {
        // If this fails, the operating system releases the lock when the process exits.
        let _ = flock(&self.file, FlockOperation::Unlock);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_directory_lock_is_released_even_if_its_file_handle_was_cloned() {
        let dir = tempfile::tempdir().unwrap();
        assert!(
            Lock::take_read_only(dir.path()).unwrap().is_none(),
            "a read-only lock does not create the file"
        );
        let lock = Lock::take(dir.path()).unwrap();
        assert!(matches!(Lock::take_read_only(dir.path()), Err(OpenError::Locked { .. })));
        let copy = lock.file.try_clone().unwrap();
        assert!(matches!(Lock::take(dir.path()), Err(OpenError::Locked { .. })));
        drop(lock);
        assert!(Lock::take(dir.path()).is_ok());
        drop(copy);
    }
}
