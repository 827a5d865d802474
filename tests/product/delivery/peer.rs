//! Implements a peer that speaks the native protocol frame by frame, without the worker library.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use windlass_core::access::Operation;
use windlass_core::id::{JobId, QueueName, WorkerId};
use windlass_core::job::{JobSpec, Payload};
use windlass_core::limits::FRAME_BYTES_MAX;
use windlass_core::requests::{
    ApiError, EnqueueOutcome, JobPage, JobQuery, JobView, QueueView, Request, Response, WorkerView, ops,
};
use windlass_core::wire::{
    ClientFrame, Delivery, Hello, LeaseRef, Outcome, PROTOCOL, Report, ReportResult, ServerFrame,
    Subscription, Verdict, Welcome, WorkerHello, decode_exact, encode_frame, next_frame,
};

/// The timeout for every wait in these tests.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// A connection to the native port.
pub(crate) struct Peer {
    pub(crate) stream: TcpStream,
    buffer: BytesMut,
    stash: VecDeque<ServerFrame>,
    request: u64,
    pub(crate) welcome: Option<Welcome>,
}

pub(crate) fn queue(name: &str) -> QueueName {
    name.parse().expect("a valid name")
}

/// Returns a job of this kind, whose payload is also the kind.
pub(crate) fn job(kind: &str) -> JobSpec {
    JobSpec::new(kind, Payload::json(format!("{kind:?}")))
}

pub(crate) fn kinds(jobs: &[Delivery]) -> Vec<&str> {
    jobs.iter().map(|job| job.kind.as_str()).collect()
}

pub(crate) fn hello(worker: Option<WorkerHello>) -> Hello {
    Hello { magic: *b"WLSS", protocol: PROTOCOL, client: "test/1".to_owned(), token: None, worker }
}

pub(crate) fn worker_hello(id: u8) -> WorkerHello {
    WorkerHello {
        id: WorkerId([id; 16]),
        name: format!("worker-{id}"),
        host: "here".to_owned(),
        pid: 1,
        kinds: Vec::new(),
        gossip_id: String::new(),
    }
}

impl Peer {
    /// Connects without a handshake.
    pub(crate) async fn raw(addr: SocketAddr) -> Peer {
        let stream = TcpStream::connect(addr).await.expect("the server accepts the connection");
        stream.set_nodelay(true).expect("TCP_NODELAY can be set");
        Peer { stream, buffer: BytesMut::new(), stash: VecDeque::new(), request: 0, welcome: None }
    }

    /// Connects and completes the handshake.
    pub(crate) async fn greeted(addr: SocketAddr, hello: Hello) -> Peer {
        let mut peer = Peer::raw(addr).await;
        peer.send(ClientFrame::Hello(hello)).await;
        match peer.next().await {
            Some(ServerFrame::Welcome(welcome)) => peer.welcome = Some(welcome),
            other => panic!("expected a welcome, got {other:?}"),
        }
        peer
    }

    pub(crate) async fn client(addr: SocketAddr) -> Peer {
        Peer::greeted(addr, hello(None)).await
    }

    pub(crate) async fn worker(addr: SocketAddr, id: u8) -> Peer {
        Peer::greeted(addr, hello(Some(worker_hello(id)))).await
    }

    /// Connects a worker that subscribes to one queue with `credit`.
    pub(crate) async fn worker_of(addr: SocketAddr, id: u8, name: &str, credit: u32) -> Peer {
        let mut peer = Peer::worker(addr, id).await;
        peer.subscribe(&[(name, 1)], true).await;
        peer.credit(credit).await;
        peer
    }

    pub(crate) async fn send(&mut self, frame: ClientFrame) {
        self.try_send(frame).await.expect("the connection is open");
    }

    pub(crate) async fn try_send(&mut self, frame: ClientFrame) -> std::io::Result<()> {
        let mut out = BytesMut::new();
        encode_frame(&mut out, &frame);
        self.stream.write_all(&out).await
    }

    /// Returns the next frame, or `None` if the connection has closed.
    pub(crate) async fn next(&mut self) -> Option<ServerFrame> {
        match self.stash.pop_front() {
            Some(frame) => Some(frame),
            None => self.read().await,
        }
    }

    async fn read(&mut self) -> Option<ServerFrame> {
        loop {
            if let Some(body) =
                next_frame(&mut self.buffer, FRAME_BYTES_MAX).expect("the frame is within the size limit")
            {
                return Some(decode_exact(&body).expect("the frame can be decoded"));
            }
            let read = tokio::time::timeout(TIMEOUT, self.stream.read_buf(&mut self.buffer));
            match read.await.expect("the server responds in time") {
                Ok(0) | Err(_) => return None,
                Ok(_) => {}
            }
        }
    }

    /// Waits for the first frame for which `pick` returns a value. Other frames are kept for later calls.
    pub(crate) async fn pick<T>(&mut self, mut pick: impl FnMut(&ServerFrame) -> Option<T>) -> T {
        for index in 0..self.stash.len() {
            if let Some(value) = pick(&self.stash[index]) {
                self.stash.remove(index);
                return value;
            }
        }
        loop {
            let frame = self.read().await.expect("the connection stays open");
            match pick(&frame) {
                Some(value) => return value,
                None => self.stash.push_back(frame),
            }
        }
    }

    /// Sends a call without waiting for its answer.
    pub(crate) async fn start_call(&mut self, call: impl ops::Call) -> u64 {
        self.request += 1;
        let request = self.request;
        self.send(ClientFrame::Call { request, body: call.into() }).await;
        request
    }

    pub(crate) async fn answer(&mut self, wanted: u64) -> Result<Response, ApiError> {
        self.pick(|frame| match frame {
            ServerFrame::Reply { request, result } if *request == wanted => Some(result.clone()),
            _ => None,
        })
        .await
    }

    pub(crate) async fn call<C: ops::Call>(&mut self, call: C) -> Result<C::Output, ApiError> {
        let body: Request = call.into();
        let operation = Operation::of(&body);
        let request = self.start_call(body).await;
        operation.parse_response(self.answer(request).await?)?.output()
    }

    pub(crate) async fn enqueue(&mut self, name: &str, jobs: Vec<JobSpec>) -> Vec<EnqueueOutcome> {
        self.call(ops::Enqueue { queue: queue(name), jobs }).await.expect("the jobs are accepted")
    }

    pub(crate) async fn view(&mut self, id: JobId) -> JobView {
        self.call(ops::GetJob { id, queue: None }).await.unwrap_or_else(|error| panic!("job {id}: {error}"))
    }

    pub(crate) async fn wait(&mut self, id: JobId, timeout_ms: u64) -> Result<JobView, ApiError> {
        self.call(ops::WaitJob { id, queue: None, timeout_ms }).await
    }

    pub(crate) async fn page(&mut self, query: JobQuery) -> JobPage {
        self.call(ops::SearchJobs::from(query)).await.expect("the jobs are listed")
    }

    pub(crate) async fn queues(&mut self) -> Vec<QueueView> {
        self.call(ops::ListQueues).await.expect("the queues are listed")
    }

    pub(crate) async fn workers(&mut self) -> Vec<WorkerView> {
        self.call(ops::ListWorkers).await.expect("the workers are listed")
    }

    pub(crate) async fn done(&mut self, call: impl ops::Call<Output = ops::Done>) -> u64 {
        self.call(call).await.expect("the change is accepted").count
    }

    pub(crate) async fn subscribe(&mut self, queues: &[(&str, u32)], strict: bool) {
        let queues = queues.iter().map(|(name, weight)| (queue(name), *weight)).collect();
        self.send(ClientFrame::Subscribe(Subscription { queues, strict })).await;
    }

    pub(crate) async fn credit(&mut self, add: u32) {
        self.send(ClientFrame::Credit { add }).await;
    }

    /// Waits for the next `count` jobs and returns them in delivery order.
    pub(crate) async fn jobs(&mut self, count: usize) -> Vec<Delivery> {
        let mut jobs = Vec::new();
        while jobs.len() < count {
            jobs.extend(self.pick(delivered).await);
        }
        assert_eq!(jobs.len(), count, "more jobs than asked for: {:?}", kinds(&jobs));
        jobs
    }

    /// Asserts that no delivery is in flight to this peer.
    pub(crate) async fn no_jobs(&mut self) {
        // Make a few round trips, so that any pending delivery arrives. A queue's reply always arrives after
        // the deliveries that the queue sent earlier. The extra round trips cover deliveries that are still
        // buffered in the connection's task.
        for _ in 0..3 {
            self.queues().await;
        }
        let stray: Vec<_> = self.stash.iter().filter_map(delivered).flatten().collect();
        assert!(stray.is_empty(), "unexpected jobs: {:?}", kinds(&stray));
    }

    pub(crate) async fn report(&mut self, job: &Delivery, verdict: Verdict) -> ReportResult {
        self.report_all(vec![outcome(job, verdict)]).await.remove(0)
    }

    pub(crate) async fn report_all(&mut self, outcomes: Vec<Outcome>) -> Vec<ReportResult> {
        self.request += 1;
        let wanted = self.request;
        self.send(ClientFrame::Report(Report { request: wanted, outcomes })).await;
        self.pick(|frame| match frame {
            ServerFrame::Reported { request, results } if *request == wanted => Some(results.clone()),
            _ => None,
        })
        .await
    }

    pub(crate) async fn ack(&mut self, job: &Delivery) {
        assert_eq!(self.report(job, Verdict::Done(None)).await, ReportResult::Recorded);
    }

    pub(crate) async fn heartbeat(&mut self) {
        self.request += 1;
        let seq = self.request;
        self.send(ClientFrame::Heartbeat { seq }).await;
        self.pick(|frame| (*frame == ServerFrame::HeartbeatAck { seq }).then_some(())).await;
    }

    /// Resumes leases. Returns the kept leases and the lost leases.
    pub(crate) async fn resume(&mut self, leases: Vec<LeaseRef>) -> (Vec<LeaseRef>, Vec<LeaseRef>) {
        self.send(ClientFrame::Resume(leases)).await;
        self.pick(|frame| match frame {
            ServerFrame::Resumed { kept, lost } => Some((kept.clone(), lost.clone())),
            _ => None,
        })
        .await
    }
}

fn delivered(frame: &ServerFrame) -> Option<Vec<Delivery>> {
    match frame {
        ServerFrame::Deliver(jobs) => Some(jobs.clone()),
        _ => None,
    }
}

pub(crate) fn outcome(job: &Delivery, verdict: Verdict) -> Outcome {
    Outcome { queue: job.queue.clone(), id: job.id, token: job.token, verdict }
}

pub(crate) fn lease(job: &Delivery) -> LeaseRef {
    LeaseRef { queue: job.queue.clone(), id: job.id, token: job.token }
}
