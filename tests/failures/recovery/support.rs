//! Helpers for the recovery tests: a seeded random number generator and mounted file systems.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use windlass_tests::probe::run;
use windlass_tests::wait::until_blocking;

/// A small random number generator (xorshift); the suites print its seed.
pub(crate) struct Random(u64);

impl Random {
    /// Creates a generator with the seed from `WINDLASS_SEED`, or else from the clock.
    pub(crate) fn new(suite: &str) -> Random {
        let clock = || {
            let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
            now.map_or(1, |since| since.as_nanos() as u64)
        };
        let seed = from_env("WINDLASS_SEED").unwrap_or_else(clock) | 1;
        println!("{suite}: WINDLASS_SEED={seed}");
        Random(seed)
    }

    /// Creates a separate generator for one trial, so that the trial can be repeated on its own.
    pub(crate) fn of_trial(seed: u64, number: u64) -> Random {
        let mut random = Random((seed ^ number.wrapping_mul(0x9e37_79b9_7f4a_7c15)) | 1);
        // Discard the first numbers, which are similar for adjacent seeds.
        (0..8).for_each(|_| {
            random.next();
        });
        random
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound.max(1)
    }
}

/// Reads a number from an environment variable.
pub(crate) fn from_env(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// A mounted file system; unmounted when dropped.
pub(crate) struct Mount {
    pub(crate) dir: PathBuf,
    mounted: bool,
}

impl Mount {
    /// Runs `mount` with these arguments, followed by `dir`.
    pub(crate) fn new(dir: &Path, arguments: &[&str]) -> Result<Mount> {
        std::fs::create_dir_all(dir)?;
        let text = dir.to_str().expect("the temporary path is UTF-8");
        run("mount", &[arguments, &[text]].concat())?;
        Ok(Mount { dir: dir.to_owned(), mounted: true })
    }

    pub(crate) fn unmount(&mut self) {
        let text = self.dir.to_str().expect("the temporary path is UTF-8");
        if std::mem::take(&mut self.mounted) {
            until_blocking("the file system can be unmounted", Duration::from_secs(20), || {
                run("umount", &[text]).is_ok().then_some(())
            });
        }
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let text = self.dir.to_string_lossy().into_owned();
        if self.mounted && run("umount", &[&text]).is_err() {
            // A panic may have left files open. A lazy unmount completes when they are closed.
            let _ = run("umount", &["-l", &text]);
        }
    }
}
