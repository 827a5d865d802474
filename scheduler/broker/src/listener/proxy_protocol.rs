//! Implements version 2 of HAProxy's PROXY protocol. A standby that forwards a connection uses it to send the
//! client's address ahead of the client's data.
//!
//! ```text
//!   signature (12) | 0x21 | family (1) | length (2) | client's and proxy's address (12 or 36) |
//!   0xE7 | length (2) | version (1) | milliseconds since the Unix epoch (8) |
//!   HMAC-SHA-256 of the port's name and all preceding bytes (32)
//! ```
//!
//! Any client could send such a header, so the owner accepts only signed headers. The key is the nonce that
//! the owner wrote to the leader row. A node that can read that row is trusted, because it could become the
//! owner itself. The timestamp limits the replay of an intercepted header. If the signature is valid but the
//! timestamp is too old, the connection is served under the proxy's address. A wrong clock therefore hides
//! the client's address but does not interrupt the service.
//!
//! A node that forwards a connection by its namespace signs with the owner's node key instead. Such a
//! connection is *routed*: it has been greeted already, and is never forwarded again.
//!
//! The first byte of a connection shows whether there is a header, because no supported protocol starts with
//! the same byte as a PROXY header. If a former owner has become a standby, a connection can pass through two
//! proxies, which add a header each. The last header, directly before the client's data, is used.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use windlass_core::cluster::Nonce;
use windlass_core::requests::ApiError;
use windlass_core::time::Timestamp;

use super::client_socket::ClientSocket;
use super::log_limiter::LogLimiter;
use super::tls::FIRST_BYTE_TIMEOUT;
use crate::clock::Clock;
use crate::mutex::lock;

const SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
/// The header byte that means protocol version 2 and the command `PROXY`.
const PROXY: u8 = 0x21;
const TCP4: u8 = 0x11;
const TCP6: u8 = 0x21;
/// Size of the fixed part of a header: signature, command, family and length.
const HEAD_BYTES: usize = 16;
/// The TLV type of the signature field. The specification reserves this value for applications.
const PROOF_TYPE: u8 = 0xe7;
const PROOF_VERSION: u8 = 1;
const MAC_BYTES: usize = 32;
/// Size of the TLV's value: version, timestamp and HMAC.
const PROOF_BYTES: u8 = 1 + 8 + MAC_BYTES as u8;
/// Size of the whole TLV, including its type and length.
const TLV_BYTES: usize = 3 + PROOF_BYTES as usize;
/// Size of the longest header, which has two IPv6 addresses.
const BYTES_MAX: usize = HEAD_BYTES + 36 + TLV_BYTES;
/// Maximum difference between a header's timestamp and this node's clock, in milliseconds.
const AGE_MS_MAX: u64 = 60_000;
/// Delay before checking again for the rest of a header, which usually arrives in one packet.
const PEEK_RETRY: Duration = Duration::from_millis(20);
/// A domain separation string that is included in the HMAC, so that a signature made with the same key for
/// another purpose is not accepted.
const PURPOSE: &[u8] = b"windlass introduction 1";

/// The key that signs PROXY headers. It is the nonce that the owner wrote to the leader row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ProxyHeaderKey([u8; 16]);

impl std::fmt::Debug for ProxyHeaderKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ProxyHeaderKey")
    }
}

impl From<Nonce> for ProxyHeaderKey {
    fn from(nonce: Nonce) -> ProxyHeaderKey {
        ProxyHeaderKey(nonce.0.to_be_bytes())
    }
}

impl ProxyHeaderKey {
    fn mac(&self, port: &str, header: &[u8]) -> Hmac<Sha256> {
        let mac = <Hmac<Sha256> as KeyInit>::new_from_slice(&self.0);
        let mut mac = mac.expect("HMAC accepts a key of any length");
        mac.update(PURPOSE);
        mac.update(port.as_bytes());
        mac.update(header);
        mac
    }

    /// Returns a signed PROXY header for a connection from the client `peer` to the proxy address `at`. The
    /// owner accepts the header only on the port named `port`.
    pub fn header(&self, port: &str, peer: SocketAddr, at: SocketAddr, now: Timestamp) -> Vec<u8> {
        let mut out = Vec::with_capacity(BYTES_MAX);
        out.extend_from_slice(SIGNATURE);
        out.push(PROXY);
        match (peer.ip(), at.ip()) {
            (IpAddr::V4(peer), IpAddr::V4(at)) => {
                out.extend_from_slice(&[TCP4, 0, (12 + TLV_BYTES) as u8]);
                out.extend_from_slice(&peer.octets());
                out.extend_from_slice(&at.octets());
            }
            (peer, at) => {
                out.extend_from_slice(&[TCP6, 0, (36 + TLV_BYTES) as u8]);
                out.extend_from_slice(&v6(peer).octets());
                out.extend_from_slice(&v6(at).octets());
            }
        }
        out.extend_from_slice(&peer.port().to_be_bytes());
        out.extend_from_slice(&at.port().to_be_bytes());
        out.extend_from_slice(&[PROOF_TYPE, 0, PROOF_BYTES, PROOF_VERSION]);
        out.extend_from_slice(&now.0.to_be_bytes());
        let mac = self.mac(port, &out).finalize().into_bytes();
        out.extend_from_slice(&mac);
        out
    }
}

fn v6(ip: IpAddr) -> Ipv6Addr {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    }
}

/// The classification of a connection's first bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FirstBytes {
    /// Too few bytes to decide.
    Unfinished,
    /// The connection starts with the client's own data and has no PROXY header.
    Peer,
    /// A header with a valid signature. Holds its length and the client's address, which is `None` if the
    /// timestamp is too old.
    Header(usize, Option<SocketAddr>),
    /// A rejected header, with the reason.
    Wrong(&'static str),
}

/// Verifies PROXY headers. Without any keys, it rejects all headers.
#[derive(Debug, Clone)]
pub struct ProxyHeaders {
    port: &'static str,
    keys: Arc<Mutex<Vec<ProxyHeaderKey>>>,
    /// The key with which other nodes sign the connections that they have routed to this node.
    node_key: Option<ProxyHeaderKey>,
    clock: Clock,
    log_limiter: Arc<LogLimiter>,
}

impl ProxyHeaders {
    /// Creates a verifier that accepts headers signed with any of `keys`. Include the previous owner's key,
    /// because standbys take a moment to learn of a new owner.
    pub fn new(keys: impl IntoIterator<Item = ProxyHeaderKey>, clock: Clock) -> ProxyHeaders {
        let keys = Arc::new(Mutex::new(keys.into_iter().collect()));
        ProxyHeaders { port: "", keys, node_key: None, clock, log_limiter: Arc::default() }
    }

    /// Creates a verifier that accepts the connections that other nodes route to this node.
    pub fn of_node(node_key: ProxyHeaderKey, clock: Clock) -> ProxyHeaders {
        ProxyHeaders { node_key: Some(node_key), ..ProxyHeaders::new([], clock) }
    }

    /// Replaces the keys of standbys, in this verifier and all its clones.
    pub fn set_keys(&self, keys: impl IntoIterator<Item = ProxyHeaderKey>) {
        *lock(&self.keys) = keys.into_iter().collect();
    }

    /// Returns whether a complete header is signed with the node key.
    fn is_routed(&self, header: &[u8]) -> bool {
        let (body, mac) = header.split_at(header.len() - MAC_BYTES);
        self.node_key.is_some_and(|key| key.mac(self.port, body).verify_slice(mac).is_ok())
    }

    /// Returns a verifier for the port named `port`. A header is valid only for the port named in its
    /// signature.
    pub fn at(&self, port: &'static str) -> ProxyHeaders {
        ProxyHeaders { port, ..self.clone() }
    }

    pub(super) fn classify(&self, received: &[u8]) -> FirstBytes {
        let signature = received.len().min(SIGNATURE.len());
        if received[..signature] != SIGNATURE[..signature] {
            return FirstBytes::Peer;
        }
        let Some(head) = received.first_chunk::<HEAD_BYTES>() else { return FirstBytes::Unfinished };
        let addresses = match (head[12], head[13]) {
            (PROXY, TCP4) => 12,
            (PROXY, TCP6) => 36,
            _ => return FirstBytes::Wrong("the PROXY header does not describe a TCP connection"),
        };
        let bytes = HEAD_BYTES + addresses + TLV_BYTES;
        if HEAD_BYTES + usize::from(u16::from_be_bytes([head[14], head[15]])) != bytes {
            return FirstBytes::Wrong("the PROXY header has no signature");
        }
        if received.len() < bytes {
            return FirstBytes::Unfinished;
        }
        let (body, mac) = received[..bytes].split_at(bytes - MAC_BYTES);
        let proof = &body[HEAD_BYTES + addresses..];
        let [PROOF_TYPE, 0, PROOF_BYTES, PROOF_VERSION, time @ ..] = proof else {
            return FirstBytes::Wrong("the PROXY header has no signature");
        };
        let signs = |key: &ProxyHeaderKey| key.mac(self.port, body).verify_slice(mac).is_ok();
        if !lock(&self.keys).iter().chain(&self.node_key).any(signs) {
            return FirstBytes::Wrong("the PROXY header has an invalid signature");
        }
        let made = time.try_into().map_or(0, u64::from_be_bytes);
        let fresh = self.clock.system_wall().0.abs_diff(made) <= AGE_MS_MAX;
        FirstBytes::Header(bytes, fresh.then(|| endpoints(&received[..bytes]).0))
    }

    fn log_rejection(&self, from: SocketAddr, why: &str) {
        if let Some(left_out) = self.log_limiter.pass() {
            tracing::warn!(door = self.port, peer = %from, why, left_out, "PROXY header rejected");
        }
    }

    /// Returns the client's address from a header sent by the proxy `from`. Returns the proxy's address if
    /// the header was too old.
    fn named(&self, from: SocketAddr, named: Option<SocketAddr>) -> SocketAddr {
        if named.is_none() {
            self.log_rejection(
                from,
                "the PROXY header is too old, or the nodes' clocks differ; using the proxy's \
                 address as the client address",
            );
        }
        named.unwrap_or(from)
    }

    /// Consumes all PROXY headers at the start of `stream`, applies them to `origin`, and leaves the
    /// remaining data unread. Returns `false` if the client sends nothing for `FIRST_BYTE_TIMEOUT`.
    ///
    /// # Errors
    /// Fails if the connection is closed or a header is rejected.
    pub async fn take_origin(&self, stream: &mut TcpStream, origin: &mut PeerOrigin) -> io::Result<bool> {
        let mut received = [0; BYTES_MAX];
        loop {
            let Ok(peeked) = timeout(FIRST_BYTE_TIMEOUT, stream.peek(&mut received)).await else {
                return Ok(false);
            };
            let peeked = peeked?;
            if peeked == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            match self.classify(&received[..peeked]) {
                FirstBytes::Unfinished => tokio::time::sleep(PEEK_RETRY).await,
                FirstBytes::Peer => return Ok(true),
                FirstBytes::Header(bytes, named) => {
                    stream.read_exact(&mut received[..bytes]).await?;
                    origin.apply_header(self, &received[..bytes], named);
                }
                FirstBytes::Wrong(why) => return Err(refused(origin.peer, why)),
            }
        }
    }
}

fn refused(peer: SocketAddr, why: &str) -> io::Error {
    io::Error::other(format!("cannot verify that {peer} is a node of this cluster: {why}"))
}

/// Returns the client's address in a complete header, and the address to which it has connected.
fn endpoints(header: &[u8]) -> (SocketAddr, SocketAddr) {
    let addresses = &header[HEAD_BYTES..header.len() - TLV_BYTES];
    let (ips, ports) = addresses.split_at(addresses.len() - 4);
    let endpoint = |ip: &[u8], port: &[u8]| {
        let ip = match (<[u8; 4]>::try_from(ip), <[u8; 16]>::try_from(ip)) {
            (Ok(v4), _) => IpAddr::from(v4),
            (_, Ok(v6)) => IpAddr::from(v6),
            _ => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        };
        SocketAddr::new(ip, u16::from_be_bytes([port[0], port[1]]))
    };
    let (client, server) = ips.split_at(ips.len() / 2);
    (endpoint(client, &ports[..2]), endpoint(server, &ports[2..]))
}

/// The client address of a connection. It is the TCP peer's address unless a PROXY header supplies another
/// one.
#[derive(Debug, Clone)]
pub struct PeerOrigin {
    peer: SocketAddr,
    socket: ClientSocket,
    proxy_headers: Option<ProxyHeaders>,
    is_routed: bool,
    is_forwarded: bool,
}

impl PeerOrigin {
    /// Creates a `PeerOrigin` for a simulated connection, which has neither a socket nor a PROXY header.
    pub fn direct(peer: SocketAddr) -> PeerOrigin {
        PeerOrigin::open(peer, (Ipv4Addr::UNSPECIFIED, 0).into(), None)
    }

    /// Creates a `PeerOrigin` for a connection from `peer` to `server` that may start with a PROXY header.
    pub fn open(peer: SocketAddr, server: SocketAddr, proxy_headers: Option<ProxyHeaders>) -> PeerOrigin {
        let socket = ClientSocket::new(peer, server);
        PeerOrigin { peer, socket, proxy_headers, is_routed: false, is_forwarded: false }
    }

    /// Like [`PeerOrigin::open`], for a socket that was accepted from `peer`.
    pub fn accepted(
        stream: &TcpStream,
        peer: SocketAddr,
        proxy_headers: Option<ProxyHeaders>,
    ) -> io::Result<PeerOrigin> {
        Ok(PeerOrigin::open(peer, stream.local_addr()?, proxy_headers))
    }

    /// Replaces the proxy with the client of a verified header.
    fn apply_header(&mut self, verifier: &ProxyHeaders, header: &[u8], named: Option<SocketAddr>) {
        (self.is_routed, self.is_forwarded) = (verifier.is_routed(header), true);
        self.peer = verifier.named(self.peer, named);
        // Even an old header names the socket, because the client must never get the rights of the proxy's
        // user.
        let (client, server) = endpoints(header);
        self.socket = ClientSocket::new(client, server);
    }

    /// Checks that the client runs on this machine, as the server's own user or as root.
    ///
    /// # Errors
    /// Returns `Denied` if it does not or if its user is unknown, and `Unavailable` if the system lacks the
    /// resources to find out.
    pub fn check_user(&self) -> Result<(), ApiError> {
        self.socket.check_user()
    }

    /// The address to which the client has connected, on this node or on the one that forwards it.
    pub fn server(&self) -> SocketAddr {
        self.socket.server
    }

    /// Returns the origin of a connection whose handshake the router has read.
    pub fn routed(self) -> PeerOrigin {
        PeerOrigin { is_routed: true, ..self }
    }

    /// Returns whether a router, on this node or another, has already read the client's handshake and sent
    /// the server's part of it. The client's part can still be read from the connection.
    pub fn is_routed(&self) -> bool {
        self.is_routed
    }

    /// Returns whether the connection comes through another node.
    pub fn is_forwarded(&self) -> bool {
        self.is_forwarded
    }

    /// The client's address.
    pub fn peer(&self) -> SocketAddr {
        self.peer
    }

    /// Reads until the client's address is known, and removes any PROXY headers from `buffer`. All other
    /// bytes that were read stay in `buffer`.
    ///
    /// # Errors
    /// Returns the reader's error, or `UnexpectedEof` if the stream ends. If a header is rejected, logs it
    /// and returns an error.
    pub async fn read_header(
        &mut self,
        reader: &mut (impl AsyncRead + Unpin),
        buffer: &mut BytesMut,
    ) -> io::Result<()> {
        let Some(proxy_headers) = self.proxy_headers.take() else { return Ok(()) };
        loop {
            match proxy_headers.classify(buffer) {
                FirstBytes::Unfinished => {
                    if reader.read_buf(buffer).await? == 0 {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                }
                FirstBytes::Peer => return Ok(()),
                FirstBytes::Header(bytes, named) => {
                    self.apply_header(&proxy_headers, &buffer[..bytes], named);
                    buffer.advance(bytes);
                }
                FirstBytes::Wrong(why) => {
                    proxy_headers.log_rejection(self.peer, why);
                    return Err(refused(self.peer, why));
                }
            }
        }
    }
}

#[cfg(test)]
#[path = "proxy_protocol_test.rs"]
mod tests;
