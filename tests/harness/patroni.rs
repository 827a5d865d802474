//! Runs three PostgreSQL servers that Patroni replicates in strict synchronous mode, in a temporary
//! directory. The members elect their leader with Patroni's built-in Raft, which needs the Python module
//! `pysyncobj` but no etcd.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::process::Pid;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::http;
use crate::postgres::{as_account, chown_to_account, kill_server, programs, psql};
use crate::process::{Process, ReservedPort};

const MEMBERS: usize = 3;
/// How long the members may take to start, or to replace a primary.
const TIMEOUT: Duration = Duration::from_secs(180);

struct Member {
    postgres: ReservedPort,
    api: ReservedPort,
    raft: ReservedPort,
    patroni: Option<Process>,
}

/// A Patroni cluster that is killed and deleted on drop.
pub struct Patroni {
    program: PathBuf,
    programs: PathBuf,
    members: Vec<Member>,
    dir: TempDir,
}

impl Patroni {
    /// Starts the members, and waits until the primary has a synchronous standby and a further replica. If
    /// Patroni or PostgreSQL is not installed, calls [`skip`](crate::skip) and returns `None`.
    ///
    /// # Errors
    /// Fails if the cluster does not come up. The error contains the members' logs.
    pub fn start() -> Result<Option<Patroni>> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let program = std::env::split_paths(&path).map(|dir| dir.join("patroni")).find(|file| file.is_file());
        let Some((program, programs)) = program.zip(programs()) else {
            crate::skip("there is no Patroni (apt install patroni python3-pysyncobj postgresql)");
            return Ok(None);
        };
        let port = ReservedPort::loopback;
        let member = |_| Ok(Member { postgres: port()?, api: port()?, raft: port()?, patroni: None });
        let members = (0..MEMBERS).map(member).collect::<Result<_>>()?;
        let mut cluster = Patroni { program, programs, members, dir: TempDir::new()? };
        chown_to_account(cluster.dir.path())?;
        (0..MEMBERS).try_for_each(|index| cluster.start_member(index))?;
        cluster.wait_for_primary(MEMBERS - 1)?;
        Ok(Some(cluster))
    }

    /// Returns a URL that lists all members, from which a node picks the primary.
    pub fn url(&self) -> String {
        let hosts: Vec<String> =
            self.members.iter().map(|member| member.postgres.address.to_string()).collect();
        format!("postgres://windlass@{}/postgres?sslmode=disable", hosts.join(","))
    }

    /// Runs SQL on one member.
    ///
    /// # Errors
    /// Fails with the error message of `psql`.
    pub fn sql(&self, index: usize, sql: &str) -> Result<String> {
        psql(&self.programs, self.members[index].postgres.number(), "postgres", &["-c", sql])
    }

    /// Waits until a primary streams to `replicas` members, and Patroni has recorded one of them as the
    /// synchronous standby. Only then can it replace the primary. Returns the primary's index.
    ///
    /// # Errors
    /// Fails after three minutes. The error contains the members' logs.
    pub fn wait_for_primary(&self, replicas: usize) -> Result<usize> {
        const STREAMING: &str = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'";
        let deadline = Instant::now() + TIMEOUT;
        let find = |role: &str| {
            let has_role =
                |member: &Member| http::get(member.api.address, role).is_ok_and(|(status, _)| status == 200);
            self.members.iter().position(|member| member.patroni.is_some() && has_role(member))
        };
        while Instant::now() < deadline {
            if let Some(primary) = find("/primary")
                && find("/synchronous").is_some()
                && self.sql(primary, STREAMING).is_ok_and(|count| count == replicas.to_string())
            {
                return Ok(primary);
            }
            std::thread::sleep(Duration::from_millis(250));
        }
        let log = |index| std::fs::read_to_string(self.file(index, "log")).unwrap_or_default();
        bail!(
            "there is no primary with {replicas} replicas:\n{}",
            (0..MEMBERS).map(log).collect::<Vec<_>>().join("\n\n")
        )
    }

    /// Kills a member's Patroni and PostgreSQL at once, like the loss of its machine.
    ///
    /// # Errors
    /// Fails if the member is not running.
    pub fn kill(&mut self, index: usize) -> Result<()> {
        self.members[index].patroni.take().context("the member is not running")?.kill()?;
        // PostgreSQL is not a child of Patroni, so only this file has its process id.
        let pid_file = self.file(index, "data").join("postmaster.pid");
        let pid =
            std::fs::read_to_string(&pid_file)?.lines().next().context("the pid file is empty")?.parse()?;
        kill_server(Pid::from_raw(pid).context("the pid file has no process id")?)?;
        Ok(std::fs::remove_file(pid_file)?)
    }

    /// Starts a member that is not running. A former primary rejoins as a replica.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    pub fn start_member(&mut self, index: usize) -> Result<()> {
        // JSON is valid YAML.
        let config = self.file(index, "yml");
        std::fs::write(&config, self.config(index).to_string())?;
        let log = std::fs::OpenOptions::new().create(true).append(true).open(self.file(index, "log"))?;
        let mut command = as_account(&self.program);
        command.arg(config).env("HOME", self.dir.path()).current_dir(self.dir.path());
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.members[index].patroni = Some(Process::adopt(command.spawn()?));
        Ok(())
    }

    fn file(&self, index: usize, extension: &str) -> PathBuf {
        self.dir.path().join(format!("member-{index}.{extension}"))
    }

    fn config(&self, index: usize) -> Value {
        let Member { postgres, api, raft, .. } = &self.members[index];
        let partners: Vec<_> = self
            .members
            .iter()
            .map(|member| member.raft.address)
            .filter(|other| *other != raft.address)
            .collect();
        json!({
            "scope": "windlass",
            "name": format!("member{index}"),
            "restapi": { "listen": api.address, "connect_address": api.address },
            "raft": { "self_addr": raft.address, "partner_addrs": partners, "data_dir": self.file(index, "raft") },
            "watchdog": { "mode": "off" },
            "bootstrap": {
                "dcs": {
                    "ttl": 20, "loop_wait": 1, "retry_timeout": 5,
                    "synchronous_mode": true, "synchronous_mode_strict": true,
                    "postgresql": { "use_pg_rewind": true },
                },
                "initdb": ["no-sync", { "encoding": "UTF8" }, { "locale": "C" }],
            },
            "postgresql": {
                "listen": postgres.address, "connect_address": postgres.address,
                "data_dir": self.file(index, "data"), "bin_dir": self.programs, "pgpass": self.file(index, "pgpass"),
                "authentication": { "superuser": { "username": "windlass" }, "replication": { "username": "replicator" } },
                "parameters": { "unix_socket_directories": "", "shared_buffers": "16MB" },
                "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
                "basebackup": ["no-sync", { "checkpoint": "fast" }],
            },
        })
    }
}

impl Drop for Patroni {
    fn drop(&mut self) {
        for index in 0..MEMBERS {
            // The member may be dead already, or may not have started PostgreSQL yet.
            let _ = self.kill(index);
        }
    }
}
