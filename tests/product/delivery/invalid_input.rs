//! Tests invalid input on the native port. The server must return an error or close the connection, and keep
//! serving other clients.

use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use windlass_broker::access::AdminToken;
use windlass_core::job::{JobSpec, Payload};
use windlass_core::limits;
use windlass_core::requests::{ApiError, ErrorCode, Request, ops};
use windlass_core::wire::{ClientFrame, ServerFrame, encode_frame};
use windlass_scheduler::testing::TestServer;

use crate::delivery::peer::{Peer, hello, job, queue};

/// Reads until the connection closes, and returns the error that the server sent, if any.
async fn refusal(peer: &mut Peer) -> Option<ApiError> {
    let mut received = None;
    while let Some(frame) = peer.next().await {
        if let ServerFrame::Refused(error) = frame {
            received = Some(error);
        }
    }
    received
}

#[tokio::test]
async fn invalid_handshake_gets_an_error_and_closes_the_connection() {
    let server = TestServer::start();
    let wrong_magic = {
        let mut hello = hello(None);
        hello.magic = *b"HTTP";
        hello
    };
    let too_old = {
        let mut hello = hello(None);
        hello.protocol = windlass_core::wire::PROTOCOL_OLDEST - 1;
        hello
    };
    let cases: Vec<(&str, Vec<u8>, ErrorCode)> = vec![
        (
            "an oversized frame before the handshake",
            [&8_192_u32.to_le_bytes()[..], &[0; 16]].concat(),
            ErrorCode::TooLarge,
        ),
        ("garbage", [&5_u32.to_le_bytes()[..], b"\xff\xff\xff\xff\xff"].concat(), ErrorCode::Invalid),
        ("an empty frame", 0_u32.to_le_bytes().to_vec(), ErrorCode::Invalid),
        ("not a hello", framed(&ClientFrame::Heartbeat { seq: 1 }), ErrorCode::Invalid),
        ("wrong magic", framed(&ClientFrame::Hello(wrong_magic)), ErrorCode::Invalid),
        ("too old", framed(&ClientFrame::Hello(too_old)), ErrorCode::Unsupported),
    ];
    for (what, bytes, code) in cases {
        let mut peer = Peer::raw(server.native_addr()).await;
        peer.stream.write_all(&bytes).await.unwrap();
        let received = refusal(&mut peer).await.unwrap_or_else(|| panic!("{what}: closed without an error"));
        assert_eq!(received.code, code, "{what}: {received}");
    }
    // An HTTP request to the native port gets an HTTP error response.
    let mut peer = Peer::raw(server.native_addr()).await;
    peer.stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let mut received = String::new();
    peer.stream.read_to_string(&mut received).await.expect("closed");
    assert!(
        received.starts_with("HTTP/1.1 400 ") && received.contains("HTTP is on 7420 by default"),
        "{received}"
    );
    Peer::client(server.native_addr()).await.heartbeat().await;
}

fn framed(frame: &ClientFrame) -> Vec<u8> {
    let mut out = BytesMut::new();
    encode_frame(&mut out, frame);
    out.to_vec()
}

#[tokio::test]
async fn invalid_frame_after_the_handshake_gets_an_error_and_closes_the_connection() {
    let server = TestServer::start();
    let announced = u32::try_from(limits::FRAME_BYTES_MAX + 1).unwrap();
    let cases: Vec<(&str, Vec<u8>, ErrorCode)> = vec![
        ("an oversized frame", announced.to_le_bytes().to_vec(), ErrorCode::TooLarge),
        (
            "a call with a malformed varint",
            [&3_u32.to_le_bytes()[..], b"\x01\xff\xff"].concat(),
            ErrorCode::Invalid,
        ),
        (
            "trailing bytes",
            {
                let mut bytes = framed(&ClientFrame::Heartbeat { seq: 1 });
                bytes.push(0);
                bytes[0] += 1;
                bytes
            },
            ErrorCode::Invalid,
        ),
        ("a second hello", framed(&ClientFrame::Hello(hello(None))), ErrorCode::Invalid),
        (
            "credit from a client that is not a worker",
            framed(&ClientFrame::Credit { add: 1 }),
            ErrorCode::Invalid,
        ),
    ];
    for (what, bytes, code) in cases {
        let mut peer = Peer::client(server.native_addr()).await;
        peer.stream.write_all(&bytes).await.unwrap();
        let received = refusal(&mut peer).await.unwrap_or_else(|| panic!("{what}: closed without an error"));
        assert_eq!(received.code, code, "{what}: {received}");
    }
}

#[tokio::test]
async fn batch_with_an_invalid_job_is_rejected_entirely_and_the_connection_stays_open() {
    let server = TestServer::start();
    let mut client = Peer::client(server.native_addr()).await;
    let too_many = vec![job("a"); limits::BATCH_JOBS_MAX + 1];
    let too_large = JobSpec::new("a", Payload::json(vec![b'0'; limits::PAYLOAD_BYTES_MAX + 1]));
    for (jobs, code) in [
        (vec![], ErrorCode::Invalid),
        (too_many, ErrorCode::TooLarge),
        (vec![job("fine"), too_large], ErrorCode::Invalid),
        (vec![job("fine"), job("")], ErrorCode::Invalid),
    ] {
        let error = client.call(ops::Enqueue { queue: queue("q"), jobs }).await.unwrap_err();
        assert_eq!(error.code, code, "{error}");
    }
    assert!(client.queues().await.iter().all(|queue| queue.enqueued_total == 0));
    client.enqueue("q", vec![job("fine")]).await;
}

/// A job with the largest allowed payload can be enqueued and delivered.
#[tokio::test]
async fn largest_payload_is_enqueued_and_delivered() {
    let server = TestServer::start();
    let mut client = Peer::client(server.native_addr()).await;
    let payload = Payload::json(vec![b'7'; limits::PAYLOAD_BYTES_MAX]);
    client
        .enqueue("q", vec![JobSpec::new("large", payload.clone()), JobSpec::new("large", payload.clone())])
        .await;
    let mut worker = Peer::worker_of(server.native_addr(), 1, "q", 2).await;
    for job in worker.jobs(2).await {
        assert!(job.payload == payload);
        worker.ack(&job).await;
    }
}

/// Each of thousands of pipelined requests gets its own reply, either success or `Busy`.
#[tokio::test]
async fn every_pipelined_request_gets_a_reply() {
    let server = TestServer::start();
    let mut client = Peer::client(server.native_addr()).await;
    let mut out = BytesMut::new();
    const CALLS: u64 = 20_000;
    for request in 0..CALLS {
        let body = Request::from(ops::Enqueue { queue: queue("q"), jobs: vec![job("a")] });
        encode_frame(&mut out, &ClientFrame::Call { request, body });
    }
    client.stream.write_all(&out).await.unwrap();
    let (mut taken, mut busy) = (0_u64, 0_u64);
    for _ in 0..CALLS {
        let result = client
            .pick(
                |frame| {
                    if let ServerFrame::Reply { result, .. } = frame { Some(result.clone()) } else { None }
                },
            )
            .await;
        match result {
            Ok(_) => taken += 1,
            Err(error) if error.code == ErrorCode::Busy => busy += 1,
            Err(error) => panic!("{error}"),
        }
    }
    assert!(taken > 0, "{taken} accepted, {busy} busy");
    let counted = client.queues().await.remove(0).enqueued_total;
    assert_eq!(counted, taken, "exactly the accepted jobs are enqueued");
}

/// The server must not buffer deliveries indefinitely for a worker that never reads its socket.
#[tokio::test]
#[ignore = "long"]
async fn worker_that_stops_reading_its_socket_is_disconnected() {
    let server = TestServer::start();
    let mut client = Peer::client(server.native_addr()).await;
    let payload = Payload::json(vec![b'7'; 1024 * 1024]);
    for _ in 0..8 {
        client.enqueue("q", vec![JobSpec::new("large", payload.clone()); 4]).await;
    }
    let mut non_reader = Peer::worker_of(server.native_addr(), 1, "q", 100).await;
    let closed = tokio::time::timeout(Duration::from_secs(40), async {
        // Keep sending heartbeats, so that only the unread output can cause the disconnect.
        while non_reader.try_send(ClientFrame::Heartbeat { seq: 1 }).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    });
    closed.await.expect("closed");
    let mut successor = Peer::worker_of(server.native_addr(), 2, "q", 32).await;
    successor.jobs(32).await;
}

#[tokio::test]
async fn handshake_requires_the_correct_token() {
    let mut config = TestServer::config();
    config.admin_token = AdminToken::new("another-long-secret").ok();
    let server = TestServer::with(config).unwrap();
    for wrong in [None, Some("another-long-secreT"), Some("")] {
        let mut hello = hello(None);
        hello.token = wrong.map(str::to_owned);
        let mut peer = Peer::raw(server.native_addr()).await;
        peer.send(ClientFrame::Hello(hello)).await;
        assert_eq!(refusal(&mut peer).await.unwrap().code, ErrorCode::Denied);
    }
    let mut right = hello(None);
    right.token = Some("another-long-secret".to_owned());
    Peer::greeted(server.native_addr(), right).await;
}

/// A peer that sends nothing, or sends its hello too slowly, is disconnected.
#[tokio::test]
async fn connection_is_closed_if_the_handshake_times_out() {
    let server = TestServer::start();
    let started = std::time::Instant::now();
    let mut silent = Peer::raw(server.native_addr()).await;
    let mut slow = Peer::raw(server.native_addr()).await;
    let drip = async {
        for byte in framed(&ClientFrame::Hello(hello(None))) {
            if slow.stream.write_all(&[byte]).await.is_err() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(700)).await;
        }
        refusal(&mut slow).await
    };
    let (received, _) = tokio::join!(refusal(&mut silent), drip);
    assert_eq!(received.expect("the server sends an error").code, ErrorCode::Timeout);
    assert!(started.elapsed() >= Duration::from_millis(limits::HANDSHAKE_MS_MAX - 100));
}
