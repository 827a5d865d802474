//! Ends a waiting fetch when its client closes the connection. actix would let the handler go on, and the job
//! that it then takes would lose an attempt.

use std::time::Duration;

use actix_web::HttpRequest;
use tokio::sync::watch;

/// A client that closes its side this soon after its request has only finished sending, as `nc` does, and
/// still reads the response.
const HALF_CLOSE_TIME: Duration = Duration::from_millis(100);

/// Tells the handlers that the client has closed its side of a connection. Put a clone into the connection's
/// data in the HTTP server's `on_connect` hook.
#[derive(Debug, Clone, Default)]
pub struct Hangup(watch::Sender<bool>);

impl Hangup {
    /// Reports the end of the client's data.
    pub fn notify(&self) {
        self.0.send_replace(true);
    }

    /// Returns the signal of the request's connection, if the request is a fetch.
    pub(super) fn of_fetch(req: &HttpRequest) -> Option<Hangup> {
        req.path().trim_end_matches('/').ends_with("/api/v1/fetch").then(|| req.conn_data().cloned())?
    }

    /// Returns when the client has given up its request.
    pub(super) async fn abandoned(&self) {
        let mut is_closed = self.0.subscribe();
        tokio::time::sleep(HALF_CLOSE_TIME).await;
        if *is_closed.borrow_and_update() {
            std::future::pending::<()>().await;
        }
        // This cannot fail, because `self` owns the sender.
        let _ = is_closed.changed().await;
    }
}
