//! Moves a closed store to another directory of the same file system.

use std::path::Path;
use std::{fs, io};

use super::{files, manifest};

/// Moves the store in `from` to `to` durably. `to` must be missing or hold no store, and both paths must be
/// absolute. After a crash, `to` has either the whole store or no manifest.
pub(crate) fn relocate(from: &Path, to: &Path) -> io::Result<()> {
    if !to.try_exists()? {
        return files::install(from, to);
    }
    // An existing directory cannot be replaced, because it may be a mount point or a symbolic link.
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        if entry.file_name() != manifest::FILE {
            fs::rename(entry.path(), to.join(entry.file_name()))?;
        }
    }
    files::sync_dir(to)?;
    files::install(&from.join(manifest::FILE), &to.join(manifest::FILE))?;
    files::share_owner(to)
}
