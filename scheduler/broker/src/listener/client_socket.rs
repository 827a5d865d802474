//! Checks that a client runs as the server's own user or as root, which is required while there are no access
//! tokens.
//!
//! All nodes of a cluster without tokens listen on loopback, so they share a machine. The owner therefore
//! checks a forwarded client itself, by the two addresses in the PROXY header.

use std::net::SocketAddr;
use std::sync::OnceLock;

use rustix::io::Errno;
use windlass_core::requests::{ApiError, ErrorCode};

use crate::support::socket_owner::socket_owner;

const ROOT: u32 = 0;
/// With the additions of the AMQP port, this text must fit into 255 bytes.
const OTHER_USER: &str = "without access tokens, only the server's own user and root may connect; as one of \
                          them, run `windlass token create`, or start the server with --admin-token-file";

/// The client's end of a connection.
#[derive(Debug, Clone)]
pub(super) struct ClientSocket {
    client: SocketAddr,
    /// The address to which the client has connected.
    pub(super) server: SocketAddr,
    /// Looked up at the first check, so that a server with tokens never pays for it.
    user: OnceLock<Option<u32>>,
}

impl ClientSocket {
    pub(super) fn new(client: SocketAddr, server: SocketAddr) -> ClientSocket {
        ClientSocket { client, server, user: OnceLock::new() }
    }

    pub(super) fn check_user(&self) -> Result<(), ApiError> {
        match self.user()? {
            Some(user) if user == ROOT || user == rustix::process::geteuid().as_raw() => Ok(()),
            _ => Err(ApiError::new(ErrorCode::Denied, OTHER_USER)),
        }
    }

    fn user(&self) -> Result<Option<u32>, ApiError> {
        if let Some(user) = self.user.get() {
            return Ok(*user);
        }
        // Other addresses are not unique, so a local socket could match a client of another machine.
        if !self.client.ip().to_canonical().is_loopback() {
            return Ok(None);
        }
        let user =
            socket_owner(self.client, self.server).or_else(|error| match Errno::from_io_error(&error) {
                Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM) => {
                    let text = format!("the user of this connection cannot be checked ({error}); try again");
                    Err(ApiError::new(ErrorCode::Unavailable, text))
                }
                _ => Ok(None),
            })?;
        Ok(*self.user.get_or_init(|| user))
    }
}
