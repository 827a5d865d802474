//! Provides crash-safe operations on files and directories. After a crash or power cut, a file has either its
//! old or its new content, never a mixture.
//!
//! The store's files contain jobs and Faktory passwords, so they are readable only by this user, regardless
//! of the umask.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use crate::lsm::BlocksError;

/// The free and total space of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FileSystem {
    /// Bytes available to this process.
    pub(super) free: u64,
    /// Total bytes.
    pub(super) total: u64,
}

/// Permissions for directories, which allow access only for this user.
pub(super) const DIR_MODE: u32 = 0o700;
/// Permissions for files, which allow access only for this user.
pub(super) const FILE_MODE: u32 = 0o600;
/// Permission bits of group and others.
const OTHERS: u32 = 0o077;

/// Returns the options for opening a file, creating it if it is missing.
pub(super) fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.create(true).read(true).write(true).mode(FILE_MODE);
    options
}

/// Creates a directory that only this user can access.
pub(crate) fn create_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(DIR_MODE).create(path)
}

/// Creates a data directory and its parents. If it already exists and other users can access it, only logs a
/// warning, because the operator may have chosen these permissions on purpose.
pub(super) fn enter_data_dir(dir: &Path) -> io::Result<()> {
    if !dir.exists() {
        dir.parent().map_or(Ok(()), fs::create_dir_all)?;
        // Another process may create it first.
        return create_dir(dir).or_else(|error| if dir.is_dir() { Ok(()) } else { Err(error) });
    }
    let mode = dir.metadata()?.permissions().mode();
    if mode & OTHERS != 0 {
        let (dir, mode) = (dir.display(), format!("{:03o}", mode & 0o777));
        tracing::warn!(%dir, mode, "other users can access the data directory; restrict it with `chmod 700 {dir}`");
    }
    Ok(())
}

/// Removes group and other permissions from files that sled has created with the default umask. Errors are
/// ignored, because files that belong to another user, as after a restore, may still be usable.
pub(super) fn restrict_permissions(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let mode = if entry.path().is_dir() { DIR_MODE } else { FILE_MODE };
        let _ = fs::set_permissions(entry.path(), Permissions::from_mode(mode));
    }
}

/// Syncs a directory, so that the creation, renaming and removal of its files is durable.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Replaces a file atomically. After a crash, it contains either its old content or `bytes`.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = write_beside(path, bytes)?;
    install(&temporary, path)
}

/// Durably writes `bytes` to a temporary file next to `path`, as the first step of [`replace`]. On an error,
/// the temporary file is removed.
pub(super) fn write_beside(path: &Path, bytes: &[u8]) -> io::Result<PathBuf> {
    let temporary = path.with_extension("new");
    let write = || {
        let mut file = options().truncate(true).open(&temporary)?;
        file.write_all(bytes)?;
        file.sync_all()
    };
    match write() {
        Ok(()) => Ok(temporary),
        Err(error) => {
            // A partly written file must not keep the disk full.
            drop(fs::remove_file(&temporary));
            Err(error)
        }
    }
}

/// Renames the temporary file to `path`, as the second step of [`replace`]. After an error, a power cut may
/// leave either version.
pub(super) fn install(temporary: &Path, path: &Path) -> io::Result<()> {
    fs::rename(temporary, path)?;
    sync_dir(path.parent().expect("a store file has a parent directory"))
}

/// Removes a file that is no longer needed. A failure is only logged, because it merely wastes space.
pub(super) fn remove_unneeded(path: &Path) {
    if let Err(error) = fs::remove_file(path) {
        tracing::warn!(path = %path.display(), %error, "failed to remove a file that is not needed any more");
    }
}

/// Creates a file filled with `bytes` zeroes. The zeroes are actually written instead of only allocated.
/// Overwriting them later needs no update of file system metadata, which makes `fdatasync` about twice as
/// fast.
pub(super) fn create_zeroed(path: &Path, bytes: u64) -> io::Result<File> {
    /// Size of each write when a file is filled with zeroes. Linux sizes a file's page cache entries by the
    /// writes that created them, and a later commit takes time proportional to the size of the entry that it
    /// modifies. Small writes therefore keep commits fast.
    const CHUNK: usize = 16 * 1024;
    let file = options().truncate(true).open(path)?;
    let zeroes = vec![0; CHUNK];
    let mut offset = 0;
    while offset < bytes {
        let length = CHUNK.min(usize::try_from(bytes - offset).unwrap_or(CHUNK));
        file.write_all_at(&zeroes[..length], offset)?;
        offset += length as u64;
    }
    file.sync_all()?;
    Ok(file)
}

/// Creates a file with `bytes` preallocated, or zero-filled if the file system does not support that. This is
/// faster than [`create_zeroed`], but the first `fdatasync` of each part takes about twice as long.
pub(super) fn create_reserved(path: &Path, bytes: u64) -> io::Result<File> {
    use rustix::fs::{FallocateFlags, fallocate};
    use rustix::io::Errno;
    let file = options().truncate(true).open(path)?;
    match fallocate(&file, FallocateFlags::empty(), 0, bytes) {
        Ok(()) => file.sync_all().map(|()| file),
        // `OPNOTSUPP` and `NOTSUP` are the same error number on Linux, but not on macOS.
        Err(error) if [Errno::OPNOTSUPP, Errno::NOTSUP, Errno::NOSYS].contains(&error) => {
            create_zeroed(path, bytes)
        }
        Err(error) => Err(error.into()),
    }
}

/// Allocates disk space in a file without a name, which frees it when it is closed. Returns `None` if that
/// fails, since the store also works without it.
pub(super) fn hold_space(dir: &Path, bytes: u64) -> Option<File> {
    let file = tempfile::tempfile_in(dir).ok()?;
    rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes).ok().map(|()| file)
}

/// Returns whether an open file has been unlinked, so that its data will be lost when this process exits.
///
/// Queries only the link count, not the timestamps. Once a file's timestamps have been read, Linux tracks
/// them precisely and the next `fdatasync` has to write them too, which makes it about 50% slower.
pub(super) fn is_removed(file: &File) -> io::Result<bool> {
    #[cfg(target_os = "linux")]
    let links = rustix::fs::statx(file, c"", rustix::fs::AtFlags::EMPTY_PATH, rustix::fs::StatxFlags::NLINK)?
        .stx_nlink;
    #[cfg(not(target_os = "linux"))]
    let links = std::os::unix::fs::MetadataExt::nlink(&file.metadata()?);
    Ok(links == 0)
}

/// When running as root, changes the owner of all files in a data directory to the directory's owner.
/// Otherwise the service user could not open the store after root has copied it, restored it or run a server
/// on it.
pub(super) fn share_owner(dir: &Path) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt, lchown};
    let owner = fs::metadata(dir)?;
    if owner.uid() == 0 || !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let mut open = vec![dir.to_owned()];
    while let Some(dir) = open.pop() {
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            // sled may have deleted the file in the meantime.
            let Ok(metadata) = fs::symlink_metadata(&path) else { continue };
            if (metadata.uid(), metadata.gid()) != (owner.uid(), owner.gid()) {
                lchown(&path, Some(owner.uid()), Some(owner.gid()))?;
            }
            if metadata.is_dir() {
                open.push(path);
            }
        }
    }
    Ok(())
}

/// Returns whether no further file can be created in `dir`. Some file systems report no inodes at all.
pub(super) fn lacks_inodes(dir: &Path) -> bool {
    rustix::fs::statvfs(dir).is_ok_and(|figures| figures.f_files > 0 && figures.f_favail == 0)
}

/// Returns the free and total space of the file system that contains `dir`.
pub(super) fn file_system(dir: &Path) -> io::Result<FileSystem> {
    let figures = rustix::fs::statvfs(dir)?;
    Ok(FileSystem {
        free: figures.f_bavail.saturating_mul(figures.f_frsize),
        total: figures.f_blocks.saturating_mul(figures.f_frsize),
    })
}

/// Returns the disk space used by the store in `dir`, without the stores of other namespaces within it.
pub(super) fn store_bytes(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let own = entries.filter(|entry| entry.file_name() != crate::namespaces::DIRECTORY);
    own.map(|entry| disk_bytes(&entry.path())).sum()
}

/// Returns the disk space used by a file, or by all files under a directory. Files that are deleted during
/// the walk are skipped.
pub(super) fn disk_bytes(path: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    /// Unit of `st_blocks`, whatever the block size of the file system.
    const STAT_BLOCK_BYTES: u64 = 512;
    let Ok(metadata) = fs::symlink_metadata(path) else { return 0 };
    if !metadata.is_dir() {
        return metadata.blocks() * STAT_BLOCK_BYTES;
    }
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    entries.map(|entry| disk_bytes(&entry.path())).sum()
}

/// Copies a directory, without syncing the copy.
pub(super) fn copy_dir(from: &Path, to: &Path) -> io::Result<()> {
    create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_dir(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), &target)?;
            // Make the copy writable, because it has the permissions of the original, which may be read-only.
            fs::set_permissions(&target, Permissions::from_mode(FILE_MODE))?;
        }
    }
    Ok(())
}

/// Converts an I/O error for `path` into a [`BlocksError`].
pub(super) fn io_error(path: &Path, error: &io::Error) -> BlocksError {
    let text = format!("{}: {error}", path.display());
    if is_full(error) { BlocksError::Full(text) } else { BlocksError::Failed(text) }
}

/// Returns whether an error means that there is no disk space.
pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge
    )
}

/// Returns whether an error means that the process or the system has run out of file descriptors, which is
/// temporary.
pub(super) fn is_out_of_descriptors(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let out = [Errno::MFILE.raw_os_error(), Errno::NFILE.raw_os_error()];
    error.raw_os_error().is_some_and(|code| out.contains(&code))
}
