//! Serves the native, AMQP and HTTP ports for all namespaces of a node.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use windlass_broker::listener::{ConnectionLimit, Listener, ShutdownPhases};

use super::StartError;
use super::host::Host;
use super::router::ConnectionRouter;
use crate::http::{self, HttpPort, HttpServer};
use crate::proxy::Protocol;

/// Timeout for closing the connections that are being routed or forwarded.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(250);

/// The accept loops and the HTTP server of a node.
pub(super) struct Front {
    listeners: Vec<Listener>,
    http: Option<HttpServer>,
}

impl Front {
    /// Starts accepting connections. Must be called on the node's actix arbiter.
    pub(super) fn open(host: &Host) -> Result<Front, StartError> {
        let (ports, headers) = (&host.ports, host.proxy_headers.as_ref());
        // Everything that can fail comes first, so that a failure leaves no accept loop running.
        let (amqp, native) = (ports.adopt(Protocol::Amqp, headers)?, ports.adopt(Protocol::Native, headers)?);
        let http = ports.duplicate(Protocol::Http)?.map(|listener| {
            let proxy_headers = headers.map(|headers| headers.at(Protocol::Http.name()));
            let port = HttpPort { listener, tls: ports.tls.clone(), proxy_headers };
            http::serve(port, host.shares.http, &host.gateway)
        });
        let http = http.transpose()?;
        if let Some(port) = &amqp {
            tracing::info!(addr = %port.addr(), "AMQP port open");
        }
        let open = |port, protocol, limit: &Arc<ConnectionLimit>| {
            let phases = ShutdownPhases::default();
            let router = ConnectionRouter {
                protocol,
                table: host.table.clone(),
                configured: host.config.tokens(),
                limit: Arc::clone(limit),
                closing: phases.closing.clone(),
                log_limiter: Arc::default(),
            };
            Listener::with_handler(port, router, Arc::clone(limit), phases)
        };
        let amqp = amqp.map(|port| open(port, Protocol::Amqp, &host.amqp_limit));
        let native = native.map(|port| open(port, Protocol::Native, &host.native_limit));
        Ok(Front { listeners: [amqp, native].into_iter().flatten().collect(), http })
    }

    /// Stops accepting native and AMQP connections. New ones wait in the kernel's backlog.
    pub(super) fn drain(&self) {
        self.listeners.iter().for_each(Listener::drain);
    }

    /// Stops accepting HTTP connections, and waits for the requests in flight.
    pub(super) async fn finish_http(&self) {
        if let Some(server) = &self.http {
            server.finish().await;
        }
    }

    /// Closes all connections that have not been passed to a namespace, and stops the HTTP threads.
    pub(super) async fn close(&self) {
        self.drain();
        if let Some(server) = &self.http {
            server.kill().await;
        }
        join_all(self.listeners.iter().map(|listener| listener.close(CLOSE_TIMEOUT))).await;
    }
}
