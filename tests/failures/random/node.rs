//! Starts and stops the server processes of a run, and monitors their log and memory.

use std::fs::File;
use std::io::{BufRead, BufReader, Seek};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::Signal;
use tempfile::TempDir;
use windlass_tests::disk::Disk;
use windlass_tests::postgres::Postgres;
use windlass_tests::process::{ReservedPort, Server, Setting};

/// Timeout for expected events. Only a failing run waits this long.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
/// The admin access token that the test uses for its own checks.
pub(crate) const ROOT_TOKEN: &str = "the-token-of-the-random-test";
/// Longer log lines are truncated.
const LINE_BYTES_MAX: usize = 600;
const MEMORY_MIB: u64 = 32;
/// The documented limit on resident memory: twice `--memory` plus 256 MiB.
const RESIDENT_BYTES_MAX: u64 = (2 * MEMORY_MIB + 256) << 20;

pub(crate) struct Nodes {
    pub(crate) servers: Vec<Server>,
    /// Warnings and errors of all processes so far.
    pub(crate) log: Vec<String>,
    /// The peak resident memory of any server process, excluding its code.
    pub(crate) peak_bytes: u64,
    /// The shard of the namespace in which the run takes place. The Faktory port serves only shard 0.
    pub(crate) shard: u16,
    log_file: BufReader<File>,
    postgres: Option<Postgres>,
    dir: TempDir,
    /// The small disk of the data directory, if it has one.
    disk: Option<Disk>,
}

impl Nodes {
    pub(crate) fn single() -> Result<Nodes> {
        let mut nodes = Nodes::new(None)?;
        nodes.add(&[])?;
        Ok(nodes)
    }

    /// Starts one node whose data directory is on a small disk.
    pub(crate) fn on_disk(disk: Disk) -> Result<Nodes> {
        let mut nodes = Nodes { disk: Some(disk), ..Nodes::new(None)? };
        nodes.add(&[])?;
        Ok(nodes)
    }

    /// Fills the small disk, as another program would.
    pub(crate) fn fill_disk(&self) -> Result<()> {
        self.disk.as_ref().context("the node has no small disk")?.fill()
    }

    /// Makes PostgreSQL refuse all commits for a while, as if its disk were full.
    pub(crate) fn fill_database(&self, time: Duration) -> Result<()> {
        let postgres = self.postgres.as_ref().context("the nodes have no database")?;
        let until = postgres.sql(&format!("SELECT now() + interval '{} ms'", time.as_millis()))?;
        postgres.sql(&format!(
            "CREATE FUNCTION windlass.full() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
               IF now() < '{until}' THEN RAISE EXCEPTION 'no room' USING ERRCODE = '53100'; END IF; \
               RETURN NEW; END $$; \
             CREATE TRIGGER full_disk BEFORE INSERT ON windlass.journal FOR EACH ROW EXECUTE FUNCTION windlass.full()"
        ))?;
        Ok(())
    }

    /// Starts two nodes that share a database. Returns `None` if PostgreSQL is not installed.
    pub(crate) fn pair() -> Result<Option<Nodes>> {
        let Some(postgres) = Postgres::start()? else { return Ok(None) };
        let url = postgres.url();
        let mut nodes = Nodes::new(Some(postgres))?;
        nodes.add(&["--store", &url, "--name", "0"])?;
        let seed = nodes.servers[0].gossip.context("no gossip address")?.to_string();
        nodes.add(&["--store", &url, "--name", "1", "--seed", &seed])?;
        Ok(Some(nodes))
    }

    fn new(postgres: Option<Postgres>) -> Result<Nodes> {
        let dir = tempfile::tempdir()?;
        File::create(dir.path().join("log"))?;
        let log_file = BufReader::new(File::open(dir.path().join("log"))?);
        Ok(Nodes {
            servers: Vec::new(),
            log: Vec::new(),
            peak_bytes: 0,
            shard: 0,
            log_file,
            postgres,
            dir,
            disk: None,
        })
    }

    fn add(&mut self, flags: &[&str]) -> Result<()> {
        let log = self.dir.path().join("log").to_string_lossy().into_owned();
        let setting = Setting {
            wrapper: ["sh", "-c", r#"exec "$@" 2>>"$0""#, &log].map(str::to_owned).to_vec(),
            env: vec![("WINDLASS_ADMIN_TOKEN".to_owned(), ROOT_TOKEN.to_owned())],
            ..Setting::default()
        };
        let port = ReservedPort::loopback()?;
        let (amqp, memory) = (port.address.to_string(), format!("{MEMORY_MIB}MiB"));
        let common =
            ["--amqp", &amqp, "--memory", &memory, "--lease", "3s", "--grace", "1s", "--rebalance", "off"];
        let data = self.disk.as_ref().map_or(self.dir.path(), Disk::path).join("data");
        let mut server = Server::start_in(setting, &data, &[&common[..], flags].concat())?;
        server.keep_reserved(port);
        self.servers.push(server);
        Ok(())
    }

    /// Waits for an owner with an epoch above `after`, and returns its index and epoch. Returns `None` for a
    /// single node.
    pub(crate) fn owner(&self, after: u64) -> Result<Option<(usize, u64)>> {
        let Some(postgres) = &self.postgres else { return Ok(None) };
        let started = Instant::now();
        loop {
            let row = postgres.sql(&format!(
                "SELECT coalesce(owner, ''), epoch FROM windlass.shard WHERE id = {}",
                self.shard
            ))?;
            if let Some((owner, epoch)) = row.split_once('|')
                && let (Ok(owner), Ok(epoch)) = (owner.parse(), epoch.parse())
                && epoch > after
            {
                return Ok(Some((owner, epoch)));
            }
            ensure!(started.elapsed() < TIMEOUT, "no node has taken over");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Stops or kills the owner, waits for the other node to take over if there is one, and restarts the
    /// process.
    pub(crate) fn restart(&mut self, kill: bool) -> Result<()> {
        self.check()?;
        let (index, epoch) = self.owner(0)?.unwrap_or_default();
        let process = self.servers[index].process();
        if kill {
            process.kill()?;
        } else {
            process.signal(Signal::TERM)?;
            let status = process.wait(TIMEOUT)?;
            ensure!(status.success(), "the server stopped with {status}");
        }
        self.owner(epoch)?;
        self.servers[index].restart().context("the server did not restart")
    }

    /// Checks that every server process is running, has logged no error, and has stayed within the documented
    /// memory limit.
    pub(crate) fn check(&mut self) -> Result<()> {
        let known = self.log.len();
        self.read_log()?;
        let is_error = |line: &&String| line.contains(r#""level":"ERROR""#) || line.contains("panicked");
        if let Some(line) = self.log[known..].iter().find(is_error) {
            bail!("the server logged an error: {line}");
        }
        for server in &mut self.servers {
            ensure!(server.process().is_running()?, "the server exited unexpectedly");
            self.peak_bytes = self.peak_bytes.max(server.process().peak_bytes()?);
        }
        let (peak, allowed) = (self.peak_bytes >> 20, RESIDENT_BYTES_MAX >> 20);
        ensure!(peak <= allowed, "the server used {peak} MiB, and the sizing rule allows {allowed} MiB");
        Ok(())
    }

    pub(crate) fn read_log(&mut self) -> Result<()> {
        loop {
            let (start, mut line) = (self.log_file.stream_position()?, Vec::new());
            self.log_file.read_until(b'\n', &mut line)?;
            if line.pop() != Some(b'\n') {
                // Rewind to the start of the last line, because the server has not finished writing that
                // line.
                self.log_file.seek(std::io::SeekFrom::Start(start))?;
                return Ok(());
            }
            self.log.push(String::from_utf8_lossy(&line[..line.len().min(LINE_BYTES_MAX)]).into_owned());
        }
    }
}
