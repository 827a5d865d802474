//! A mock server for tests. It accepts connections, and reads and sends frames as the test directs.

use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::{JobSpec, Payload};
use windlass_protocol::limits;
use windlass_protocol::namespace::NamespaceName;
use windlass_protocol::requests::{ApiError, EnqueueOutcome, JobView, Request, Response, ops};
use windlass_protocol::retry::Backoff;
use windlass_protocol::time::Timestamp;
use windlass_protocol::wire::{
    ClientFrame, Delivery, Hello, LeaseRef, Outcome, Report, ReportResult, ServerFrame, Token, Welcome,
    decode_exact, encode_frame, next_frame,
};

/// Timeout for anything that a test waits for. Only a failing test reaches it.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct MockServer {
    listener: TcpListener,
}

impl MockServer {
    pub(crate) async fn bind() -> MockServer {
        MockServer::bind_at("127.0.0.1:0").await
    }

    pub(crate) async fn bind_at(address: &str) -> MockServer {
        MockServer { listener: TcpListener::bind(address).await.expect("a free port") }
    }

    pub(crate) fn address(&self) -> String {
        self.listener.local_addr().expect("bound").to_string()
    }

    /// Accepts the next connection and completes the handshake.
    pub(crate) async fn accept(&self) -> MockConnection {
        self.accept_with(welcome()).await
    }

    pub(crate) async fn accept_with(&self, welcome: Welcome) -> MockConnection {
        let mut conn = self.accept_silent().await;
        conn.send(ServerFrame::Welcome(welcome)).await;
        conn
    }

    /// Accepts the next connection and reads its `Hello` without answering it.
    pub(crate) async fn accept_silent(&self) -> MockConnection {
        let accepted =
            tokio::time::timeout(TIMEOUT, self.listener.accept()).await.expect("no client connected");
        let (stream, _) = accepted.expect("accept");
        stream.set_nodelay(true).expect("a TCP socket");
        let hello = Hello { magic: [0; 4], protocol: 0, client: String::new(), token: None, worker: None };
        let mut conn = MockConnection { stream, buffer: BytesMut::new(), hello, namespace: None, credit: 0 };
        (conn.hello, conn.namespace) = match conn.next().await {
            ClientFrame::Hello(hello) => (hello, None),
            ClientFrame::HelloIn { namespace, hello } => (hello, Some(namespace)),
            other => panic!("expected a hello, got {other:?}"),
        };
        conn
    }
}

pub(crate) fn welcome() -> Welcome {
    Welcome {
        protocol: windlass_protocol::wire::PROTOCOL,
        server: "peer/0".to_owned(),
        node: "peer".to_owned(),
        gossip_addr: String::new(),
        cluster: String::new(),
        heartbeat_ms: 1_000,
        lease_ms: 8_000,
        resume_grace_ms: 3_000,
        frame_bytes_max: u32::try_from(limits::FRAME_BYTES_MAX).expect("fits"),
    }
}

/// The server side of one connection. Dropping it closes the socket.
pub(crate) struct MockConnection {
    stream: TcpStream,
    buffer: BytesMut,
    pub(crate) hello: Hello,
    pub(crate) namespace: Option<NamespaceName>,
    /// The total credit received on this connection.
    pub(crate) credit: u32,
}

impl MockConnection {
    /// Reads the next frame.
    pub(crate) async fn next(&mut self) -> ClientFrame {
        self.try_next().await.expect("the connection was closed")
    }

    /// Reads the next frame, or returns `None` if the client has closed the connection.
    pub(crate) async fn try_next(&mut self) -> Option<ClientFrame> {
        loop {
            if let Some(body) = next_frame(&mut self.buffer, limits::FRAME_BYTES_MAX).expect("a valid frame")
            {
                let frame = decode_exact(&body).expect("a client frame");
                if let ClientFrame::Credit { add } = frame {
                    self.credit += add;
                }
                return Some(frame);
            }
            let read = tokio::time::timeout(TIMEOUT, self.stream.read_buf(&mut self.buffer)).await;
            if read.expect("no frame arrived").unwrap_or(0) == 0 {
                return None;
            }
        }
    }

    /// Reads the next frame that is not a heartbeat. Heartbeats are acknowledged.
    pub(crate) async fn next_non_heartbeat(&mut self) -> ClientFrame {
        let next = async {
            loop {
                match self.next().await {
                    ClientFrame::Heartbeat { seq } => self.send(ServerFrame::HeartbeatAck { seq }).await,
                    frame => return frame,
                }
            }
        };
        tokio::time::timeout(TIMEOUT, next).await.expect("only heartbeats arrived")
    }

    /// Waits for the progress update that a test handler sends when it starts.
    pub(crate) async fn expect_begun(&mut self) {
        let frame = self.next_non_heartbeat().await;
        assert!(matches!(frame, ClientFrame::Progress { .. }), "expected progress, got {frame:?}");
    }

    /// Reads frames until `Goodbye`.
    pub(crate) async fn expect_goodbye(&mut self) {
        while self.next_non_heartbeat().await != ClientFrame::Goodbye {}
    }

    /// Reads the next call, and returns its number and its request.
    pub(crate) async fn call(&mut self) -> (u64, Request) {
        match self.next_non_heartbeat().await {
            ClientFrame::Call { request, body } => (request, body),
            other => panic!("expected a call, got {other:?}"),
        }
    }

    /// Reads the next call, which must be an enqueue, and returns its number, queue and jobs.
    pub(crate) async fn enqueue(&mut self) -> (u64, QueueName, Vec<JobSpec>) {
        match self.call().await {
            (request, Request::Enqueue(ops::Enqueue { queue, jobs })) => (request, queue, jobs),
            other => panic!("expected an enqueue, got {other:?}"),
        }
    }

    /// Reads the next report, skipping `Credit` and `Quiet` frames.
    pub(crate) async fn report(&mut self) -> Report {
        loop {
            match self.next_non_heartbeat().await {
                ClientFrame::Report(report) => return report,
                ClientFrame::Credit { .. } | ClientFrame::Quiet => {}
                other => panic!("expected a report, got {other:?}"),
            }
        }
    }

    /// Reads a report, acknowledges all its outcomes as recorded, and returns them.
    pub(crate) async fn record(&mut self) -> Vec<Outcome> {
        let report = self.report().await;
        let results = vec![ReportResult::Recorded; report.outcomes.len()];
        self.send(ServerFrame::Reported { request: report.request, results }).await;
        report.outcomes
    }

    /// Reads a worker's initial `Subscribe` and `Credit` frames, and returns the credit.
    pub(crate) async fn expect_credit(&mut self) -> u32 {
        assert!(matches!(self.next().await, ClientFrame::Subscribe(_)));
        match self.next().await {
            ClientFrame::Credit { add } => add,
            other => panic!("expected credit, got {other:?}"),
        }
    }

    pub(crate) async fn send(&mut self, frame: ServerFrame) {
        self.send_all(&[frame]).await;
    }

    /// Sends the frames in a single write.
    pub(crate) async fn send_all(&mut self, frames: &[ServerFrame]) {
        let mut out = BytesMut::new();
        frames.iter().for_each(|frame| encode_frame(&mut out, frame));
        self.stream.write_all_buf(&mut out).await.expect("the other side reads");
    }

    /// Responds to an enqueue with success for all of its jobs.
    pub(crate) async fn accept_jobs(&mut self, request: u64, jobs: &[JobSpec]) {
        let answers = jobs.iter().map(|job| EnqueueOutcome::new(job.id.expect("an id"), false)).collect();
        self.reply(request, Ok(Response::Enqueued(answers))).await;
    }

    pub(crate) async fn reply(&mut self, request: u64, result: Result<Response, ApiError>) {
        self.send(ServerFrame::Reply { request, result }).await;
    }
}

/// Builds a delivery of `kind` with a JSON payload.
pub(crate) fn delivery(number: u8, kind: &str, payload: &str) -> Delivery {
    Delivery {
        queue: QueueName::default(),
        id: JobId([number; 16]),
        token: Token { epoch: 1, delivery: u64::from(number) },
        attempt: 1,
        max_attempts: 3,
        kind: kind.to_owned(),
        payload: Payload::json(payload.as_bytes().to_vec()),
        enqueued_at: Timestamp(1),
        timeout_ms: None,
        headers: Vec::new(),
        tags: Vec::new(),
    }
}

pub(crate) fn lease(delivery: &Delivery) -> LeaseRef {
    LeaseRef { queue: delivery.queue.clone(), id: delivery.id, token: delivery.token }
}

/// Builds a minimal `JobView` with the id and kind of `job`.
pub(crate) fn view(job: &JobSpec) -> JobView {
    let json = serde_json::json!({
        "id": job.id, "queue": "default", "kind": job.kind, "state": "ready", "priority": 0, "payload": null, "enqueued_at": 1,
        "run_at": 1, "attempt": 0, "max_attempts": 20, "backoff": Backoff::default(), "crashes": 0, "attempts": [], "result": null,
        "reason": "", "cancel_requested": false, "tags": [], "headers": [],
    });
    serde_json::from_value(json).expect("a job")
}
