//! Counts the bodies of requests and responses in the memory for connections.

use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use actix_web::HttpRequest;
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::dev::ServiceResponse;
use bytes::Bytes;
use windlass_protocol::access::Need;
use windlass_protocol::connection_memory::{FREE_BYTES, Held, Priority};
use windlass_protocol::requests::ApiError;

use super::{Gate, served};
use crate::api::streams::error_event;
use crate::problem::Problem;
use crate::{Dashboard, pages, sign_in};

/// A body is passed to actix in parts of this size, because actix copies each part into its own buffer.
const PART_BYTES: usize = 64 * 1024;
const FETCH: &str = "/api/v1/fetch";
const BACKUP: &str = "/api/v1/backup";

/// The properties of a request that decide about its memory. Only large bodies need them.
struct Claim {
    dashboard: Dashboard,
    path: String,
    need: Need,
    priority: Priority,
}

impl Claim {
    fn of(req: &HttpRequest) -> Claim {
        let (dashboard, path) = (sign_in::caller_of(req), req.match_pattern().unwrap_or_default());
        let is_served = |names: &[&str]| names.contains(&req.method().as_str());
        let route = served(true).find(|route| route.path == path && is_served(route.verb.names()));
        let (need, priority) = match (route.map(|route| route.gate), &dashboard.caller) {
            (Some(Gate::Needs(need)), _) if path.starts_with("/metrics") => (need, Priority::Operator),
            (Some(Gate::Needs(need)), Some(caller)) => (need, Priority::of(caller.grant.role, need)),
            _ => (Need::Known, Priority::Ordinary),
        };
        Claim { dashboard, path, need, priority }
    }

    fn hold(&self) -> Held {
        self.dashboard.inner.backend.connection_memory().requests().hold(0)
    }
}

/// The memory of a request's body. It is kept in the request, because the handler keeps the parsed body.
pub(crate) struct RequestMemory {
    claim: Claim,
    held: Held,
}

impl RequestMemory {
    /// Counts a body that has grown to `bytes`.
    ///
    /// # Errors
    /// `Busy` if it does not fit. If a worker has sent it, the leases are extended.
    pub(crate) fn grow(this: &mut Option<Self>, req: &HttpRequest, bytes: usize) -> Result<(), ApiError> {
        if bytes <= FREE_BYTES {
            return Ok(());
        }
        let RequestMemory { claim, held } = this.get_or_insert_with(|| {
            let claim = Claim::of(req);
            RequestMemory { held: claim.hold(), claim }
        });
        held.try_grow(bytes - held.account().bytes(), claim.priority).inspect_err(|_| {
            if claim.need == Need::Work {
                claim.dashboard.inner.backend.hold_leases();
            }
        })
    }
}

/// Counts a response until it has been sent. One that does not fit is replaced with an error.
pub(super) fn count_response(response: ServiceResponse) -> ServiceResponse {
    if matches!(response.response().body().size(), BodySize::Sized(bytes) if bytes <= FREE_BYTES as u64) {
        return response;
    }
    let (req, response) = response.into_parts();
    let (head, rest) = response.into_parts();
    let claim = Claim::of(&req);
    let is_read = req.method().is_safe() || claim.need == Need::Look;
    let (held, priority) = match &*claim.path {
        // The fetch has waited for room, and the number of backups is limited.
        FETCH => (claim.dashboard.inner.backend.connection_memory().deliveries().hold(0), None),
        BACKUP => (claim.hold(), None),
        _ if is_read => (claim.hold(), Some(claim.priority)),
        // The change has been made, so its response may use the reserve.
        _ => (claim.hold(), Some(Priority::Work)),
    };
    let mut body = CountedBody { size: rest.size(), unsent: Bytes::new(), rest: None, held, priority };
    let counted = match rest.try_into_bytes() {
        Ok(bytes) => body.load(bytes),
        Err(stream) => {
            body.rest = Some(stream);
            Ok(())
        }
    };
    let response = match counted {
        Ok(()) => head.set_body(body.boxed()),
        Err(error) if is_read => pages::failure(&claim.dashboard, &req, error.into()),
        Err(error) => pages::failure(&claim.dashboard, &req, Problem::no_response(&error.message)),
    };
    ServiceResponse::new(req, response)
}

struct CountedBody {
    size: BodySize,
    unsent: Bytes,
    /// The stream of further chunks.
    rest: Option<BoxBody>,
    held: Held,
    /// `None` for a body that is never refused.
    priority: Option<Priority>,
}

impl CountedBody {
    /// Makes `chunk` the next bytes to send.
    fn load(&mut self, chunk: Bytes) -> Result<(), ApiError> {
        // A single part goes to actix at once, so refusing it would save no memory.
        match self.priority.filter(|_| chunk.len() > PART_BYTES) {
            Some(priority) => self.held.try_grow(chunk.len(), priority)?,
            None => self.held.resize(chunk.len()),
        }
        self.unsent = chunk;
        Ok(())
    }
}

impl MessageBody for CountedBody {
    type Error = Box<dyn Error>;

    fn size(&self) -> BodySize {
        self.size
    }

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Self::Error>>> {
        while self.unsent.is_empty() {
            // An empty slice would keep the whole chunk in memory.
            self.unsent = Bytes::new();
            self.held.resize(0);
            let Some(rest) = &mut self.rest else { return Poll::Ready(None) };
            let Some(chunk) = ready!(Pin::new(rest).poll_next(cx)?) else { return Poll::Ready(None) };
            // Only streams of events have chunks that can be refused. Their clients reconnect.
            if let Err(error) = self.load(chunk) {
                (self.unsent, self.rest) = (error_event(&error).into(), None);
            }
        }
        let part = self.unsent.len().min(PART_BYTES);
        Poll::Ready(Some(Ok(self.unsent.split_to(part))))
    }
}
