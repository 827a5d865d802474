//! Gives commands a data directory that they can open, even if a backup is on read-only storage.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::cli::error::CliError;
use crate::store::namespaces;

/// A data directory, or a temporary copy of it. Opening a store writes to its files.
pub(in crate::cli) struct BackupDir {
    pub(in crate::cli) path: PathBuf,
    _copy: Option<TempDir>,
}

impl BackupDir {
    /// Copies `dir` if it cannot be written. The folders of other namespaces are copied only
    /// `with_namespaces`.
    pub(in crate::cli) fn open(dir: &Path, with_namespaces: bool) -> Result<BackupDir, CliError> {
        let refusal =
            OpenOptions::new().write(true).open(dir.join("MANIFEST")).err().map(|error| error.kind());
        if !matches!(refusal, Some(io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied)) {
            return Ok(BackupDir { path: dir.to_owned(), _copy: None });
        }
        let copy =
            tempfile::tempdir().and_then(|copy| copy_files(dir, copy.path(), with_namespaces).map(|()| copy));
        let copy = copy.map_err(|error| {
            CliError::failure(format!(
                "{} is read-only, and cannot be copied to a temporary directory: {error}; TMPDIR chooses another one",
                dir.display()
            ))
        })?;
        Ok(BackupDir { path: copy.path().to_owned(), _copy: Some(copy) })
    }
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
