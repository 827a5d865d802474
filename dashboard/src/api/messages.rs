//! Handles `/api/v1/publish`, `/api/v1/messages`, `/api/v1/subscriptions`, `/api/v1/exchanges` and
//! `/api/v1/route`.
//!
//! A repeated publish also gets 201. The same `Idempotency-Key` with another body or kind gets 422 while a
//! queue still has the first message.

use actix_web::http::{StatusCode, header};
use actix_web::{HttpRequest, web};
use serde::Deserialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;
use windlass_protocol::id::{QueueName, TypedQueueName};
use windlass_protocol::job::{Compare, JobSpec, Payload};
use windlass_protocol::requests::body::JobBody;
use windlass_protocol::requests::{
    Binding, ExchangeKind, Publish, Published, Request, StreamStart, Subscribe, SubscribeToStream, body, ops,
};

use super::events::payload_of;
use super::jobs::{IdempotencyKey, id_and_key};
use super::{BATCH_BODY_BYTES_MAX, JOB_BODY_BYTES_MAX, JsonRequest, forward, json, path, query, read_body};
use crate::Dashboard;
use crate::problem::{HttpResult, Problem};

/// The maximum size of a body with topics or a binding.
const SETTINGS_BODY_BYTES_MAX: usize = 64 * 1024;

pub(crate) type Settings<T> = JsonRequest<T, SETTINGS_BODY_BYTES_MAX>;

/// Reads the query parameters of a publish request into `message`. They are parsed by hand, because `tag` and
/// `header` may be repeated.
fn read_options(req: &HttpRequest, message: &mut Publish) -> Result<(), Problem> {
    for (name, value) in query::<Vec<(String, String)>>(req)? {
        let wrong = |form: &str| Problem::malformed(format!("{name} must be {form}, not {value:?}"));
        match name.as_str() {
            "exchange" => message.exchange = Some(value),
            "must_route" => message.must_route = value.parse().map_err(|_| wrong("true or false"))?,
            "kind" => message.job.kind = value,
            "priority" => message.job.priority = value.parse().map_err(|_| wrong("-128 to 127"))?,
            "tag" => message.job.options_mut().tags.push(value),
            "header" => {
                let pair = value.split_once('=').filter(|(name, _)| !name.is_empty());
                let (name, value) = pair.ok_or_else(|| wrong("NAME=VALUE, as in header=tenant=acme"))?;
                message.job.meta_mut().add_header(name.to_owned(), value.to_owned());
            }
            _ => {
                let known = "exchange, must_route, kind, priority, tag and header";
                return Err(Problem::malformed(format!(
                    "unknown parameter {name:?}; the parameters are {known}"
                )));
            }
        }
    }
    Ok(())
}

/// Publishes the request body unchanged, with its content type.
pub(crate) async fn publish(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let routing_key: String = path(&req, "key")?;
    let job = JobSpec::new(routing_key.clone(), Payload::json("null"));
    let mut message = Publish { exchange: None, routing_key, job, must_route: false };
    read_options(&req, &mut message)?;
    let bytes = read_body(&req, payload, JOB_BODY_BYTES_MAX).await?.bytes;
    let media = req.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or("");
    // curl sends this content type by default, even for JSON.
    let is_form = media.starts_with("application/x-www-form-urlencoded");
    let media = if is_form && body::read::<&RawValue>(&bytes).is_ok() { "" } else { media };
    if !bytes.is_empty() {
        message.job.payload = payload_of(media, bytes)?;
    }
    publish_once(&dashboard, &req, message).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MessageQuery {
    exchange: Option<String>,
    #[serde(default)]
    must_route: bool,
}

/// Publishes a message whose body has the keys of a job.
pub(crate) async fn publish_job(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let routing_key = path(&req, "key")?;
    let MessageQuery { exchange, must_route } = query(&req)?;
    let body = read_body(&req, payload, JOB_BODY_BYTES_MAX).await?;
    let message = body::object::<JobBody<'_>>(&body.bytes)?.into_message(routing_key, dashboard.now())?;
    publish_once(&dashboard, &req, Publish { exchange, must_route, ..message }).await
}

/// Publishes several messages, all or none.
pub(crate) async fn publish_many(
    dashboard: Dashboard,
    req: HttpRequest,
    payload: web::Payload,
) -> HttpResult {
    let MessageQuery { exchange, must_route } = query(&req)?;
    let body = read_body(&req, payload, BATCH_BODY_BYTES_MAX).await?;
    let (key, now) = (IdempotencyKey::of(&req)?, dashboard.now());
    let mut messages = body::messages(&body.bytes, now)?;
    for (index, (routing_key, job)) in messages.routing_keys.iter().zip(&mut messages.jobs).enumerate() {
        crate::trace_context::inherit(&req, job, now);
        if let Some(key) = &key
            && job
                .id
                .replace(key.id_of_message(exchange.as_deref(), &format!("{routing_key}\0{index}")))
                .is_some()
        {
            return Err(id_and_key());
        }
    }
    if let Some(first) = messages.jobs.first_mut().filter(|_| key.is_some()) {
        // The request is then compared with an earlier one, and streams remember it as a whole.
        first.meta_mut().envelope.compare = Some(Compare::Content);
    }
    (messages.exchange, messages.must_route) = (exchange, must_route);
    Ok(json(StatusCode::CREATED, &dashboard.call(messages).await?))
}

/// Publishes a message under the request's idempotency key, if it has one, and refuses the request if the key
/// was used for another message.
async fn publish_once(dashboard: &Dashboard, req: &HttpRequest, mut message: Publish) -> HttpResult {
    crate::trace_context::inherit(req, &mut message.job, dashboard.now());
    let key = IdempotencyKey::of(req)?;
    if let Some(key) = &key {
        if message.job.id.is_some() {
            return Err(id_and_key());
        }
        message.job.id = Some(key.id_of_message(message.exchange.as_deref(), &message.routing_key));
    }
    // The payload of a job with a unique key may have been replaced since, so it is not compared.
    if key.is_some() && message.job.unique().is_none() {
        message.job.meta_mut().envelope.compare = Some(Compare::Content);
    }
    // Validation is left to the backend, which also counts refused messages.
    Ok(json(StatusCode::CREATED, &dashboard.call(message).await?))
}

/// Publishes a message.
pub(super) async fn send(dashboard: &Dashboard, message: Publish) -> Result<Published, Problem> {
    Ok(dashboard.call(message).await?)
}

/// The topics that a queue subscribes to. A topic consists of words separated by dots, where `*` matches one
/// word and `#` any number of words.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Topics {
    /// Required without `stream`, where an empty list unsubscribes the queue. With `stream`, an empty list
    /// matches all topics.
    #[schema(nullable = false)]
    topics: Option<Vec<String>>,
    /// A filter that messages must match.
    #[serde(default)]
    filter: String,
    /// An expiry in milliseconds. The queue is deleted unless the subscription is renewed within this time.
    #[schema(nullable = false, minimum = 1)]
    expires_ms: Option<u64>,
    /// A stream from which the queue gets its messages.
    #[schema(value_type = Option<String>, nullable = false, min_length = 1, max_length = 128)]
    #[serde(default, deserialize_with = "windlass_protocol::id::typed_queue")]
    stream: Option<QueueName>,
    /// Where a new subscription starts in the stream: an offset, `first`, `last`, `next` (the default), a
    /// time in RFC 3339, or an age such as `2h`.
    #[schema(value_type = Option<serde_json::Value>)]
    from: Option<StreamStart>,
    /// Whether an existing subscription also moves to `from`.
    #[serde(default)]
    restart: bool,
}

pub(crate) async fn subscribe(request: Settings<Topics>) -> HttpResult {
    let JsonRequest { dashboard, req, body: Topics { topics, filter, expires_ms, stream, from, restart } } =
        request;
    let queue = path(&req, "queue")?;
    let request = match (stream, topics) {
        (None, _) if from.is_some() || restart => {
            return Err(Problem::invalid("from and restart need the key stream"));
        }
        (None, None) => {
            return Err(Problem::invalid("the key topics is missing; give topics, a stream, or both"));
        }
        (None, Some(topics)) => {
            Request::from(Subscribe { queue, topics, filter, expires_ms, keep_others: false })
        }
        (Some(_), _) if expires_ms.is_some() => {
            return Err(Problem::invalid("a subscription to a stream cannot have expires_ms"));
        }
        (Some(stream), topics) => {
            let (topics, from) = (topics.unwrap_or_default(), from.unwrap_or_default());
            SubscribeToStream { queue, stream, topics, filter, from, restart }.into()
        }
    };
    forward(&dashboard, request).await
}

/// The topics to add to those of a queue.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AddedTopics {
    /// The topic patterns.
    #[schema(min_items = 1)]
    topics: Vec<String>,
    /// A filter that messages on all topics of the queue must match.
    #[serde(default)]
    filter: String,
}

pub(crate) async fn add_topics(request: Settings<AddedTopics>) -> HttpResult {
    let JsonRequest { dashboard, req, body: AddedTopics { topics, filter } } = request;
    let wanted =
        Subscribe { queue: path(&req, "queue")?, topics, filter, expires_ms: None, keep_others: true };
    forward(&dashboard, wanted).await
}

/// An exchange to create. Its type decides how it routes messages to queues.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewExchange {
    #[schema(value_type = String, pattern = "^(topic|direct|fanout|headers)$")]
    #[serde(rename = "type")]
    kind: ExchangeKind,
}

pub(crate) async fn put_exchange(request: Settings<NewExchange>) -> HttpResult {
    let JsonRequest { dashboard, req, body: NewExchange { kind } } = request;
    forward(&dashboard, ops::PutExchange { exchange: path(&req, "exchange")?, kind }).await
}

/// A queue to bind, and the routing key of the binding.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewBinding {
    #[schema(value_type = String, min_length = 1, max_length = 255)]
    queue: TypedQueueName,
    #[serde(default)]
    routing_key: String,
    /// A filter that messages must match.
    #[serde(default)]
    filter: String,
}

impl NewBinding {
    fn to(self, exchange: String) -> Binding {
        Binding { exchange, queue: self.queue.0, routing_key: self.routing_key, filter: self.filter }
    }
}

pub(crate) async fn bind(request: Settings<NewBinding>) -> HttpResult {
    let JsonRequest { dashboard, req, body: bound } = request;
    forward(&dashboard, ops::BindQueue { binding: bound.to(path(&req, "exchange")?) }).await
}

pub(crate) async fn unbind(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let bound: NewBinding = query(&req)?;
    forward(&dashboard, ops::UnbindQueue { binding: bound.to(path(&req, "exchange")?) }).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RouteQuery {
    #[serde(default)]
    key: String,
    exchange: Option<String>,
}

pub(crate) async fn route(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let RouteQuery { key, exchange } = query(&req)?;
    forward(&dashboard, ops::RouteMessage { exchange, routing_key: key }).await
}
