//! Selects all recommended options at once.

use windlass_core::job::JobSpec;

/// A version of the recommended options, for [`ClientBuilder::defaults`](crate::ClientBuilder::defaults) and
/// [`WorkerBuilder::defaults`](crate::WorkerBuilder::defaults). A released version never changes its meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Defaults {
    /// - A job with several attempts has [`redeliver`](crate::Job::redeliver), unless it turns that off.
    ///   The jobs of a scheduled workflow stay as they are.
    /// - A handler or step fails if its value is a `Result::Err`, or a list with one, as with
    ///   `#[job(strict)]`. A missing `?` after `timeout` or `spawn` leaves such a value.
    V2027,
    /// All of [`V2027`](Defaults::V2027), and:
    ///
    /// - A cancellation also stops a handler that has called [`on_cancel`](crate::JobCtx::on_cancel), unless
    ///   one of its steps is running.
    /// - A [wait](crate::JobCtx::wait_for) begins and ends while steps run, and concurrent steps and waits
    ///   return in the same order in every run. A job keeps the rule with which it has stored its first step
    ///   or wait. With a server that does not support this, the earlier rule applies.
    V2028,
}

impl Defaults {
    pub(crate) fn redelivers(self, job: &JobSpec) -> bool {
        self >= Defaults::V2027 && job.options.as_ref().is_none_or(|options| options.max_attempts != Some(1))
    }
}
