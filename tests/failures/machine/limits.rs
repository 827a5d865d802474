//! Goal: when a resource runs out (file descriptors, memory, file size, inodes or disk space), the server
//! returns the documented errors, stays alive, and recovers by itself when the resource is available again.
//! Method: the tests put real limits on a server process and lift them while it runs.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use windlass_core::job::JobState;
use windlass_core::requests::ErrorCode;
use windlass_scheduler::store::{self, StoreConfig};
use windlass_tests::http;
use windlass_tests::probe;
use windlass_tests::process::{Server, Setting};
use windlass_tests::wait::until;
use windlass_worker::{Client, Job};

use crate::machine::account::{Account, KIND, Producers, RecordingWorker};
use crate::machine::repeat_async;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Changes a resource limit of a running process.
fn set_limit(pid: u32, limit: &str) -> Result<()> {
    probe::tools(&[("prlimit", "util-linux")])?;
    probe::run("prlimit", &["--pid", &pid.to_string(), limit])
}

fn ready(server: &Server) -> bool {
    http::get(server.http, "/readyz").is_ok_and(|(status, _)| status == 200)
}

/// Returns the CPU time that a process has used.
fn processor_time(pid: u32) -> Result<Duration> {
    /// Clock ticks per second in `/proc`, which is the same on every Linux system.
    const TICKS: u64 = 100;
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields: Vec<_> =
        stat.rsplit(") ").next().context("unexpected format of /proc/PID/stat")?.split(' ').collect();
    let ticks: u64 = fields[11].parse::<u64>()? + fields[12].parse::<u64>()?;
    Ok(Duration::from_millis(ticks * 1_000 / TICKS))
}

/// The test tries to exhaust the server's file descriptors with idle connections to the native and HTTP
/// ports.
#[test]
#[ignore = "long"]
fn file_descriptor_exhaustion_does_not_affect_connected_clients() -> Result<()> {
    repeat_async(async || {
        probe::tools(&[("prlimit", "util-linux")])?;
        let dir = tempfile::tempdir()?;
        let wrapper = ["prlimit", "--nofile=96:96"].map(str::to_owned).to_vec();
        let mut server = Server::start_in(Setting { wrapper, ..Setting::default() }, dir.path(), &[])?;
        let account = Arc::new(Account::default());
        let client = Client::connect(server.address()).await?;
        let worker = RecordingWorker::start(&server.address(), &account, 8, Duration::ZERO);
        account.enqueue(&client, Job::new(KIND, "before")?).await?;
        account.settled(TIMEOUT).await?;
        let idle_connections: Vec<_> = (0..400)
            .filter_map(|n| TcpStream::connect(if n % 2 == 0 { server.native } else { server.http }).ok())
            .collect();
        ensure!(idle_connections.len() > 200, "only {} idle connections were opened", idle_connections.len());
        // The accept loop keeps retrying, but must not spin.
        let pid = server.process().pid();
        let before = processor_time(pid)?;
        tokio::time::sleep(Duration::from_secs(2)).await;
        let cpu_time = processor_time(pid)?.saturating_sub(before);
        ensure!(
            cpu_time < Duration::from_millis(1_000),
            "the server used {cpu_time:?} of CPU time in 2 s at its connection limit"
        );
        // Write enough data to need new journal segments and checkpoints, which open files.
        let job = Job::new(KIND, &"x".repeat(500_000))?;
        let end = Instant::now() + Duration::from_secs(8);
        let mut taken = 0;
        while Instant::now() < end || taken < 300 {
            ensure!(
                end.elapsed() < Duration::from_secs(60),
                "only {taken} jobs were accepted: {:?}",
                account.texts()
            );
            match account.enqueue(&client, job.clone()).await {
                Ok(_) => taken += 1,
                Err(error) => {
                    let code = error.code().context(format!("the error has no code: {error}"))?;
                    ensure!(code != ErrorCode::StoreFailed, "the store has failed permanently: {error}");
                }
            }
        }
        ensure!(account.refusals().is_empty(), "the store ran out of descriptors: {:?}", account.texts());
        drop(idle_connections);
        let newcomer = tokio::time::timeout(TIMEOUT, Client::connect(server.address())).await??;
        account.enqueue(&newcomer, Job::new(KIND, "after")?).await?;
        until("HTTP is served again", TIMEOUT, async || ready(&server)).await?;
        account.settled(TIMEOUT).await?;
        worker.stop().await?;
        println!(
            "descriptors: {taken} jobs of 500 kB at the connection limit; {cpu_time:?} of CPU time in 2 s"
        );
        server.stop()
    })
}

/// A cgroup with a memory limit.
pub(super) struct MemoryCgroup {
    dir: PathBuf,
    is_v2: bool,
}

impl MemoryCgroup {
    /// Creates a cgroup with a limit of `bytes`, using cgroup v2 or v1, whichever is available.
    pub(super) fn bound(bytes: u64) -> Result<MemoryCgroup> {
        probe::root()?;
        let name = format!("windlass-faults-{}-{bytes}", std::process::id());
        let is_v2 = std::fs::read_to_string("/sys/fs/cgroup/cgroup.subtree_control")
            .is_ok_and(|text| text.split_whitespace().any(|word| word == "memory"));
        let root = if is_v2 { "/sys/fs/cgroup" } else { "/sys/fs/cgroup/memory" };
        let dir = Path::new(root).join(name);
        let limits: &[(&str, u64)] = match is_v2 {
            true => &[("memory.max", bytes), ("memory.swap.max", 0)],
            false => &[("memory.limit_in_bytes", bytes)],
        };
        if let Err(error) = std::fs::create_dir(&dir) {
            probe::skip(format!("cannot create a memory cgroup: {error}"))?;
        }
        let memory = MemoryCgroup { dir, is_v2 };
        for (file, value) in limits {
            let path = memory.dir.join(file);
            if let Err(error) = std::fs::write(&path, value.to_string()) {
                // The swap limit does not exist if the kernel has no swap support.
                if !file.contains("swap") {
                    probe::skip(format!("{}: {error}", path.display()))?;
                }
            }
        }
        Ok(memory)
    }

    /// Returns a command prefix that runs a program inside the cgroup.
    pub(super) fn wrapper(&self) -> Vec<String> {
        let procs = self.dir.join("cgroup.procs").to_string_lossy().into_owned();
        ["sh", "-c", "echo $$ > \"$0\" && exec \"$@\"", &procs].map(str::to_owned).to_vec()
    }

    /// Returns the number of OOM kills in the cgroup.
    pub(super) fn kills(&self) -> Result<u64> {
        let file = if self.is_v2 { "memory.events" } else { "memory.oom_control" };
        let text = std::fs::read_to_string(self.dir.join(file))?;
        let line = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
        Ok(line.context("the cgroup has no oom_kill counter")?.trim().parse()?)
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        // The server has already exited, but the kernel may need a moment to remove it from the cgroup.
        for _ in 0..100 {
            if std::fs::remove_dir(&self.dir).is_ok() {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// The backlog is about twice the server's memory limit. The test also covers a restart and running part of
/// the backlog.
#[test]
#[ignore = "long"]
fn backlog_larger_than_memory_causes_no_oom_kill() -> Result<()> {
    repeat_async(async || {
        /// The server's memory limit, which includes the page cache for its files.
        const MEMORY: u64 = 448 << 20;
        const PAYLOAD: usize = 32_000;
        const JOBS: usize = 28_000;
        let memory = MemoryCgroup::bound(MEMORY)?;
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
        let setting = Setting { wrapper: memory.wrapper(), ..Setting::default() };
        let mut server = Server::start_in(setting, dir.path(), &[])?;
        let client = Client::connect(server.address()).await?;
        // Encode the job once, because a debug build encodes payloads more slowly than the server stores
        // them.
        let job = Job::new(KIND, &"x".repeat(PAYLOAD))?;
        let mut most = 0;
        for _ in 0..20 {
            let jobs = client.enqueue_many((0..JOBS / 20).map(|_| job.clone()));
            // The client would wait forever if the server was killed.
            tokio::time::timeout(Duration::from_secs(60), jobs.into_future())
                .await
                .with_context(|| format!("no reply; OOM kills: {:?}", memory.kills()))??;
            most = most.max(server.process().resident_bytes()?);
        }
        let waiting = async |client: &Client| -> Result<u64> {
            Ok(client.list_queues().await?.first().map_or(0, |queue| queue.counts[&JobState::Ready]))
        };
        ensure!(waiting(&client).await? == JOBS as u64, "some jobs are not ready");
        server.kill()?;
        server.restart()?;
        client.connected().await;
        ensure!(waiting(&client).await? == JOBS as u64, "the restart lost jobs");
        let account = Arc::new(Account::default());
        let worker = RecordingWorker::start(&server.address(), &account, 256, Duration::ZERO);
        until("part of the backlog has run", Duration::from_secs(60), async || account.ended() >= JOBS / 8)
            .await?;
        most = most.max(server.process().resident_bytes()?);
        worker.stop().await?;
        ensure!(server.process().is_running()?, "the server has exited");
        ensure!(memory.kills()? == 0, "the OOM killer killed a process");
        println!(
            "a backlog of {} MiB in {} MiB of memory: at most {} MiB resident",
            (JOBS * PAYLOAD) >> 20,
            MEMORY >> 20,
            most >> 20
        );
        server.stop()?;
        drop(server);
        drop(memory);
        Ok(())
    })
}

/// With `RLIMIT_FSIZE`, writes beyond the limit fail or are cut short. The resulting SIGXFSZ must not kill
/// the server.
#[test]
fn server_refuses_jobs_at_the_file_size_limit_and_then_recovers() -> Result<()> {
    repeat_async(async || {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
        // With small segments and little memory, fewer jobs reach the limit.
        store::open(&StoreConfig { segment_bytes: Some(2 << 20), ..StoreConfig::sled(dir.path()) })?
            .close()?;
        let mut server = Server::start(dir.path(), &["--memory", "32MiB"])?;
        let account = Arc::new(Account::default());
        let pid = server.process().pid();
        // A journal segment fits within this limit, but sled's file soon exceeds it. The jobs are small
        // because large values would stay in the journal.
        set_limit(pid, &format!("--fsize={}:unlimited", 3 << 20))?;
        let producers = Producers::start(&server.address(), &account, 16, 3_500).await?;
        let full = async || account.refusals().contains_key(&ErrorCode::StoreFull);
        let refused = until("producers receive StoreFull", Duration::from_secs(60), full).await;
        ensure!(server.process().is_running()?, "the file size limit killed the server");
        refused?;
        ensure!(!account.refusals().contains_key(&ErrorCode::StoreFailed), "{:?}", account.texts());
        // The check of the free space, which runs every second, must not end the refusal.
        for _ in 0..15 {
            ensure!(!ready(&server), "the server is ready although it refuses all jobs");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let confirmed = account.confirmed();
        set_limit(pid, "--fsize=unlimited:unlimited")?;
        let took =
            until("new jobs are accepted again", TIMEOUT, async || account.confirmed() > confirmed + 10)
                .await?;
        producers.stop(TIMEOUT).await?;
        let worker = RecordingWorker::start(&server.address(), &account, 64, Duration::ZERO);
        account.settled(Duration::from_secs(90)).await?;
        worker.stop().await?;
        println!(
            "file size: {confirmed} jobs confirmed before, service is back {took:?} after; {:?}",
            account.texts()
        );
        server.stop()?;
        server.restart()
    })
}

/// A small tmpfs that is unmounted on drop.
struct SmallDisk {
    at: PathBuf,
}

impl SmallDisk {
    fn mount(at: PathBuf, options: &str) -> Result<SmallDisk> {
        std::fs::create_dir_all(&at)?;
        let text = at.to_string_lossy().into_owned();
        if let Err(error) = probe::run("mount", &["-t", "tmpfs", "-o", options, "windlass-test", &text]) {
            probe::skip(format!("no small disk can be mounted here: {error}"))?;
        }
        Ok(SmallDisk { at })
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = probe::run("umount", &["-l", &self.at.to_string_lossy()]);
    }
}

/// Fills a disk with `fill` and frees it with `free`, `rounds` times under load. The server must refuse jobs
/// and recover each time.
async fn fill_and_free(
    what: &str,
    options: &str,
    rounds: u32,
    fill: impl Fn(&Path) -> Result<()>,
    free: impl Fn(&Path) -> Result<()>,
) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let disk = SmallDisk::mount(dir.path().join("small"), options)?;
    let mut server = Server::start(&disk.at.join("data"), &[])?;
    let account = Arc::new(Account::default());
    let worker = RecordingWorker::start(&server.address(), &account, 32, Duration::ZERO);
    let producers = Producers::start(&server.address(), &account, 4, 20_000).await?;
    let mut slowest = Duration::ZERO;
    for _ in 0..rounds {
        let confirmed = account.confirmed();
        until("jobs are confirmed", TIMEOUT, async || account.confirmed() > confirmed + 10).await?;
        let refused = account.refusals().get(&ErrorCode::StoreFull).copied();
        fill(&disk.at)?;
        let more = async || account.refusals().get(&ErrorCode::StoreFull).copied() > refused;
        until("producers receive StoreFull", Duration::from_secs(60), more).await?;
        // The server checks the free space once a second, so a refusal may precede that check.
        until("the server is not ready", TIMEOUT, async || !ready(&server)).await?;
        // Confirmed jobs must still run while the disk is full.
        account.settled(TIMEOUT).await?;
        free(&disk.at)?;
        let confirmed = account.confirmed();
        let more = async || account.confirmed() > confirmed;
        slowest = slowest.max(until("the service resumes", TIMEOUT, more).await?);
    }
    producers.stop(TIMEOUT).await?;
    account.settled(TIMEOUT).await?;
    let typed = |code: &ErrorCode| matches!(code, ErrorCode::StoreFull | ErrorCode::Busy);
    ensure!(account.refusals().keys().all(typed), "{:?}", account.refusals());
    worker.stop().await?;
    println!(
        "{what}, {rounds} times: {} jobs confirmed, resumed after at most {slowest:?}",
        account.confirmed()
    );
    server.stop()?;
    server.restart()?;
    server.stop()?;
    drop(server);
    Ok(())
}

#[test]
#[ignore = "long"]
fn server_recovers_each_time_the_disk_fills_up() -> Result<()> {
    repeat_async(async || {
        let fill = |disk: &Path| {
            // The write is meant to fail when the disk is full.
            let filled = std::fs::write(disk.join("filler"), vec![7_u8; 200 << 20]);
            ensure!(filled.is_err(), "the filler file did not fill the disk");
            Ok(())
        };
        let free = |disk: &Path| Ok(std::fs::remove_file(disk.join("filler"))?);
        fill_and_free("a full disk", "size=192m", 3, fill, free).await
    })
}

/// There is free space, but no file can be created, so the journal runs out of segments.
#[test]
#[ignore = "long"]
fn server_recovers_after_running_out_of_inodes() -> Result<()> {
    repeat_async(async || {
        let fill = |disk: &Path| {
            std::fs::create_dir_all(disk.join("many"))?;
            for n in 0..10_000 {
                if std::fs::File::create(disk.join("many").join(n.to_string())).is_err() {
                    return Ok(());
                }
            }
            anyhow::bail!("the disk did not run out of inodes after 10,000 files")
        };
        let free = |disk: &Path| {
            // Wait longer than the store retries ordinary I/O errors, to check that a lack of inodes does not
            // fail it permanently.
            std::thread::sleep(Duration::from_secs(8));
            Ok(std::fs::remove_dir_all(disk.join("many"))?)
        };
        fill_and_free("no inodes", "size=192m,nr_inodes=200", 1, fill, free).await
    })
}
