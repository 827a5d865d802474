//! Handles `/api/v1/jobs`.
//!
//! If several queues have a job with the same id, a change must name the queue.

pub(crate) mod frames;
pub(crate) mod output;

use actix_web::http::{StatusCode, header};
use actix_web::{HttpRequest, web};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use windlass_protocol::filter::Filter;
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::{Compare, JobSpec, JobState};
use windlass_protocol::limits::{self, IDEMPOTENCY_KEY_BYTES_MAX};
use windlass_protocol::requests::{
    Comparison, EnqueueOutcome, Enqueued, JobQuery, Published, TOPIC_EXCHANGE, body, ops,
};
use windlass_protocol::time::Timestamp;

use super::{BATCH_BODY_BYTES_MAX, JOB_BODY_BYTES_MAX, forward, json, page_limit, path, query, read_body};
use crate::layout::parameter;
use crate::problem::{HttpResult, Problem};
use crate::{Dashboard, trace_context};

/// The default timeout when waiting for a job or a workflow, in milliseconds.
const WAIT_MS_DEFAULT: u64 = 30_000;

/// The id of an enqueued job. If `duplicate_of` is present, the job already existed and no second job was
/// created.
#[derive(Serialize, ToSchema)]
pub(crate) struct Taken {
    id: JobId,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    duplicate_of: Option<JobId>,
    /// The kind of the existing job, if it differs and the id is a UUID of version 8, as the libraries derive
    /// it from an idempotency key. The key was then probably reused by mistake.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    other_kind: Option<String>,
    /// Present if the existing job with such an id has another payload, which is probably a mistake too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    other_payload: bool,
}

/// The ids of the enqueued jobs, in the order of the request.
#[derive(Serialize, ToSchema)]
pub(crate) struct TakenAll {
    pub(super) jobs: Vec<Taken>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wait {
    timeout_ms: Option<u64>,
    /// Only declared so that the parameter is accepted. [`queue_of`] reads its value.
    #[serde(rename = "queue")]
    _queue: Option<QueueName>,
}

/// The route has further parameters, which are read separately.
#[derive(Deserialize)]
struct Retry {
    #[serde(default)]
    reset_attempts: bool,
}

/// The header `Idempotency-Key` (draft-ietf-httpapi-idempotency-key-header). The ids of the jobs are derived
/// from the key. So repeating a request with the same key and queue creates no second job, as long as the
/// queue still knows the id of the first one.
pub(super) struct IdempotencyKey(String);

impl IdempotencyKey {
    pub(super) fn of(req: &HttpRequest) -> Result<Option<IdempotencyKey>, Problem> {
        let Some(value) = req.headers().get("idempotency-key") else { return Ok(None) };
        let text = value.to_str().unwrap_or("").trim();
        // The IETF draft for `Idempotency-Key` requires quotes around the value, but most clients omit them.
        let key = text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text);
        if key.is_empty() || key.len() > IDEMPOTENCY_KEY_BYTES_MAX {
            let detail =
                format!("the Idempotency-Key must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX} ASCII characters");
            return Err(Problem::malformed(detail));
        }
        Ok(Some(IdempotencyKey(key.to_owned())))
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the id for a message that is published with this key.
    pub(super) fn id_of_message(&self, exchange: Option<&str>, routing_key: &str) -> JobId {
        JobId::derived(format!("key of {} {routing_key} {}", exchange.unwrap_or(TOPIC_EXCHANGE), self.0))
    }

    /// Sets each job's id, which is derived from the queue, the key and the job's position in the batch. The
    /// queue then refuses all jobs if the key was used for other ones.
    fn assign_ids(&self, queue: &QueueName, specs: &mut [JobSpec]) -> Result<(), Problem> {
        for (index, spec) in specs.iter_mut().enumerate() {
            if spec.id.replace(JobId::of_key(queue, index, &self.0)).is_some() {
                return Err(id_and_key());
            }
        }
        if let Some(first) = specs.first_mut() {
            first.meta_mut().envelope.compare = Some(Compare::Content);
        }
        Ok(())
    }
}

/// Returns the error for a request with both ways to choose an id.
pub(super) fn id_and_key() -> Problem {
    Problem::invalid("give the job an id or the request an Idempotency-Key, not both")
}

impl From<EnqueueOutcome> for Taken {
    fn from(EnqueueOutcome { id, duplicate, comparison }: EnqueueOutcome) -> Taken {
        let Comparison { other_kind, other_payload } = comparison.unwrap_or_default();
        Taken { id, duplicate_of: duplicate.then_some(id), other_kind, other_payload }
    }
}

impl From<&Enqueued> for Taken {
    fn from(entry: &Enqueued) -> Taken {
        EnqueueOutcome::new(entry.id, entry.duplicate).into()
    }
}

impl From<&Published> for Taken {
    fn from(message: &Published) -> Taken {
        EnqueueOutcome::new(message.id, false).into()
    }
}

pub(crate) async fn enqueue(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let body = read_body(&req, payload, JOB_BODY_BYTES_MAX).await?;
    let key = IdempotencyKey::of(&req)?;
    let now = dashboard.now();
    let (queue, mut spec) = body::one(&body.bytes)?.into_spec(body::blank(), now)?;
    trace_context::inherit(&req, &mut spec, now);
    let queue = queue.unwrap_or_default();
    let taken = take(&dashboard, queue, vec![spec], key).await?.swap_remove(0);
    let mut response = json(status_of(std::slice::from_ref(&taken)), &taken);
    if let Ok(location) = header::HeaderValue::from_str(&format!("/api/v1/jobs/{}", taken.id)) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    Ok(response)
}

pub(crate) async fn enqueue_batch(
    dashboard: Dashboard,
    req: HttpRequest,
    payload: web::Payload,
) -> HttpResult {
    let body = read_body(&req, payload, BATCH_BODY_BYTES_MAX).await?;
    let now = dashboard.now();
    let (queue, mut specs) = read_batch(&body.bytes, now)?;
    specs.iter_mut().for_each(|spec| trace_context::inherit(&req, spec, now));
    let jobs = take(&dashboard, queue, specs, IdempotencyKey::of(&req)?).await?;
    Ok(json(status_of(&jobs), &TakenAll { jobs }))
}

/// Returns 200 if all jobs existed already, and otherwise 201.
fn status_of(jobs: &[Taken]) -> StatusCode {
    if jobs.iter().all(|job| job.duplicate_of.is_some()) { StatusCode::OK } else { StatusCode::CREATED }
}

/// Parses the jobs of a batch, and returns them with their queue.
fn read_batch(json: &[u8], now: Timestamp) -> Result<(QueueName, Vec<JobSpec>), Problem> {
    let bodies = body::many(json)?;
    if bodies.is_empty() || bodies.len() > limits::BATCH_JOBS_MAX {
        return Err(Problem::invalid(format!(
            "a batch must have 1 to {} jobs, not {}",
            limits::BATCH_JOBS_MAX,
            bodies.len()
        )));
    }
    let mut queue: Option<QueueName> = None;
    let mut specs = Vec::with_capacity(bodies.len());
    for (index, body) in bodies.into_iter().enumerate() {
        let (its_queue, spec) = body.into_spec(body::blank(), now).map_err(|error| {
            let mut problem = Problem::from(error);
            problem.detail = format!("job {}: {}", index + 1, problem.detail);
            problem
        })?;
        let its_queue = its_queue.unwrap_or_default();
        let first = queue.get_or_insert_with(|| its_queue.clone());
        if *first != its_queue {
            return Err(Problem::invalid(format!(
                "job {} is for the queue {its_queue}, but the first job is for {first}; a batch is \
                 atomic and can only use one queue, so send one batch per queue",
                index + 1
            )));
        }
        specs.push(spec);
    }
    Ok((queue.unwrap_or_default(), specs))
}

/// Enqueues jobs, and marks those whose chosen id belongs to a job with another kind or payload.
async fn take(
    dashboard: &Dashboard,
    queue: QueueName,
    mut jobs: Vec<JobSpec>,
    key: Option<IdempotencyKey>,
) -> Result<Vec<Taken>, Problem> {
    if let Some(key) = key {
        key.assign_ids(&queue, &mut jobs)?;
    }
    Ok(dashboard.call(ops::Enqueue { queue, jobs }).await?.into_iter().map(Taken::from).collect())
}

/// Enqueues jobs and returns one response per job.
pub(crate) async fn submit(
    dashboard: &Dashboard,
    queue: QueueName,
    jobs: Vec<JobSpec>,
) -> Result<Vec<Enqueued>, Problem> {
    Ok(dashboard.call(ops::Enqueue { queue, jobs }).await?.into_iter().map(Enqueued::from).collect())
}

/// The query parameters for listing jobs: a filter, and shortcuts for its most common fields.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ListQuery {
    #[serde(default, deserialize_with = "windlass_protocol::id::typed_queue")]
    queue: Option<QueueName>,
    state: Option<JobState>,
    kind: Option<String>,
    filter: Option<String>,
    cursor: Option<String>,
    limit: Option<u32>,
}

pub(crate) async fn list(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let ListQuery { queue, state, kind, filter, cursor, limit } = query(&req)?;
    let limit = page_limit(limit)?;
    if kind.as_ref().is_some_and(String::is_empty) {
        return Err(Problem::invalid("the parameter kind is empty; omit it to list jobs of every kind"));
    }
    let fields = JobQuery { queue, state, kind, ..JobQuery::default() };
    let filter = search(&fields, filter.as_deref().unwrap_or(""))?;
    forward(&dashboard, ops::SearchJobs { filter, cursor, limit }).await
}

/// Combines fields and a filter into one filter.
pub(crate) fn search(fields: &JobQuery, text: &str) -> Result<String, Problem> {
    let wrong = |error| Problem::invalid(format!("the filter: {error}"));
    let filter = Filter::of_query(fields).and(Filter::parse(text).map_err(wrong)?).to_string();
    // Check that the combined filter parses, because the fields may contain text that a filter cannot
    // express.
    Filter::parse(&filter).map_err(wrong)?;
    Ok(filter)
}

/// Returns the query parameter `queue`, which is needed if several queues have a job with the same id.
pub(crate) fn queue_of(req: &HttpRequest) -> Result<Option<QueueName>, Problem> {
    Ok(parameter(req, "queue").filter(|name| !name.is_empty()).as_deref().map(QueueName::new).transpose()?)
}

pub(crate) async fn get(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct OnlyQueue {
        #[serde(rename = "queue")]
        _queue: Option<String>,
    }
    query::<OnlyQueue>(&req)?;
    forward(&dashboard, ops::GetJob { id: path(&req, "id")?, queue: queue_of(&req)? }).await
}

pub(crate) async fn wait(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let timeout_ms = wait_timeout(query::<Wait>(&req)?.timeout_ms)?;
    let job =
        dashboard.call(ops::WaitJob { id: path(&req, "id")?, queue: queue_of(&req)?, timeout_ms }).await?;
    job.lost_result().map_or_else(|| Ok(json(StatusCode::OK, &job)), |why| Err(Problem::result_gone(why)))
}

/// Checks the query parameter `timeout_ms` of a route that waits, and applies its default.
pub(super) fn wait_timeout(timeout_ms: Option<u64>) -> Result<u64, Problem> {
    let timeout_ms = timeout_ms.unwrap_or(WAIT_MS_DEFAULT);
    if timeout_ms > limits::WAIT_MS_MAX {
        return Err(Problem::invalid(format!("timeout_ms must be at most {}", limits::WAIT_MS_MAX)));
    }
    Ok(timeout_ms)
}

pub(crate) async fn cancel(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    forward(&dashboard, ops::CancelJob { id: path(&req, "id")?, queue: queue_of(&req)? }).await
}

pub(crate) async fn terminate(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    forward(&dashboard, ops::TerminateJob { id: path(&req, "id")?, queue: queue_of(&req)? }).await
}

pub(crate) async fn retry(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let Retry { reset_attempts } = query(&req)?;
    forward(&dashboard, ops::RetryJob { id: path(&req, "id")?, queue: queue_of(&req)?, reset_attempts }).await
}

pub(crate) async fn update(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let body = read_body(&req, payload, JOB_BODY_BYTES_MAX).await?;
    let update = Box::new(body::object::<body::UpdateBody<'_>>(&body.bytes)?.into_update(dashboard.now())?);
    forward(&dashboard, ops::UpdateJob { id: path(&req, "id")?, queue: queue_of(&req)?, update }).await
}

pub(crate) async fn find(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let body = read_body(&req, payload, JOB_BODY_BYTES_MAX).await?;
    let (queue, job) =
        body::object::<body::JobBody<'_>>(&body.bytes)?.into_spec(body::blank(), dashboard.now())?;
    forward(&dashboard, ops::FindJob { queue: queue.unwrap_or_default(), job: Box::new(job) }).await
}

pub(crate) async fn delete(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    forward(&dashboard, ops::DeleteJob { id: path(&req, "id")?, queue: queue_of(&req)? }).await
}
