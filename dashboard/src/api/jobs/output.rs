//! Handles the routes that write and follow the output of jobs.

use std::fmt::Write as _;
use std::time::Duration;

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, HttpResponse};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::output::{Emitted, OutputEvent};
use windlass_protocol::requests::ops::{EmitOutput, FollowJobs, FollowedJob, OutputPage, OutputPages};
use windlass_protocol::requests::{ApiError, ErrorCode, HeldLease};

use crate::Dashboard;
use crate::api::streams::{error_event, event_stream, last_event_id, wants_events};
use crate::api::{JsonRequest, forward, json, path, query};
use crate::problem::{HttpResult, Problem};

const BODY_BYTES_MAX: usize = 2 << 20;
/// The maximum number of jobs that emit in one request.
const JOBS_MAX: usize = 1_000;
/// The number of these jobs that are passed to their queues at a time, which leaves room in the mailboxes.
const JOBS_AT_ONCE: usize = 256;
/// The pause after a page of an event stream, so that a fast job is read in batches.
const PAUSE: Duration = Duration::from_millis(20);

/// Adds events to the output of a running job.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewOutput {
    /// The job's id. Required in a list, and ignored if the URL has one.
    id: Option<JobId>,
    lease: String,
    /// The number of events that this run has emitted before, without progress. With it, the request can be
    /// repeated.
    index: Option<u64>,
    #[schema(max_items = 10_000)]
    events: Vec<Emitted>,
}

/// Adds events to the output of several running jobs.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewOutputs {
    #[schema(max_items = 1_000)]
    jobs: Vec<NewOutput>,
}

/// Confirms that the events are stored.
#[derive(Serialize, ToSchema)]
pub(crate) struct OutputStored {
    /// The positions of the jobs whose leases have ended. Their events are not stored.
    stale: Vec<usize>,
}

impl NewOutput {
    fn into_call(self) -> Result<EmitOutput, Problem> {
        let id = self.id.ok_or_else(|| Problem::invalid("each job needs an id"))?;
        let lease = HeldLease::from_text(id, &self.lease)?.lease;
        Ok(EmitOutput { lease, index: self.index, events: self.events })
    }
}

pub(crate) async fn emit(request: JsonRequest<NewOutput, BODY_BYTES_MAX>) -> HttpResult {
    let output = NewOutput { id: Some(path(&request.req, "id")?), ..request.body };
    forward(&request.dashboard, output.into_call()?).await
}

pub(crate) async fn emit_many(request: JsonRequest<NewOutputs, BODY_BYTES_MAX>) -> HttpResult {
    if request.body.jobs.len() > JOBS_MAX {
        return Err(Problem::invalid(format!("jobs may have at most {JOBS_MAX} entries")));
    }
    let calls = request.body.jobs.into_iter().map(NewOutput::into_call).collect::<Result<Vec<_>, _>>()?;
    let sent = stream::iter(calls).map(|call| request.dashboard.call(call));
    let mut stale = Vec::new();
    for (index, outcome) in sent.buffered(JOBS_AT_ONCE).collect::<Vec<_>>().await.into_iter().enumerate() {
        match outcome {
            Err(error) if matches!(error.code, ErrorCode::StaleLease | ErrorCode::NotFound) => {
                stale.push(index);
            }
            other => _ = other?,
        }
    }
    Ok(json(StatusCode::OK, &OutputStored { stale }))
}

/// Waits for news, but not beyond the start of the server's stop, which would otherwise wait for this
/// request.
async fn wait(dashboard: &Dashboard, call: FollowJobs) -> Result<OutputPages, ApiError> {
    tokio::select! {
        pages = dashboard.call(call) => pages,
        () = dashboard.inner.live.stopped() => Err(ApiError::new(ErrorCode::Unavailable, "the server is stopping")),
    }
}

pub(crate) async fn follow_many(request: JsonRequest<FollowJobs, BODY_BYTES_MAX>) -> HttpResult {
    let JsonRequest { dashboard, body, .. } = request;
    Ok(json(StatusCode::OK, &wait(&dashboard, body).await?))
}

/// Reads the next page of one job and advances the position. The page is empty after a timeout.
pub(crate) async fn next_page(
    dashboard: &Dashboard,
    position: &mut FollowedJob,
) -> Result<OutputPage, ApiError> {
    let page = wait(dashboard, position.clone().into()).await?.single()?;
    Ok(page.inspect(|page| position.advance(page)).unwrap_or_default())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReadQuery {
    #[serde(default, deserialize_with = "windlass_protocol::id::typed_queue")]
    queue: Option<QueueName>,
    #[serde(default)]
    offset: u64,
    last: Option<u64>,
}

pub(crate) async fn read(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let ReadQuery { queue, offset, last } = query(&req)?;
    let mut position = FollowedJob::new(path(&req, "id")?, queue, offset);
    match last_event_id(&req) {
        Some(id) => {
            position.offset =
                id.parse().map_err(|_| Problem::malformed("Last-Event-ID must be an offset"))?;
        }
        None => position.last = last,
    }
    // The first page is read before the response begins, so that a wrong request gets its status.
    let first = next_page(&dashboard, &mut position).await?;
    Ok(if wants_events(&req) { events(dashboard, position, &first) } else { json(StatusCode::OK, &first) })
}

fn events(dashboard: Dashboard, position: FollowedJob, first: &OutputPage) -> HttpResponse {
    let after = |page: &OutputPage, reader| {
        (!page.events.iter().any(OutputEvent::is_end)).then_some((reader, page.more))
    };
    let later = stream::unfold(after(first, (dashboard, position)), move |state| async move {
        let ((dashboard, mut position), has_more) = state?;
        if !has_more {
            tokio::time::sleep(PAUSE).await;
        }
        Some(match next_page(&dashboard, &mut position).await {
            Ok(page) => (as_events(&page), after(&page, (dashboard, position))),
            Err(error) => (error_event(&error).into(), None),
        })
    });
    event_stream().streaming(stream::iter([as_events(first)]).chain(later).map(Ok::<_, ApiError>))
}

fn as_events(page: &OutputPage) -> Bytes {
    // The comment keeps proxies from closing the connection, and detects a client that has gone.
    let mut text = String::from(if page.events.is_empty() { ": waiting\n\n" } else { "" });
    for event in &page.events {
        let _ = write!(
            text,
            "id: {}\ndata: {}\n\n",
            event.offset,
            serde_json::to_string(event).unwrap_or_default()
        );
    }
    text.into()
}
