//! Tests which datagrams the encrypted socket delivers, and what they reveal.

use chitchat::{ChitchatMessage, ProtocolVersion};

use super::*;
use crate::peer_test::TIMEOUT;

const KEY: GossipKey = GossipKey([1; 32]);

fn loopback() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 0).into()
}

async fn socket(key: &GossipKey) -> (EncryptedSocket, SocketAddr) {
    let socket = EncryptedSocket::bind(loopback(), key).await.expect("a free port");
    let addr = socket.local_addr().expect("bound");
    (socket, addr)
}

fn message(text: &str) -> ChitchatEnvelope {
    let message = ChitchatMessage::Syn { cluster_id: text.to_owned(), digest: Default::default() };
    ChitchatEnvelope { version: ProtocolVersion::V1, message }
}

async fn next(socket: &mut EncryptedSocket) -> (SocketAddr, ChitchatEnvelope) {
    let received = timeout(TIMEOUT, socket.recv()).await.expect("a message arrives").expect("is open");
    (received.from_addr, received.envelope)
}

#[tokio::test]
async fn only_messages_with_the_same_key_are_delivered() {
    let ((mut receiver, at), (mut member, member_addr)) = (socket(&KEY).await, socket(&KEY).await);
    socket(&GossipKey([2; 32])).await.0.send(at, message("another key")).await.expect("sent");
    let mut unencrypted = chitchat::transport::UdpSocket::open(loopback()).await.expect("a free port");
    for to in [at, receiver.codec.local_addr().expect("bound")] {
        unencrypted.send(to, message("no key")).await.expect("sent");
    }
    // This datagram has the right key, but the codec gives no result for it.
    let mut invalid = [0; 64];
    member.cipher.seal(&mut invalid).expect("encrypted");
    member.network.send_to(&invalid, at).await.expect("sent");
    member.send(at, message("member")).await.expect("sent");
    assert_eq!(next(&mut receiver).await, (member_addr, message("member")));
}

#[tokio::test]
async fn datagrams_hide_their_content_and_cannot_be_changed() {
    let (mut sender, _) = socket(&KEY).await;
    let observer = UdpSocket::bind(loopback()).await.expect("a free port");
    let mut capture = async || {
        sender.send(observer.local_addr().expect("bound"), message("production")).await.expect("sent");
        let mut buffer = [0; 256];
        let bytes = observer.recv(&mut buffer).await.expect("received");
        buffer[..bytes].to_vec()
    };
    let (first, second) = (capture().await, capture().await);
    let has_name = |bytes: &[u8]| bytes.windows(10).any(|window| window == b"production");
    let cipher = Cipher::new(&KEY);
    assert!(has_name(cipher.open(&mut first.clone()).expect("valid")));
    assert!(!has_name(&first));
    assert_ne!(first[SALT_BYTES..], second[SALT_BYTES..], "each datagram has its own key");
    for at in 0..first.len() {
        let mut changed = first.clone();
        changed[at] ^= 1;
        assert!(cipher.open(&mut changed).is_none(), "byte {at} was changed");
        assert!(cipher.open(&mut first.clone()[..at]).is_none(), "cut after {at} bytes");
    }
}

/// chitchat cancels `recv` whenever a round begins, and sends its response to the reported address.
#[tokio::test]
async fn message_keeps_its_sender_if_receiving_is_cancelled() {
    let (mut receiver, at) = socket(&KEY).await;
    let ((mut a, a_addr), (mut b, b_addr)) = (socket(&KEY).await, socket(&KEY).await);
    a.send(at, message("a")).await.expect("sent");
    b.send(at, message("b")).await.expect("sent");
    let mut received = Vec::new();
    let cancelling = async {
        while received.len() < 2 {
            if let Some(outcome) = futures_util::FutureExt::now_or_never(receiver.recv()) {
                let outcome = outcome.expect("is open");
                received.push((outcome.from_addr, outcome.envelope));
            }
            receiver.send(a_addr, message("in between")).await.expect("sent");
        }
    };
    timeout(TIMEOUT, cancelling).await.expect("both messages arrive");
    assert_eq!(received, [(a_addr, message("a")), (b_addr, message("b"))]);
}
