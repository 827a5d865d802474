//! Abstracts the network, random numbers and threads that clients and workers use. A whole-system simulation
//! replaces them, so that its seed determines everything that happens. This module is not part of the stable
//! API.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// A connection to a server. The halves are boxed, which costs little compared with the system call of each
/// read or write.
pub struct Conn {
    /// The half that reads from the server.
    pub reader: Box<dyn AsyncRead + Send + Unpin>,
    /// The half that writes to the server.
    pub writer: Box<dyn AsyncWrite + Send + Unpin>,
    /// The local address.
    pub local: SocketAddr,
    /// The server's address.
    pub peer: SocketAddr,
}

impl Conn {
    /// Opens a real TCP connection.
    ///
    /// # Errors
    /// Returns the I/O error from the operating system.
    pub async fn open(address: SocketAddr) -> io::Result<Conn> {
        let stream = TcpStream::connect(address).await?;
        // Frames are small and already batched into one write, so Nagle's algorithm would only add latency.
        stream.set_nodelay(true)?;
        let (local, peer) = (stream.local_addr()?, stream.peer_addr()?);
        let (reader, writer) = stream.into_split();
        Ok(Conn { reader: Box::new(reader), writer: Box::new(writer), local, peer })
    }
}

crate::log::opaque_debug!(Conn);

/// A simulated network and random number generator.
pub trait SimulatedPlatform: Send + Sync + 'static {
    /// Opens a connection.
    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Conn>>;

    /// Returns the next random number.
    fn random(&self) -> u64;
}

/// The platform that a client or worker runs on: a simulated one if set, otherwise the real one.
#[derive(Clone, Default)]
pub(crate) struct Platform(Option<Arc<dyn SimulatedPlatform>>);

crate::log::opaque_debug!(Platform);

impl Platform {
    pub(crate) fn simulated(machine: Arc<dyn SimulatedPlatform>) -> Platform {
        Platform(Some(machine))
    }

    /// Whether this is a simulation, in which no threads may be started.
    pub(crate) fn is_simulated(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) async fn connect(&self, address: SocketAddr) -> io::Result<Conn> {
        match &self.0 {
            Some(machine) => machine.connect(address).await,
            None => Conn::open(address).await,
        }
    }

    /// Returns 16 random bytes.
    pub(crate) fn bytes(&self) -> [u8; 16] {
        match &self.0 {
            Some(machine) => {
                (u128::from(machine.random()) << 64 | u128::from(machine.random())).to_be_bytes()
            }
            None => rand::random(),
        }
    }

    /// Returns a random number that is uniform in 0..1.
    pub(crate) fn fraction(&self) -> f64 {
        match &self.0 {
            // Use 53 bits, the precision of an `f64`.
            Some(machine) => (machine.random() >> 11) as f64 / (1_u64 << 53) as f64,
            None => rand::random(),
        }
    }
}
