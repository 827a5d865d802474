//! Takes a connection back from actix when its client asks for an upgrade, and passes it to the node's
//! router. actix itself upgrades only to WebSocket.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use tokio::sync::oneshot;
use windlass_broker::listener::{ConnectionLimit, ConnectionPermit, PeerOrigin, Stream};
use windlass_broker::support::task;
use windlass_dashboard::{UpgradeRequest, Upgrader};

use super::watched::Watched;

/// A connection whose upgrade is granted. The client has not had its response yet.
pub(crate) struct Upgraded {
    pub(crate) stream: Stream,
    pub(crate) origin: PeerOrigin,
    pub(crate) request: UpgradeRequest,
    pub(crate) permit: ConnectionPermit,
}

/// Where upgraded connections go.
#[derive(Clone)]
pub(crate) struct Upgrades {
    /// The limits of the native port, against which they count.
    pub(crate) limit: Arc<ConnectionLimit>,
    /// Serves or forwards a connection. It runs on the HTTP thread.
    pub(crate) route: Arc<dyn Fn(Upgraded) -> LocalBoxFuture<'static, ()> + Send + Sync>,
}

/// The channel through which a request's handler asks for its connection.
pub(super) type UpgradeSignal = Rc<Cell<Option<oneshot::Sender<(UpgradeRequest, ConnectionPermit)>>>>;

impl Upgrades {
    /// Returns the hook that the handlers of a connection call.
    pub(super) fn upgrader(&self, connection: &Watched) -> Upgrader {
        let (limit, peer) = (Arc::clone(&self.limit), connection.origin.peer().ip());
        let signal = Rc::clone(&connection.upgrade);
        Upgrader(Box::new(move |request| {
            let Some(permit) = limit.admit_optional(peer) else { return false };
            signal.take().is_some_and(|signal| signal.send((request, permit)).is_ok())
        }))
    }

    /// Prepares a connection for an upgrade, before actix gets it.
    pub(super) fn watch(&self, connection: &Watched) -> WatchedUpgrade {
        let (signal, asked) = oneshot::channel();
        connection.upgrade.set(Some(signal));
        let (stream, origin) = (Rc::clone(&connection.stream), connection.origin.clone());
        WatchedUpgrade { upgrades: self.clone(), asked, stream, origin }
    }
}

/// A connection that may ask for an upgrade.
pub(super) struct WatchedUpgrade {
    upgrades: Upgrades,
    asked: oneshot::Receiver<(UpgradeRequest, ConnectionPermit)>,
    stream: Rc<RefCell<Stream>>,
    origin: PeerOrigin,
}

impl WatchedUpgrade {
    /// Runs the connection's HTTP service until it ends or the connection is upgraded.
    pub(super) async fn run<E>(self, http: impl Future<Output = Result<(), E>>) -> Result<(), E> {
        let WatchedUpgrade { upgrades, asked, stream, origin } = self;
        let (request, permit) = tokio::select! {
            biased;
            ended = http => return ended,
            Ok(asked) = asked => asked,
        };
        // The service has been dropped, and with it the other reference.
        if let Some(stream) = Rc::into_inner(stream).map(RefCell::into_inner) {
            // In a task of its own, a forwarded connection no longer counts as one of the HTTP port.
            task::spawn_local((upgrades.route)(Upgraded { stream, origin, request, permit }));
        }
        Ok(())
    }
}
