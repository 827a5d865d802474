//! Defines the frames of the native protocol.

use bincode::{Decode, Encode};
use bytes::BytesMut;

use super::{Delivery, LeaseRef, ReportResult, Token, Verdict, encode_frame};
use crate::id::{JobId, QueueName, WorkerId};
use crate::namespace::NamespaceName;
use crate::requests::{ApiError, EnqueueOutcome, Request, Response};

/// The first frame that a client sends.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Hello {
    /// Always `*b"WLSS"`, so that the server can detect clients of other protocols.
    pub magic: [u8; 4],
    /// Protocol version the client speaks.
    pub protocol: u16,
    /// Name and version of the client library, for lists and logs.
    pub client: String,
    /// Access token, if the server requires authentication.
    pub token: Option<String>,
    /// The worker's description of itself, or `None` for a client that only sends requests.
    pub worker: Option<WorkerHello>,
}

/// A worker's description of itself.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct WorkerHello {
    /// The id of the worker process. It stays the same when the worker reconnects.
    pub id: WorkerId,
    /// A human-readable name. Defaults to the host and process id.
    pub name: String,
    /// The host that the worker runs on.
    pub host: String,
    /// The worker's process id.
    pub pid: u32,
    /// The job kinds and topic patterns that the worker has handlers for. It receives only jobs of these
    /// kinds, or every job if the list is empty.
    pub kinds: Vec<String>,
    /// The worker's gossip id, or empty if the worker does not use gossip.
    pub gossip_id: String,
}

/// The server's answer to [`Hello`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Welcome {
    /// The protocol version to use, which is the lower of the client's and the server's versions.
    pub protocol: u16,
    /// Server name and version.
    pub server: String,
    /// Stable id of the node.
    pub node: String,
    /// Always empty, so that no worker sends unencrypted gossip. See [`ServerFrame::Gossip`].
    pub gossip_addr: String,
    /// The name of the cluster.
    pub cluster: String,
    /// Interval at which a worker sends [`ClientFrame::Heartbeat`], in milliseconds.
    pub heartbeat_ms: u64,
    /// The lease time in milliseconds. A worker that sends no heartbeat for this long loses its leases.
    pub lease_ms: u64,
    /// How long a worker may take to reconnect and keep its leases, in milliseconds.
    pub resume_grace_ms: u64,
    /// Largest frame that the server accepts.
    pub frame_bytes_max: u32,
}

/// The queues that a worker serves.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Subscription {
    /// The queues with their weights. With `strict`, the weights are ignored and earlier queues go first.
    pub queues: Vec<(QueueName, u32)>,
    /// If `true`, a later queue is only served when all earlier ones are empty. If `false`, the queue is
    /// chosen at random by weight.
    pub strict: bool,
}

/// The outcome of one attempt.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Outcome {
    /// Queue of the job.
    pub queue: QueueName,
    /// The job.
    pub id: JobId,
    /// The lease's token.
    pub token: Token,
    /// The result.
    pub verdict: Verdict,
}

/// A batch of outcomes. The server responds once, when all of them are durable.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Report {
    /// A request number that the client chooses and the response repeats.
    pub request: u64,
    /// One outcome per attempt.
    pub outcomes: Vec<Outcome>,
}

/// Name and address of a node.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NodeAt {
    /// The node's permanent id.
    pub name: String,
    /// The advertised address of the node's native port, as `host:port`.
    pub native: String,
}

/// The nodes of a cluster, sent by its owner.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Nodes {
    /// Random id of the cluster's store. A client that connects to another node compares it to make sure that
    /// this node belongs to the same cluster.
    pub cluster: [u8; 16],
    /// The owner itself, even if the client is connected through a proxy.
    pub owner: NodeAt,
    /// The other authenticated nodes, in the order in which they would take over. At most
    /// [`NODES_TOLD_MAX`](crate::limits::NODES_TOLD_MAX) are listed.
    pub others: Vec<NodeAt>,
}

/// The secret with which the members of a cluster encrypt and authenticate their gossip.
#[derive(Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct GossipKey(pub [u8; 32]);

impl std::fmt::Debug for GossipKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("GossipKey(..)")
    }
}

/// The details that a worker needs to join the gossip.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct GossipInvitation {
    /// The advertised address of the node's gossip port, as `host:port`.
    pub addr: String,
    /// The name of the cluster.
    pub cluster: String,
    /// The key of the cluster.
    pub key: GossipKey,
}

/// A frame from a client to the server.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum ClientFrame {
    /// Starts the handshake.
    Hello(Hello),
    /// A request. The server responds with a [`ServerFrame::Reply`] that has the same number. Replies may
    /// arrive in any order.
    Call {
        /// A request number that the client chooses.
        request: u64,
        /// The request.
        body: Request,
    },
    /// Lists the leases of the jobs that a worker is still running after it has reconnected. Sent before
    /// [`ClientFrame::Subscribe`].
    Resume(Vec<LeaseRef>),
    /// Sets the worker's queues.
    Subscribe(Subscription),
    /// Announces additional free slots, so that the server may deliver this many more jobs. A report does not
    /// free a slot by itself.
    Credit {
        /// The number of additional slots.
        add: u32,
    },
    /// Reports the outcomes of attempts.
    Report(Report),
    /// Reports the progress of a running attempt. The server neither responds nor stores it durably.
    Progress {
        /// The lease.
        lease: LeaseRef,
        /// The progress in percent, from 0 to 100.
        percent: u8,
        /// A human-readable description of the progress.
        message: String,
    },
    /// Shows that the worker is alive, and renews all its leases.
    Heartbeat {
        /// A sequence number that the response repeats.
        seq: u64,
    },
    /// Withdraws all free slots, so that no more jobs are delivered. A worker sends this when it shuts down
    /// or pauses.
    Quiet,
    /// The client disconnects gracefully.
    Goodbye,
    /// Sets the worker's labels. Sent before [`ClientFrame::Subscribe`].
    Labels(Vec<String>),
    /// Starts the handshake in a namespace, instead of [`ClientFrame::Hello`]. A server without namespaces
    /// refuses it with [`Invalid`](crate::requests::ErrorCode::Invalid) and a message that begins with "the
    /// first frame must be a Hello".
    HelloIn {
        /// The namespace in the client's address.
        namespace: NamespaceName,
        /// The handshake.
        hello: Hello,
    },
}

/// A frame from the server to a client.
#[derive(Debug, Clone, PartialEq, Encode, Decode)]
pub enum ServerFrame {
    /// Completes the handshake.
    Welcome(Welcome),
    /// The server is closing the connection because of this error.
    Refused(ApiError),
    /// Answer to a call.
    Reply {
        /// The request number that the client chose.
        request: u64,
        /// The answer.
        result: Result<Response, ApiError>,
    },
    /// The response to [`ClientFrame::Resume`]. The worker must stop the jobs of lost leases, because other
    /// workers may have them by now.
    Resumed {
        /// Leases that remain valid.
        kept: Vec<LeaseRef>,
        /// Leases that have ended.
        lost: Vec<LeaseRef>,
    },
    /// Jobs to run. The server never delivers more jobs than the worker has free slots.
    Deliver(Vec<Delivery>),
    /// The response to a report. It is sent when all accepted outcomes are durable.
    Reported {
        /// The request number that the client chose.
        request: u64,
        /// One result per outcome, in the order of the report.
        results: Vec<ReportResult>,
    },
    /// A running job was cancelled, so its handler should stop. The worker must still report the outcome.
    CancelJob(LeaseRef),
    /// The server has ended the lease and will refuse reports about it.
    LeaseLost(LeaseRef),
    /// Answer to a heartbeat.
    HeartbeatAck {
        /// The sequence number of the heartbeat.
        seq: u64,
    },
    /// The server is about to shut down. The client should reconnect shortly, and keep its jobs running.
    Draining,
    /// Lists the nodes of the cluster. Sent after the handshake and after every change, but only if there can
    /// be several nodes.
    Nodes(Nodes),
    /// The owner is releasing its shards, and the node at this address is expected to take over.
    Moved {
        /// The advertised address of the next owner's native port, as `host:port`.
        to: String,
    },
    /// Sent after the handshake to a worker with a [gossip id](WorkerHello::gossip_id). `None` if gossip is
    /// off or has too many members.
    Gossip(Option<GossipInvitation>),
}

/// The first version whose clients can decode the reason of an error, and the comparison of a duplicate.
const PROTOCOL_REASONS: u16 = 7;

impl ServerFrame {
    /// Appends the frame to `out`, in the form that a client of this protocol version can decode.
    pub fn encode_for(&self, protocol: u16, out: &mut BytesMut) {
        let older = if protocol < PROTOCOL_REASONS { self.without_reasons() } else { None };
        encode_frame(out, older.as_deref().unwrap_or(self));
    }

    /// Returns a copy without reasons and comparisons, or `None` if the frame cannot contain any.
    #[cold]
    fn without_reasons(&self) -> Option<Box<ServerFrame>> {
        let plain = |error: &ApiError| ApiError { reason: None, ..error.clone() };
        Some(Box::new(match self {
            ServerFrame::Refused(error) => ServerFrame::Refused(plain(error)),
            ServerFrame::Reply { request, result: Err(error) } => {
                ServerFrame::Reply { request: *request, result: Err(plain(error)) }
            }
            ServerFrame::Reply { request, result: Ok(Response::EndedJobs(jobs)) } => {
                let jobs = jobs.iter().map(|(index, job)| (*index, job.as_ref().cloned().map_err(plain)));
                ServerFrame::Reply { request: *request, result: Ok(Response::EndedJobs(jobs.collect())) }
            }
            ServerFrame::Reply { request, result: Ok(Response::Enqueued(jobs)) } => {
                let jobs = jobs.iter().map(|job| EnqueueOutcome::new(job.id, job.duplicate));
                ServerFrame::Reply { request: *request, result: Ok(Response::Enqueued(jobs.collect())) }
            }
            _ => return None,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::length::Length;
    use crate::requests::{Comparison, ErrorCode, LengthLimits};
    use crate::wire::{PREFIX_BYTES, decode_exact};

    /// Returns each frame that can contain an error, with the bytes before that error.
    fn frames(error: &ApiError) -> [(ServerFrame, &'static [u8]); 3] {
        let reply = |result| ServerFrame::Reply { request: 9, result };
        [
            (ServerFrame::Refused(error.clone()), &[1]),
            (reply(Err(error.clone())), &[2, 9, 1]),
            (reply(Ok(Response::EndedJobs(vec![(4, Err(error.clone()))]))), &[2, 9, 0, 57, 1, 4, 1]),
        ]
    }

    fn body(frame: &ServerFrame, protocol: u16) -> Vec<u8> {
        let mut out = BytesMut::new();
        frame.encode_for(protocol, &mut out);
        out[PREFIX_BYTES..].to_vec()
    }

    #[test]
    fn reason_precedes_the_code_and_is_left_out_for_protocol_6() {
        let error = ApiError { message: "x".to_owned(), ..ApiError::token_ended() };
        let (reason, plain): (&[u8], &[u8]) = (&[100, 3], &[10, 1, b'x', 0]);
        for (frame, head) in frames(&error) {
            assert_eq!(body(&frame, 6), [head, plain].concat());
            assert_eq!(body(&frame, 7), [head, reason, plain].concat());
        }
    }

    #[test]
    fn compared_job_is_a_plain_duplicate_for_protocol_6() {
        let comparison = Some(Comparison { other_kind: Some("k".to_owned()), other_payload: true });
        let jobs = vec![EnqueueOutcome { id: JobId([7; 16]), duplicate: true, comparison }];
        let frame = ServerFrame::Reply { request: 9, result: Ok(Response::Enqueued(jobs)) };
        let head = [&[2, 9, 0, 0, 1][..], &[7; 16]].concat();
        assert_eq!(body(&frame, 6), [&head[..], &[1]].concat());
        assert_eq!(body(&frame, 7), [&head[..], &[2, 1, 1, b'k', 1]].concat());
        assert_eq!(decode_exact::<ServerFrame>(&body(&frame, 7)).unwrap(), frame);
    }

    #[test]
    fn errors_are_decoded_with_their_codes_and_reasons() {
        let one = Length { jobs: 1, bytes: 0 };
        let full = LengthLimits::new(Some(1), None).check(&QueueName::default(), one, one).unwrap_err();
        let plain = ErrorCode::ALL.map(|code| ApiError::new(code, "text"));
        for (frame, _) in plain.iter().chain([&full]).flat_map(frames) {
            assert_eq!(decode_exact::<ServerFrame>(&body(&frame, 7)).unwrap(), frame);
        }
    }
}
