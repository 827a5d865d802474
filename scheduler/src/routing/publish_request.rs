//! Publishes one message for a caller that waits for the result: HTTP, the native protocol and schedules.

use windlass_core::id::JobId;
use windlass_core::job::JobSpec;
use windlass_core::queue::Length;
use windlass_core::requests::{
    ApiError, ErrorCode, Publish, Published, ROUTING_KEY_BYTES_MAX, TOPIC_EXCHANGE,
};
use windlass_core::store::{Space, Write};

use super::{JobsFor, MessageFacts, QueueSettings, Router};
use crate::queue::{QueueHandle, busy, store_full};

fn invalid(text: String) -> ApiError {
    ApiError::new(ErrorCode::Invalid, text)
}

fn check_length(what: &str, text: &str) -> Result<(), ApiError> {
    if text.len() <= ROUTING_KEY_BYTES_MAX {
        return Ok(());
    }
    Err(invalid(format!("the {what} has {} bytes, at most {ROUTING_KEY_BYTES_MAX} are taken", text.len())))
}

impl Router {
    /// Publishes a message. Its expiry must be settled.
    ///
    /// # Errors
    /// `Invalid`, `NotFound` without the exchange or a queue for it, `Busy`, or what the store says. No queue has the message then, unless
    /// the store has stopped.
    pub(crate) async fn publish_message(&self, message: Publish) -> Result<Published, ApiError> {
        let Publish { exchange, routing_key, mut job, must_route } = message;
        let exchange = exchange.as_deref().unwrap_or(TOPIC_EXCHANGE);
        check_length("routing key", &routing_key)?;
        job.publish_to(exchange, &routing_key);
        let id =
            *job.id.get_or_insert_with(|| JobId::v7(self.inner.clock.now().wall, self.inner.chance.u128()));
        let queues = self.publish_job(&job, Vec::new()).await?;
        if queues == 0 && must_route {
            let text = format!(
                "no queue gets {routing_key:?} from the exchange {exchange}; see windlass exchange list"
            );
            return Err(ApiError::new(ErrorCode::NotFound, text));
        }
        Ok(Published { id, queues })
    }

    /// Checks whether a job can be published to its destination, if it has one.
    ///
    /// # Errors
    /// `Invalid`, or `NotFound` without the exchange.
    pub(crate) fn check_destination(&self, job: &JobSpec) -> Result<(), ApiError> {
        let Some((exchange, routing_key)) = job.destination() else { return Ok(()) };
        check_length("routing key", routing_key)?;
        self.route(exchange, routing_key, MessageFacts::NONE)?;
        Ok(())
    }

    /// Publishes a job with an id to its destination. Returns how many queues have it. The writes `alongside` are committed with it, also
    /// if no queue gets it.
    ///
    /// # Errors
    /// Those of [`publish_message`](Router::publish_message).
    pub(crate) async fn publish_job(&self, job: &JobSpec, alongside: Vec<Write>) -> Result<u32, ApiError> {
        let now = self.inner.clock.now().wall;
        job.validate(now).map_err(|error| invalid(error.0))?;
        let (exchange, routing_key) = job.destination().unwrap_or_default();
        let queues = MessageFacts::of(job, |message| self.route(exchange, routing_key, message))?;
        let count = u32::try_from(queues.len()).unwrap_or(u32::MAX);
        if queues.is_empty() && alongside.is_empty() {
            return Ok(count);
        }
        // Others wait for room; a client that is told may decide for itself.
        match self.inner.writer.space() {
            Space::Low => return Err(store_full(&**self.inner.writer.store())),
            Space::Ample if !self.inner.writer.has_room() => return Err(busy()),
            Space::Ample => {}
        }
        let copy = |(queue, settings): (QueueHandle, QueueSettings)| {
            if settings.refuses(|| queue.figures().waiting() + Length::of(job)) {
                return Err(ApiError::new(ErrorCode::Busy, format!("queue {} is full", queue.name())));
            }
            Ok(JobsFor { queue, jobs: vec![settings.copy(job, now)], ready_max: settings.ready_max() })
        };
        let copies = queues.into_iter().map(copy).collect::<Result<_, _>>()?;
        self.publish_and_wait(copies, alongside).await?;
        Ok(count)
    }
}
