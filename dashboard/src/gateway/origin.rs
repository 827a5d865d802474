//! Describes the client's end of a connection, which only the HTTP server knows.

use std::net::SocketAddr;

use actix_web::HttpRequest;
use windlass_protocol::requests::{ApiError, ErrorCode};

/// Checks that a client may connect without a token. It is called only while the server has no tokens.
pub type UserCheck<'a> = dyn Fn() -> Result<(), ApiError> + 'a;

/// Where a connection comes from. Insert it into the connection's data in the HTTP server's `on_connect`
/// hook.
pub struct ConnectionOrigin {
    /// The address to which the client has connected, on this node or on one that passes the connection on.
    pub server: SocketAddr,
    /// Checks the client's user.
    pub check_user: Box<UserCheck<'static>>,
}

impl ConnectionOrigin {
    pub(crate) fn check_user_of(req: &HttpRequest) -> Result<(), ApiError> {
        match req.conn_data::<ConnectionOrigin>() {
            Some(origin) => (origin.check_user)(),
            None => Err(ApiError::new(ErrorCode::Denied, "the user of this connection is unknown")),
        }
    }
}
