//! Reads information about the process and the machine, hiding the differences between operating systems.
//!
//! On Linux, these properties are read from `/proc`. Elsewhere they come from the `sysinfo` crate.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

pub use platform::{cpu_name, cpu_seconds, memory, total_memory_bytes};

/// A limit on open files that macOS always accepts (`OPEN_MAX`). macOS reports no hard limit but may refuse
/// higher values, and its default is only 256.
const PORTABLE_OPEN_FILES: u64 = 10_240;

/// Memory of a process in bytes.
#[derive(Debug, Clone, Copy)]
pub struct ProcessMemory {
    /// The current resident memory.
    pub resident: u64,
    /// The highest resident memory since the process started. Equal to `resident` outside Linux.
    pub peak: u64,
}

/// Returns the resident memory of this process in bytes, or 0 if the system does not report it.
pub fn resident_bytes() -> u64 {
    memory(std::process::id()).map_or(0, |memory| memory.resident)
}

/// Returns whether it is known that SIGHUP would end this process, which is not so under `nohup`. Only Linux
/// reports this.
pub fn is_ended_by_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    // SIGHUP is the lowest bit of the mask.
    ignored.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 == 0)
}

/// Returns the name and release of the kernel, such as `Linux` and `6.1.0`.
pub fn kernel() -> (String, String) {
    let uname = rustix::system::uname();
    (uname.sysname().to_string_lossy().into_owned(), uname.release().to_string_lossy().into_owned())
}

/// Raises the soft limit of open files to `wanted`, or as far as the system allows. Never lowers it.
///
/// # Errors
/// Fails if the system refuses every higher limit.
pub fn raise_open_files(wanted: u64) -> rustix::io::Result<()> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    raise(current.unwrap_or(u64::MAX), wanted.min(maximum.unwrap_or(u64::MAX)), |limit| {
        setrlimit(Resource::Nofile, Rlimit { current: Some(limit), maximum })
    })
}

fn raise<E>(current: u64, wanted: u64, mut set: impl FnMut(u64) -> Result<(), E>) -> Result<(), E> {
    if wanted <= current {
        return Ok(());
    }
    match set(wanted) {
        Err(_) if (current + 1..wanted).contains(&PORTABLE_OPEN_FILES) => set(PORTABLE_OPEN_FILES),
        result => result,
    }
}

#[cfg(target_os = "linux")]
mod platform {
    use std::fs::read_to_string;

    use super::ProcessMemory;

    /// The unit of CPU times in `/proc`, which is always 1/100 s.
    const TICKS_PER_SECOND: f64 = 100.0;

    /// Returns the value of a line such as `VmRSS: 1024 kB`, in bytes.
    fn bytes_of(text: &str, name: &str) -> Option<u64> {
        let line = text.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_whitespace().next()?.parse::<u64>().ok().map(|kib| kib * 1024)
    }

    /// Returns the model of the processor.
    pub fn cpu_name() -> Option<String> {
        let info = read_to_string("/proc/cpuinfo").ok()?;
        let name = info.lines().find_map(|line| line.strip_prefix("model name"))?;
        Some(name.trim_start_matches([' ', '\t', ':']).trim().to_owned())
    }

    /// Returns the size of the physical memory.
    pub fn total_memory_bytes() -> Option<u64> {
        bytes_of(&read_to_string("/proc/meminfo").ok()?, "MemTotal:")
    }

    /// Returns the processor time that a process has used.
    pub fn cpu_seconds(pid: u32) -> Option<f64> {
        let stat = read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // Split after the process name, which is in parentheses and may contain spaces. Fields 14 and 15 are
        // the user and system time in ticks.
        let fields: Vec<_> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let ticks = fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?;
        Some(ticks as f64 / TICKS_PER_SECOND)
    }

    /// Returns the memory of a process.
    pub fn memory(pid: u32) -> Option<ProcessMemory> {
        let status = read_to_string(format!("/proc/{pid}/status")).ok()?;
        Some(ProcessMemory { resident: bytes_of(&status, "VmRSS:")?, peak: bytes_of(&status, "VmHWM:")? })
    }
}

#[cfg(not(target_os = "linux"))]
mod platform {
    use sysinfo::{CpuRefreshKind, Pid, Process, ProcessRefreshKind, ProcessesToUpdate, System};

    use super::ProcessMemory;

    fn inspect<T>(pid: u32, read: impl FnOnce(&Process) -> T) -> Option<T> {
        let (mut system, pid) = (System::new(), Pid::from_u32(pid));
        let wanted = ProcessRefreshKind::nothing().with_memory().with_cpu();
        system.refresh_processes_specifics(ProcessesToUpdate::Some(&[pid]), false, wanted);
        system.process(pid).map(read)
    }

    /// Returns the model of the processor.
    pub fn cpu_name() -> Option<String> {
        let mut system = System::new();
        system.refresh_cpu_list(CpuRefreshKind::nothing());
        system.cpus().first().map(|cpu| cpu.brand().to_owned())
    }

    /// Returns the size of the physical memory.
    pub fn total_memory_bytes() -> Option<u64> {
        let mut system = System::new();
        system.refresh_memory();
        Some(system.total_memory())
    }

    /// Returns the processor time that a process has used.
    pub fn cpu_seconds(pid: u32) -> Option<f64> {
        inspect(pid, |process| process.accumulated_cpu_time() as f64 / 1_000.0)
    }

    /// Returns the memory of a process.
    pub fn memory(pid: u32) -> Option<ProcessMemory> {
        inspect(pid, |process| ProcessMemory { resident: process.memory(), peak: process.memory() })
    }
}

/// Reads an environment variable. Bytes that are not UTF-8 become U+FFFD, which its parser refuses. Ignoring
/// such a variable would silently apply the default.
pub fn environment(name: &str) -> Option<String> {
    std::env::var_os(name).map(|value| value.to_string_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_and_memory_of_this_process_are_reported() {
        let pid = std::process::id();
        assert!(cpu_seconds(pid).is_some_and(|seconds| seconds >= 0.0));
        let used = memory(pid).expect("the memory of this process");
        assert!(used.resident > 100_000 && used.peak >= used.resident / 2, "{used:?}");
        assert!(total_memory_bytes().is_some_and(|total| total > used.resident));
    }

    /// Raises the limit on a fake system that refuses limits above `accepted`, and returns the resulting
    /// limit.
    fn raised(mut limit: u64, wanted: u64, accepted: u64) -> u64 {
        let _ = raise(limit, wanted, |new| (new <= accepted).then(|| limit = new).ok_or(()));
        limit
    }

    #[test]
    fn open_file_limit_falls_back_to_10240_if_a_higher_limit_is_refused() {
        assert_eq!(raised(256, 50_000, u64::MAX), 50_000);
        assert_eq!(raised(256, u64::MAX, 24_576), PORTABLE_OPEN_FILES);
    }

    #[test]
    fn open_file_limit_is_never_lowered() {
        assert_eq!(raised(20_000, 50_000, 24_576), 20_000);
        assert_eq!(raised(20_000, 1_000, u64::MAX), 20_000);
    }
}
