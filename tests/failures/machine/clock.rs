//! Goal: a jump of the wall clock expires no lease, starts no job early, fires no schedule twice and stalls
//! nothing. Method: the server or a worker runs with `libfaketime`, and the test changes the offset through a
//! file. The test's own clock and all monotonic clocks are unaffected.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use windlass_core::job::JobState;
use windlass_core::requests::{JobQuery, JobView};
use windlass_core::schedule::HEADER_NOMINAL;
use windlass_tests::probe;
use windlass_tests::process::{Process, Server, Setting};
use windlass_tests::wait::until;
use windlass_worker::{Client, Job, Schedule};

use crate::machine::account::{Account, KIND, LONG, RecordingWorker};
use crate::machine::repeat_async;

/// The timeout for the server to notice a clock jump. The server rereads the wall clock at least every five
/// seconds, and the rest is a margin.
const NOTICED_WITHIN: Duration = Duration::from_secs(15);
const TIMEOUT: Duration = Duration::from_secs(30);
const HOUR: i64 = 3_600;

/// A wall clock for child processes that runs at normal speed with an adjustable offset.
pub(crate) struct FakeClock {
    file: PathBuf,
    library: PathBuf,
}

impl FakeClock {
    pub(crate) fn new(dir: &Path) -> Result<FakeClock> {
        probe::tools(&[("faketime", "faketime")])?;
        let Some(library) = library() else {
            bail!("the faketime command is installed, but its library was not found");
        };
        let clock = FakeClock { file: dir.join("clock"), library };
        clock.set_offset(0)?;
        Ok(clock)
    }

    /// Sets the offset from the real time in seconds. The file is replaced atomically.
    pub(crate) fn set_offset(&self, seconds: i64) -> Result<()> {
        let new = self.file.with_extension("new");
        std::fs::write(&new, format!("{seconds:+}\n"))?;
        Ok(std::fs::rename(new, &self.file)?)
    }

    pub(crate) fn setting(&self) -> Setting {
        let file = self.file.to_string_lossy().into_owned();
        let env = [
            ("LD_PRELOAD", self.library.to_string_lossy().into_owned()),
            ("FAKETIME_TIMESTAMP_FILE", file),
            ("FAKETIME_NO_CACHE", "1".to_owned()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ];
        let env = env.map(|(name, value)| (name.to_owned(), value)).to_vec();
        Setting { env, ..Setting::default() }
    }
}

/// Finds the library that `faketime` preloads. Its location differs between systems.
fn library() -> Option<PathBuf> {
    let roots = ["/usr/lib", "/usr/lib64", "/usr/local/lib"].map(PathBuf::from);
    let below = |dir: &PathBuf| {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).filter(|path| path.is_dir()).collect::<Vec<_>>()
    };
    let dirs: Vec<_> = roots.iter().flat_map(|root| [vec![root.clone()], below(root)].concat()).collect();
    let places = dirs.iter().map(|dir| dir.join("faketime/libfaketimeMT.so.1"));
    places.into_iter().find(|place| place.is_file())
}

/// Returns all jobs of a queue that has no workers.
async fn jobs_of(client: &Client, queue: &str) -> Result<Vec<JobView>> {
    let (mut all, mut cursor) = (Vec::new(), None);
    loop {
        let queue = Some(queue.parse().expect("a valid queue name"));
        let query = JobQuery { queue, cursor, limit: Some(100), ..JobQuery::default() };
        let page = client.list_jobs(query).await?;
        all.extend(page.jobs);
        cursor = page.next;
        if cursor.is_none() {
            return Ok(all);
        }
    }
}

/// Returns the number of firings for each scheduled time.
async fn firings(client: &Client) -> Result<BTreeMap<u64, u32>> {
    let mut times = BTreeMap::new();
    for job in jobs_of(client, "ticks").await? {
        let header = job.meta.headers.iter().find(|(name, _)| name == HEADER_NOMINAL);
        let nominal = header.context("the job has no header with its scheduled time")?.1.parse()?;
        *times.entry(nominal).or_default() += 1;
    }
    Ok(times)
}

/// Enqueues a delayed job in a queue without workers, so that the test can see when it becomes ready.
async fn delayed(client: &Client, delay: Duration) -> Result<windlass_core::id::JobId> {
    Ok(client.enqueue(Job::new(KIND, "later")?.queue("later").delay(delay)).await?.id)
}

async fn is_ready(client: &Client, id: windlass_core::id::JobId) -> bool {
    client.status(id).await.is_ok_and(|view| view.is_some_and(|view| view.state == JobState::Ready))
}

#[test]
#[ignore = "long"]
fn server_keeps_working_when_its_clock_jumps() -> Result<()> {
    repeat_async(async || {
        let dir = tempfile::tempdir()?;
        let clock = FakeClock::new(dir.path())?;
        let data = dir.path().join("data");
        let mut server =
            Server::start_in(clock.setting(), &data, &["--lease", "3s", "--heartbeat", "300ms"])?;
        let client = Client::connect(server.address()).await?;
        let account = Arc::new(Account::default());
        let worker = RecordingWorker::start(&server.address(), &account, 8, Duration::from_secs(12));
        for n in 0..4 {
            account.enqueue(&client, Job::new(LONG, &n)?).await?;
        }
        let tick = Job::new(KIND, "tick")?.queue("ticks");
        client.put_schedule(Schedule::every("often", Duration::from_secs(1), tick)).await?;
        let [soon, late] = [
            delayed(&client, Duration::from_secs(1_800)).await?,
            delayed(&client, 2 * Duration::from_secs(3_600)).await?,
        ];
        until("the schedule fires", TIMEOUT, async || firings(&client).await.is_ok_and(|all| all.len() >= 2))
            .await?;
        clock.set_offset(HOUR)?;
        let noticed = until("the job delayed by 30 minutes becomes ready", NOTICED_WITHIN, async || {
            is_ready(&client, soon).await
        })
        .await?;
        ensure!(!is_ready(&client, late).await, "a job delayed by two hours is ready after one");
        account.enqueue(&client, Job::new(KIND, "forward")?).await?;
        clock.set_offset(-HOUR)?;
        // The clock has gone back two hours. A new job with a delay of one second must still be due after one
        // second.
        account.enqueue(&client, Job::new(KIND, "back")?).await?;
        let next = delayed(&client, Duration::from_secs(1)).await?;
        let after = Instant::now();
        until("the job delayed by one second becomes ready", NOTICED_WITHIN, async || {
            is_ready(&client, next).await
        })
        .await?;
        ensure!(
            after.elapsed() >= Duration::from_millis(900),
            "a delayed job was early: {:?}",
            after.elapsed()
        );
        ensure!(
            !is_ready(&client, late).await,
            "a job delayed by two hours is ready after the clock went back"
        );
        let before = firings(&client).await?;
        account.settled(TIMEOUT).await?;
        ensure!(
            account.again() == 0,
            "{} repeated runs: a jump of the wall clock expired leases",
            account.again()
        );
        // Restart with the real time. Scheduled times that have already fired must not fire again.
        server.setting = Setting::default();
        server.kill()?;
        server.restart()?;
        client.connected().await;
        account.enqueue(&client, Job::new(KIND, "restarted")?).await?;
        account.settled(TIMEOUT).await?;
        tokio::time::sleep(Duration::from_secs(2)).await;
        let times = firings(&client).await?;
        ensure!(times.values().all(|count| *count == 1), "a scheduled time fired twice: {times:?}");
        ensure!(before.keys().all(|nominal| times.contains_key(nominal)), "some firings were lost");
        worker.stop().await?;
        println!(
            "server's clock +1 h, -2 h: noticed after {noticed:?}, {} firings, none twice, no lease lost",
            times.len()
        );
        server.stop()
    })
}

#[test]
#[ignore = "long"]
fn clock_that_is_briefly_a_year_ahead_expires_nothing_and_raises_an_alert() -> Result<()> {
    repeat_async(async || {
        let dir = tempfile::tempdir()?;
        let clock = FakeClock::new(dir.path())?;
        let mut server = Server::start_in(clock.setting(), &dir.path().join("data"), &[])?;
        let client = Client::connect(server.address()).await?;
        let job = Job::new(KIND, "kept")?.expires_in(Duration::from_secs(3_600));
        let id = client.enqueue(job).await?.id;
        let has_alert = async || {
            let alerts = client.call(windlass_core::requests::ops::GetAlerts { brief: true }).await;
            format!("{alerts:?}").contains("the system clock has jumped ahead")
        };
        clock.set_offset(365 * 24 * HOUR)?;
        until("the server reports the jump", NOTICED_WITHIN, has_alert).await?;
        // The server rereads the clock at least every five seconds.
        tokio::time::sleep(Duration::from_secs(6)).await;
        clock.set_offset(0)?;
        until("the alert ends", NOTICED_WITHIN, async || !has_alert().await).await?;
        ensure!(is_ready(&client, id).await, "the job has expired");
        server.stop()
    })
}

/// The clock is a year ahead when the server starts and the schedule is created. It is then corrected, once
/// while the server runs and once with a restart.
#[test]
#[ignore = "long"]
fn schedule_keeps_firing_after_a_fast_clock_is_corrected() -> Result<()> {
    repeat_async(async || {
        const YEAR: i64 = 365 * 24 * HOUR;
        for restarts in [false, true] {
            let dir = tempfile::tempdir()?;
            let clock = FakeClock::new(dir.path())?;
            clock.set_offset(YEAR)?;
            let mut server = Server::start_in(clock.setting(), &dir.path().join("data"), &[])?;
            let client = Client::connect(server.address()).await?;
            let tick = Job::new(KIND, "tick")?.queue("ticks");
            client.put_schedule(Schedule::every("often", Duration::from_secs(1), tick)).await?;
            until("the schedule fires while the clock is a year ahead", TIMEOUT, async || {
                firings(&client).await.is_ok_and(|all| all.len() >= 2)
            })
            .await?;
            clock.set_offset(0)?;
            if restarts {
                server.kill()?;
                server.restart()?;
                client.connected().await;
            }
            let real = u64::try_from(
                std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_millis(),
            )?;
            let day = 24 * 3_600_000;
            let noticed =
                until("the schedule fires after the clock is corrected", NOTICED_WITHIN, async || {
                    let all = firings(&client).await;
                    all.is_ok_and(|all| all.keys().filter(|at| at.abs_diff(real) < day).count() >= 3)
                })
                .await?;
            let times = firings(&client).await?;
            ensure!(times.values().all(|count| *count == 1), "a scheduled time fired twice: {times:?}");
            println!("a year ahead and back, restarts: {restarts}: the schedule fires after {noticed:?}");
            server.stop()?;
        }
        Ok(())
    })
}

#[test]
#[ignore = "long"]
fn worker_keeps_its_leases_when_its_clock_jumps() -> Result<()> {
    repeat_async(async || {
        let dir = tempfile::tempdir()?;
        let clock = FakeClock::new(dir.path())?;
        let notes = dir.path().join("notes");
        let begun = || std::fs::read_to_string(&notes).unwrap_or_default().lines().count();
        let mut server = Server::start(&dir.path().join("data"), &["--lease", "3s", "--heartbeat", "300ms"])?;
        let client = Client::connect(server.address()).await?;
        let address = server.address();
        let args =
            ["worker", "run", "--shell", "--server", &address, "--concurrency", "1", "--name", "jumping"];
        let (_worker, _) = Process::start_in(&clock.setting(), &args)?;
        let job = Job::new("shell", &format!("echo begin >> '{}'; sleep 7", notes.display()))?;
        let job = client.enqueue(job).await?.id;
        until("the worker starts the job", TIMEOUT, async || begun() == 1).await?;
        let bystander =
            ["worker", "run", "--shell", "--server", &address, "--concurrency", "1", "--name", "steady"];
        let (_bystander, _) = Process::start(&bystander)?;
        for seconds in [HOUR, -HOUR, 0] {
            clock.set_offset(seconds)?;
            tokio::time::sleep(Duration::from_millis(1_500)).await;
        }
        let view = client.wait_end(job, TIMEOUT).await?;
        ensure!(view.state == JobState::Succeeded, "the job is {}: {}", view.state, view.reason);
        ensure!(
            begun() == 1 && view.attempt == 1,
            "the job of a worker whose clock jumped ran {} times",
            begun()
        );
        let quick = Job::new("shell", &format!("echo begin >> '{}'", notes.display()))?;
        let quick = client.enqueue(quick).await?.id;
        let view = client.wait_end(quick, TIMEOUT).await?;
        ensure!(view.state == JobState::Succeeded, "the job is {}", view.state);
        println!("worker's clock +1 h, -2 h, +1 h: nothing ran twice");
        server.stop()
    })
}
