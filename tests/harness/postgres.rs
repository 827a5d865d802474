//! Runs a private PostgreSQL server in a temporary directory. Tests can kill and restart it, add a standby,
//! promote the standby, and upgrade to another version.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::process::ReservedPort;

/// The directory in which Debian installs the server's programs, with one subdirectory per version.
const PROGRAMS: &str = "/usr/lib/postgresql";
/// The account for the server if the tests run as root, because PostgreSQL refuses to run as root.
const ACCOUNT: &str = "postgres";
/// How long a server may take to start or stop.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A PostgreSQL server that is killed and deleted on drop.
pub struct Postgres {
    programs: PathBuf,
    dir: TempDir,
    port: ReservedPort,
    server: Option<Child>,
}

/// Returns the `bin` directory of the newest installed PostgreSQL.
pub fn programs() -> Option<PathBuf> {
    let versions = std::fs::read_dir(PROGRAMS).ok()?.filter_map(|entry| Some(entry.ok()?.path()));
    let number = |path: &PathBuf| path.file_name()?.to_str()?.parse::<u32>().ok();
    let newest = versions.filter(|path| path.join("bin/postgres").is_file()).max_by_key(number)?;
    Some(newest.join("bin"))
}

impl Postgres {
    /// Creates and starts a server with one database, `windlass`. If PostgreSQL is not installed, calls
    /// [`skip`](crate::skip) and returns `None`.
    ///
    /// # Errors
    /// Fails if the server cannot be created or started.
    pub fn start() -> Result<Option<Postgres>> {
        let Some(programs) = programs() else {
            crate::skip(format_args!("there is no PostgreSQL in {PROGRAMS} (apt install postgresql)"));
            return Ok(None);
        };
        Postgres::start_with(programs).map(Some)
    }

    /// Like [`Postgres::start`], with the version whose `bin` directory is `programs`.
    ///
    /// # Errors
    /// Fails if the server cannot be created or started.
    pub fn start_with(programs: PathBuf) -> Result<Postgres> {
        let dir = TempDir::new()?;
        let mut server = Postgres { programs, dir, port: ReservedPort::loopback()?, server: None };
        server.chown_to_account()?;
        server.fill()?;
        server.go()?;
        Ok(server)
    }

    /// Creates and starts a streaming standby of this server. To make it synchronous, pass `name` to
    /// [`Postgres::demand_standby`].
    ///
    /// # Errors
    /// Fails if the standby cannot be created or started.
    pub fn follower(&self, name: &str) -> Result<Postgres> {
        let dir = TempDir::new()?;
        let mut server =
            Postgres { programs: self.programs.clone(), dir, port: ReservedPort::loopback()?, server: None };
        server.chown_to_account()?;
        server.follow(self, name)?;
        Ok(server)
    }

    /// Replaces this server with a streaming standby of `primary`, on the same port.
    ///
    /// # Errors
    /// Fails if the standby cannot be created or started.
    pub fn follow(&mut self, primary: &Postgres, name: &str) -> Result<()> {
        if self.server.is_some() {
            self.kill()?;
        }
        let data = self.data();
        if data.exists() {
            std::fs::remove_dir_all(&data)?;
        }
        self.programs.clone_from(&primary.programs);
        let data = data.to_str().context("the temporary path is not UTF-8")?;
        let from =
            format!("host=127.0.0.1 port={} user=windlass application_name={name}", primary.port.number());
        self.run(
            "pg_basebackup",
            &["-D", data, "-d", &from, "-R", "-X", "stream", "--no-sync", "-c", "fast"],
        )?;
        self.go()
    }

    /// Stops the server, moves its data with `pg_upgrade` to the version in `programs`, and starts that.
    ///
    /// # Errors
    /// Fails with the output of the step that has failed.
    pub fn upgrade(&mut self, programs: PathBuf) -> Result<()> {
        let checksums =
            if self.sql("SHOW data_checksums")? == "on" { "--data-checksums" } else { "--no-data-checksums" };
        let mut server = self.server.take().context("the server is not running")?;
        kill_process(Pid::from_child(&server), Signal::INT)?;
        server.wait()?;
        std::fs::rename(self.data(), self.dir.path().join("old"))?;
        let old = std::mem::replace(&mut self.programs, programs);
        self.initdb(&[checksums])?;
        let mut upgrade = self.as_account("pg_upgrade");
        upgrade.args(["-U", "windlass", "-d", "old", "-D", "data", "--no-sync", "-b"]).arg(old);
        crate::clients::run(upgrade.current_dir(self.dir.path()))?;
        self.go()
    }

    /// Makes every later commit wait for the standby `name`.
    ///
    /// # Errors
    /// Fails if the server refuses the statement.
    pub fn demand_standby(&self, name: &str) -> Result<()> {
        self.set("synchronous_standby_names", name)?;
        let deadline = Instant::now() + TIMEOUT;
        while self.sql("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'")? != "1" {
            if Instant::now() > deadline {
                bail!("the standby {name} did not become synchronous");
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }

    /// Changes a setting while the server runs, and waits until new sessions have it.
    ///
    /// # Errors
    /// Fails if the server refuses the statement.
    pub fn set(&self, name: &str, value: &str) -> Result<()> {
        self.sql(&format!("ALTER SYSTEM SET {name} = '{value}'"))?;
        self.sql("SELECT pg_reload_conf()")?;
        let deadline = Instant::now() + TIMEOUT;
        while self.sql(&format!("SHOW {name}"))? != value {
            anyhow::ensure!(Instant::now() < deadline, "{name} did not change to {value}");
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Promotes this standby to primary.
    ///
    /// # Errors
    /// Fails if the server refuses the promotion.
    pub fn promote(&self) -> Result<()> {
        // Clear `synchronous_standby_names`. The base backup may have copied it from the primary, and commits
        // would then wait for a standby that does not exist.
        self.sql("ALTER SYSTEM SET synchronous_standby_names = ''")?;
        self.sql("SELECT pg_promote(true, 60)").map(drop)
    }

    /// Returns the URL of the database.
    pub fn url(&self) -> String {
        format!("postgres://windlass@127.0.0.1:{}/windlass?sslmode=disable", self.port.number())
    }

    /// Returns the server's address as `host:port`.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port.number())
    }

    /// Creates another empty database and returns its URL.
    ///
    /// # Errors
    /// Fails if the server refuses the statement.
    pub fn database(&self, name: &str) -> Result<String> {
        self.sql(&format!("CREATE DATABASE {name}"))?;
        Ok(format!("postgres://windlass@127.0.0.1:{}/{name}?sslmode=disable", self.port.number()))
    }

    /// Runs SQL in the `windlass` database. Returns one line per row, with `|` between the columns.
    ///
    /// # Errors
    /// Fails with the error message of `psql`.
    pub fn sql(&self, sql: &str) -> Result<String> {
        self.sql_in("windlass", sql)
    }

    /// Like [`Postgres::sql`], for another database.
    ///
    /// # Errors
    /// Fails with the error message of `psql`.
    pub fn sql_in(&self, database: &str, sql: &str) -> Result<String> {
        self.psql(database, &["-c", sql])
    }

    /// Runs an SQL file, such as a dump.
    ///
    /// # Errors
    /// Fails with the error message of `psql`.
    pub fn sql_file(&self, database: &str, file: &Path) -> Result<()> {
        self.psql(database, &["-f", file.to_str().context("the path is not UTF-8")?]).map(drop)
    }

    fn psql(&self, database: &str, what: &[&str]) -> Result<String> {
        psql(&self.programs, self.port.number(), database, what)
    }

    /// Kills all of the server's processes at once, to simulate a crash.
    ///
    /// # Errors
    /// Fails if the server is not running.
    pub fn kill(&mut self) -> Result<()> {
        let mut server = self.server.take().context("the server is not running")?;
        kill_server(Pid::from_child(&server))?;
        server.wait()?;
        Ok(())
    }

    /// Starts the server, always on the same port.
    ///
    /// # Errors
    /// Fails if the server does not start in time.
    pub fn go(&mut self) -> Result<()> {
        // A killed server leaves its pid file behind.
        let _ = std::fs::remove_file(self.data().join("postmaster.pid"));
        let data = self.data();
        let log = std::fs::OpenOptions::new().create(true).append(true).open(self.dir.path().join("log"))?;
        let port = self.port.number().to_string();
        let mut command = self.as_account("postgres");
        command.args(["-D", data.to_str().context("the path is not UTF-8")?, "-p", &port, "-h", "127.0.0.1"]);
        command.args([
            "-c",
            "unix_socket_directories=",
            "-c",
            "max_connections=100",
            "-c",
            "max_wal_senders=4",
        ]);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).current_dir("/");
        self.server = Some(command.spawn()?);
        let deadline = Instant::now() + TIMEOUT;
        let ready = self.programs.join("pg_isready");
        while !Command::new(&ready).args(["-q", "-h", "127.0.0.1", "-p", &port]).status()?.success() {
            if Instant::now() > deadline {
                let log = std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
                bail!("PostgreSQL did not start: {log}");
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    /// Enables TLS with this certificate and key, both in PEM format. They replace any earlier ones.
    ///
    /// # Errors
    /// Fails if the server refuses the statement.
    pub fn offer_tls(&self, certificate: &str, key: &str) -> Result<()> {
        use std::os::unix::fs::PermissionsExt;
        for (name, text) in [("server.crt", certificate), ("server.key", key)] {
            let path = self.data().join(name);
            std::fs::write(&path, text)?;
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))?;
            if rustix::process::getuid().is_root() {
                anyhow::ensure!(Command::new("chown").arg(ACCOUNT).arg(&path).status()?.success());
            }
        }
        self.set("ssl", "off")?;
        self.set("ssl", "on")
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Fills the data directory, including the `windlass` database. `initdb` takes a second of CPU time, so
    /// it runs once, and the result is cached next to the test binary.
    fn fill(&self) -> Result<()> {
        static MAKING: Mutex<()> = Mutex::new(());
        let version = self
            .programs
            .parent()
            .and_then(Path::file_name)
            .context("the path of the programs has no version")?;
        let kept = std::env::current_exe()?.with_file_name(format!("postgres-{}", version.to_string_lossy()));
        let making = MAKING.lock().unwrap_or_else(PoisonError::into_inner);
        if !kept.exists() {
            self.make()?;
            let new = TempDir::new_in(kept.parent().context("the test binary has no parent directory")?)?;
            copy(&self.data(), &new.path().join("data"))?;
            // Another test process may have created the cache meanwhile. Keep its copy in that case.
            if let Err(error) = std::fs::rename(new.path().join("data"), &kept) {
                anyhow::ensure!(kept.exists(), "{}: {error}", kept.display());
            }
            return Ok(());
        }
        drop(making);
        copy(&kept, &self.data())
    }

    fn initdb(&self, flags: &[&str]) -> Result<()> {
        let data = self.data();
        let data = data.to_str().context("the temporary path is not UTF-8")?;
        let plain = ["--no-sync", "-E", "UTF8", "--locale=C"];
        self.run("initdb", &[&["-D", data, "-U", "windlass", "-A", "trust"], &plain[..], flags].concat())
    }

    /// Creates the data directory with `initdb`.
    fn make(&self) -> Result<()> {
        self.initdb(&[])?;
        let mut alone = self.as_account("postgres");
        alone.args(["--single", "-F", "-D"]).arg(self.data()).arg("postgres").current_dir("/");
        let mut alone = alone.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        alone.stdin.take().context("stdin is piped")?.write_all(b"CREATE DATABASE windlass\n")?;
        anyhow::ensure!(alone.wait()?.success(), "cannot create the database");
        Ok(())
    }

    /// Makes the server's account the owner of the directory.
    fn chown_to_account(&self) -> Result<()> {
        chown_to_account(self.dir.path())
    }

    fn as_account(&self, program: &str) -> Command {
        as_account(&self.programs.join(program))
    }

    fn run(&self, program: &str, args: &[&str]) -> Result<()> {
        let out = self.as_account(program).args(args).current_dir("/").output()?;
        anyhow::ensure!(out.status.success(), "{program}: {}", String::from_utf8_lossy(&out.stderr).trim());
        Ok(())
    }
}

/// A PgBouncer connection pooler in front of a PostgreSQL server. Each transaction may get a different
/// session.
pub struct Pooler {
    _dir: TempDir,
    process: Child,
    port: u16,
}

impl Postgres {
    /// Starts PgBouncer in transaction mode with a pool of two sessions. If PgBouncer is not installed,
    /// calls [`skip`](crate::skip) and returns `None`.
    ///
    /// # Errors
    /// Fails if PgBouncer cannot be started.
    pub fn pooler(&self) -> Result<Option<Pooler>> {
        let program = Path::new("/usr/sbin/pgbouncer");
        if !program.exists() {
            crate::skip("there is no PgBouncer (apt install pgbouncer)");
            return Ok(None);
        }
        let (dir, reserved) = (TempDir::new()?, ReservedPort::loopback()?);
        let port = reserved.number();
        let ini = dir.path().join("pgbouncer.ini");
        let text = format!(
            "[databases]\n* = host=127.0.0.1 port={} user=windlass\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\n\
             unix_socket_dir =\nauth_type = any\npool_mode = transaction\ndefault_pool_size = 2\nmax_client_conn = 200\n",
            self.port.number()
        );
        std::fs::write(&ini, text)?;
        let mut command = Command::new(program);
        if rustix::process::getuid().is_root() {
            anyhow::ensure!(Command::new("chown").arg("-R").arg(ACCOUNT).arg(dir.path()).status()?.success());
            command = Command::new("setpriv");
            command.args(["--reuid", ACCOUNT, "--regid", ACCOUNT, "--clear-groups"]).arg(program);
        }
        let log = std::fs::File::create(dir.path().join("log"))?;
        command
            .arg("-q")
            .arg(&ini)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .current_dir("/");
        let process = command.spawn()?;
        let deadline = Instant::now() + TIMEOUT;
        while std::net::TcpStream::connect(("127.0.0.1", port)).is_err() {
            if Instant::now() > deadline {
                bail!("PgBouncer did not start: {}", std::fs::read_to_string(dir.path().join("log"))?);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(Some(Pooler { _dir: dir, process, port }))
    }
}

impl Pooler {
    /// Returns the URL that reaches `database` through the pooler.
    pub fn url(&self, database: &str) -> String {
        format!("postgres://windlass@127.0.0.1:{}/{database}?sslmode=disable", self.port)
    }
}

impl Drop for Pooler {
    fn drop(&mut self) {
        // Ignore the error, because the process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        if self.server.is_some() {
            // The data is about to be deleted, so no clean shutdown is needed.
            let _ = self.kill();
        }
    }
}

/// Makes the server's account the owner of a directory, if the tests run as root.
pub(crate) fn chown_to_account(dir: &Path) -> Result<()> {
    if rustix::process::getuid().is_root() {
        let done = Command::new("chown").arg(ACCOUNT).arg(dir).status()?;
        anyhow::ensure!(done.success(), "there is no account {ACCOUNT}");
    }
    Ok(())
}

/// Returns a command that runs under the server's account, if the tests run as root.
pub(crate) fn as_account(program: &Path) -> Command {
    if !rustix::process::getuid().is_root() {
        return Command::new(program);
    }
    let mut command = Command::new("setpriv");
    command.args(["--reuid", ACCOUNT, "--regid", ACCOUNT, "--clear-groups"]).arg(program);
    command
}

/// Kills a PostgreSQL server's main process and all its children.
pub(crate) fn kill_server(parent: Pid) -> Result<()> {
    // Kill the parent first. Otherwise it would notice that its children died and restart them.
    let children = children(parent);
    kill_process(parent, Signal::KILL)?;
    for child in children {
        // The child may have exited already.
        let _ = kill_process(child, Signal::KILL);
    }
    Ok(())
}

/// Runs `psql` against a server on loopback. Returns one line per row, with `|` between the columns.
pub(crate) fn psql(programs: &Path, port: u16, database: &str, what: &[&str]) -> Result<String> {
    let out = Command::new(programs.join("psql"))
        .args(["-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-h", "127.0.0.1", "-U", "windlass"])
        .args(["-p", &port.to_string(), "-d", database])
        .args(what)
        .output()?;
    if !out.status.success() {
        bail!("psql: {}", String::from_utf8_lossy(&out.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&out.stdout).trim().to_owned())
}

/// Copies a directory and preserves file ownership.
fn copy(from: &Path, to: &Path) -> Result<()> {
    let done = Command::new("cp").arg("-a").arg(from).arg(to).status()?;
    anyhow::ensure!(done.success(), "{} cannot be copied", from.display());
    Ok(())
}

/// Returns the child processes of `parent`.
fn children(parent: Pid) -> Vec<Pid> {
    let path = format!("/proc/{0}/task/{0}/children", parent.as_raw_nonzero());
    let text = std::fs::read_to_string(Path::new(&path)).unwrap_or_default();
    text.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)).collect()
}
