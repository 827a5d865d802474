//! Handles the requests that change a waiting job, reset a job's attempts, or find a job by its unique key.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use windlass_core::access::{Grant, Operation};
use windlass_core::id::QueueName;
use windlass_core::job::{FAKTORY, FAKTORY_CONTENT_TYPE, JobSpec};
use windlass_core::queue::Command;
use windlass_core::requests::ops::UpdateJob;
use windlass_core::requests::{ApiError, ErrorCode, JobView};

use super::DispatcherParts;
use crate::queue::{Act, Wanted, next_request, no_job};

fn invalid(error: impl ToString) -> ApiError {
    ApiError::new(ErrorCode::Invalid, error.to_string())
}

fn is_from_faktory(job: &JobView) -> bool {
    // Any client can set a header of this name, but only the fields of a pushed job have a `jid`.
    let fields = job.meta.header(FAKTORY).and_then(|json| serde_json::from_str(json).ok());
    fields.is_some_and(|fields: BTreeMap<String, IgnoredAny>| fields.contains_key("jid"))
        || job.payload.content_type == FAKTORY_CONTENT_TYPE
}

impl DispatcherParts {
    pub(super) async fn update_job(&self, grant: &Grant, call: UpdateJob) -> Result<JobView, ApiError> {
        let UpdateJob { id, queue, update } = call;
        update.validate(self.clock.now().wall).map_err(invalid)?;
        let wanted = Wanted { id, queue: queue.as_ref(), grant };
        if update.max_attempts.is_some() && is_from_faktory(&*self.get_job(wanted).await?) {
            let text = format!(
                "job {id} comes from a Faktory client, and its field retry limits its attempts; \
                 leave out max_attempts"
            );
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        let only_unstarted = Operation::UpdateJob.for_role(grant.role) != Operation::UpdateJob;
        let command = Command::Update { reply: next_request(), id, known: None, update, only_unstarted };
        self.change_job(wanted, command).await
    }

    pub(super) async fn cancel_job(&self, wanted: Wanted<'_>) -> Result<JobView, ApiError> {
        let command = match Operation::CancelJob.for_role(wanted.grant.role) {
            Operation::CancelJob => Act::Cancel.command(wanted.id),
            _ => Command::CancelUnstarted { reply: next_request(), id: wanted.id, known: None },
        };
        self.change_job(wanted, command).await
    }

    /// Sends a command to the queue of a job, and returns the changed job.
    pub(super) async fn change_job(&self, wanted: Wanted<'_>, command: Command) -> Result<JobView, ApiError> {
        self.act(wanted, command).await?.map(|job| *job).ok_or_else(|| no_job(wanted.id))
    }

    /// Returns the job that holds the unique key of `job`.
    pub(super) async fn find_by_key(
        &self,
        grant: &Grant,
        name: &QueueName,
        job: &JobSpec,
    ) -> Result<JobView, ApiError> {
        job.validate(self.clock.now().wall).map_err(invalid)?;
        let unique =
            job.unique().ok_or_else(|| invalid("give the option unique, which says how to find the job"))?;
        let key = unique.key_of(&job.kind, &job.payload);
        let found = self.queue(name)?.ask_job(Command::FindByKey { reply: next_request(), key }).await?;
        let found = found.ok_or_else(|| no_holder(name))?;
        // Read the job again, to add the reason why it waits and the names of its workers.
        Ok(*self.get_job(Wanted { id: found.id, queue: Some(name), grant }).await?)
    }
}

pub(super) fn no_holder(queue: &QueueName) -> ApiError {
    ApiError::new(ErrorCode::NotFound, format!("no job of queue {queue} holds this unique key"))
}
