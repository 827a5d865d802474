//! The methods of [`Client`] that read and change the settings of queues.

use windlass_core::id::QueueName;
use windlass_core::job::JobState;
use windlass_core::requests::{
    GroupLimits, GroupsView, LengthLimits, LengthView, QueueEvents, QueueLimits, QueueLimitsView, Request,
    RetentionChange, RetentionView, SettingsChange, SettingsView, Usage, ops,
};

use super::Client;
use crate::error::Error;

impl Client {
    /// Sets how many finished jobs a queue keeps in memory. The server's default is 1,000.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid.
    pub async fn set_retention(&self, queue: &str, finished_max: u32) -> Result<(), Error> {
        let queue = QueueName::new(queue)?;
        self.execute(Request::from(ops::SetRetention { queue, finished_max })).await
    }

    /// Changes how long a queue keeps its ended jobs on disk, and returns the resulting retention. The change
    /// also applies to the jobs that are already stored, so a shorter time deletes jobs.
    ///
    /// ```no_run
    /// # async fn example(client: windlass_worker::Client) -> Result<(), windlass_worker::Error> {
    /// use std::time::Duration;
    /// use windlass_worker::RetentionChange;
    ///
    /// let week = Duration::from_secs(7 * 24 * 3600);
    /// let change = RetentionChange::default().succeeded(week).max_bytes(10 << 30);
    /// client.change_retention("mail", change).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid, and [`Error::Server`] if a value is 0 or a
    /// time is longer than ten years.
    pub async fn change_retention(
        &self,
        queue: &str,
        change: RetentionChange,
    ) -> Result<RetentionView, Error> {
        let request =
            Request::from(ops::ChangeRetention { queue: QueueName::new(queue)?, change: Box::new(change) });
        self.ask_view(request).await
    }

    /// Returns the retention of a queue, and the number and size of the stored jobs that it applies to.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid, and [`Error::Server`] if there is no such
    /// queue.
    pub async fn retention(&self, queue: &str) -> Result<RetentionView, Error> {
        let request = Request::from(ops::GetRetention { queue: QueueName::new(queue)? });
        self.ask_view(request).await
    }

    /// Makes a queue publish an event whenever one of its jobs ends in one of `states`. An empty list
    /// disables the events.
    ///
    /// The events are published on the exchange `windlass.events`, with routing keys such as `job.dead.mail`.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid, and [`Error::Server`] if a state is not a
    /// final state.
    pub async fn set_queue_events(
        &self,
        queue: &str,
        states: impl IntoIterator<Item = JobState>,
    ) -> Result<(), Error> {
        let events = QueueEvents { states: states.into_iter().collect() };
        let request = Request::from(ops::SetQueueEvents { queue: QueueName::new(queue)?, events });
        self.ask::<QueueEvents>(request).await.map(drop)
    }

    /// Sets the concurrency limit and the rate limit of a queue. [`QueueLimits::default`] removes both.
    /// Returns the limits and their current usage.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid.
    pub async fn set_queue_limits(&self, queue: &str, limits: QueueLimits) -> Result<QueueLimitsView, Error> {
        let queue = QueueName::new(queue)?;
        let request = Request::from(ops::SetQueueLimits { queue, limits });
        self.ask(request).await
    }

    /// Returns the limits of a queue and their current usage.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid.
    pub async fn queue_limits(&self, queue: &str) -> Result<QueueLimitsView, Error> {
        let queue = QueueName::new(queue)?;
        self.ask(Request::from(ops::GetQueueLimits { queue })).await
    }

    /// Limits the number and size of the jobs that wait in a queue. Beyond these limits, an enqueue fails
    /// with [`Error::QueueFull`]. [`LengthLimits::default`] removes them. Returns the limits and their usage.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid.
    pub async fn set_queue_length(&self, queue: &str, limits: LengthLimits) -> Result<LengthView, Error> {
        let queue = QueueName::new(queue)?;
        self.ask(Request::from(ops::SetQueueLength { queue, limits })).await
    }

    /// Returns the number and size of the jobs that wait in a queue, and its length limits.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid.
    pub async fn queue_length(&self, queue: &str) -> Result<LengthView, Error> {
        let queue = QueueName::new(queue)?;
        self.ask(Request::from(ops::GetQueueLength { queue })).await
    }

    /// Returns all settings of a queue.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid.
    pub async fn queue_settings(&self, queue: &str) -> Result<Box<SettingsView>, Error> {
        let queue = QueueName::new(queue)?;
        self.ask(Request::from(ops::GetQueueSettings { queue })).await
    }

    /// Changes settings of a queue in one commit, and returns all of them. The other settings stay as they
    /// are.
    ///
    /// # Errors
    /// Fails like [`queue_settings`](Client::queue_settings), and if the server refuses a value.
    pub async fn change_queue_settings(
        &self,
        queue: &str,
        change: impl Into<SettingsChange>,
    ) -> Result<Box<SettingsView>, Error> {
        let (queue, change) = (QueueName::new(queue)?, change.into().to_json());
        self.ask(Request::from(ops::ChangeQueueSettings { queue, change })).await
    }

    /// Returns the size of the namespace and of its queues, its quota, and the free disk space.
    ///
    /// # Errors
    /// Fails if the token may not read the namespace.
    pub async fn usage(&self) -> Result<Usage, Error> {
        self.call(ops::GetUsage).await
    }

    /// Replaces the limits of one group, of all groups with a prefix (`gold/*`), or of every group (`*`). A
    /// limit that is `None` or `false` follows the wider patterns, and [`GroupLimits::default`] removes the
    /// setting. To change a single limit or turn an inherited one off, pass
    /// [`ChangeGroupLimits`](crate::ops::ChangeGroupLimits) to [`call`](Client::call).
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid, and [`Error::Server`] with the code `invalid`
    /// if the limits are invalid.
    pub async fn set_group_limits(
        &self,
        queue: &str,
        groups: impl Into<String>,
        limits: GroupLimits,
    ) -> Result<GroupsView, Error> {
        let (queue, groups) = (QueueName::new(queue)?, groups.into());
        let request = Request::from(ops::SetGroupLimits { queue, groups, limits });
        self.ask(request).await
    }

    /// Sets the concurrency limit and the rate limit for one kind of job in a queue. `at_once: Some(0)`
    /// pauses the kind, and [`QueueLimits::default`] removes its limits.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid, and [`Error::Server`] with the code `invalid`
    /// if the limits are invalid.
    pub async fn set_kind_limits(
        &self,
        queue: &str,
        kind: impl Into<String>,
        limits: QueueLimits,
    ) -> Result<GroupsView, Error> {
        let (queue, kind) = (QueueName::new(queue)?, kind.into());
        let request = Request::from(ops::SetKindLimits { queue, kind, limits });
        self.ask(request).await
    }

    /// Groups the jobs of a queue by the value at `path` in their payload, such as `customer.id`. This
    /// applies only to jobs without an explicit group. `None` disables it.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid, and [`Error::Server`] with the code `invalid`
    /// if the path is invalid.
    pub async fn set_group_by(&self, queue: &str, path: Option<&str>) -> Result<GroupsView, Error> {
        let (queue, path) = (QueueName::new(queue)?, path.map(str::to_owned));
        self.ask(Request::from(ops::SetGroupBy { queue, path })).await
    }

    /// Returns the groups of a queue and their limits.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid.
    pub async fn groups(&self, queue: &str) -> Result<GroupsView, Error> {
        let queue = QueueName::new(queue)?;
        self.ask(Request::from(ops::ListGroups { queue })).await
    }
}
