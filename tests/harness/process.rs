//! Runs the `windlass` binary as child processes on free loopback ports. Tests can kill, stop and restart
//! them.

use std::io::{BufRead, BufReader, Read};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::OnceLock;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use socket2::{Domain, Socket, Type};

/// The ports for gossip. They are below the ephemeral range, which the system uses for port 0.
const UDP_PORTS: Range<u16> = 10_000..32_768;

/// How long a dropped [`Process`] waits for the end of its output, which its children may keep open.
const OUTPUT_TIMEOUT: Duration = Duration::from_millis(200);

/// Returns the path of the `windlass` binary: `WINDLASS_BINARY` if it is set, or else the binary that cargo
/// built with these tests.
///
/// # Panics
/// Panics if the binary has not been built.
pub fn binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| {
        if let Some(given) = std::env::var_os("WINDLASS_BINARY") {
            return given.into();
        }
        let own = std::env::current_exe().expect("the path of the test binary is known");
        let mut dir = own.parent().expect("the test binary has a parent directory");
        // Binaries are in target/<profile>, and tests are in its subdirectory deps.
        if dir.ends_with("deps") {
            dir = dir.parent().expect("target/<profile>/deps has a parent");
        }
        let built = dir.join("windlass-under-test");
        assert!(
            built.exists(),
            "the binary is missing: run cargo build -p windlass-tests, or set WINDLASS_BINARY"
        );
        built
    })
}

/// The environment in which a process is started, such as resource limits, a preloaded library or a host
/// address.
#[derive(Debug, Clone, Default)]
pub struct Setting {
    /// The binary to run, for example of another version. `None` uses this build's binary.
    pub program: Option<PathBuf>,
    /// A wrapper command, such as `prlimit --nofile=64`. The wrapper must `exec` the binary, so that the
    /// process id stays the same.
    pub wrapper: Vec<String>,
    /// Environment variables.
    pub env: Vec<(String, String)>,
    /// The address that a server listens on. `None` means loopback.
    pub host: Option<IpAddr>,
}

/// A child process that is killed when it goes out of scope.
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// The threads that copy the process's output to that of the test.
    printers: Vec<JoinHandle<()>>,
}

/// Copies the output of a child to that of the current test. The test runner then shows it only if the test
/// fails, which it cannot do for an inherited stream.
fn print_lines(pipe: impl Read + Send + 'static) -> JoinHandle<()> {
    std::thread::spawn(|| {
        for line in BufReader::new(pipe).split(b'\n').map_while(Result::ok) {
            eprintln!("{}", String::from_utf8_lossy(&line));
        }
    })
}

impl Process {
    /// Starts the binary with these arguments. Its log becomes a part of the test's output.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    pub fn start(args: &[&str]) -> Result<(Process, BufReader<ChildStdout>)> {
        Process::start_in(&Setting::default(), args)
    }

    /// Starts the binary with a custom [`Setting`].
    ///
    /// # Errors
    /// Returns any error from the operating system.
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
            // A server would take the seed of a test for the address of another node.
            .env_remove("WINDLASS_SEED")
            .envs(setting.env.iter().map(|(name, value)| (name, value)))
            .env("WINDLASS_LOG", std::env::var("WINDLASS_LOG").unwrap_or_else(|_| "warn".to_owned()))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("cannot start {}", binary.display()))?;
        let stdout = child.stdout.take().context("stdout is piped")?;
        Ok((Process::adopt(child), BufReader::new(stdout)))
    }

    /// Starts any command. Both of its streams become a part of the test's output.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    pub fn spawn(command: &mut Command) -> Result<Process> {
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        Ok(Process::adopt(
            child.with_context(|| format!("cannot start {}", command.get_program().display()))?,
        ))
    }

    /// Wraps an existing child process, so that it is killed on drop. Any piped stream that the caller has
    /// not taken becomes a part of the test's output.
    pub fn adopt(mut child: Child) -> Process {
        let printers = [child.stdout.take().map(print_lines), child.stderr.take().map(print_lines)];
        Process { child, printers: printers.into_iter().flatten().collect() }
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal.
    ///
    /// # Errors
    /// Fails if the process no longer exists.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = Pid::from_raw(i32::try_from(self.pid())?).context("a child has a pid")?;
        kill_process(pid, signal).context("the process has exited")
    }

    /// Kills the process with SIGKILL and waits for it to exit.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Waits for the process to exit.
    ///
    /// # Errors
    /// Fails if the process is still running after `limit`.
    pub fn wait(&mut self, limit: Duration) -> Result<std::process::ExitStatus> {
        let end = Instant::now() + limit;
        loop {
            if let Some(status) = self.child.try_wait()? {
                return Ok(status);
            }
            ensure!(Instant::now() < end, "process {} did not exit within {limit:?}", self.pid());
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Returns whether the process is still running.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    pub fn is_running(&mut self) -> Result<bool> {
        Ok(self.child.try_wait()?.is_none())
    }

    /// Returns the resident memory in bytes.
    ///
    /// # Errors
    /// Fails if the process no longer exists.
    pub fn resident_bytes(&self) -> Result<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid()))?;
        let line = status.lines().find(|l| l.starts_with("VmRSS:")).context("no VmRSS")?;
        let kib: u64 = line.split_whitespace().nth(1).context("VmRSS has no value")?.parse()?;
        Ok(kib * 1024)
    }

    /// Returns the peak resident memory in bytes. Mapped files are left out, because the code of a debug
    /// build alone takes over 40 MiB.
    ///
    /// # Errors
    /// Fails if the process no longer exists.
    pub fn peak_bytes(&self) -> Result<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid()))?;
        let bytes = |name: &str| -> Result<u64> {
            let value = status.lines().find_map(|line| line.strip_prefix(name));
            let value = value.context("a field is missing from /proc/PID/status")?;
            Ok(value.trim_end_matches("kB").trim().parse::<u64>()? << 10)
        };
        Ok(bytes("VmHWM:")?.saturating_sub(bytes("RssFile:")?))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Ignore the error, because the process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        // The last lines often explain why the test has failed.
        let end = Instant::now() + OUTPUT_TIMEOUT;
        while !self.printers.iter().all(JoinHandle::is_finished) && Instant::now() < end {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

/// A port that stays reserved across server restarts. While this value exists, the system does not assign the
/// port to any other socket, but a server can still bind to it explicitly.
#[derive(Debug)]
pub struct ReservedPort {
    /// The reserved address.
    pub address: SocketAddr,
    _socket: Socket,
}

impl ReservedPort {
    /// Reserves a free port on loopback.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    pub fn loopback() -> Result<ReservedPort> {
        ReservedPort::new(Ipv4Addr::LOCALHOST.into())
    }

    /// Returns the port number.
    pub fn number(&self) -> u16 {
        self.address.port()
    }

    /// Reserves a free port.
    ///
    /// # Errors
    /// Fails if the port cannot be bound, for example because `host` is in another network namespace.
    fn new(host: IpAddr) -> Result<ReservedPort> {
        let any = SocketAddr::new(host, 0);
        let socket = Socket::new(Domain::for_address(any), Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.bind(&any.into())?;
        let address = socket.local_addr()?.as_socket().context("not an IP address")?;
        Ok(ReservedPort { address, _socket: socket })
    }

    /// Reserves a UDP port without binding it, because the server could not bind it otherwise. The port
    /// number is outside the ephemeral range, and the TCP port with the same number is bound as a lock
    /// against other tests.
    fn udp(host: IpAddr) -> Option<ReservedPort> {
        // Pick a random port, because nodes of another test may still send to a port that was just freed.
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
    /// The address of the HTTP port.
    pub http: SocketAddr,
    /// The address of the native port.
    pub native: SocketAddr,
    /// The address of the Faktory port.
    pub faktory: SocketAddr,
    /// The address of the AMQP port, if the flags enable it.
    pub amqp: Option<SocketAddr>,
    /// The address of the gossip port, if gossip is on.
    pub gossip: Option<SocketAddr>,
    /// The environment of the process. Changes take effect at the next restart.
    pub setting: Setting,
    data_dir: PathBuf,
    extra: Vec<String>,
    reserved: Vec<ReservedPort>,
}

impl Server {
    /// Starts a server with this data directory on free ports, and waits until it is ready.
    ///
    /// # Errors
    /// Fails if the server exits before it is ready. Its log is in the test's output.
    pub fn start(data_dir: &Path, extra: &[&str]) -> Result<Server> {
        Server::start_in(Setting::default(), data_dir, extra)
    }

    /// Starts a server with a custom [`Setting`].
    ///
    /// # Errors
    /// Fails like [`Server::start`].
    pub fn start_in(setting: Setting, data_dir: &Path, extra: &[&str]) -> Result<Server> {
        let any = SocketAddr::new(setting.host.unwrap_or(Ipv4Addr::LOCALHOST.into()), 0);
        let extra = extra.iter().map(|s| (*s).to_owned()).collect::<Vec<_>>();
        // Reserving a port fails if the host address is in another network namespace. The failure is
        // harmless, because no other test uses ports in that namespace.
        let mut reserved: Vec<_> = (0..3).filter_map(|_| ReservedPort::new(any.ip()).ok()).collect();
        let [http, native, faktory] = [0, 1, 2].map(|at| reserved.get(at).map_or(any, |port| port.address));
        let udp = reserved.first().and_then(|_| ReservedPort::udp(any.ip()));
        let gossip = Some(udp.as_ref().map_or(any, |port| port.address));
        reserved.extend(udp);
        let server = launch(setting, data_dir, &extra, ListenAddresses { http, native, faktory, gossip })?;
        Ok(Server { reserved, ..server })
    }

    /// Restarts the server on the same addresses, after [`Server::kill`] or [`Server::stop`].
    ///
    /// # Errors
    /// Fails like [`Server::start`].
    pub fn restart(&mut self) -> Result<()> {
        let setting = self.setting.clone();
        let server = launch(
            setting,
            &self.data_dir.clone(),
            &self.extra.clone(),
            ListenAddresses {
                http: self.http,
                native: self.native,
                faktory: self.faktory,
                gossip: self.gossip,
            },
        )?;
        *self = Server { reserved: std::mem::take(&mut self.reserved), ..server };
        Ok(())
    }

    /// Kills the server with SIGKILL.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    pub fn kill(&mut self) -> Result<()> {
        self.process.kill()
    }

    /// Sends SIGTERM and waits for the server to shut down.
    ///
    /// # Errors
    /// Fails if the server needs more than 20 s or exits with an error.
    pub fn stop(&mut self) -> Result<()> {
        self.process.signal(Signal::TERM)?;
        let status = self.process.wait(Duration::from_secs(20))?;
        ensure!(status.success(), "the server exited with {status}");
        Ok(())
    }

    /// Keeps `port` reserved until this server is dropped. Use it for a port that is passed in the extra
    /// flags.
    pub fn keep_reserved(&mut self, port: ReservedPort) {
        self.reserved.push(port);
    }

    /// Returns the server's process.
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    /// Returns the native address as a string for clients.
    pub fn address(&self) -> String {
        self.native.to_string()
    }
}

/// The addresses that a server listens on.
struct ListenAddresses {
    http: SocketAddr,
    native: SocketAddr,
    faktory: SocketAddr,
    gossip: Option<SocketAddr>,
}

fn launch(setting: Setting, data_dir: &Path, extra: &[String], addresses: ListenAddresses) -> Result<Server> {
    let (http, native) = (addresses.http.to_string(), addresses.native.to_string());
    let faktory = addresses.faktory.to_string();
    let gossip = addresses.gossip.map_or_else(|| "off".to_owned(), |at| at.to_string());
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
        bail!("the server exited before it was ready: {}", process.wait(Duration::from_secs(5))?);
    }
    let ready: serde_json::Value =
        serde_json::from_str(&line).with_context(|| format!("expected the ready line, got: {line}"))?;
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

/// Returns how many jobs a test should use: the value of `WINDLASS_JOBS`, or else `default`.
///
/// # Errors
/// Fails if the value is not a number.
pub fn job_count(default: usize) -> Result<usize> {
    std::env::var("WINDLASS_JOBS")
        .map_or(Ok(default), |count| count.parse().context("WINDLASS_JOBS must be a number"))
}

/// Returns how often a test should repeat its faults: the value of `WINDLASS_CHAOS`, or else `default`.
pub fn cycles(default: u32) -> u32 {
    std::env::var("WINDLASS_CHAOS").ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}
