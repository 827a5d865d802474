//! Builds the copy of a job that runs it again with changes.

use std::collections::BTreeMap;

use serde::Serialize;
use sha2::{Digest, Sha256};

use crate::id::{JobId, QueueName};
use crate::job::{FAKTORY, JobOptions, JobSpec, JobState, Payload};
use crate::limits;
use crate::requests::body::{self, BodyError, JobBody};
use crate::requests::schedules::{HEADER_NOMINAL, HEADER_SCHEDULE, HEADER_TRIGGER};
use crate::requests::{ApiError, Enqueued, ErrorCode, GroupsView, JobView};
use crate::retry::Backoff;
use crate::time::Timestamp;

/// The headers that hold the fields of a Faktory job or the firing of a schedule.
const ALWAYS_COPIED: [&str; 3] = [FAKTORY, HEADER_SCHEDULE, HEADER_NOMINAL];

/// A request to run a job again with changes.
#[derive(Debug, Clone, Copy)]
pub struct JobCopyRequest<'a> {
    /// The id of the original job.
    pub id: JobId,
    /// The queue of the original job, if the request names it.
    pub queue: Option<&'a QueueName>,
    /// A JSON object with the keys of a new job that differ from the original.
    pub changes: &'a str,
    /// Distinguishes several copies with the same changes. May be empty.
    pub key: &'a str,
}

impl JobCopyRequest<'_> {
    /// Returns the id of the copy. It depends only on the request, so repeating the request creates no second
    /// job, even after the original has been deleted.
    pub fn copy_id(&self) -> JobId {
        let parts = [self.queue.map_or("", QueueName::as_str), self.changes, self.key];
        let hash = Sha256::new().chain_update(self.id.0);
        let digest =
            parts.into_iter().fold(hash, |hash, part| hash.chain_update(Sha256::digest(part))).finalize();
        let bytes = std::array::from_fn(|index| digest[index]);
        JobId(uuid::Builder::from_custom_bytes(bytes).into_uuid().into_bytes())
    }

    /// Returns the queue and the specification of the copy. Everything that is not changed comes from
    /// `original`, including a binary payload and the properties of an AMQP message. The copy starts
    /// immediately, with all its attempts.
    ///
    /// # Errors
    /// [`BodyError`] if a change is invalid, if only the id of the original is still known, if it has
    /// steps and can still run, or if the original is to be deleted although it is running or a workflow
    /// needs it.
    pub fn apply(
        &self,
        original: &JobView,
        deletes: bool,
        now: Timestamp,
    ) -> Result<(QueueName, JobSpec), BodyError> {
        if !original.has_details() {
            return Err(BodyError::invalid(
                "the job ended too long ago, and its payload is no longer stored",
            ));
        }
        if deletes && original.state == JobState::Running {
            return Err(BodyError::invalid("the job is running and cannot be deleted; cancel it first"));
        }
        if deletes && original.state != JobState::Succeeded && original.meta.run.membership.is_some() {
            return Err(BodyError::invalid(
                "a copy is not part of the job's workflow, and deleting the job would cancel its node; update \
                 and retry the job instead, or copy it without deleting it",
            ));
        }
        let can_go_on = !original.state.is_final() || original.state == JobState::Dead;
        if can_go_on && original.meta.run.steps.is_some() && !original.attempts.is_empty() {
            return Err(BodyError::invalid(
                "the job has steps, which a copy would repeat; update the job and retry it instead",
            ));
        }
        let changes: JobBody<'_> = body::object(self.changes.as_bytes())?;
        let (queue, mut copy) = changes.into_spec(spec_of(original, now), now)?;
        if copy.id.replace(self.copy_id()).is_some() {
            return Err(BodyError::invalid("a copy gets its own id, so leave out id"));
        }
        let queue = queue.unwrap_or_else(|| original.queue.clone());
        // New headers replace the old ones, but the handler or consumer cannot run the job without these.
        for header in original.meta.headers.iter().filter(|(name, _)| ALWAYS_COPIED.contains(&name.as_str()))
        {
            if copy.meta().header(&header.0).is_none() {
                copy.meta_mut().headers.push(header.clone());
            }
        }
        copy.options.take_if(|options| **options == JobOptions::default());
        Ok((queue, copy))
    }

    /// Removes the group from a `copy` with a new payload, if the original's queue has taken that group from
    /// the path `group_by` in the old payload. The queue of the copy then derives it again.
    pub fn regroup(copy: &mut JobSpec, original: &JobView, group_by: Option<&str>) {
        let derived = group_by.and_then(|path| original.payload.group_at(path));
        if derived.is_some()
            && original.group() == derived.as_deref()
            && copy.options_mut().group() == original.group()
        {
            copy.options_mut().set_group(None);
        }
    }

    /// Checks that a `copy` in the same queue can replace the original without changing the order of a group.
    ///
    /// # Errors
    /// `Conflict` if later jobs of the copy's group wait for the dead original.
    pub fn check_order(&self, copy: &JobSpec, groups: &GroupsView) -> Result<(), ApiError> {
        let group = copy.options.as_ref().and_then(|options| options.group());
        let blocked = groups.groups.iter().find(|it| it.blocked_by == Some(self.id) && it.ready > 0);
        if blocked.is_some_and(|blocked| group.is_none_or(|group| group == blocked.group)) {
            let text =
                "a copy would run after the later jobs of its ordered group; update the job and retry it";
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        Ok(())
    }

    /// Checks the result of enqueueing the copy, before the original may be deleted. If the result is a
    /// duplicate, `earlier` must be the job with its id, if there is one.
    ///
    /// # Errors
    /// `Conflict` if the copy does not exist: another job holds its unique key, or an equal copy was removed
    /// before it could succeed and the queue still remembers its id.
    pub fn check_stored(&self, entry: Enqueued, earlier: Option<&JobView>) -> Result<(), ApiError> {
        let exists = |job: &JobView| match job.state {
            JobState::Succeeded => true,
            JobState::Cancelled | JobState::Expired => false,
            _ => job.has_details(),
        };
        let why = match entry.id {
            id if id == self.id => format!("job {id} holds its unique key; update and retry it instead"),
            id if id != self.copy_id() => format!("job {id} holds its unique key"),
            id if entry.duplicate && !earlier.is_some_and(exists) => {
                format!("the same copy {id} was made before and has been removed; use another key")
            }
            _ => return Ok(()),
        };
        Err(ApiError::new(ErrorCode::Conflict, format!("no copy was made, because {why}")))
    }

    /// Returns the message for an `error` in deleting the original after its copy has been stored.
    pub fn not_deleted(copy: Enqueued, error: &dyn std::fmt::Display) -> String {
        format!("the copy {} is stored, but the original is not deleted: {error}", copy.id)
    }
}

/// Builds the JSON text of [`JobCopyRequest::changes`].
#[derive(Debug, Default)]
pub struct JobChanges(BTreeMap<&'static str, String>);

impl JobChanges {
    /// Changes the value of a key of a new job, such as `priority`, unless `value` is `None`.
    pub fn set(&mut self, key: &'static str, value: Option<impl Serialize>) -> &mut JobChanges {
        self.0.extend(value.and_then(|value| serde_json::to_string(&value).ok()).map(|value| (key, value)));
        self
    }

    /// Changes the payload to a JSON value. Its text is kept, so that large numbers are not rounded.
    pub fn set_payload(&mut self, json: &Payload) {
        self.0.insert("payload", String::from_utf8_lossy(&json.data).into_owned());
    }

    /// Returns the changes as a JSON object.
    pub fn to_json(&self) -> String {
        let members: Vec<_> = self.0.iter().map(|(key, value)| format!("\"{key}\":{value}")).collect();
        format!("{{{}}}", members.join(","))
    }
}

fn spec_of(job: &JobView, now: Timestamp) -> JobSpec {
    let mut meta = job.meta.clone();
    // These say why the original was started, or describe its queue.
    meta.headers.retain(|(name, _)| name != HEADER_TRIGGER);
    (meta.envelope.is_dead_lettered, meta.envelope.deleted_queue) = (false, None);
    let options = JobOptions {
        expires_at: job.expires_at.map(|at| now.plus_ms(at.since_ms(job.enqueued_at).max(1))),
        timeout_ms: job.timeout_ms,
        max_attempts: Some(job.max_attempts).filter(|max| *max != limits::MAX_ATTEMPTS_DEFAULT),
        backoff: Some(job.backoff.clone()).filter(|backoff| *backoff != Backoff::default()),
        retention_ms: job.retention_ms,
        tags: job.tags.clone(),
        meta,
    };
    JobSpec {
        priority: job.priority,
        options: Some(Box::new(options)),
        ..JobSpec::new(&job.kind, job.payload.clone())
    }
}
