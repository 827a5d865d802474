//! Mounts a small tmpfs that tests can fill. On a small disk the store uses smaller limits, so segment
//! rotations and checkpoints happen sooner.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, bail};

/// A mounted tmpfs; unmounted when it goes out of scope.
#[derive(Debug)]
pub struct Disk {
    at: PathBuf,
    _dir: tempfile::TempDir,
}

impl Disk {
    /// Mounts a tmpfs of this size.
    ///
    /// # Errors
    /// Returns the error of `mount`, for example if the process is not root.
    pub fn mount(megabytes: u32) -> Result<Disk> {
        let dir = tempfile::tempdir()?;
        let at = dir.path().join("disk");
        fs::create_dir(&at)?;
        let size = format!("size={megabytes}m");
        let output =
            Command::new("mount").args(["-t", "tmpfs", "-o", &size, "windlass-test"]).arg(&at).output()?;
        if !output.status.success() {
            bail!("{}", String::from_utf8_lossy(&output.stderr).trim());
        }
        Ok(Disk { at, _dir: dir })
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.at
    }

    /// Returns the number of bytes in use.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    pub fn used(&self) -> Result<u64> {
        let figures = rustix::fs::statvfs(&self.at)?;
        Ok((figures.f_blocks - figures.f_bfree) * figures.f_frsize)
    }

    /// Fills the disk completely.
    ///
    /// # Errors
    /// Returns any I/O error other than a full disk.
    pub fn fill(&self) -> Result<()> {
        let chunk = vec![0_u8; 1024 * 1024];
        let mut file = fs::File::create(self.filler())?;
        loop {
            match std::io::Write::write(&mut file, &chunk) {
                Ok(0) => return Ok(()),
                Ok(_) => {}
                Err(error) if error.kind() == std::io::ErrorKind::StorageFull => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Frees the space that [`Disk::fill`] used.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    pub fn free(&self) -> Result<()> {
        Ok(fs::remove_file(self.filler())?)
    }

    fn filler(&self) -> PathBuf {
        self.at.join("filler")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Unmount lazily, because a process that was just killed may still have files open.
        let _ = Command::new("umount").arg("-l").arg(&self.at).status();
    }
}
