//! Runs the real server, worker and producer code on simulated hosts.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use turmoil::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use turmoil::net::{TcpListener, TcpStream};
use windlass_broker::clock::Clock;
use windlass_broker::listener::{AcceptedStream, Listen, PeerOrigin};
use windlass_core::id::JobId;
use windlass_core::time::{Mono, Now, Timestamp};
use windlass_core::wire::{ClientFrame, ServerFrame, Token};
use windlass_scheduler::node::{LocalNode, NodeConfig};
use windlass_scheduler::rng::Rng;
use windlass_scheduler::store::StoreConfig;
use windlass_scheduler::store::writer::StoreWriter;
use windlass_worker::platform::{Conn, SimulatedPlatform};
use windlass_worker::{Backoff, Client, ErrorCode, Job, JobCtx, Schedule, Worker};

use super::disk::{DiskLatency, SharedDisk};
use super::event_log::{Event, EventLog, millis};
use super::wire::{Alter, Reader, Tap, Writer};
use super::work::{Task, Work};

/// The wall-clock time at the start of a run: 2026-03-01.
pub(crate) const WALL: u64 = 1_772_323_200_000;
/// The server's port.
const PORT: u16 = 7_421;
/// The number of jobs that a worker runs concurrently.
const SLOTS: u32 = 6;
/// The delay before a failed request is retried.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long a producer waits for its job to finish before it repeats the request.
const WAIT: Duration = Duration::from_secs(20);

/// The time allowed for the last commit during a shutdown. It is long enough for a slow disk.
const LAST_COMMIT: Duration = Duration::from_millis(700);

/// The heartbeat interval. All server timeouts are shorter than the defaults to keep runs short.
pub(crate) const HEARTBEAT_MS: u64 = 250;
/// A worker's leases expire after this long without a message.
pub(crate) const LEASE_MS: u64 = 1_750;
/// How long a disconnected worker has to resume its leases. As with the defaults, this exceeds the worker's
/// maximum reconnect delay.
pub(crate) const GRACE_MS: u64 = 1_250;

/// Bugs that a test can inject around the server and the workers without changing the product's code.
#[derive(Clone, Copy, Default)]
pub(crate) struct Plant {
    /// Rewrites the frames that the server receives.
    pub to_server: Option<Alter<ClientFrame>>,
    /// Rewrites the frames that a worker receives.
    pub to_worker: Option<Alter<ServerFrame>>,
    /// Commits are confirmed before they are durable.
    pub lying_disk: bool,
    /// The node uses the system's random number generator instead of the seeded one.
    pub system_rng: bool,
}

/// The state that all hosts of a run share.
#[derive(Clone)]
pub(crate) struct Site {
    pub seed: u64,
    pub event_log: EventLog,
    pub work: Arc<Work>,
    pub plant: Plant,
    pub disk: SharedDisk,
    pub server: SocketAddr,
    /// Asks the server to shut down gracefully.
    pub stop: Arc<Notify>,
    processes: Arc<AtomicU64>,
}

impl Site {
    pub(crate) fn new(seed: u64, work: Work, plant: Plant, server: std::net::IpAddr) -> Site {
        let disk = if plant.lying_disk { SharedDisk::lying() } else { SharedDisk::default() };
        let (event_log, stop, processes) = (EventLog::default(), Arc::default(), Arc::default());
        Site {
            seed,
            event_log,
            work: Arc::new(work),
            plant,
            disk,
            server: SocketAddr::new(server, PORT),
            stop,
            processes,
        }
    }

    /// Returns a seeded random number generator for a new process.
    fn new_rng(&self) -> Rng {
        let life = self.processes.fetch_add(1, Ordering::Relaxed);
        Rng::seeded(windlass_core::retry::mix(self.seed ^ (life << 32)))
    }
}

/// The simulated machine of a worker or a producer.
struct Machine {
    site: Site,
    host: &'static str,
    rng: Rng,
}

impl Machine {
    fn new(site: &Site, host: &'static str) -> Arc<Machine> {
        Arc::new(Machine { site: site.clone(), host, rng: site.new_rng() })
    }
}

impl SimulatedPlatform for Machine {
    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Conn>> {
        let (event_log, host, alter) = (self.site.event_log.clone(), self.host, self.site.plant.to_worker);
        Box::pin(async move {
            let stream = TcpStream::connect(address).await?;
            let (local, peer) = (stream.local_addr()?, stream.peer_addr()?);
            let (reader, writer) = stream.into_split();
            let on_frame = move |frame: &ServerFrame| {
                event_log.digest(host, frame);
                let learn = |job, token| event_log.write(Event::Learned { host, job, token });
                match frame {
                    ServerFrame::LeaseLost(lease) => learn(lease.id, lease.token),
                    ServerFrame::Resumed { lost, .. } => {
                        lost.iter().for_each(|lease| learn(lease.id, lease.token));
                    }
                    _ => {}
                }
            };
            let reader = Box::new(Reader::new(reader, Tap::new(on_frame, alter)));
            Ok(Conn { reader, writer: Box::new(writer), local, peer })
        })
    }

    fn random(&self) -> u64 {
        self.rng.u64()
    }
}

/// The server's port on the simulated network.
struct Port {
    listener: TcpListener,
    site: Site,
}

impl Listen for Port {
    type Raw = (Reader<OwnedReadHalf, ClientFrame>, Writer<OwnedWriteHalf, ServerFrame>);
    type Reader = Reader<OwnedReadHalf, ClientFrame>;
    type Writer = Writer<OwnedWriteHalf, ServerFrame>;

    async fn accept(&self) -> io::Result<(Self::Raw, SocketAddr)> {
        let (stream, peer) = self.listener.accept().await?;
        let (reader, writer) = stream.into_split();
        let conn = self.site.event_log.next_conn();
        let (received, sent, closed) =
            (self.site.event_log.clone(), self.site.event_log.clone(), self.site.event_log.clone());
        let on_frame =
            move |frame: &ClientFrame| received.write(Event::Received { conn, frame: frame.clone() });
        let on_send = move |frame: &ServerFrame| sent.write(Event::Sent { conn, frame: frame.clone() });
        let reader = Reader::new(reader, Tap::new(on_frame, self.site.plant.to_server));
        let writer =
            Writer::new(writer, Tap::new(on_send, None), move || closed.write(Event::Closed { conn }));
        Ok(((reader, writer), peer))
    }

    async fn begin(
        (reader, writer): Self::Raw,
        peer: SocketAddr,
    ) -> io::Result<AcceptedStream<Self::Reader, Self::Writer>> {
        Ok(AcceptedStream::Ready(reader, writer, PeerOrigin::direct(peer)))
    }
}

/// Returns a clock for a new process that follows the simulated time.
fn clock() -> Clock {
    let started_at = millis();
    Clock::given(move || {
        let now = millis();
        Now { wall: Timestamp(WALL + now), mono: Mono(now - started_at) }
    })
}

/// Runs the server process until it is asked to shut down.
pub(crate) async fn server(site: Site) -> turmoil::Result {
    let rng = site.new_rng();
    let (store, epoch) = site.disk.open();
    let writer = StoreWriter::simulated(store, DiskLatency::new(site.disk.clone(), Rng::seeded(rng.u64())));
    let config = NodeConfig {
        lease_ms: LEASE_MS,
        heartbeat_ms: HEARTBEAT_MS,
        resume_grace_ms: GRACE_MS,
        clock: clock(),
        rng: if site.plant.system_rng { Rng::system() } else { rng },
        ..NodeConfig::new(StoreConfig::memory())
    };
    let addr = SocketAddr::new(std::net::Ipv4Addr::UNSPECIFIED.into(), PORT);
    let port = Port { listener: TcpListener::bind(addr).await?, site: site.clone() };
    site.event_log.write(Event::Up { epoch });
    let node = LocalNode::start(config, port, addr, writer.clone()).await?;
    tokio::select! {
        biased;
        () = site.stop.notified() => {}
        () = writer.panic_guards().panicked() => return Err("an essential task of the node has exited".into()),
    }
    node.stop().await;
    // Wait for the lease records that may still be in flight. The queues have already committed everything
    // else.
    tokio::time::sleep(LAST_COMMIT).await;
    site.event_log.write(Event::Down { durable_through: site.disk.crash(&Rng::seeded(0)) });
    Ok(())
}

/// Runs a worker process.
pub(crate) async fn worker(site: Site, host: &'static str) -> turmoil::Result {
    site.event_log.write(Event::Started { host });
    let machine = Machine::new(&site, host);
    let theirs = site.clone();
    let handler = move |job: JobCtx| handle(theirs.clone(), host, job);
    let worker = Worker::builder(site.server.to_string())
        .queues(["mail", "reports"])
        .concurrency(SLOTS)
        .name(host)
        .gossip(false)
        .simulated(machine)
        .handle("work", handler)
        .build();
    worker.run_until(std::future::pending()).await?;
    Ok(())
}

/// A guard that logs the end of a handler, even if the handler is dropped.
struct Run {
    event_log: EventLog,
    host: &'static str,
    job: JobId,
    token: Token,
    returned: bool,
}

impl Drop for Run {
    fn drop(&mut self) {
        let Run { host, job, token, returned, .. } = *self;
        self.event_log.write(Event::Ended { host, job, token, returned });
    }
}

async fn handle(site: Site, host: &'static str, job: JobCtx) -> Result<(), String> {
    let (id, token, attempt) = (job.id(), job.token(), job.attempt());
    site.event_log.write(Event::Began { host, job: id, token, attempt });
    let mut run = Run { event_log: site.event_log.clone(), host, job: id, token, returned: false };
    let task = site.work.task(&id);
    tokio::time::sleep(task.takes(site.seed, token)).await;
    run.returned = true;
    if attempt <= task.failures { Err("planned failure".to_owned()) } else { Ok(()) }
}

/// Runs a producer, which enqueues its jobs at their planned times and waits for each to finish.
pub(crate) async fn producer(site: Site, host: &'static str) -> turmoil::Result {
    let machine = Machine::new(&site, host);
    let client = Client::builder(site.server.to_string()).lazy().simulated(machine).connect().await?;
    let mut jobs = JoinSet::new();
    let tasks = site.work.tasks.iter().filter(|(_, task)| task.producer == host);
    for (id, task) in tasks {
        jobs.spawn(produce(site.clone(), client.clone(), *id, task.clone()));
    }
    if let Some(every) = site.work.every.filter(|_| host == "producer-1") {
        put_schedule(&site, &client, every).await?;
    }
    while let Some(ended) = jobs.join_next().await {
        ended?;
    }
    Ok(())
}

async fn put_schedule(site: &Site, client: &Client, every: Duration) -> turmoil::Result {
    loop {
        let job = Job::new("work", "tick")?.queue("reports");
        match client.put_schedule(Schedule::every("tick", every, job)).await {
            Ok(_) => break,
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
    site.event_log.write(Event::Scheduled);
    Ok(())
}

async fn produce(site: Site, client: Client, id: JobId, task: Task) {
    tokio::time::sleep(task.at).await;
    let job = Job::new("work", &task.payload)
        .expect("a string serialises to JSON")
        .queue(task.queue)
        .id(id)
        .priority(task.priority)
        .delay(task.delay)
        .retention(Duration::from_secs(3_600))
        .backoff(Backoff::Fixed { delay_ms: 100, jitter_percent: 50 });
    match client.enqueue(job).await {
        Ok(_) => site.event_log.write(Event::Confirmed { job: id }),
        Err(error) => return site.event_log.write(Event::NotTaken { job: id, code: error.code() }),
    }
    loop {
        match client.wait_end(id, WAIT).await {
            Ok(job) => {
                let (state, crashes) = (job.state, job.crashes);
                return site.event_log.write(Event::Outcome { job: id, state, crashes });
            }
            Err(error) if error.code() == Some(ErrorCode::NotFound) => {
                return site.event_log.write(Event::Unknown { job: id });
            }
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}
