//! Decides who accepts connections at the ports of a node with a shared store.
//!
//! | the cluster has | this node | native, AMQP, HTTP | Faktory |
//! |---|---|---|---|
//! | only `default` | is a standby | proxy | proxy |
//! | only `default` | owns it | [`Front`] | the namespace |
//! | other namespaces too | does not own `default` | [`Front`] | proxy |
//! | other namespaces too | owns `default` | [`Front`] | the namespace |
//!
//! The proxy passes bytes on without reading them, so it also works with owners of older versions. Once a
//! node has seen another namespace or has been in maintenance, it keeps its front open until it stops.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use windlass_core::id::NodeName;

use super::StartError;
use super::front::Front;
use super::host::Host;
use super::ports::{RelayShared, Relays};
use crate::proxy::Protocol;
use crate::store::postgres::leader_row::ShardRow;

/// The listeners at the ports of a node.
pub(super) struct PortRoles {
    host: Rc<Host>,
    shared: RelayShared,
    relays: RefCell<Option<Relays>>,
    faktory_relay: RefCell<Option<Relays>>,
    front: RefCell<Option<Front>>,
    is_routing: Cell<bool>,
    is_stopping: Cell<bool>,
}

impl PortRoles {
    /// Opens the proxies of a standby.
    pub(super) fn open(host: Rc<Host>, shared: RelayShared) -> PortRoles {
        let (relays, faktory_relay, front) = Default::default();
        let (is_routing, is_stopping) = Default::default();
        let roles = PortRoles { host, shared, relays, faktory_relay, front, is_routing, is_stopping };
        roles.open_relays();
        roles
    }

    /// Returns whether the node routes connections by namespace.
    pub(super) fn is_routing(&self) -> bool {
        self.is_routing.get()
    }

    /// Opens the proxies for the time in which this node does not own `default`.
    pub(super) fn open_relays(&self) {
        if self.is_stopping.get() {
            return;
        }
        let open = |protocols| Relays::open(&self.host.ports, protocols, self.host.shares, &self.shared);
        self.faktory_relay.replace(Some(open(&[Protocol::Faktory])));
        if !self.is_routing() {
            self.relays.replace(Some(open(&[Protocol::Native, Protocol::Http, Protocol::Amqp])));
        }
    }

    /// Points the proxies at the owner of `default`.
    pub(super) fn follow(&self, row: &ShardRow, me: &NodeName) {
        for relays in [&self.relays, &self.faktory_relay] {
            relays.borrow().iter().for_each(|relays| relays.follow(row, me));
        }
    }

    /// Closes the proxies. Connections that no front accepts wait in the backlog.
    pub(super) async fn close_relays(&self) {
        let relays = [self.relays.take(), self.faktory_relay.take()];
        futures_util::future::join_all(relays.into_iter().flatten().map(Relays::close)).await;
    }

    /// Opens the front, unless it is open.
    pub(super) fn open_front(&self) -> Result<(), StartError> {
        if self.front.borrow().is_none() && !self.is_stopping.get() {
            self.front.replace(Some(Front::open(&self.host)?));
        }
        Ok(())
    }

    /// Routes all further connections by namespace. Those that the proxies already forward stay open, because
    /// one of them may carry the request that has created the first namespace.
    pub(super) fn start_routing(&self) -> Result<(), StartError> {
        self.open_front()?;
        self.relays.borrow().iter().for_each(Relays::hold);
        self.is_routing.set(true);
        Ok(())
    }

    /// Takes the front if it serves only `default`, so that it can be closed together with that namespace.
    pub(super) fn take_front_of_default(&self) -> Option<Front> {
        if self.is_routing() { None } else { self.front.take() }
    }

    /// Closes the proxies for good, and returns the front, which the caller must close.
    pub(super) async fn stop(&self) -> Option<Front> {
        self.is_stopping.set(true);
        self.close_relays().await;
        self.front.take()
    }
}
