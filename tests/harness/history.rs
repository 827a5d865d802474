//! Records the history of a test run: the clients' requests and replies, the workers' runs and reports, and
//! the injected faults.
//!
//! Every process of a run appends JSON lines to the same files, stamped with `CLOCK_MONOTONIC`, which all
//! processes of a machine share. `fail` means that an operation definitely did not happen, and `info` that
//! its outcome is unknown. The line break is written before each line, so that a line truncated by `kill -9`
//! does not corrupt the next one. All events of a job are in the same file, so a history of millions of jobs
//! can be checked one file at a time. See [`crate::life`] and [`crate::check`].

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use windlass_core::id::JobId;
use windlass_worker::{ConnectionEvent, JobCtx};

/// The file for events that do not belong to a job.
const COMMON: &str = "common.jsonl";
/// The name of the metadata file that stores the number of event files in the history.
const PARTS: &str = "parts";

/// The status of an operation when the event was recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// The operation is starting.
    Invoke,
    /// The operation succeeded.
    Ok,
    /// The operation definitely did not happen.
    Fail,
    /// The outcome is unknown. Also used for events that are not operations, such as faults.
    Info,
}

/// The operation that an event describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verb {
    /// A producer enqueues a job.
    Enqueue,
    /// A client cancels a job.
    Cancel,
    /// A client retries a job manually.
    Retry,
    /// A client deletes a job.
    Delete,
    /// A client saw the job in a final state.
    Ended,
    /// A handler starts.
    Start,
    /// A handler was cancelled, because its lease was lost, its job was cancelled or its worker is shutting
    /// down.
    Stopped,
    /// A handler has finished. Its report is sent after this event.
    End,
    /// The server has replied to the report.
    Report,
    /// A process has connected (`ok`) or lost its connection (`fail`).
    Link,
    /// A schedule is created or deleted.
    Schedule,
    /// A fault starts or ends. `proc` is the affected process and `what` names the fault.
    Nemesis,
}

/// One line of the history. Fields that do not apply are omitted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// Microseconds of `CLOCK_MONOTONIC`.
    pub t: u64,
    /// Milliseconds since the epoch, by the recorder's clock.
    pub wall: u64,
    /// The process that recorded the event, or the process affected by a fault.
    pub proc: String,
    /// The status of the operation.
    #[serde(rename = "type")]
    pub kind: Kind,
    /// The operation.
    pub f: Verb,
    /// A number that links an invocation to its outcome. It is unique within a process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub op: Option<u64>,
    /// The job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobId>,
    /// The job's queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    /// The lease token, as epoch and delivery number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<(u64, u64)>,
    /// Number of the attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u32>,
    /// The job's maximum number of attempts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_attempts: Option<u32>,
    /// The requested delay in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after_ms: Option<u64>,
    /// The requested start time, in milliseconds since the epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_at: Option<u64>,
    /// Whether the job's result is stored durably.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<bool>,
    /// The schedule that created the job, or the schedule that is being created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// The scheduled time of a firing, in milliseconds since the epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nominal: Option<u64>,
    /// Interval of a schedule in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every_ms: Option<u64>,
    /// The name of a verdict (`done`, `retry`, `dead`, `cancel`, `snooze`), a job state (such as `succeeded`)
    /// or a fault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub what: Option<String>,
    /// Further details, such as an error code or a reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

impl Event {
    /// Creates an event with the current time and no optional fields.
    pub fn new(proc: &str, f: Verb, kind: Kind) -> Event {
        Event {
            t: now_us(),
            wall: wall_ms(),
            proc: proc.to_owned(),
            kind,
            f,
            op: None,
            job: None,
            queue: None,
            token: None,
            attempt: None,
            max_attempts: None,
            after_ms: None,
            run_at: None,
            kept: None,
            schedule: None,
            nominal: None,
            every_ms: None,
            what: None,
            note: None,
        }
    }

    /// Sets the job.
    #[must_use]
    pub fn job(mut self, id: JobId) -> Event {
        self.job = Some(id);
        self
    }

    /// Sets the name of the verdict, state or fault.
    #[must_use]
    pub fn what(mut self, what: impl Into<String>) -> Event {
        self.what = Some(what.into());
        self
    }

    /// Sets the note.
    #[must_use]
    pub fn note(mut self, note: impl Into<String>) -> Event {
        self.note = Some(note.into());
        self
    }
}

/// Returns `CLOCK_MONOTONIC` in microseconds. All processes of a machine share this clock.
pub fn now_us() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    let seconds = u64::try_from(now.tv_sec).expect("the monotonic clock is not negative");
    seconds * 1_000_000 + u64::try_from(now.tv_nsec).expect("nanoseconds are not negative") / 1_000
}

/// Returns the milliseconds since the epoch.
pub fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock shows a time after 1970");
    u64::try_from(since.as_millis()).expect("the time fits into u64")
}

/// Appends events to a history. It is cheap to clone.
#[derive(Debug, Clone)]
pub struct Recorder(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    dir: PathBuf,
    proc: String,
    parts: Vec<File>,
    common: File,
    ops: AtomicU64,
}

impl Recorder {
    /// Creates a history in `dir`, with the jobs split over `parts` files. Use 1 for a test and 64 for
    /// millions of jobs.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    pub fn create(dir: &Path, proc: &str, parts: usize) -> Result<Recorder> {
        fs::create_dir_all(dir)?;
        fs::write(dir.join(PARTS), parts.max(1).to_string())?;
        Recorder::join(dir, proc)
    }

    /// Opens a history that another process has created.
    ///
    /// # Errors
    /// Fails if `dir` contains no history.
    pub fn join(dir: &Path, proc: &str) -> Result<Recorder> {
        let open = |path: PathBuf| OpenOptions::new().create(true).append(true).open(path);
        let parts = part_files(dir)?.into_iter().map(open).collect::<io::Result<Vec<_>>>()?;
        let common = open(dir.join(COMMON))?;
        let inner =
            Inner { dir: dir.to_owned(), proc: proc.to_owned(), parts, common, ops: AtomicU64::new(1) };
        Ok(Recorder(Arc::new(inner)))
    }

    /// Returns a recorder for the same history with another process name, so that several parts of one
    /// process can be told apart.
    ///
    /// # Errors
    /// Fails like [`Recorder::join`].
    pub fn named(&self, proc: &str) -> Result<Recorder> {
        Recorder::join(&self.0.dir, proc)
    }

    /// Returns the directory of the history.
    pub fn dir(&self) -> &Path {
        &self.0.dir
    }

    /// Returns the process name in this recorder's events.
    pub fn proc(&self) -> &str {
        &self.0.proc
    }

    /// Creates an event of this process with the current time.
    pub fn event(&self, f: Verb, kind: Kind) -> Event {
        Event::new(&self.0.proc, f, kind)
    }

    /// Returns a new number that links an invocation to its outcome.
    pub fn next_op(&self) -> u64 {
        self.0.ops.fetch_add(1, Ordering::Relaxed)
    }

    /// Appends an event.
    ///
    /// # Panics
    /// Panics if the history cannot be written, because the run could not be checked.
    pub fn record(&self, event: &Event) {
        let mut line = vec![b'\n'];
        serde_json::to_writer(&mut line, event).expect("an event can be serialised");
        let mut file = match &event.job {
            Some(id) => &self.0.parts[usize::from(id.0[15]) % self.0.parts.len()],
            None => &self.0.common,
        };
        file.write_all(&line).expect("the history can be written");
    }

    /// Appends the invocation of an operation on a job, and returns its number.
    pub fn invoke(&self, f: Verb, id: JobId) -> u64 {
        let op = self.next_op();
        self.record(&Event { op: Some(op), ..self.event(f, Kind::Invoke).job(id) });
        op
    }

    /// Appends the outcome of an operation on a job.
    pub fn outcome(&self, f: Verb, id: JobId, op: u64, kind: Kind, what: &str) {
        self.record(&Event { op: Some(op), ..self.event(f, kind).job(id).what(what) });
    }

    /// Appends the start or end of a fault, such as `kill`, `term`, `stop`, `cont`, `start` or
    /// `fault <points>`.
    pub fn nemesis(&self, victim: &str, what: &str) {
        self.record(&Event::new(victim, Verb::Nemesis, Kind::Info).what(what));
    }

    /// Appends the start, cancellation or end of a handler.
    pub fn run(&self, f: Verb, job: &JobCtx, verdict: Option<&str>) {
        use windlass_core::schedule::{HEADER_NOMINAL, HEADER_SCHEDULE};
        let kind = if f == Verb::End { Kind::Invoke } else { Kind::Ok };
        let mut event = self.event(f, kind).job(job.id());
        event.token = Some((job.token().epoch, job.token().delivery));
        event.attempt = Some(job.attempt());
        event.what = verdict.map(str::to_owned);
        if f == Verb::Start {
            event.queue = Some(job.queue().to_string());
            event.max_attempts = Some(job.max_attempts());
            event.schedule = job.header(HEADER_SCHEDULE).map(str::to_owned);
            event.nominal = job.header(HEADER_NOMINAL).and_then(|text| text.parse().ok());
        }
        self.record(&event);
    }

    /// Appends a connection event of a client or worker. Call this from `on_event`.
    pub fn connection(&self, event: &ConnectionEvent) {
        match event {
            ConnectionEvent::Connected { server, .. } => {
                self.record(&self.event(Verb::Link, Kind::Ok).note(server));
            }
            ConnectionEvent::Lost { reason } => {
                self.record(&self.event(Verb::Link, Kind::Fail).note(reason));
            }
            ConnectionEvent::Reported { id, token, refused, .. } => {
                let kind = if refused.is_some() { Kind::Fail } else { Kind::Ok };
                let mut event = self.event(Verb::Report, kind).job(*id);
                event.token = Some((token.epoch, token.delivery));
                event.note = refused.map(|code| code.name().to_owned());
                self.record(&event);
            }
            _ => {}
        }
    }
}

/// Returns the paths of the files with the jobs' events.
///
/// # Errors
/// Fails if `dir` contains no history.
pub fn part_files(dir: &Path) -> Result<Vec<PathBuf>> {
    let text = fs::read_to_string(dir.join(PARTS))
        .with_context(|| format!("there is no history in {}", dir.display()))?;
    let parts: usize = text.parse().context("invalid number of parts")?;
    Ok((0..parts).map(|part| dir.join(format!("jobs-{part:03}.jsonl"))).collect())
}

/// Returns the path of the file for events that do not belong to a job.
pub fn common_file(dir: &Path) -> PathBuf {
    dir.join(COMMON)
}

/// Reads a history file. Returns its events sorted by time, and the number of lines that are incomplete
/// because their process was killed.
///
/// # Errors
/// Fails if the file cannot be read.
pub fn read(path: &Path) -> Result<(Vec<Event>, usize)> {
    let text = match fs::read(path) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(e) if e.kind() == io::ErrorKind::NotFound => String::new(),
        Err(e) => return Err(e).with_context(|| path.display().to_string()),
    };
    let (mut events, mut torn) = (Vec::new(), 0);
    for line in text.lines().filter(|line| !line.is_empty()) {
        match serde_json::from_str(line) {
            Ok(event) => events.push(event),
            Err(_) => torn += 1,
        }
    }
    events.sort_by_key(|event: &Event| event.t);
    Ok((events, torn))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(last: u8) -> JobId {
        let mut bytes = [7; 16];
        bytes[15] = last;
        JobId(bytes)
    }

    #[test]
    fn history_returns_the_events_of_two_processes_in_time_order() {
        let dir = tempfile::tempdir().unwrap();
        let one = Recorder::create(dir.path(), "one", 2).unwrap();
        let two = Recorder::join(dir.path(), "two").unwrap();
        let op = one.invoke(Verb::Enqueue, id(0));
        two.record(&two.event(Verb::Start, Kind::Ok).job(id(0)));
        one.outcome(Verb::Enqueue, id(0), op, Kind::Ok, "");
        one.invoke(Verb::Enqueue, id(1));
        one.nemesis("server", "kill");
        let parts = part_files(dir.path()).unwrap();
        let (events, torn) = read(&parts[0]).unwrap();
        assert_eq!(
            events.iter().map(|e| (&*e.proc, e.f, e.kind)).collect::<Vec<_>>(),
            [
                ("one", Verb::Enqueue, Kind::Invoke),
                ("two", Verb::Start, Kind::Ok),
                ("one", Verb::Enqueue, Kind::Ok)
            ]
        );
        assert_eq!((torn, read(&parts[1]).unwrap().0.len()), (0, 1));
        assert_eq!(read(&common_file(dir.path())).unwrap().0[0].what.as_deref(), Some("kill"));
    }

    #[test]
    fn truncated_history_line_does_not_corrupt_other_lines() {
        let dir = tempfile::tempdir().unwrap();
        let recorder = Recorder::create(dir.path(), "one", 1).unwrap();
        recorder.invoke(Verb::Enqueue, id(0));
        let path = &part_files(dir.path()).unwrap()[0];
        OpenOptions::new().append(true).open(path).unwrap().write_all(b"\n{\"t\":12,\"wa").unwrap();
        recorder.invoke(Verb::Enqueue, id(0));
        let (events, torn) = read(path).unwrap();
        assert_eq!((events.len(), torn), (2, 1));
    }
}
