//! Makes the browser session of a cluster token valid on every node, so that switching to a namespace on
//! another node needs no second sign-in.
//!
//! A session is stored in the namespace in which it began, and its id ends with that name.
//! Other nodes ask the owner of that namespace at each request, so signing out takes effect everywhere at
//! once. The id is the only credential of such a request.

use std::sync::Arc;
use std::time::Duration;

use actix_web::http::Method;
use actix_web::{HttpRequest, HttpResponse};
use serde::{Deserialize, Serialize};
use windlass_core::access::{AccessTokenId, Caller, Grant, Principal, QueuePattern, Role};
use windlass_core::time::Timestamp;

use super::address;
use super::browser_sessions::began_in;
use crate::gateway::proxy;
use crate::{Gateway, Location};

/// The path at which a node answers the others. `GET` returns a session's caller, and `DELETE` ends it.
pub(crate) const PATH: &str = "/cluster/session";
/// The header with the id of the session. A page of another site cannot send it.
const ID_HEADER: &str = "windlass-session";
/// The timeout for asking another node. After it, the browser has to sign in again.
const ASK_TIME_MAX: Duration = Duration::from_secs(3);
/// The maximum size of an answer. It leaves room for a name, 64 queues and 64 topics, including escapes.
const ANSWER_BYTES_MAX: usize = 128 * 1024;

/// The caller of a session, as it is sent to another node.
#[derive(Serialize, Deserialize)]
struct SessionCaller {
    /// The id of the token, or `None` for the admin token from the configuration.
    token: Option<u64>,
    name: String,
    role: Role,
    queues: Vec<QueuePattern>,
    #[serde(default)]
    topics: Vec<String>,
    expires_at_ms: Option<u64>,
}

impl SessionCaller {
    fn of(caller: &Caller) -> Option<SessionCaller> {
        let token = match caller.principal {
            Principal::Token(id) => Some(id.0),
            Principal::Root => None,
            Principal::Process | Principal::Anyone | Principal::Password => return None,
        };
        let Grant { role, queues, topics } = caller.grant.clone();
        let expires_at_ms = caller.expires_at.map(|at| at.0);
        Some(SessionCaller { token, name: caller.name.clone(), role, queues, topics, expires_at_ms })
    }

    fn into_caller(self, from: String) -> Caller {
        Caller {
            principal: self.token.map_or(Principal::Root, |id| Principal::Token(AccessTokenId(id))),
            name: self.name,
            from,
            grant: Grant { role: self.role, queues: self.queues, topics: self.topics },
            expires_at: self.expires_at_ms.map(Timestamp),
        }
    }
}

/// Answers the request of another node. Returns `None` if `req` is not such a request.
pub(crate) async fn answer(gateway: &Gateway, req: &HttpRequest) -> Option<HttpResponse> {
    let id = req.headers().get(ID_HEADER)?.to_str().ok()?;
    let home = began_in(id).and_then(|name| gateway.local(&name));
    if let Some(home) = home.as_ref().filter(|_| req.method() == Method::DELETE) {
        super::end_local_session(home, id).await;
    }
    let caller = home.and_then(|home| {
        home.inner.sessions.find(id).filter(|caller| home.inner.backend.is_cluster_wide(caller))
    });
    Some(match caller.and_then(|caller| SessionCaller::of(&caller)) {
        Some(caller) => HttpResponse::Ok().json(caller),
        None => HttpResponse::NotFound().finish(),
    })
}

/// Returns the caller of a session that another node has begun.
pub(super) async fn find(gateway: &Gateway, req: &HttpRequest, id: &str) -> Option<Arc<Caller>> {
    let caller = ask(gateway, req, hyper::Method::GET, id).await?;
    Some(Arc::new(caller.into_caller(address(req))))
}

/// Ends a session that another node has begun.
pub(super) async fn end(gateway: &Gateway, req: &HttpRequest, id: &str) {
    ask(gateway, req, hyper::Method::DELETE, id).await;
}

async fn ask(gateway: &Gateway, req: &HttpRequest, method: hyper::Method, id: &str) -> Option<SessionCaller> {
    let began_in = began_in(id)?;
    let asking = async {
        let Location::Remote(owner) = gateway.locate(&began_in).await else { return None };
        let request = hyper::Request::builder().method(method).uri(PATH).header(ID_HEADER, id);
        proxy::ask(&*owner, req, request, ANSWER_BYTES_MAX).await
    };
    tokio::time::timeout(ASK_TIME_MAX, asking).await.ok()?
}
