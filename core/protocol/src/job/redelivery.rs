//! Decides whether a lost worker costs a job an attempt.
//!
//! A request may choose with [`Metadata::redeliver`]. A queue applies the default when it accepts the job, so
//! a stored job without the option uses an attempt. Nearly every job gets the default, so in memory it is the
//! flag [`Job::redelivers`], which needs no allocation.

use super::{FAKTORY, Job, JobOptions, JobSpec, Metadata, header};

impl JobOptions {
    /// A job with one attempt must run at most once. Faktory's and AMQP's clients expect a loss to count.
    pub(super) fn redelivers_by_default(&self) -> bool {
        self.max_attempts != Some(1)
            && self.meta.envelope.amqp_properties.is_none()
            && self.meta.header(FAKTORY).is_none()
    }
}

impl JobSpec {
    /// Returns the value of [`Job::redelivers`]. The option stays only if it is turned on against the
    /// default.
    #[inline]
    pub(crate) fn settle_redeliver(&mut self) -> bool {
        let Some(options) = &mut self.options else { return true };
        let by_default = options.redelivers_by_default();
        // A header with a value other than `1` or `0` is no field, and means off.
        let choice = options.meta.redeliver.or_else(|| options.meta.header(header::REDELIVER).map(|_| false));
        let Some(is_wanted) = choice else { return by_default };
        if by_default || !is_wanted {
            options.meta.redeliver = None;
            self.options.take_if(|options| **options == JobOptions::default());
        }
        by_default && is_wanted
    }
}

impl Job {
    /// Whether the job has the option `redeliver`.
    pub fn has_redeliver(&self) -> bool {
        self.redelivers || self.meta().redeliver == Some(true)
    }

    /// Whether the job must not run a second time, even if its worker is at fault.
    #[inline]
    pub fn runs_at_most_once(&self) -> bool {
        self.max_attempts() == 1 && !self.has_redeliver()
    }

    /// Changes the number of attempts. A change from or to one attempt also changes the default.
    pub fn set_max_attempts(&mut self, max_attempts: u32) {
        let options = self.options.get_or_insert_default();
        if options.max_attempts.replace(max_attempts) == Some(1) || max_attempts == 1 {
            self.redelivers = options.redelivers_by_default() && options.meta.redeliver != Some(true);
        }
    }

    /// Returns the headers for the worker that runs this attempt. Only on the last attempt must the worker
    /// know whether the job would survive its loss.
    #[inline]
    pub fn delivered_headers(&self, attempt: u32) -> Vec<(String, String)> {
        let mut headers = self.options.as_ref().map(|it| it.meta.readable_headers()).unwrap_or_default();
        if self.redelivers && attempt >= self.max_attempts() {
            headers.push((header::REDELIVER.to_owned(), "1".to_owned()));
        }
        headers
    }

    /// Returns the metadata for a view. It names a rule that differs from the default, so that a job which is
    /// built from the view gets the same rule.
    pub fn shown_meta(&self) -> Metadata {
        let mut meta = self.meta().clone();
        // A job without a kind only stands for the outcome of a job whose options are no longer known.
        let is_off = !self.has_redeliver() && !self.kind.is_empty();
        if is_off && self.options.as_deref().is_none_or(JobOptions::redelivers_by_default) {
            meta.redeliver = Some(false);
        }
        meta
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::JobId;
    use crate::job::{Payload, decode_job, encode_job};
    use crate::time::Timestamp;

    fn job(max_attempts: Option<u32>, header: Option<&str>, choice: Option<bool>) -> Job {
        let mut spec = JobSpec::new("k", Payload::json("1"));
        if let Some(redeliver) = choice {
            spec.meta_mut().redeliver = Some(redeliver);
        }
        if max_attempts.is_some() || header.is_some() {
            spec.options_mut().max_attempts = max_attempts;
            spec.meta_mut().merge(Vec::from_iter(header.map(|name| (name.to_owned(), String::new()))).into());
        }
        let (id, redelivers, at) = (JobId([1; 16]), spec.settle_redeliver(), Timestamp(7));
        let JobSpec { kind, payload, priority, options, .. } = spec;
        Job { id, kind, payload, priority, enqueued_at: at, run_at: at, options, redelivers, past: None }
    }

    #[test]
    fn rule_is_decided_at_the_enqueue_and_survives_storage() {
        for (max_attempts, header, choice, expected, is_shown) in [
            (None, None, None, true, false),
            (Some(2), Some("tenant"), None, true, false),
            (None, None, Some(true), true, false),
            (None, None, Some(false), false, false),
            (Some(1), None, None, false, false),
            (Some(1), None, Some(false), false, false),
            (Some(1), None, Some(true), true, true),
            (None, Some(FAKTORY), None, false, false),
            (None, Some(header::AMQP_PROPERTIES), None, false, false),
        ] {
            let job = job(max_attempts, header, choice);
            let has_header = job.meta().redeliver.is_some();
            assert_eq!((job.has_redeliver(), has_header), (expected, is_shown), "{job:?}");
            assert_eq!(decode_job(&encode_job(&job)), Ok(job));
        }
    }

    #[test]
    fn default_is_stored_as_the_header_that_released_versions_read() {
        for mut job in [job(None, None, None), job(Some(2), Some("tenant"), None)] {
            let record = encode_job(&job);
            job.redelivers = false;
            job.meta_mut().redeliver = Some(true);
            assert_eq!(record, encode_job(&job));
        }
    }

    #[test]
    fn job_that_is_updated_to_one_attempt_runs_at_most_once() {
        let mut job = job(None, None, None);
        job.set_max_attempts(1);
        assert!(job.runs_at_most_once());
        job.set_max_attempts(2);
        let delivered = |attempt| Metadata::from(job.delivered_headers(attempt)).redeliver;
        assert_eq!([1, 2].map(delivered), [None, Some(true)]);
    }
}
