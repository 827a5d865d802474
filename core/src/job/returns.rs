//! Counts how often AMQP consumers have given a job back, which can be more often than its history shows.

use super::{AttemptOutcome, AttemptRecord, Job};

/// The header with the number of returns that are no longer in the history.
pub(super) const EARLIER_RETURNS: &str = "windlass-returns";

impl AttemptRecord {
    pub(crate) fn is_return(&self) -> bool {
        self.outcome == AttemptOutcome::Released
    }
}

impl Job {
    /// Returns how often the job was given back to its queue.
    #[must_use]
    pub fn returns(&self) -> u64 {
        let Some(past) = &self.past else { return 0 };
        self.earlier_returns() + past.history.iter().filter(|attempt| attempt.is_return()).count() as u64
    }

    fn earlier_returns(&self) -> u64 {
        let mut headers = self.options.iter().flat_map(|options| &options.headers);
        let count = headers
            .find(|(name, _)| name == EARLIER_RETURNS)
            .and_then(|(_, count)| count.parse::<u32>().ok());
        count.unwrap_or(0).into()
    }

    pub(crate) fn count_earlier_return(&mut self) {
        let count = (self.earlier_returns() + 1).min(u32::MAX.into());
        let headers = &mut self.options.get_or_insert_default().headers;
        headers.retain(|(name, _)| name != EARLIER_RETURNS);
        headers.push((EARLIER_RETURNS.to_owned(), count.to_string()));
    }
}
