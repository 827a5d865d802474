//! Carries requests and responses on the native port.
//!
//! A row with `frame N` travels as that number and its binary encoding, which can never change. All others
//! travel as JSON, so their types can gain members.

use bincode::de::Decoder;
use bincode::de::read::Reader;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;

use super::{CancelJob, DeleteJob, GetJob, Request, Response, RetryJob, Subscribe, WaitJob};
use crate::id::{JobId, QueueName};
use crate::requests::body::{self, BodyError};
use crate::requests::leases::LeaseRef;
use crate::requests::{ApiError, ErrorCode};

/// A request that consists of the name of its operation and the JSON of its arguments.
pub(super) const NAMED_FRAME: u32 = 134;
/// A response that consists of the JSON of its result.
pub(super) const JSON_FRAME: u32 = 59;

// Five operations on a job have a frame each, and share one more that also names the queue.
const GET_FRAME: u32 = 1;
const CANCEL_FRAME: u32 = 3;
const RETRY_FRAME: u32 = 4;
const DELETE_FRAME: u32 = 5;
const WAIT_FRAME: u32 = 6;
const JOB_IN_QUEUE_FRAME: u32 = 33;

/// The operation in a [`JOB_IN_QUEUE_FRAME`].
#[derive(Encode, Decode)]
enum JobAct {
    Get,
    Cancel,
    Retry,
    Delete,
    Wait { timeout_ms: u64 },
}

impl JobAct {
    fn on(self, id: JobId, queue: Option<QueueName>) -> Request {
        match self {
            JobAct::Get => GetJob { id, queue }.into(),
            JobAct::Cancel => CancelJob { id, queue }.into(),
            JobAct::Retry => RetryJob { id, queue, reset_attempts: false }.into(),
            JobAct::Delete => DeleteJob { id, queue }.into(),
            JobAct::Wait { timeout_ms } => WaitJob { id, queue, timeout_ms }.into(),
        }
    }
}

// The number of a subscription's frame says whether the queue keeps its other topics.
const SUBSCRIBE_FRAME: u32 = 36;
const ADD_TOPICS_FRAME: u32 = 131;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NoArguments {}

/// A request whose name or arguments this version cannot read. It gets an error, and the connection stays
/// open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnknownRequest {
    pub(super) name: String,
    pub(super) json: String,
    /// The error for the client.
    pub error: ApiError,
}

/// The arguments of any request that a worker sends for a running job.
#[derive(Serialize, Deserialize)]
struct ForJob {
    lease: LeaseRef,
}

impl UnknownRequest {
    /// Returns the lease of the job for which a worker has sent a request that this version does not have.
    pub fn lease(&self) -> Option<LeaseRef> {
        let arguments: ForJob = serde_json::from_str(&self.json).ok()?;
        (self.error.code == ErrorCode::Unsupported).then_some(arguments.lease)
    }
}

impl Request {
    /// Creates a request from its name and the JSON of its arguments, even if this version cannot read them.
    pub fn named(name: String, json: String) -> Request {
        let error = match Request::parse(&name, json.as_bytes()).or_else(|| parse_twin(&name, &json)) {
            Some(Ok(request)) => return request,
            Some(Err(error)) => ApiError::new(ErrorCode::Invalid, error.to_string()),
            None => ApiError::new(
                ErrorCode::Unsupported,
                format!(
                    "this server does not support the request {name:.100}; rebuild the program with version {} \
                     of the library, or use that version of the command line",
                    env!("CARGO_PKG_VERSION")
                ),
            ),
        };
        Request::Unknown(Box::new(UnknownRequest { name, json, error }))
    }

    fn job_act(&self) -> Option<(JobId, &Option<QueueName>, JobAct)> {
        Some(match self {
            Request::GetJob(GetJob { id, queue }) => (*id, queue, JobAct::Get),
            Request::CancelJob(CancelJob { id, queue }) => (*id, queue, JobAct::Cancel),
            Request::RetryJob(RetryJob { id, queue, reset_attempts: false }) => (*id, queue, JobAct::Retry),
            Request::DeleteJob(DeleteJob { id, queue }) => (*id, queue, JobAct::Delete),
            Request::WaitJob(WaitJob { id, queue, timeout_ms }) => {
                (*id, queue, JobAct::Wait { timeout_ms: *timeout_ms })
            }
            _ => return None,
        })
    }
}

impl Encode for Request {
    fn encode<E: Encoder>(&self, out: &mut E) -> Result<(), EncodeError> {
        if let Request::Subscribe(it) = self {
            let frame = if it.keep_others { ADD_TOPICS_FRAME } else { SUBSCRIBE_FRAME };
            return (frame, &it.queue, &it.topics, &it.filter, it.expires_ms).encode(out);
        }
        match self.job_act() {
            None => self.encode_row(out),
            Some((id, Some(queue), act)) => (JOB_IN_QUEUE_FRAME, queue, id, act).encode(out),
            Some((id, None, JobAct::Get)) => (GET_FRAME, id).encode(out),
            Some((id, None, JobAct::Cancel)) => (CANCEL_FRAME, id).encode(out),
            Some((id, None, JobAct::Retry)) => (RETRY_FRAME, id).encode(out),
            Some((id, None, JobAct::Delete)) => (DELETE_FRAME, id).encode(out),
            Some((id, None, JobAct::Wait { timeout_ms })) => (WAIT_FRAME, id, timeout_ms).encode(out),
        }
    }
}

impl<C> Decode<C> for Request {
    fn decode<D: Decoder<Context = C>>(from: &mut D) -> Result<Request, DecodeError> {
        match u32::decode(from)? {
            NAMED_FRAME => Decode::decode(from).map(|(name, json)| Request::named(name, json)),
            JOB_IN_QUEUE_FRAME => {
                Decode::decode(from).map(|(queue, id, act)| JobAct::on(act, id, Some(queue)))
            }
            GET_FRAME => Decode::decode(from).map(|id| JobAct::Get.on(id, None)),
            CANCEL_FRAME => Decode::decode(from).map(|id| JobAct::Cancel.on(id, None)),
            RETRY_FRAME => Decode::decode(from).map(|id| JobAct::Retry.on(id, None)),
            DELETE_FRAME => Decode::decode(from).map(|id| JobAct::Delete.on(id, None)),
            WAIT_FRAME => {
                Decode::decode(from).map(|(id, timeout_ms)| JobAct::Wait { timeout_ms }.on(id, None))
            }
            frame @ (SUBSCRIBE_FRAME | ADD_TOPICS_FRAME) => {
                let (queue, topics, filter, expires_ms) = Decode::decode(from)?;
                let keep_others = frame == ADD_TOPICS_FRAME;
                Ok(Subscribe { queue, topics, filter, expires_ms, keep_others }.into())
            }
            frame => Ok(match Request::decode_row(frame, from)? {
                Some(request) => request,
                None => decode_twin(frame, from)?.unwrap_or_else(|| skip_unknown(frame, from)),
            }),
        }
    }
}

/// Skips the arguments of an unknown request, apart from a lease at their start.
fn skip_unknown<D: Decoder>(frame: u32, from: &mut D) -> Request {
    let json = LeaseRef::decode(from).ok().and_then(|lease| to_json(&ForJob { lease }).ok());
    // A request is the last part of its frame, so its arguments are all the remaining bytes.
    while from.reader().peek_read(1).is_some() {
        from.reader().consume(1);
    }
    Request::named(format!("number {frame}"), json.unwrap_or_default())
}

/// The protocol version whose producers and workers send some operations in shorter forms, called twins.
const PROTOCOL_WITH_TWINS: u16 = 6;

fn decode_twin<D: Decoder>(frame: u32, from: &mut D) -> Result<Option<Request>, DecodeError> {
    Ok(Some(match frame {
        78 => super::StartWorkflow { spec: Decode::decode(from)?, options: Box::default() }.into(),
        85 => super::AddToBatch { addition: Decode::decode(from)?, offset: None }.into(),
        88 | 110 => {
            let (lease, name, value) = Decode::decode(from)?;
            let forget = if frame == 110 { Some(Decode::decode(from)?) } else { None };
            super::SaveValue { forget, ..super::SaveValue::new(lease, name, value) }.into()
        }
        _ => return Ok(None),
    }))
}

fn parse_twin(name: &str, json: &str) -> Option<Result<Request, BodyError>> {
    let check = |waits| super::AwaitAny { keep_running: true, ..waits }.into();
    (name == "step.wait.check").then(|| body::object(json.as_bytes()).map(check))
}

impl Request {
    /// Returns the function that converts the response for a client of this protocol version.
    pub fn response_converter(&self, protocol: u16) -> fn(Response) -> Response {
        let is_twin = |save: &super::SaveValue| {
            !save.keep_attempts
                && save.close.is_none()
                && save.abandon.is_empty()
                && save.not_before_ms.is_none()
        };
        match self {
            Request::SaveValue(save) if protocol == PROTOCOL_WITH_TWINS && is_twin(save) => saved_as_count,
            _ => std::convert::identity,
        }
    }
}

fn saved_as_count(response: Response) -> Response {
    let count = match response {
        Response::StepSaved(saved) if saved.cancelled => 2,
        Response::StepSaved(saved) if saved.expired => 3,
        _ => 1,
    };
    super::Done { count }.into()
}

bincode::impl_borrow_decode!(Request);
bincode::impl_borrow_decode!(Response);

pub(super) fn to_json(value: &impl Serialize) -> Result<String, EncodeError> {
    serde_json::to_string(value).map_err(|error| EncodeError::OtherString(error.to_string()))
}

pub(super) fn raw_json<S: Serializer>(json: &str, out: S) -> Result<S::Ok, S::Error> {
    serde_json::from_str::<&RawValue>(json).map_err(serde::ser::Error::custom)?.serialize(out)
}

impl Response {
    pub(super) fn parse_json<T: DeserializeOwned>(self) -> Result<T, ApiError> {
        let Response::Json(json) = &self else { return Err(self.mismatch()) };
        serde_json::from_str(json).map_err(|error| {
            ApiError::new(ErrorCode::Internal, format!("the result cannot be read: {error}"))
        })
    }

    pub(super) fn mismatch(&self) -> ApiError {
        // Only the name of the variant is shown, because its content can be confidential.
        let text = format!("{self:?}");
        let name = text.split('(').next().unwrap_or_default();
        ApiError::new(ErrorCode::Internal, format!("the result has the wrong type: {name}"))
    }
}
