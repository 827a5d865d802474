//! Ends a waiting request when its client closes the connection. actix would let the handler go on. It would
//! keep the connection, and a job that a fetch then takes would lose an attempt.

use std::time::Duration;

use actix_web::HttpRequest;
use actix_web::http::header::USER_AGENT;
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

    /// Returns a future that completes when the client gives up its request.
    pub(super) fn of(req: &HttpRequest) -> Option<impl Future<Output = ()> + use<>> {
        let hangup: Hangup = req.conn_data().cloned()?;
        // The project's own workers never close only one side, and may crash right after a request.
        let is_own = req.headers().contains_key("windlass-timeouts")
            || req.headers().get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"windlass"));
        Some(async move {
            let mut is_closed = hangup.0.subscribe();
            if !is_own {
                tokio::time::sleep(HALF_CLOSE_TIME).await;
                if *is_closed.borrow() {
                    std::future::pending::<()>().await;
                }
            }
            // This cannot fail, because `hangup` owns the sender.
            let _ = is_closed.wait_for(|is_closed| *is_closed).await;
        })
    }
}
