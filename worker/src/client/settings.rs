//! The methods of [`Client`] that read and change the settings of queues.

use windlass_protocol::id::QueueName;
use windlass_protocol::job::JobState;
use windlass_protocol::requests::{
    GroupLimits, GroupsView, LengthLimits, LengthView, QueueEvents, QueueLimits, QueueLimitsView,
    RetentionChange, RetentionView, SettingsChange, SettingsReport, SettingsView, Usage, ops,
};

use super::Client;
use crate::error::Error;

impl Client {
    /// Sets how many finished jobs a queue keeps in memory. The server's default is 1,000.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid.
    pub async fn set_retention(&self, queue: &str, finished_max: u32) -> Result<(), Error> {
        self.change_settings(queue, SettingsChange::keeping_finished(finished_max)).await.map(drop)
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
        Ok(self.change_settings(queue, change).await?.retention)
    }

    /// Returns the retention of a queue, and the number and size of the stored jobs that it applies to.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid, and [`Error::Server`] if there is no such
    /// queue.
    pub async fn retention(&self, queue: &str) -> Result<RetentionView, Error> {
        Ok(self.settings_of(queue).await?.retention)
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
        self.change_settings(queue, events).await.map(drop)
    }

    /// Sets the concurrency limit and the rate limit of a queue. [`QueueLimits::default`] removes both.
    /// Returns the limits and their current usage.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid.
    pub async fn set_queue_limits(&self, queue: &str, limits: QueueLimits) -> Result<QueueLimitsView, Error> {
        Ok(self.change_settings(queue, limits).await?.limits)
    }

    /// Returns the limits of a queue and their current usage.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid.
    pub async fn queue_limits(&self, queue: &str) -> Result<QueueLimitsView, Error> {
        Ok(self.settings_of(queue).await?.limits)
    }

    /// Limits the number and size of the jobs that wait in a queue. Beyond these limits, an enqueue fails
    /// with [`Error::QueueFull`]. [`LengthLimits::default`] removes them. Returns the limits and their usage.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid.
    pub async fn set_queue_length(&self, queue: &str, limits: LengthLimits) -> Result<LengthView, Error> {
        Ok(self.change_settings(queue, limits).await?.length)
    }

    /// Returns the number and size of the jobs that wait in a queue, and its length limits.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid.
    pub async fn queue_length(&self, queue: &str) -> Result<LengthView, Error> {
        Ok(self.settings_of(queue).await?.length)
    }

    /// Returns all settings of a queue.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid.
    pub async fn queue_settings(&self, queue: &str) -> Result<SettingsView, Error> {
        Ok(self.settings_of(queue).await?.settings)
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
    ) -> Result<SettingsView, Error> {
        Ok(self.change_settings(queue, change.into()).await?.settings)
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
        self.call(ops::ChangeGroupLimits::replacing(QueueName::new(queue)?, groups, limits)).await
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
        self.call(ops::SetKindLimits { queue, kind, limits }).await
    }

    /// Groups the jobs of a queue by the value at `path` in their payload, such as `customer.id`. This
    /// applies only to jobs without an explicit group. `None` disables it.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid, and [`Error::Server`] with the code `invalid`
    /// if the path is invalid.
    pub async fn set_group_by(&self, queue: &str, path: Option<&str>) -> Result<GroupsView, Error> {
        self.change_settings(queue, SettingsChange::grouping_by(path.map(str::to_owned))).await?;
        self.members()[0].groups(queue).await
    }

    /// Returns the groups of a queue and their limits.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid.
    pub async fn groups(&self, queue: &str) -> Result<GroupsView, Error> {
        self.call(ops::ListGroups { queue: QueueName::new(queue)? }).await
    }

    async fn settings_of(&self, queue: &str) -> Result<SettingsReport, Error> {
        self.call(ops::GetQueueSettings { queue: QueueName::new(queue)? }).await
    }

    async fn change_settings(
        &self,
        queue: &str,
        change: impl Into<SettingsChange>,
    ) -> Result<SettingsReport, Error> {
        self.call(ops::ChangeQueueSettings { queue: QueueName::new(queue)?, change: change.into() }).await
    }
}
