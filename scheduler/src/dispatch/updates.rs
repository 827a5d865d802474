//! Handles the requests that change a waiting job, reset a job's attempts, or find a job by its unique key.

use windlass_core::access::{Grant, Operation};
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::JobSpec;
use windlass_core::queue::Command;
use windlass_core::requests::{ApiError, ErrorCode, JobUpdate, Response};

use super::{DispatcherParts, wrong_response};
use crate::faktory;
use crate::queue::{Act, Wanted, next_request};

fn invalid(error: impl ToString) -> ApiError {
    ApiError::new(ErrorCode::Invalid, error.to_string())
}

impl DispatcherParts {
    pub(super) async fn update_job(
        &self,
        grant: &Grant,
        id: JobId,
        queue: Option<QueueName>,
        update: Box<JobUpdate>,
    ) -> Result<Response, ApiError> {
        update.validate(self.clock.now().wall).map_err(invalid)?;
        let wanted = Wanted { id, queue: queue.as_ref(), grant };
        if update.max_attempts.is_some() && faktory::was_pushed(&*self.get_job(wanted).await?) {
            let text = format!(
                "job {id} comes from a Faktory client, and its field retry limits its attempts; \
                 leave out max_attempts"
            );
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        let only_unstarted = Operation::UpdateJob.for_role(grant.role) != Operation::UpdateJob;
        let command = Command::Update { reply: next_request(), id, known: None, update, only_unstarted };
        self.act(wanted, command).await?.map(Response::Job).ok_or_else(wrong_response)
    }

    pub(super) async fn reset_and_retry(
        &self,
        grant: &Grant,
        id: JobId,
        queue: Option<QueueName>,
    ) -> Result<Response, ApiError> {
        let wanted = Wanted { id, queue: queue.as_ref(), grant };
        self.act(wanted, Act::ResetAndRetry.command(id)).await?.map(Response::Job).ok_or_else(wrong_response)
    }

    /// Returns the job that holds the unique key of `job`.
    pub(super) async fn find_by_key(
        &self,
        grant: &Grant,
        name: &QueueName,
        job: &JobSpec,
    ) -> Result<Response, ApiError> {
        job.validate(self.clock.now().wall).map_err(invalid)?;
        let unique =
            job.unique().ok_or_else(|| invalid("give the option unique, which says how to find the job"))?;
        let key = unique.key_of(&job.kind, &job.payload);
        let found = self.queue(name)?.ask_job(Command::FindByKey { reply: next_request(), key }).await?;
        let Some(found) = found else {
            return Err(ApiError::new(
                ErrorCode::NotFound,
                format!("no job of queue {name} holds this unique key"),
            ));
        };
        // Read the job again, to add the reason why it waits and the names of its workers.
        self.get_job(Wanted { id: found.id, queue: Some(name), grant }).await.map(Response::Job)
    }
}
