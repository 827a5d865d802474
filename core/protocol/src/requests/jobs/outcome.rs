//! Defines the queue's reply for each enqueued job, and how a job is compared with the earlier job of its id.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use serde::Serialize;

use crate::id::JobId;
use crate::job::{Compare, Job, JobOptions, JobSpec, Metadata, Payload};
use crate::requests::Enqueued;
use crate::unique::Unique;

/// The queue's reply for one job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct EnqueueOutcome {
    /// The job's id, or that of the job which holds its unique key.
    pub id: JobId,
    /// Whether the id or the unique key was already known, so that no second job was created.
    pub duplicate: bool,
    /// How a duplicate compares with the earlier job of its id. `None` if the queue cannot tell.
    #[serde(skip)]
    pub comparison: Option<Comparison>,
}

/// How a job compares with the earlier job of its id. A difference means that an idempotency key was probably
/// reused by mistake.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Comparison {
    /// The kind of the earlier job, if it differs.
    pub other_kind: Option<String>,
    /// Whether the payloads differ. Spacing and the order of keys in JSON do not count.
    pub other_payload: bool,
}

impl EnqueueOutcome {
    /// Returns the outcome of a job that was not compared.
    pub fn new(id: JobId, duplicate: bool) -> EnqueueOutcome {
        EnqueueOutcome { id, duplicate, comparison: None }
    }

    /// Whether the id belongs to a job with another kind or payload.
    pub fn differs(&self) -> bool {
        self.comparison.as_ref().is_some_and(|it| it.other_kind.is_some() || it.other_payload)
    }
}

/// Takes the place of the `bool` if a comparison follows, so that other outcomes keep their bytes.
const COMPARED: u8 = 2;

impl Encode for EnqueueOutcome {
    fn encode<E: Encoder>(&self, out: &mut E) -> Result<(), EncodeError> {
        match &self.comparison {
            None => (self.id, self.duplicate).encode(out),
            Some(comparison) => (self.id, COMPARED, comparison).encode(out),
        }
    }
}

impl<C> Decode<C> for EnqueueOutcome {
    fn decode<D: Decoder<Context = C>>(from: &mut D) -> Result<EnqueueOutcome, DecodeError> {
        match <(JobId, u8)>::decode(from)? {
            (id, mark @ (0 | 1)) => Ok(EnqueueOutcome::new(id, mark == 1)),
            (id, COMPARED) => {
                Ok(EnqueueOutcome { id, duplicate: true, comparison: Some(Decode::decode(from)?) })
            }
            (_, mark) => Err(DecodeError::InvalidBooleanValue(mark)),
        }
    }
}

bincode::impl_borrow_decode!(EnqueueOutcome);

impl From<EnqueueOutcome> for Enqueued {
    fn from(EnqueueOutcome { id, duplicate, .. }: EnqueueOutcome) -> Enqueued {
        Enqueued { id, duplicate }
    }
}

impl JobSpec {
    /// Removes [`Compare::Content`] from the first job of a request. Returns whether it was set.
    #[inline]
    pub fn take_compare(&mut self) -> bool {
        let Some(options) = &mut self.options else { return false };
        let was_set = options.meta.envelope.compare == Some(Compare::Content);
        if was_set {
            options.meta.envelope.compare = None;
            self.options.take_if(|options| **options == JobOptions::default());
        }
        was_set
    }

    /// Compares this job with the job that has its id, which may be the placeholder of an ended job.
    pub fn compare_with(&self, earlier: &Job) -> Option<Comparison> {
        if earlier.kind.is_empty() {
            let kind = earlier.meta().run.ended_kind.as_deref().filter(|kind| *kind != self.kind)?;
            return Some(Comparison { other_kind: Some(kind.to_owned()), other_payload: false });
        }
        self.compare(&earlier.kind, &earlier.payload, earlier.meta())
    }

    /// Compares this job with one that was sent earlier with the same id.
    pub fn compare_with_spec(&self, earlier: &JobSpec) -> Option<Comparison> {
        self.compare(&earlier.kind, &earlier.payload, earlier.meta())
    }

    fn compare(&self, kind: &str, payload: &Payload, meta: &Metadata) -> Option<Comparison> {
        // A later job with the same unique key may have replaced the payload, and even the kind.
        let unique = meta.unique.as_ref().map(|option| &option.unique);
        let has_same_key = |unique: &Unique| {
            self.unique()
                .is_some_and(|own| own.key_of(&self.kind, &self.payload) == unique.key_of(kind, payload))
        };
        let other_kind = (kind != self.kind && !unique.is_some_and(has_same_key)).then(|| kind.to_owned());
        if unique.is_some() || !self.id?.is_derived() {
            return other_kind.is_some().then_some(Comparison { other_kind, other_payload: false });
        }
        let digests = [meta, self.meta()].map(|meta| meta.envelope.payload_digest.as_deref());
        let other_payload = match digests {
            [Some("*"), _] | [_, Some("*")] | [None, Some(_)] => false,
            [Some(earlier), Some(own)] => earlier != own,
            [_, None] => !payload.is_equivalent(&self.payload),
        };
        Some(Comparison { other_kind, other_payload })
    }
}
