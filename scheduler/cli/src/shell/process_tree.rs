//! Finds the process groups of a command's descendants, which a signal to the command's own group misses.

use std::collections::{BTreeMap, BTreeSet};

use rustix::process::{Pid, test_kill_process_group};

struct Process {
    parent: i32,
    group: i32,
    is_zombie: bool,
}

/// Returns whether a process of the group still runs. In a container without an init process, orphans that
/// have exited stay in their group for ever.
pub(super) fn is_running(group: Pid) -> bool {
    let is_member = |process: &Process| process.group == group.as_raw_nonzero().get() && !process.is_zombie;
    test_kill_process_group(group).is_ok() && processes().values().any(is_member)
}

/// Returns the other process groups to which descendants of the group of `leader` belong.
pub(super) fn groups_below(leader: Pid) -> Vec<Pid> {
    let processes = processes();
    let own = i32::try_from(std::process::id()).ok().and_then(|pid| Some(processes.get(&pid)?.group));
    let mut found = BTreeSet::from([leader.as_raw_nonzero().get()]);
    loop {
        // A descendant can join the worker's own group. A signal to group 1 would reach every process.
        let is_new = |group| group > 1 && Some(group) != own && !found.contains(&group);
        let is_below = |pid| processes.get(&pid).is_some_and(|parent| found.contains(&parent.group));
        match processes.values().find(|process| is_new(process.group) && is_below(process.parent)) {
            Some(process) => found.insert(process.group),
            None => {
                return found.into_iter().filter_map(Pid::from_raw).filter(|pid| *pid != leader).collect();
            }
        };
    }
}

#[cfg(target_os = "linux")]
fn processes() -> BTreeMap<i32, Process> {
    let read = |entry: std::fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let stat = String::from_utf8_lossy(&std::fs::read(entry.path().join("stat")).ok()?).into_owned();
        // The name is in parentheses and may contain spaces. The state, the parent and the group follow it.
        let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
        let (is_zombie, mut numbers) = (fields.next()? == "Z", fields.map(str::parse));
        Some((pid, Process { parent: numbers.next()?.ok()?, group: numbers.next()?.ok()?, is_zombie }))
    };
    std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(read).collect()
}

#[cfg(not(target_os = "linux"))]
fn processes() -> BTreeMap<i32, Process> {
    use sysinfo::{ProcessRefreshKind, ProcessesToUpdate, System};

    let mut system = System::new();
    system.refresh_processes_specifics(ProcessesToUpdate::All, false, ProcessRefreshKind::nothing());
    let id = |pid: sysinfo::Pid| i32::try_from(pid.as_u32()).ok();
    let read = |process: &sysinfo::Process| {
        // Processes of the kernel have no parent and no group.
        let (pid, parent) = (id(process.pid())?, id(process.parent()?).filter(|parent| *parent > 0)?);
        let group = rustix::process::getpgid(Some(Pid::from_raw(pid)?)).ok()?.as_raw_nonzero().get();
        Some((pid, Process { parent, group, is_zombie: process.status() == sysinfo::ProcessStatus::Zombie }))
    };
    system.processes().values().filter_map(read).collect()
}
