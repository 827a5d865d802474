//! Limits the requests that hold a connection while they wait, so that they cannot close the port.
//!
//! Each namespace has one share for its fetches and one for its other waiting requests. A share may grow to
//! four times the places that are still free. A single share can therefore use most of the port, and still
//! leaves room for the others.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use actix_web::HttpRequest;
use actix_web::body::{BodySize, BoxBody, MessageBody};
use bytes::Bytes;
use windlass_protocol::namespace::NamespaceName;
use windlass_protocol::requests::{ApiError, ErrorCode};

use crate::base_path;

/// One in this many connections is reserved for requests that do not wait.
const RESERVED_PART: usize = 8;
/// A share may hold this many places for each one that is free.
const HELD_PER_FREE_MAX: usize = 4;
/// The shortest time between two log messages about refused requests.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The kind of a waiting request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Wait {
    /// Jobs to run.
    Fetch,
    /// The end or output of a job, the end of a workflow, the messages of a stream, or the updates of a page.
    Other,
}

impl Wait {
    /// Returns `None` for a request that gets its response at once.
    pub(super) fn of(req: &HttpRequest) -> Option<Wait> {
        // The router matches this form of the path, in which letters are no longer percent-encoded.
        let path = req.match_info().as_str();
        let path = base_path::split(path).map_or(path, |(_, rest)| rest).trim_end_matches('/');
        let Some(route) = path.strip_prefix("/api/v1/") else {
            return (path == "/live").then_some(Wait::Other);
        };
        let is_other = match route.split_once('/') {
            Some(("jobs", rest)) => {
                let act = rest.split_once('/').map_or(rest, |(_, act)| act);
                matches!(act, "wait" | "follow") || act == "output" && req.method().is_safe()
            }
            Some(("workflows", rest)) => rest.ends_with("/wait"),
            Some(("streams", rest)) => rest.ends_with("/messages"),
            _ => return (route == "fetch").then_some(Wait::Fetch),
        };
        is_other.then_some(Wait::Other)
    }
}

/// The waiting requests of a node. Without [`WaitingRequests::limit`], their number is not limited.
#[derive(Clone, Default)]
pub(super) struct WaitingRequests(Arc<Mutex<Table>>);

#[derive(Default)]
struct Table {
    max: Option<usize>,
    total: usize,
    shares: BTreeMap<(NamespaceName, Wait), usize>,
    logged_at: Option<Instant>,
}

/// Counts a waiting request until it is dropped.
pub(super) struct WaitingGuard {
    requests: WaitingRequests,
    share: (NamespaceName, Wait),
}

impl WaitingRequests {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn limit(&self, connections: usize) {
        self.table().max = Some(connections - connections.div_ceil(RESERVED_PART));
    }

    /// Fails with `Busy` if the namespace has used up its share.
    pub(super) fn admit(&self, namespace: &NamespaceName, wait: Wait) -> Result<WaitingGuard, ApiError> {
        let (mut table, share) = (self.table(), (namespace.clone(), wait));
        let held = table.shares.get(&share).copied().unwrap_or(0);
        if table.max.is_none_or(|max| held < HELD_PER_FREE_MAX * max.saturating_sub(table.total)) {
            table.total += 1;
            table.shares.insert(share.clone(), held + 1);
            return Ok(WaitingGuard { requests: self.clone(), share });
        }
        let what = if wait == Wait::Fetch { "fetches" } else { "requests for results or messages" };
        if table.logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            table.logged_at = Some(Instant::now());
            tracing::warn!(
                %namespace, waiting = held, on_node = table.total,
                "waiting {what} are refused, so that connections remain for other requests"
            );
        }
        let text = format!("namespace {namespace} already has {held} waiting {what}; retry later");
        Err(ApiError::new(ErrorCode::Busy, text))
    }
}

impl Drop for WaitingGuard {
    fn drop(&mut self) {
        let mut table = self.requests.table();
        table.total -= 1;
        if let Some(held) = table.shares.remove(&self.share).filter(|held| *held > 1) {
            table.shares.insert(self.share.clone(), held - 1);
        }
    }
}

/// The body of a response that keeps a guard of its request, because a stream of events has no end.
pub(super) struct HeldBody<T> {
    pub(super) body: BoxBody,
    pub(super) _guard: T,
}

impl<T: Unpin> MessageBody for HeldBody<T> {
    type Error = <BoxBody as MessageBody>::Error;

    fn size(&self) -> BodySize {
        self.body.size()
    }

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Self::Error>>> {
        Pin::new(&mut self.body).poll_next(cx)
    }
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::*;

    #[test]
    fn only_requests_that_can_wait_are_counted() {
        let wait_of = |uri: &str| Wait::of(&TestRequest::with_uri(uri).to_http_request());
        for uri in ["/api/v1/fetch", "/n/shop/api/v1/fetch/", "/api/v1/%66etch"] {
            assert_eq!(wait_of(uri), Some(Wait::Fetch), "{uri}");
        }
        for route in ["jobs/wait", "jobs/7/wait?queue=a", "workflows/a%2Fb/wait", "streams/log/messages"] {
            assert_eq!(wait_of(&format!("/api/v1/{route}")), Some(Wait::Other), "{route}");
        }
        assert_eq!(wait_of("/n/shop/live?page=/"), Some(Wait::Other));
        for route in ["jobs", "jobs/7/steps/wait", "jobs/7/steps/a/wait", "queues/fetch", "heartbeat"] {
            assert_eq!(wait_of(&format!("/api/v1/{route}")), None, "{route}");
        }
    }

    #[test]
    fn each_share_leaves_room_for_the_others_and_for_requests_that_do_not_wait() {
        let requests = WaitingRequests::default();
        requests.limit(4_000);
        let fill = |name: &str, wait| -> Vec<WaitingGuard> {
            let name = NamespaceName::new(name).unwrap();
            std::iter::from_fn(|| requests.admit(&name, wait).ok()).collect()
        };
        let held = [fill("big", Wait::Other), fill("big", Wait::Fetch), fill("small", Wait::Fetch)];
        assert_eq!(held.each_ref().map(Vec::len), [2_800, 560, 112]);
        let more: Vec<_> = (0..100).map(|n| fill(&format!("team-{n}"), Wait::Fetch)).collect();
        assert_eq!(requests.table().total, 3_500);
        drop((held, more));
        assert!(requests.table().shares.is_empty());
    }
}
