//! Reads a recorded history into one [`Life`] per job, and a [`RunContext`] with the events that belong
//! to no job.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use anyhow::Result;
use windlass_core::id::JobId;

use crate::dump::Dump;
use crate::history::{self, Event, Kind, Verb};

/// One delivery of a job, as seen by its worker.
#[derive(Debug, Clone, PartialEq)]
pub struct Run {
    /// The lease token, as epoch and delivery number.
    pub token: (u64, u64),
    /// Number of the attempt.
    pub attempt: u32,
    /// The job's maximum number of attempts.
    pub max_attempts: u32,
    /// The worker process that ran the handler.
    pub proc: String,
    /// When the handler started, in microseconds of the monotonic clock.
    pub start: u64,
    /// When the handler started, in milliseconds since the epoch.
    pub start_wall: u64,
    /// When the handler was cancelled, if it was.
    pub stopped: Option<u64>,
    /// When the handler finished, and its verdict.
    pub end: Option<(u64, String)>,
    /// When the server replied to the report, and the error code if it refused the report.
    pub report: Option<(u64, Option<String>)>,
    /// How often a handler started with this token. More than once is a bug.
    pub starts: u32,
}

impl Run {
    /// Returns the verdict if the server accepted the report.
    pub fn recorded(&self) -> Option<&str> {
        match (&self.end, &self.report) {
            (Some((_, verdict)), Some((_, None))) => Some(verdict),
            _ => None,
        }
    }
}

/// A client's request that concerns one job, and the outcome of that request.
#[derive(Debug, Clone, PartialEq)]
pub struct ClientRequest {
    /// The type of the request.
    pub f: Verb,
    /// When the request was sent.
    pub invoked: u64,
    /// The time at which the outcome became known, and the outcome itself. This is `(u64::MAX, Info)` if no
    /// outcome was recorded.
    pub replied: (u64, Kind),
    /// The job state in the reply.
    pub what: String,
    /// For an enqueue, the requested delay in milliseconds.
    pub after_ms: Option<u64>,
    /// For an enqueue, the requested start time in milliseconds since the epoch.
    pub run_at: Option<u64>,
    /// Whether the job's result is stored durably after the job has finished.
    pub kept: bool,
}

/// The history of one job, in chronological order.
#[derive(Debug, Clone, PartialEq)]
pub struct Life {
    /// The job.
    pub id: JobId,
    /// The requests of producers and operators.
    pub asked: Vec<ClientRequest>,
    /// The job's runs, sorted by token.
    pub runs: Vec<Run>,
    /// The final states in which clients saw the job, each with the time of the observation.
    pub ended: Vec<(u64, String)>,
    /// The schedule that created the job, and the scheduled time.
    pub firing: Option<(String, u64)>,
    /// The raw events, for failure reports.
    pub events: Vec<Event>,
}

impl Life {
    /// Builds the history of one job from its events.
    pub fn of(id: JobId, events: Vec<Event>) -> Life {
        let mut runs: BTreeMap<(u64, u64), Run> = BTreeMap::new();
        let mut open: HashMap<(&str, u64), usize> = HashMap::new();
        let (mut asked, mut ended, mut firing): (Vec<ClientRequest>, _, _) = (Vec::new(), Vec::new(), None);
        for event in &events {
            match (event.f, event.kind) {
                (Verb::Enqueue | Verb::Cancel | Verb::Retry | Verb::Delete, Kind::Invoke) => {
                    open.insert((&event.proc, event.op.unwrap_or(0)), asked.len());
                    asked.push(order(event));
                }
                (Verb::Enqueue | Verb::Cancel | Verb::Retry | Verb::Delete, kind) => {
                    if let Some(index) = open.remove(&(&*event.proc, event.op.unwrap_or(0))) {
                        asked[index].replied = (event.t, kind);
                        asked[index].what = event.what.clone().unwrap_or_default();
                    }
                }
                (Verb::Ended, _) => ended.push((event.t, event.what.clone().unwrap_or_default())),
                (Verb::Start, _) => {
                    let Some(token) = event.token else { continue };
                    firing = event.schedule.clone().zip(event.nominal).or(firing);
                    runs.entry(token)
                        .and_modify(|run| run.starts += 1)
                        .or_insert_with(|| begun(event, token));
                }
                (Verb::Stopped | Verb::End | Verb::Report, kind) => {
                    let Some(run) = event.token.and_then(|token| runs.get_mut(&token)) else { continue };
                    match event.f {
                        Verb::Stopped => run.stopped = Some(event.t),
                        Verb::End => run.end = Some((event.t, event.what.clone().unwrap_or_default())),
                        _ => {
                            let code = event.note.clone().unwrap_or_default();
                            run.report = Some((event.t, (kind != Kind::Ok).then_some(code)));
                        }
                    }
                }
                (Verb::Link | Verb::Schedule | Verb::Nemesis, _) => {}
            }
        }
        let runs = runs.into_values().collect();
        Life { id, asked, runs, ended, firing, events }
    }

    /// Returns whether an enqueue of the job was confirmed.
    pub fn is_confirmed(&self) -> bool {
        self.asked.iter().any(|asked| asked.f == Verb::Enqueue && asked.replied.1 == Kind::Ok)
    }

    /// Returns the requests of type `f` that succeeded or may have succeeded.
    pub fn orders(&self, f: Verb) -> impl Iterator<Item = &ClientRequest> {
        self.asked.iter().filter(move |asked| asked.f == f && asked.replied.1 != Kind::Fail)
    }

    /// Returns whether an enqueue of the job was in flight at time `at`. If so, the job may legitimately run
    /// again: the client resends the enqueue after a reconnect, and a restarted server that no longer knows
    /// the finished job creates a new job with the same id.
    pub fn may_be_new_after(&self, at: u64) -> bool {
        self.orders(Verb::Enqueue).any(|asked| asked.invoked < at && asked.replied.0 > at)
    }

    /// Returns whether a request of type `f` succeeded or may have succeeded.
    pub fn had(&self, f: Verb) -> bool {
        self.orders(f).next().is_some()
    }
}

fn order(event: &Event) -> ClientRequest {
    ClientRequest {
        f: event.f,
        invoked: event.t,
        replied: (u64::MAX, Kind::Info),
        what: String::new(),
        after_ms: event.after_ms,
        run_at: event.run_at,
        kept: event.kept == Some(true),
    }
}

fn begun(event: &Event, token: (u64, u64)) -> Run {
    Run {
        token,
        attempt: event.attempt.unwrap_or(0),
        max_attempts: event.max_attempts.unwrap_or(u32::MAX),
        proc: event.proc.clone(),
        start: event.t,
        start_wall: event.wall,
        stopped: None,
        end: None,
        report: None,
        starts: 1,
    }
}

/// The part of a history that does not belong to a single job.
#[derive(Debug, Default)]
pub struct RunContext {
    /// Events of faults, schedules and connections, in chronological order.
    pub events: Vec<Event>,
    /// The lease duration of the server under test, in microseconds.
    pub lease_us: u64,
    /// The server's state at the end of the run.
    pub dump: Dump,
}

impl RunContext {
    /// Reads the events that do not belong to a job. Also returns the number of truncated lines.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn read(dir: &Path, lease_ms: u64, dump: Dump) -> Result<(RunContext, usize)> {
        let (events, torn) = history::read(&history::common_file(dir))?;
        Ok((RunContext { events, lease_us: lease_ms * 1_000, dump }, torn))
    }

    /// Returns the faults of process `victim` between `from` and `to`.
    pub fn faults<'a>(&'a self, victim: &'a str, from: u64, to: u64) -> impl Iterator<Item = &'a Event> {
        let begin = self.events.partition_point(|event| event.t < from);
        let near = self.events[begin..].iter().take_while(move |event| event.t <= to);
        near.filter(move |event| event.f == Verb::Nemesis && event.proc == victim)
    }

    /// Returns whether a process was killed, suspended or otherwise disturbed between `from` and `to`.
    pub fn disturbed(&self, victim: &str, from: u64, to: u64) -> bool {
        self.faults(victim, from, to).next().is_some() || self.is_stopped(victim, from)
    }

    /// Returns whether the process was suspended with SIGSTOP at time `at`.
    pub fn is_stopped(&self, victim: &str, at: u64) -> bool {
        let before = self.events[..self.events.partition_point(|event| event.t <= at)].iter().rev();
        let mut faults = before.filter(|event| event.f == Verb::Nemesis && event.proc == victim);
        faults.next().is_some_and(|event| event.what.as_deref() == Some("stop"))
    }

    /// Returns the first time between `from` and `to` at which the process lost its connection.
    pub fn cut(&self, proc: &str, from: u64, to: u64) -> Option<u64> {
        let begin = self.events.partition_point(|event| event.t < from);
        let near = self.events[begin..].iter().take_while(|event| event.t <= to);
        near.filter(|event| event.f == Verb::Link && event.kind == Kind::Fail)
            .find(|event| event.proc == proc)
            .map(|event| event.t)
    }
}

/// Reads the jobs of one history file. Also returns the number of truncated lines.
///
/// # Errors
/// Fails if the file cannot be read.
pub fn lives(part: &Path) -> Result<(Vec<Life>, usize)> {
    let (events, torn) = history::read(part)?;
    let mut by_job: BTreeMap<JobId, Vec<Event>> = BTreeMap::new();
    for event in events {
        if let Some(id) = event.job {
            by_job.entry(id).or_default().push(event);
        }
    }
    Ok((by_job.into_iter().map(|(id, events)| Life::of(id, events)).collect(), torn))
}
