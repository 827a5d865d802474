//! Handlers for many jobs at once.
//!
//! Each job still has its own task in the executor, with its own layers, timeout and stop signal. The
//! innermost service decodes the payload, adds the job to a call, and waits for the job's verdict. The call
//! runs in a separate task, so it does not depend on any one of its jobs.

mod gather;
mod handler;

use std::time::Duration;

pub(crate) use gather::{jobs_of_call, service};
pub use handler::{FromJobs, IntoVerdicts, ManyHandler};

/// The largest allowed value of [`Many::max_jobs`].
const JOBS_MAX: u32 = 1_000;
/// The largest allowed value of [`Many::max_wait`]. Gathered jobs are leased and count as running, so a
/// longer wait is probably a mistake.
const WAIT_MAX: Duration = Duration::from_secs(3_600);

/// The limits of a handler for many jobs. A call starts when one of them is reached, or when the payloads
/// reach 16 MiB. See [`WorkerBuilder::handle_many`](crate::WorkerBuilder::handle_many).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub struct Many {
    max_jobs: u32,
    max_wait: Duration,
}

impl Default for Many {
    fn default() -> Many {
        Many::new()
    }
}

impl Many {
    /// Returns the default limits: 100 jobs and 100 ms.
    pub const fn new() -> Many {
        Many { max_jobs: 100, max_wait: Duration::from_millis(100) }
    }

    /// Sets the maximum number of jobs in one call, from 1 to 1,000. It may exceed the worker's
    /// [concurrency](crate::WorkerBuilder::concurrency). Defaults to 100.
    pub const fn max_jobs(mut self, jobs: u32) -> Many {
        self.max_jobs = jobs;
        self
    }

    /// Sets how long a call waits for more jobs after its first job has arrived, at most one hour. Defaults
    /// to 100 ms.
    ///
    /// The wait does not count towards a job's [timeout](crate::Job::timeout). The call starts earlier if a
    /// job would otherwise wait for more than half of its timeout.
    pub const fn max_wait(mut self, wait: Duration) -> Many {
        self.max_wait = wait;
        self
    }

    pub(crate) fn validate(self) -> Result<(), String> {
        if !(1..=JOBS_MAX).contains(&self.max_jobs) {
            return Err(format!("max_jobs must be from 1 to {JOBS_MAX}, not {}", self.max_jobs));
        }
        if self.max_wait > WAIT_MAX {
            return Err(format!("max_wait must be at most {WAIT_MAX:?}, not {:?}", self.max_wait));
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "many_test.rs"]
mod tests;
