//! This module limits the CPU time of a process with a Linux cgroup of version 1 or 2.

use std::fs;
use std::path::{Path, PathBuf};

/// The usual mount point of cgroups.
const ROOT: &str = "/sys/fs/cgroup";
/// The period in which the quota applies, in microseconds. It is short, so that a node which has used up its
/// quota still sends its heartbeats in time.
const PERIOD_US: u32 = 50_000;

/// A cgroup with a CPU quota. It is removed on drop, which requires that its processes have exited.
pub(super) struct Quota {
    dir: PathBuf,
}

impl Quota {
    /// Creates a cgroup that allows `cores`. `number` distinguishes the cgroups of this process.
    pub(super) fn create(number: usize, cores: f64) -> Result<Quota, String> {
        let own = fs::read_to_string("/proc/self/cgroup")
            .map_err(|e| format!("this system has no cgroups: {e}"))?;
        let parent = parent(Path::new(ROOT), &own).ok_or("this system has no CPU controller for cgroups")?;
        let dir = parent.join(format!("windlass-bench-{}-{number}", std::process::id()));
        fs::create_dir(&dir).map_err(|error| format!("{}: {error}", dir.display()))?;
        let quota = Quota { dir };
        let quota_us = (cores * f64::from(PERIOD_US)).round();
        if quota.dir.join("cpu.cfs_quota_us").exists() {
            quota.write("cpu.cfs_period_us", PERIOD_US)?;
            quota.write("cpu.cfs_quota_us", quota_us)?;
        } else {
            quota.write("cpu.max", format!("{quota_us} {PERIOD_US}"))?;
        }
        Ok(quota)
    }

    /// Moves a process with all its threads into the cgroup.
    pub(super) fn add(&self, pid: u32) -> Result<(), String> {
        self.write("cgroup.procs", pid)
    }

    /// Returns the number of periods so far, and the number of those in which the quota was used up.
    pub(super) fn periods(&self) -> (u64, u64) {
        let text = fs::read_to_string(self.dir.join("cpu.stat")).unwrap_or_default();
        let value =
            |name| text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap_or(0);
        (value("nr_periods"), value("nr_throttled"))
    }

    fn write(&self, file: &str, value: impl ToString) -> Result<(), String> {
        let path = self.dir.join(file);
        fs::write(&path, value.to_string()).map_err(|error| format!("{}: {error}", path.display()))
    }
}

impl Drop for Quota {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.dir) {
            windlass_cli::output::note(format!("windlass: cannot remove {}: {error}", self.dir.display()));
        }
    }
}

/// Returns the directory in which to create cgroups. `own` is the text of `/proc/self/cgroup`.
fn parent(root: &Path, own: &str) -> Option<PathBuf> {
    let path_of = |controller: &str| {
        own.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            controllers
                .split(',')
                .any(|name| name == controller)
                .then(|| Path::new(path.trim_start_matches('/')))
        })
    };
    if let Some(path) = path_of("cpu") {
        return Some(root.join("cpu").join(path));
    }
    // In version 2, a cgroup that contains processes cannot limit its children, so they become its siblings.
    path_of("").map(|path| root.join(path.parent().unwrap_or(path)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroups_are_created_below_the_own_one_in_version_1_and_beside_it_in_version_2() {
        let parent = |own| parent(Path::new("/c"), own);
        assert_eq!(parent("3:cpuset:/x\n2:cpu,cpuacct:/a:b\n0::/y\n"), Some("/c/cpu/a:b".into()));
        assert_eq!(parent("0::/user.slice/shell.scope\n"), Some("/c/user.slice".into()));
        assert_eq!(parent("0::/\n"), Some("/c".into()));
        assert_eq!((parent("3:cpuset:/\n"), parent(""), parent(":\n")), (None, None, None));
    }
}
