//! Gives commands a data directory that they can open, even if a backup is on read-only or full storage.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::cli::error::CliError;
use crate::cli::output;
use crate::store::could_open;
use crate::store::namespaces;

/// A directory is copied if its disk has fewer free bytes, because opening a store allocates a journal
/// segment.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// A data directory, or a temporary copy of it. Opening a store writes to its files.
pub(in crate::cli) struct BackupDir {
    pub(in crate::cli) path: PathBuf,
    _copy: Option<TempDir>,
}

impl BackupDir {
    /// Copies `dir` if it cannot be written or its disk is nearly full. The folders of other namespaces are
    /// copied only `with_namespaces`.
    pub(in crate::cli) fn open(dir: &Path, with_namespaces: bool) -> Result<BackupDir, CliError> {
        let refusal =
            OpenOptions::new().write(true).open(dir.join("MANIFEST")).err().map(|error| error.kind());
        let is_read_only =
            matches!(refusal, Some(io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied));
        let in_place = BackupDir { path: dir.to_owned(), _copy: None };
        // A copy would hide that a server is using the directory.
        if !is_read_only && (!is_nearly_full(dir) || could_open(dir).is_err()) {
            return Ok(in_place);
        }
        match tempfile::tempdir()
            .and_then(|copy| copy_files(dir, copy.path(), with_namespaces).map(|()| copy))
        {
            Ok(copy) => Ok(BackupDir { path: copy.path().to_owned(), _copy: Some(copy) }),
            Err(error) => {
                let problem = if is_read_only { "is read-only" } else { "is on a nearly full disk" };
                let text = format!(
                    "{} {problem}, and cannot be copied to a temporary directory: {error}; TMPDIR chooses \
                     another one",
                    dir.display()
                );
                if is_read_only {
                    return Err(CliError::failure(text));
                }
                output::note(format!("warning: {text}"));
                Ok(in_place)
            }
        }
    }
}

fn is_nearly_full(dir: &Path) -> bool {
    rustix::fs::statvfs(dir).is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN)
}

fn copy_files(from: &Path, to: &Path, with_namespaces: bool) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        let (source, target) = (from.join(&name), to.join(&name));
        if !source.is_dir() {
            // `fs::copy` would make the copy read-only too.
            io::copy(&mut File::open(source)?, &mut File::create(target)?)?;
        } else if name != "lost+found" && (with_namespaces || name != namespaces::DIRECTORY) {
            fs::create_dir(&target)?;
            copy_files(&source, &target, with_namespaces)?;
        }
    }
    Ok(())
}
