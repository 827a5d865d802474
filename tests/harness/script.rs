//! Defines scripted jobs, whose payload says how long they run and how each attempt ends. Their handler
//! follows the script and records the run.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;
use windlass_core::id::JobId;
use windlass_core::job::Payload;
use windlass_worker::{Backoff, Job, JobCtx, State, Verdict};

use crate::history::{Recorder, Verb};

/// The kind of these jobs.
pub const KIND: &str = "scripted";

/// The instructions for the handler.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Script {
    /// How long each attempt runs, in milliseconds.
    pub ms: u64,
    /// The outcome of each attempt, with one letter per attempt. The last letter applies to all later
    /// attempts. `d` succeeds, `r` retries after 20 ms, `x` makes the job dead and `p` panics. `s` snoozes if
    /// the delivery number is odd, and succeeds otherwise.
    pub plan: String,
    /// Filler made of letters and digits. Its only purpose is to make the payload larger.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub padding: String,
}

/// A job to enqueue, with the properties that the checker needs.
#[derive(Debug, Clone)]
pub struct Work {
    /// The job's id. The producer generates it, so that a resent enqueue does not create a second job.
    pub id: JobId,
    /// The job's queue.
    pub queue: String,
    /// The instructions for the handler.
    pub script: Script,
    /// The delay after the enqueue, in milliseconds.
    pub after_ms: Option<u64>,
    /// The earliest start time, in milliseconds since the epoch.
    pub run_at: Option<u64>,
    /// The maximum number of attempts.
    pub max_attempts: u32,
    /// Whether the job's result is stored durably.
    pub kept: bool,
}

impl Work {
    /// Returns a job that succeeds immediately.
    pub fn plain(queue: &str) -> Work {
        Work {
            id: JobId::v7(windlass_core::time::Timestamp(crate::history::wall_ms()), rand::random()),
            queue: queue.to_owned(),
            script: Script { ms: 0, plan: "d".to_owned(), padding: String::new() },
            after_ms: None,
            run_at: None,
            max_attempts: 20,
            kept: false,
        }
    }

    /// Sets the duration and the outcomes of the attempts.
    #[must_use]
    pub fn script(mut self, ms: u64, plan: &str) -> Work {
        (self.script.ms, self.script.plan) = (ms, plan.to_owned());
        self
    }

    /// Sets the delay.
    #[must_use]
    pub fn after(mut self, delay: Duration) -> Work {
        // A job cannot have both a delay and a start time.
        self.run_at = None;
        self.after_ms = Some(u64::try_from(delay.as_millis()).expect("a short delay"));
        self
    }

    /// Keeps the job in the store after it has finished.
    #[must_use]
    pub fn kept(mut self) -> Work {
        self.kept = true;
        self
    }

    /// Builds the job for the client.
    pub fn job(&self) -> Job {
        let bare = Script { ms: self.script.ms, plan: self.script.plan.clone(), padding: String::new() };
        let mut payload = serde_json::to_vec(&bare).expect("a script can be serialised");
        if !self.script.padding.is_empty() {
            // Append the padding directly, because a debug build of the JSON encoder is slow on large
            // strings.
            payload.pop();
            payload.extend_from_slice(b",\"padding\":\"");
            payload.extend_from_slice(self.script.padding.as_bytes());
            payload.extend_from_slice(b"\"}");
        }
        let mut job = Job::raw(KIND, Payload::json(payload))
            .redeliver(false)
            .queue(&self.queue)
            .id(self.id)
            .max_attempts(self.max_attempts)
            .backoff(Backoff::Fixed { delay_ms: 50, jitter_percent: 0 });
        if let Some(ms) = self.after_ms {
            job = job.delay(Duration::from_millis(ms));
        }
        if let Some(ms) = self.run_at {
            job = job.run_at(std::time::UNIX_EPOCH + Duration::from_millis(ms));
        }
        if self.kept {
            job = job.retention(Duration::from_secs(24 * 3600));
        }
        job
    }
}

/// Runs a scripted job and records the run. After a cancellation the handler never returns and is eventually
/// dropped, because the worker would ignore its result.
pub async fn run(script: Script, job: JobCtx, State(recorder): State<Recorder>) -> Verdict {
    recorder.run(Verb::Start, &job, None);
    tokio::select! {
        biased;
        () = tokio::time::sleep(Duration::from_millis(script.ms)) => {}
        () = job.cancelled() => {
            recorder.run(Verb::Stopped, &job, None);
            return std::future::pending().await;
        }
    }
    let turn = usize::try_from(job.attempt().saturating_sub(1)).unwrap_or(0);
    let letter = script.plan.chars().nth(turn).or_else(|| script.plan.chars().last()).unwrap_or('d');
    let token = (job.token().epoch, job.token().delivery);
    let (name, verdict) = match letter {
        'r' => ("retry", Verdict::retry_in(Duration::from_millis(20), "scripted")),
        'x' => ("dead", Verdict::dead("scripted")),
        's' if token.1 % 2 == 1 => ("snooze", Verdict::Snooze(Duration::from_millis(50))),
        'p' => ("retry", Verdict::retry("panic")),
        _ => ("done", Verdict::result(&json!({ "token": token }))),
    };
    recorder.run(Verb::End, &job, Some(name));
    assert!(letter != 'p', "scripted panic");
    verdict
}
