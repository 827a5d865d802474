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
use windlass_protocol::access::{AccessTokenId, Caller, Grant, Principal, QueuePattern, Role};
use windlass_protocol::time::Timestamp;

use super::address;
use super::browser_sessions::began_in;
use crate::gateway::proxy;
use crate::{Dashboard, Gateway, Location};

/// The path at which a node answers the others. `GET` returns a session's caller, and `DELETE` ends it. The
/// status is 404 if there is no such session afterwards.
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
    if req.method() == Method::DELETE && !end_here(home.as_ref(), id).await {
        return Some(HttpResponse::ServiceUnavailable().finish());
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
    let asking = async {
        let Location::Remote(owner) = gateway.locate(&began_in(id)?).await else { return None };
        proxy::ask(&*owner, req, request(hyper::Method::GET, id), ANSWER_BYTES_MAX).await
    };
    let caller: SessionCaller = tokio::time::timeout(ASK_TIME_MAX, asking).await.ok()??;
    Some(Arc::new(caller.into_caller(address(req))))
}

/// Ends a session that another node has begun. Returns `false` if its namespace's owner has not confirmed
/// that.
pub(super) async fn end(gateway: &Gateway, req: &HttpRequest, id: &str) -> bool {
    let Some(name) = began_in(id) else { return true };
    let ending = async {
        match gateway.locate(&name).await {
            Location::Here => end_here(gateway.local(&name).as_ref(), id).await,
            Location::Remote(owner) => {
                let status = proxy::status_of(&*owner, req, request(hyper::Method::DELETE, id)).await;
                status == Some(hyper::StatusCode::NOT_FOUND)
            }
            Location::Unavailable(_) => false,
            Location::Unknown => true,
        }
    };
    tokio::time::timeout(ASK_TIME_MAX, ending).await.unwrap_or(false)
}

/// Ends a session on this node. Fails without a `home`, because the namespace has then moved away.
async fn end_here(home: Option<&Dashboard>, id: &str) -> bool {
    let Some(home) = home else { return false };
    super::end_local_session(home, id).await
}

fn request(method: hyper::Method, id: &str) -> hyper::http::request::Builder {
    hyper::Request::builder().method(method).uri(PATH).header(ID_HEADER, id)
}
