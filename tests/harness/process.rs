//! The built `windlass` binary as child processes: started on free loopback ports, killed, stopped, started again.

use std::io::{BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use socket2::{Domain, Socket, Type};

/// Ports for gossip, below those that the system chooses for port 0.
const UDP_PORTS: Range<u16> = 10_000..32_768;

/// The `windlass` binary of this build: `WINDLASS_BINARY`, or the one that cargo has built with these tests.
///
/// # Panics
/// When it is not there, since no test of processes makes sense then.
#[must_use]
pub fn binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| {
        if let Some(given) = std::env::var_os("WINDLASS_BINARY") {
            return given.into();
        }
        let own = std::env::current_exe().expect("a test knows its own path");
        let mut dir = own.parent().expect("a program stands in a directory");
        // Programs stand in target/<profile>, tests a level deeper.
        if dir.ends_with("deps") {
            dir = dir.parent().expect("target/<profile>/deps has a parent");
        }
        let built = dir.join("windlass-under-test");
        assert!(
            built.exists(),
            "build it first: cargo build -p windlass-tests, or name one in WINDLASS_BINARY"
        );
        built
    })
}

/// Around what a process is started: limits, a preloaded library, an address of its own.
#[derive(Debug, Clone, Default)]
pub struct Setting {
    /// The program, such as one of another version; that of this build unless it is set.
    pub program: Option<PathBuf>,
    /// A command that becomes the binary in its turn, such as `prlimit --nofile=64`; the process id stays.
    pub wrapper: Vec<String>,
    /// Environment variables.
    pub env: Vec<(String, String)>,
    /// Where a server listens; loopback unless it is set.
    pub host: Option<IpAddr>,
}

/// A child process that is killed when it goes out of scope.
#[derive(Debug)]
pub struct Process {
    child: Child,
}

impl Process {
    /// Starts the binary with these arguments; its log goes to stderr.
    ///
    /// # Errors
    /// What the system says.
    pub fn start(args: &[&str]) -> Result<(Process, BufReader<ChildStdout>)> {
        Process::start_in(&Setting::default(), args)
    }

    /// Starts the binary in a setting.
    ///
    /// # Errors
    /// What the system says.
    pub fn start_in(setting: &Setting, args: &[&str]) -> Result<(Process, BufReader<ChildStdout>)> {
        let binary = setting.program.as_deref().unwrap_or_else(|| binary());
        let mut command = match setting.wrapper.split_first() {
            Some((program, rest)) => {
                let mut command = Command::new(program);
                command.args(rest).arg(binary);
                command
            }
            None => Command::new(binary),
        };
        let mut child = command
            .args(args)
            .envs(setting.env.iter().map(|(name, value)| (name, value)))
            .env("WINDLASS_LOG", std::env::var("WINDLASS_LOG").unwrap_or_else(|_| "warn".to_owned()))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .with_context(|| format!("cannot start {}", binary.display()))?;
        let stdout = child.stdout.take().context("stdout is piped")?;
        Ok((Process { child }, BufReader::new(stdout)))
    }

    /// Starts any command.
    ///
    /// # Errors
    /// What the system says.
    pub fn spawn(command: &mut Command) -> Result<Process> {
        let child =
            command.spawn().with_context(|| format!("cannot start {}", command.get_program().display()))?;
        Ok(Process { child })
    }

    /// Takes a child on, to be killed when this goes out of scope.
    #[must_use]
    pub fn adopt(child: Child) -> Process {
        Process { child }
    }

    /// Its process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal.
    ///
    /// # Errors
    /// When the process is gone.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = Pid::from_raw(i32::try_from(self.pid())?).context("a child has a pid")?;
        kill_process(pid, signal).context("the process is gone")
    }

    /// `kill -9`, and waits for the end.
    ///
    /// # Errors
    /// What the system says.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Waits for the end; an error after `limit`.
    ///
    /// # Errors
    /// When it takes longer.
    pub fn wait(&mut self, limit: Duration) -> Result<std::process::ExitStatus> {
        let end = Instant::now() + limit;
        loop {
            if let Some(status) = self.child.try_wait()? {
                return Ok(status);
            }
            ensure!(Instant::now() < end, "process {} did not end within {limit:?}", self.pid());
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Whether it still runs.
    ///
    /// # Errors
    /// What the system says.
    pub fn is_running(&mut self) -> Result<bool> {
        Ok(self.child.try_wait()?.is_none())
    }

    /// Resident memory in bytes.
    ///
    /// # Errors
    /// When the process is gone.
    pub fn resident_bytes(&self) -> Result<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid()))?;
        let line = status.lines().find(|l| l.starts_with("VmRSS:")).context("no VmRSS")?;
        let kib: u64 = line.split_whitespace().nth(1).context("no number")?.parse()?;
        Ok(kib * 1024)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already; either way nothing is left running.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A port for a server that is started again. While this lives, the system gives the port to no other listener or connection, but a
/// server that names it can listen there.
#[derive(Debug)]
pub struct ReservedPort {
    /// Its address.
    pub address: SocketAddr,
    _socket: Socket,
}

impl ReservedPort {
    /// Reserves a free port on loopback.
    ///
    /// # Errors
    /// What the system says.
    pub fn loopback() -> Result<ReservedPort> {
        ReservedPort::new(Ipv4Addr::LOCALHOST.into())
    }

    /// Its number.
    #[must_use]
    pub fn number(&self) -> u16 {
        self.address.port()
    }

    /// Reserves a free port.
    ///
    /// # Errors
    /// What the system says, such as for an address of another network namespace.
    fn new(host: IpAddr) -> Result<ReservedPort> {
        let any = SocketAddr::new(host, 0);
        let socket = Socket::new(Domain::for_address(any), Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.bind(&any.into())?;
        let address = socket.local_addr()?.as_socket().context("no address of the internet")?;
        Ok(ReservedPort { address, _socket: socket })
    }

    /// Reserves a UDP port. One that is bound would keep the server out too, so this takes a number that the system never chooses,
    /// and holds the TCP port of that number as a lock against other tests.
    fn udp(host: IpAddr) -> Option<ReservedPort> {
        // Not the lowest free one: members of another test's cluster may still write to a port that has just been freed.
        let skipped = rand::random_range(0..UDP_PORTS.len());
        let ports = UDP_PORTS.cycle().skip(skipped).take(UDP_PORTS.len());
        ports.map(|port| SocketAddr::new(host, port)).find_map(|address| {
            let socket = Socket::new(Domain::for_address(address), Type::STREAM, None).ok()?;
            socket.bind(&address.into()).ok()?;
            UdpSocket::bind(address).ok()?;
            Some(ReservedPort { address, _socket: socket })
        })
    }
}

/// A server process with its addresses.
#[derive(Debug)]
pub struct Server {
    process: Process,
    /// HTTP door.
    pub http: SocketAddr,
    /// Native door.
    pub native: SocketAddr,
    /// Faktory door.
    pub faktory: SocketAddr,
    /// AMQP door, if the flags open it.
    pub amqp: Option<SocketAddr>,
    /// Gossip door.
    pub gossip: Option<SocketAddr>,
    /// In what it runs; what is changed here holds from the next start on.
    pub setting: Setting,
    data_dir: PathBuf,
    extra: Vec<String>,
    reserved: Vec<ReservedPort>,
}

impl Server {
    /// Starts a server on free ports over a data directory, and waits until it is ready.
    ///
    /// # Errors
    /// When it ends before it is ready; its log is on stderr.
    pub fn start(data_dir: &Path, extra: &[&str]) -> Result<Server> {
        Server::start_in(Setting::default(), data_dir, extra)
    }

    /// Starts a server in a setting.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub fn start_in(setting: Setting, data_dir: &Path, extra: &[&str]) -> Result<Server> {
        let any = SocketAddr::new(setting.host.unwrap_or(Ipv4Addr::LOCALHOST.into()), 0);
        let extra = extra.iter().map(|s| (*s).to_owned()).collect::<Vec<_>>();
        // In a network namespace of its own nobody competes for its ports.
        let mut reserved: Vec<_> = (0..3).filter_map(|_| ReservedPort::new(any.ip()).ok()).collect();
        let [http, native, faktory] = [0, 1, 2].map(|at| reserved.get(at).map_or(any, |port| port.address));
        let udp = reserved.first().and_then(|_| ReservedPort::udp(any.ip()));
        let gossip = Some(udp.as_ref().map_or(any, |port| port.address));
        reserved.extend(udp);
        let server = launch(setting, data_dir, &extra, Doors { http, native, faktory, gossip })?;
        Ok(Server { reserved, ..server })
    }

    /// Starts again on the same addresses, after [`Server::kill`] or [`Server::stop`].
    ///
    /// # Errors
    /// As [`Server::start`].
    pub fn restart(&mut self) -> Result<()> {
        let setting = self.setting.clone();
        let server = launch(
            setting,
            &self.data_dir.clone(),
            &self.extra.clone(),
            Doors { http: self.http, native: self.native, faktory: self.faktory, gossip: self.gossip },
        )?;
        *self = Server { reserved: std::mem::take(&mut self.reserved), ..server };
        Ok(())
    }

    /// `kill -9`.
    ///
    /// # Errors
    /// What the system says.
    pub fn kill(&mut self) -> Result<()> {
        self.process.kill()
    }

    /// SIGTERM, and waits for an orderly end.
    ///
    /// # Errors
    /// When it takes longer than 20 s or ends with an error.
    pub fn stop(&mut self) -> Result<()> {
        self.process.signal(Signal::TERM)?;
        let status = self.process.wait(Duration::from_secs(20))?;
        ensure!(status.success(), "the server ended with {status}");
        Ok(())
    }

    /// Keeps a port that its flags name reserved for as long as this lives.
    pub fn keep_reserved(&mut self, port: ReservedPort) {
        self.reserved.push(port);
    }

    /// The process.
    #[must_use]
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    /// The native address as clients take it.
    #[must_use]
    pub fn address(&self) -> String {
        self.native.to_string()
    }
}

/// Where a server is to listen.
struct Doors {
    http: SocketAddr,
    native: SocketAddr,
    faktory: SocketAddr,
    gossip: Option<SocketAddr>,
}

fn launch(setting: Setting, data_dir: &Path, extra: &[String], doors: Doors) -> Result<Server> {
    let (http, native) = (doors.http.to_string(), doors.native.to_string());
    let faktory = doors.faktory.to_string();
    let gossip = doors.gossip.map_or_else(|| "off".to_owned(), |at| at.to_string());
    let dir = data_dir.to_string_lossy();
    let mut args = vec![
        "--json",
        "server",
        "--data-dir",
        &dir,
        "--http",
        &http,
        "--native",
        &native,
        "--gossip",
        &gossip,
        "--faktory",
        &faktory,
    ];
    args.extend(extra.iter().map(String::as_str));
    let (mut process, mut stdout) = Process::start_in(&setting, &args)?;
    let mut line = String::new();
    stdout.read_line(&mut line)?;
    if line.is_empty() {
        bail!("the server ended before it was ready: {}", process.wait(Duration::from_secs(5))?);
    }
    let ready: serde_json::Value =
        serde_json::from_str(&line).with_context(|| format!("not the ready line: {line}"))?;
    let address = |name: &str| ready[name].as_str().and_then(|text| text.parse().ok());
    Ok(Server {
        process,
        http: address("http").context("no HTTP address")?,
        native: address("native").context("no native address")?,
        faktory: address("faktory").context("no Faktory address")?,
        amqp: address("amqp"),
        gossip: address("gossip"),
        setting,
        data_dir: data_dir.to_owned(),
        extra: extra.to_vec(),
        reserved: Vec::new(),
    })
}

/// How often a test repeats its faults: `WINDLASS_CHAOS` times, or `default`.
#[must_use]
pub fn cycles(default: u32) -> u32 {
    std::env::var("WINDLASS_CHAOS").ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}
