//! Fake namespaces with real token formats, for the tests of the gateway.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use windlass_core::access::{AccessTokenId, AccessTokenText, Caller, Principal};
use windlass_core::namespace::NamespaceName;
use windlass_core::requests::{ApiError, ErrorCode, Request};
use windlass_dashboard::{Backend, Gateway, ResponseFuture};

use crate::fake::Fake;

/// The id of the cluster token. The id of a namespace's own token is the length of its name.
const CLUSTER_TOKEN_ID: u64 = 100;

pub(crate) fn name(text: &str) -> NamespaceName {
    text.parse().expect("the names of namespaces in tests are valid")
}

/// Returns the admin token that is valid in all namespaces.
pub(crate) fn cluster_token() -> String {
    AccessTokenText::new(CLUSTER_TOKEN_ID, [1; 32]).to_text()
}

/// Returns the admin token of one namespace.
pub(crate) fn token_of(namespace: &str) -> String {
    AccessTokenText::new(namespace.len() as u64, [2; 32]).to_text_in(&name(namespace))
}

/// A namespace that accepts its own token and the cluster token.
struct Tenant {
    name: &'static str,
    fake: Fake,
    is_store_down: Arc<AtomicBool>,
}

/// Mounts a namespace that requires authentication. While the returned flag is set, it cannot save sessions.
pub(crate) fn mount_closed(gateway: &Gateway, namespace: &'static str) -> Arc<AtomicBool> {
    let is_store_down = Arc::<AtomicBool>::default();
    let tenant = Tenant { name: namespace, fake: Fake::busy(), is_store_down: Arc::clone(&is_store_down) };
    gateway.mount(&name(namespace), Arc::new(tenant));
    is_store_down
}

/// Mounts a namespace without authentication.
pub(crate) fn mount_open(gateway: &Gateway, namespace: &str, fake: Fake) -> Fake {
    gateway.mount(&name(namespace), Arc::new(fake.clone()));
    fake
}

impl Backend for Tenant {
    fn call(&self, caller: &Arc<Caller>, request: Request) -> ResponseFuture {
        if request == Request::ListNamespaces && self.name != "default" && !self.is_cluster_wide(caller) {
            return Box::pin(async { Err(ApiError::new(ErrorCode::Denied, "only for cluster tokens")) });
        }
        self.fake.call(caller, request)
    }

    fn save_sessions(
        &self,
        _: Vec<windlass_dashboard::Session>,
    ) -> Pin<Box<dyn Future<Output = bool> + Send>> {
        Box::pin(std::future::ready(!self.is_store_down.load(Ordering::Relaxed)))
    }

    fn identify(
        &self,
        token: Option<&str>,
        from: &str,
        _: &windlass_dashboard::UserCheck<'_>,
    ) -> Result<Caller, ApiError> {
        let known = token.filter(|token| *token == cluster_token() || *token == token_of(self.name));
        let Some(token) = known.and_then(AccessTokenText::parse) else {
            return Err(ApiError::new(ErrorCode::Denied, "the token is missing or unknown"));
        };
        Ok(Caller::unlimited(Principal::Token(token.id), "somebody").at(from))
    }

    fn is_live(&self, _: &Caller) -> bool {
        true
    }

    fn is_cluster_wide(&self, caller: &Caller) -> bool {
        [Principal::Token(AccessTokenId(CLUSTER_TOKEN_ID)), Principal::Process].contains(&caller.principal)
    }

    fn leave(&self, caller: &Arc<Caller>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        self.fake.leave(caller)
    }

    fn ready(&self) -> Result<(), Vec<String>> {
        self.fake.ready()
    }
}
