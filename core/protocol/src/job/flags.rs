//! Defines the options of a job that are on or off. Each is stored as a header with the value `1`, which
//! older servers keep and ignore.

use super::{Job, JobSpec};

/// The header of a job whose steps and waits do not remove its expiry.
pub const KEEP_EXPIRY: &str = "windlass-keep-expiry";
/// The header of a job whose worker adds the log lines of the handler to its output.
pub const LIVE_LOG: &str = "windlass-live-log";
/// The header of a schedule's job. A time that is less than a minute late then fires after a restart too.
const FIRE_LATE: &str = "windlass-fire-late";

fn is_on(headers: &[(String, String)], flag: &str) -> bool {
    headers.iter().any(|(name, value)| name == flag && value == "1")
}

impl JobSpec {
    /// Sets whether the expiry is a deadline for all steps and waits of the job.
    pub fn set_keep_expiry(&mut self, keep: bool) {
        self.set_flag(KEEP_EXPIRY, keep);
    }

    /// Sets whether the log lines of the handler are added to the job's output.
    pub fn set_live_log(&mut self, is_on: bool) {
        self.set_flag(LIVE_LOG, is_on);
    }

    /// Sets whether a schedule with this job fires a time that is less than a minute late even if the server
    /// was not running then. Otherwise that time counts as missed.
    pub fn set_fire_late(&mut self, is_on: bool) {
        self.set_flag(FIRE_LATE, is_on);
    }

    /// Whether the job has the flag [`FIRE_LATE`].
    pub fn fires_late(&self) -> bool {
        self.options.as_ref().is_some_and(|options| is_on(&options.headers, FIRE_LATE))
    }

    fn set_flag(&mut self, flag: &str, is_on: bool) {
        if let Some(options) = &mut self.options {
            options.headers.retain(|(name, _)| name != flag);
        }
        if is_on {
            self.options_mut().headers.push((flag.to_owned(), "1".to_owned()));
        }
    }
}

impl Job {
    /// Whether the job has the flag [`KEEP_EXPIRY`].
    pub fn keeps_expiry(&self) -> bool {
        self.options.as_ref().is_some_and(|options| is_on(&options.headers, KEEP_EXPIRY))
    }
}
