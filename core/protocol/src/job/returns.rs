//! Counts how often a job was given back or throttled, which can be more often than its history shows.

use super::{AttemptOutcome, AttemptRecord, Job};

/// The header with the number of returns that are no longer in the history.
pub const EARLIER_RETURNS: &str = "windlass-returns";
/// The header with the number of runs that have ended in a throttle. Only the server sets it.
pub const THROTTLES: &str = "windlass-throttles";

impl AttemptRecord {
    /// Whether the attempt ended because the job was returned to its queue.
    pub fn is_return(&self) -> bool {
        self.outcome == AttemptOutcome::Released
    }
}

impl Job {
    /// Returns how often the job was given back to its queue.
    #[must_use]
    pub fn returns(&self) -> u64 {
        let Some(past) = &self.past else { return 0 };
        u64::from(self.count_in(EARLIER_RETURNS))
            + past.history.iter().filter(|attempt| attempt.is_return()).count() as u64
    }

    fn count_in(&self, header: &str) -> u32 {
        let mut headers = self.options.iter().flat_map(|options| &options.headers);
        headers.find(|(name, _)| name == header).and_then(|(_, count)| count.parse().ok()).unwrap_or(0)
    }

    /// Adds one to the count in a header.
    pub fn increment(&mut self, header: &str) {
        let count = self.count_in(header).saturating_add(1);
        let headers = &mut self.options.get_or_insert_default().headers;
        headers.retain(|(name, _)| name != header);
        headers.push((header.to_owned(), count.to_string()));
    }
}
