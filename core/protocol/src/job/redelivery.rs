//! Decides whether a lost worker costs a job an attempt, and stores that decision.
//!
//! A request may choose with the header [`REDELIVER`]. A queue applies the default when it accepts the job,
//! so a stored job without the header uses an attempt. Nearly every job gets the default, so in memory it is
//! the flag [`Job::redelivers`], which needs no allocation. In a record, it is the last header.

use bincode::de::Decoder;
use bincode::de::read::Reader;
use bincode::enc::Encoder;
use bincode::enc::write::Writer;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use super::{FAKTORY, Job, JobOptions, JobSpec, amqp};

/// The header that says whether a lost worker and an interrupted run use no attempt: `1` or `0`.
pub const REDELIVER: &str = "windlass-redeliver";
/// The encoding of options that have nothing but the header.
pub(super) const ONLY_HEADER: &[u8] = b"\x01\0\0\0\0\0\0\x01\x12windlass-redeliver\x011";

/// Returns whether these headers turn [`REDELIVER`] on.
#[must_use]
pub fn redeliver_in(headers: &[(String, String)]) -> bool {
    headers.iter().any(is_on)
}

fn is_on((name, value): &(String, String)) -> bool {
    name == REDELIVER && value == "1"
}

impl JobOptions {
    /// A job with one attempt must run at most once. Faktory's and AMQP's clients expect a loss to count.
    fn redelivers_by_default(&self) -> bool {
        self.max_attempts != Some(1)
            && self.headers.iter().all(|(name, _)| name != FAKTORY && name != amqp::PROPERTIES)
    }
}

impl JobSpec {
    /// Sets whether the job runs again without using an attempt if its worker is lost or stopped. By default
    /// it does if it has several attempts.
    pub fn set_redeliver(&mut self, redeliver: bool) {
        let headers = &mut self.options_mut().headers;
        headers.retain(|(name, _)| name != REDELIVER);
        headers.push((REDELIVER.to_owned(), u8::from(redeliver).to_string()));
    }

    /// Returns the value of [`Job::redelivers`]. The header stays only if it turns the option on against the
    /// default.
    #[inline]
    pub(crate) fn settle_redeliver(&mut self) -> bool {
        let Some(options) = &mut self.options else { return true };
        let by_default = options.redelivers_by_default();
        if options.headers.iter().all(|(name, _)| name != REDELIVER) {
            return by_default;
        }
        let is_wanted = redeliver_in(&options.headers);
        if by_default || !is_wanted {
            options.headers.retain(|(name, _)| name != REDELIVER);
            self.options.take_if(|options| **options == JobOptions::default());
        }
        by_default && is_wanted
    }
}

impl Job {
    /// Whether the job has the option `redeliver`.
    pub fn has_redeliver(&self) -> bool {
        self.redelivers || self.options.as_ref().is_some_and(|options| redeliver_in(&options.headers))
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
            self.redelivers = options.redelivers_by_default() && !redeliver_in(&options.headers);
        }
    }

    /// Returns the headers for the worker that runs this attempt. Only on the last attempt must the worker
    /// know whether the job would survive its loss.
    #[must_use]
    #[inline]
    pub fn delivered_headers(&self, attempt: u32) -> Vec<(String, String)> {
        let headers = self.options.as_ref().map(|it| amqp::readable_headers(&it.headers).into_owned());
        let mut headers = headers.unwrap_or_default();
        if self.redelivers && attempt >= self.max_attempts() {
            headers.push((REDELIVER.to_owned(), "1".to_owned()));
        }
        headers
    }

    /// Returns the headers for a view. They name a rule that differs from the default, so that a job which is
    /// built from the view gets the same rule.
    pub(crate) fn shown_headers(&self) -> Vec<(String, String)> {
        let mut headers = self.options.as_ref().map(|options| options.headers.clone()).unwrap_or_default();
        // A job without a kind only stands for the outcome of a job whose options are no longer known.
        let is_off = !self.has_redeliver() && !self.kind.is_empty();
        if is_off && self.options.as_deref().is_none_or(JobOptions::redelivers_by_default) {
            headers.push((REDELIVER.to_owned(), "0".to_owned()));
        }
        headers
    }

    /// Encodes the options, with [`Job::redelivers`] as their last header.
    pub(super) fn encode_options<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        match self.options.as_deref() {
            None if self.redelivers => encoder.writer().write(ONLY_HEADER),
            Some(JobOptions {
                expires_at,
                timeout_ms,
                max_attempts,
                backoff,
                retention_ms,
                tags,
                headers,
            }) if self.redelivers => {
                (true, expires_at, timeout_ms, max_attempts, backoff, retention_ms, tags).encode(encoder)?;
                (headers.len() + 1).encode(encoder)?;
                headers.iter().try_for_each(|header| header.encode(encoder))?;
                (REDELIVER, "1").encode(encoder)
            }
            options => options.encode(encoder),
        }
    }
}

/// Decodes the options of a job, and [`Job::redelivers`].
pub(super) fn decode_options<D: Decoder>(
    decoder: &mut D,
) -> Result<(Option<Box<JobOptions>>, bool), DecodeError> {
    if decoder.reader().peek_read(ONLY_HEADER.len()) == Some(ONLY_HEADER) {
        decoder.reader().consume(ONLY_HEADER.len());
        return Ok((None, true));
    }
    let mut options = Option::<Box<JobOptions>>::decode(decoder)?;
    let redelivers = options.as_mut().is_some_and(|options| {
        options.headers.last().is_some_and(is_on)
            && options.redelivers_by_default()
            && options.headers.pop().is_some()
    });
    Ok((options, redelivers))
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
            spec.set_redeliver(redeliver);
        }
        if max_attempts.is_some() || header.is_some() {
            spec.options_mut().max_attempts = max_attempts;
            spec.options_mut().headers.extend(header.map(|name| (name.to_owned(), String::new())));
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
            (None, Some(amqp::PROPERTIES), None, false, false),
        ] {
            let job = job(max_attempts, header, choice);
            let has_header = job.options.iter().flat_map(|it| &it.headers).any(|(name, _)| name == REDELIVER);
            assert_eq!((job.has_redeliver(), has_header), (expected, is_shown), "{job:?}");
            assert_eq!(decode_job(&encode_job(&job)), Ok(job));
        }
    }

    #[test]
    fn default_is_stored_as_the_header_that_released_versions_read() {
        for mut job in [job(None, None, None), job(Some(2), Some("tenant"), None)] {
            let record = encode_job(&job);
            job.redelivers = false;
            job.options.get_or_insert_default().headers.push((REDELIVER.to_owned(), "1".to_owned()));
            assert_eq!(record, encode_job(&job));
        }
    }

    #[test]
    fn job_that_is_updated_to_one_attempt_runs_at_most_once() {
        let mut job = job(None, None, None);
        job.set_max_attempts(1);
        assert!(job.runs_at_most_once());
        job.set_max_attempts(2);
        assert_eq!([1, 2].map(|attempt| redeliver_in(&job.delivered_headers(attempt))), [false, true]);
    }
}
