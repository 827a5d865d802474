//! Encrypts and authenticates the datagrams of the gossip (`docs/adr/0046-encrypted-gossip.md`).
//!
//! A datagram is a random salt, the message encrypted with ChaCha20-Poly1305, and the tag. Its key is derived
//! from the cluster's key and the salt with HKDF-SHA256. All members share one long-lived key, for which
//! random nonces of 96 bits would be too short.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::time::Duration;

use anyhow::Context;
use chitchat::ChitchatEnvelope;
use chitchat::transport::{RecvOutcome, SendOutcome, Socket};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce};
use ring::hkdf::{HKDF_SHA256, Prk, Salt};
use ring::rand::{SecureRandom, SystemRandom};
use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep_until, timeout};
use windlass_protocol::wire::GossipKey;

/// The HKDF salt, which names the format. Members with different formats ignore each other.
const FORMAT: &[u8] = b"windlass gossip 1";
const SALT_BYTES: usize = 24;
/// The size of chitchat's longest message.
const MESSAGE_BYTES_MAX: usize = 65_507;
/// Timeout for passing a message through the codec, which gives no result for an invalid one.
const CODEC_TIMEOUT: Duration = Duration::from_millis(100);

/// Encrypts and decrypts datagrams in place.
struct Cipher(Prk);

impl Cipher {
    fn new(key: &GossipKey) -> Cipher {
        Cipher(Salt::new(HKDF_SHA256, FORMAT).extract(&key.0))
    }

    /// Returns the key and nonce of one datagram. The nonce is constant, because the key is used only once.
    fn for_salt(&self, salt: &[u8]) -> Option<(LessSafeKey, Nonce)> {
        let key = LessSafeKey::new(self.0.expand(&[salt], &CHACHA20_POLY1305).ok()?.into());
        Some((key, Nonce::assume_unique_for_key([0; NONCE_LEN])))
    }

    /// Encrypts the message between the spaces for the salt and the tag, and fills them.
    fn seal(&self, datagram: &mut [u8]) -> Option<()> {
        let (salt, rest) = datagram.split_first_chunk_mut::<SALT_BYTES>()?;
        let (message, tag) = rest.split_last_chunk_mut::<MAX_TAG_LEN>()?;
        SystemRandom::new().fill(salt).ok()?;
        let (key, nonce) = self.for_salt(salt)?;
        tag.copy_from_slice(key.seal_in_place_separate_tag(nonce, Aad::empty(), message).ok()?.as_ref());
        Some(())
    }

    /// Returns the message, or `None` if the datagram was changed or was not encrypted with this key.
    fn open<'a>(&self, datagram: &'a mut [u8]) -> Option<&'a mut [u8]> {
        let (salt, rest) = datagram.split_first_chunk_mut::<SALT_BYTES>()?;
        let (key, nonce) = self.for_salt(salt)?;
        key.open_in_place(nonce, Aad::empty(), rest).ok()
    }
}

/// A UDP socket for chitchat that accepts only datagrams of members with the same key.
///
/// chitchat converts between messages and bytes only inside its own UDP socket. Such a socket on loopback is
/// therefore used as the codec: every message passes between it and `plain`.
pub(super) struct EncryptedSocket {
    network: UdpSocket,
    cipher: Cipher,
    codec: chitchat::transport::UdpSocket,
    /// Connected to `codec`, so that it receives from no other socket.
    plain: UdpSocket,
    plain_addr: SocketAddr,
    /// The sender and the deadline of the one message that is in the codec. It is kept here because `recv`
    /// must be cancel safe.
    decoding: Option<(SocketAddr, Instant)>,
    buffer: Vec<u8>,
}

impl EncryptedSocket {
    pub(super) async fn bind(addr: SocketAddr, key: &GossipKey) -> anyhow::Result<EncryptedSocket> {
        let network = UdpSocket::bind(addr).await?;
        let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let codec = chitchat::transport::UdpSocket::open(loopback).await?;
        let plain = UdpSocket::bind(loopback).await?;
        plain.connect(codec.local_addr()?).await?;
        Ok(EncryptedSocket {
            network,
            cipher: Cipher::new(key),
            codec,
            plain_addr: plain.local_addr()?,
            plain,
            decoding: None,
            buffer: vec![0; SALT_BYTES + MESSAGE_BYTES_MAX + MAX_TAG_LEN],
        })
    }

    /// Decrypts the datagram in the buffer and passes it to the codec.
    async fn decode(&mut self, bytes: usize, from: SocketAddr) {
        let Some(message) = self.cipher.open(&mut self.buffer[..bytes]) else {
            return tracing::debug!(%from, "ignoring gossip that is not encrypted with the cluster's key");
        };
        // An error loses only this datagram, which gossip tolerates.
        if self.plain.send(message).await.is_ok() {
            self.decoding = Some((from, Instant::now() + CODEC_TIMEOUT));
        }
    }
}

/// Whether the error concerns only one datagram. Windows reports a closed port of a peer in this way.
fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::OutOfMemory | ErrorKind::ConnectionReset | ErrorKind::ConnectionRefused)
}

#[async_trait::async_trait]
impl Socket for EncryptedSocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        Ok(self.network.local_addr()?)
    }

    /// A message within 40 bytes of chitchat's limit no longer fits in a datagram, and is lost. This is rare,
    /// because chitchat counts its last block uncompressed, and the next round sends different content.
    async fn send(&mut self, to: SocketAddr, envelope: ChitchatEnvelope) -> anyhow::Result<SendOutcome> {
        const MESSAGE: Range<usize> = SALT_BYTES..SALT_BYTES + MESSAGE_BYTES_MAX;
        // Discard a message that arrived after its timeout, so that it is not taken for this one.
        while self.plain.try_recv(&mut self.buffer).is_ok() {}
        self.codec.send(self.plain_addr, envelope).await?;
        let bytes = timeout(CODEC_TIMEOUT, self.plain.recv(&mut self.buffer[MESSAGE])).await??;
        let datagram = &mut self.buffer[..SALT_BYTES + bytes + MAX_TAG_LEN];
        self.cipher.seal(datagram).context("cannot encrypt a gossip message")?;
        Ok(SendOutcome { num_bytes_sent: self.network.send_to(datagram, to).await? })
    }

    async fn recv(&mut self) -> anyhow::Result<RecvOutcome> {
        loop {
            let deadline = self.decoding.map(|(_, deadline)| deadline);
            tokio::select! {
                biased;
                decoded = self.codec.recv() => {
                    let decoded = decoded?;
                    // Any local process can send to the codec, but none can send from `plain`.
                    if decoded.from_addr == self.plain_addr
                        && let Some((from_addr, _)) = self.decoding.take()
                    {
                        return Ok(RecvOutcome { from_addr, ..decoded });
                    }
                }
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                    self.decoding = None;
                }
                received = self.network.recv_from(&mut self.buffer), if deadline.is_none() => match received {
                    Ok((bytes, from)) => self.decode(bytes, from).await,
                    Err(error) if is_transient(&error) => {}
                    Err(error) => return Err(error.into()),
                },
            }
        }
    }
}

#[cfg(test)]
#[path = "socket_test.rs"]
mod tests;
