//! Serves the native, AMQP and HTTP ports for all namespaces of a node.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio_util::sync::CancellationToken;
use windlass_broker::listener::{ConnectionLimit, Listener, ShutdownPhases};

use super::StartError;
use super::host::Host;
use super::router::ConnectionRouter;
use crate::http::{self, HttpPort, HttpServer, Upgrades};
use crate::proxy::Protocol;

/// Timeout for closing the connections that are being routed or forwarded.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(250);

/// The accept loops and the HTTP server of a node.
pub(super) struct Front {
    listeners: Vec<Listener>,
    http: Option<HttpServer>,
    /// Closes the upgraded connections that are being routed or forwarded.
    closing: CancellationToken,
}

impl Front {
    /// Starts accepting connections. Must be called on the node's actix arbiter.
    pub(super) fn open(host: &Host) -> Result<Front, StartError> {
        let (ports, headers) = (&host.ports, host.proxy_headers.as_ref());
        // Everything that can fail comes first, so that a failure leaves no accept loop running.
        let (amqp, native) = (ports.adopt(Protocol::Amqp, headers)?, ports.adopt(Protocol::Native, headers)?);
        let router = |protocol, limit: &Arc<ConnectionLimit>, closing| ConnectionRouter {
            protocol,
            table: host.table.clone(),
            configured: host.config.tokens(),
            limit: Arc::clone(limit),
            closing,
            log_limiter: Arc::default(),
        };
        let closing = CancellationToken::new();
        let http = ports.duplicate(Protocol::Http)?.map(|listener| {
            let proxy_headers = headers.map(|headers| headers.at(Protocol::Http.name()));
            let router = router(Protocol::Native, &host.native_limit, closing.clone());
            let route = Arc::new(move |upgraded| router.clone().upgrade(upgraded).boxed_local());
            let upgrades = Upgrades { limit: Arc::clone(&host.native_limit), route };
            let port = HttpPort { listener, tls: ports.tls.clone(), proxy_headers, upgrades };
            http::serve(port, host.shares.http, &host.gateway)
        });
        let http = http.transpose()?;
        if let Some(port) = &amqp {
            tracing::info!(addr = %port.addr(), "AMQP port open");
        }
        let open = |port, protocol, limit: &Arc<ConnectionLimit>| {
            let phases = ShutdownPhases::default();
            let router = router(protocol, limit, phases.closing.clone());
            Listener::with_handler(port, router, Arc::clone(limit), phases)
        };
        let amqp = amqp.map(|port| open(port, Protocol::Amqp, &host.amqp_limit));
        let native = native.map(|port| open(port, Protocol::Native, &host.native_limit));
        Ok(Front { listeners: [amqp, native].into_iter().flatten().collect(), http, closing })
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
        self.closing.cancel();
        if let Some(server) = &self.http {
            server.kill().await;
        }
        join_all(self.listeners.iter().map(|listener| listener.close(CLOSE_TIMEOUT))).await;
    }
}
