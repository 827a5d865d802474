//! Asks the kernel which user owns a TCP socket of this machine.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(any(target_os = "macos", test))]
mod macos;

use std::io;
use std::net::SocketAddr;

#[cfg(target_os = "linux")]
use linux::find;
#[cfg(target_os = "macos")]
use macos::find;

/// Returns the id of the user whose socket is bound to `client` and connected to `server`, or `None` if no
/// process has such a socket open.
///
/// # Errors
/// Fails if the system does not provide this information, or lacks the resources for the query.
pub(crate) fn socket_owner(client: SocketAddr, server: SocketAddr) -> io::Result<Option<u32>> {
    find(canonical(client), canonical(server))
}

/// An IPv6 socket can have an IPv4 connection, whose addresses it reports as `::ffff:a.b.c.d`.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
fn find(_: SocketAddr, _: SocketAddr) -> io::Result<Option<u32>> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Returns the `N` bytes at `offset` of a kernel structure.
#[cfg(any(target_os = "linux", target_os = "macos"))]
fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    type Lookup = fn(SocketAddr, SocketAddr) -> io::Result<Option<u32>>;

    const LOOKUPS: &[Lookup] = &[
        socket_owner,
        #[cfg(target_os = "linux")]
        |client, server| linux::query(canonical(client), canonical(server)),
        #[cfg(target_os = "linux")]
        |client, server| linux::scan(canonical(client), canonical(server)),
    ];

    #[test]
    fn owner_is_found_for_each_address_family() {
        let me = rustix::process::geteuid().as_raw();
        let (v4, v6, mapped) = ("127.0.0.1", "::1", "::ffff:127.0.0.1");
        for (bound, dialled) in [(v4, v4), (v6, v6), (v4, mapped), (mapped, v4)] {
            let Ok(listener) = TcpListener::bind((bound, 0)) else { continue };
            // Only a machine without IPv6 fails here.
            let Ok(_client) = TcpStream::connect((dialled, listener.local_addr().unwrap().port())) else {
                continue;
            };
            let (accepted, client) = listener.accept().unwrap();
            for lookup in LOOKUPS {
                let owner = lookup(client, accepted.local_addr().unwrap());
                assert_eq!(owner.unwrap(), Some(me), "{dialled} to {bound}");
            }
        }
    }

    /// Linux reports such a socket as root's.
    #[cfg(target_os = "linux")]
    #[test]
    fn closed_socket_has_no_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let stream = TcpStream::connect(server).unwrap();
        let (_accepted, client) = listener.accept().unwrap();
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        assert!(LOOKUPS.iter().all(|lookup| lookup(client, server).unwrap().is_some()));
        drop(stream);
        // A child that another test is starting holds a copy of the socket until it calls `exec`.
        let is_closed = || LOOKUPS.iter().all(|lookup| lookup(client, server).unwrap().is_none());
        assert!((0..1_000).any(|_| is_closed()));
    }

    /// Linux answers a query for a connection that does not exist with the listener on its port.
    #[test]
    fn listener_is_not_taken_for_a_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        for lookup in LOOKUPS {
            let owner = lookup(listener.local_addr().unwrap(), "127.0.0.1:1".parse().unwrap());
            assert_eq!(owner.unwrap(), None);
        }
    }
}
