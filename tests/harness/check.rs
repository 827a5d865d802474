//! Checks the recorded history of a test run against the server's guarantees. Each guarantee is a
//! [`Property`] in its own file.
//!
//! The checks must not raise false alarms. A worker's view can lag behind the server's: a handler starts
//! after its lease was granted, and a suspended process does not know that its leases have expired. The
//! checks allow for this, and are strict only about facts that the server has confirmed. Each property has a
//! unit test with a violation that only that property detects.

mod attempts;
mod conservation;
mod dead_stay;
mod early;
mod ended;
mod lost;
mod one_firing;
mod one_lease;
mod resurrection;
#[cfg(test)]
mod sample;
mod stale;
mod tokens;

use std::fmt;
use std::path::Path;

use anyhow::{Result, ensure};
use windlass_core::id::JobId;
use windlass_core::job::JobState;

use crate::dump::Dump;
use crate::history::{Verb, part_files};
use crate::life::{Life, RunContext, lives};

/// The longest time, in microseconds, from when the server sends a job until its handler starts, if the
/// worker suffers no fault. If a handler starts more than this long after an event, the job must have been
/// sent after that event.
pub const IN_FLIGHT_MAX_US: u64 = 5_000_000;
/// The maximum number of violations that are printed.
const SHOWN_MAX: usize = 5;
/// The maximum number of violations that are collected.
const FOUND_MAX: usize = 1_000;

/// A violation of a property.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The name of the property.
    pub property: &'static str,
    /// The affected job, if the violation concerns a single job.
    pub job: Option<JobId>,
    /// A description of the violation.
    pub text: String,
}

/// Collects the violations of one property.
#[derive(Debug)]
pub struct Found<'a> {
    property: &'static str,
    all: &'a mut Vec<Violation>,
}

impl Found<'_> {
    /// Adds a violation.
    pub fn add(&mut self, job: Option<JobId>, text: String) {
        if self.all.len() < FOUND_MAX {
            self.all.push(Violation { property: self.property, job, text });
        }
    }
}

/// A property that every history must satisfy.
pub trait Property {
    /// Returns the property's number and a short description.
    fn name(&self) -> &'static str;

    /// Checks the history of one job.
    fn life(&mut self, life: &Life, context: &RunContext, found: &mut Found<'_>) {
        let _ = (life, context, found);
    }

    /// Runs the checks that span all jobs, after each job has been visited.
    fn end(&mut self, context: &RunContext, found: &mut Found<'_>) {
        let _ = (context, found);
    }
}

/// Returns all properties.
pub fn properties() -> Vec<Box<dyn Property>> {
    vec![
        Box::new(lost::Lost::default()),
        Box::new(ended::Ended),
        Box::new(one_lease::OneLease),
        Box::new(tokens::Tokens),
        Box::new(stale::Stale),
        Box::new(resurrection::Resurrection),
        Box::new(attempts::Attempts),
        Box::new(early::Early),
        Box::new(one_firing::OneFiring::default()),
        Box::new(dead_stay::DeadStay),
        Box::new(conservation::Conservation),
    ]
}

/// Options for checking a history.
#[derive(Debug, Clone)]
pub struct Options {
    /// The lease duration of the server under test, in milliseconds.
    pub lease_ms: u64,
    /// The number of incomplete history lines to tolerate. Each killed process may leave one.
    pub torn_max: usize,
    /// Name prefixes of the properties to skip, such as `S8` if the test changed the wall clock.
    pub without: Vec<&'static str>,
}

impl Default for Options {
    fn default() -> Options {
        Options { lease_ms: windlass_core::limits::LEASE_MS_DEFAULT, torn_max: 0, without: Vec::new() }
    }
}

/// The result of checking a history.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// The number of jobs that were confirmed to a producer.
    pub confirmed: u64,
    /// The number of jobs whose enqueue has an unknown outcome.
    pub unsure: u64,
    /// The number of jobs that ran at least once.
    pub run: u64,
    /// The number of runs that were not the first run of their job.
    pub again: u64,
    /// The number of dead jobs.
    pub dead: u64,
    /// The number of jobs that schedules created.
    pub firings: u64,
    /// The number of reports that the server refused.
    pub refused: u64,
    /// The number of history lines that are incomplete because their process was killed while writing them.
    pub torn: usize,
    /// The violations that were found.
    pub violations: Vec<Violation>,
    /// The formatted events of the first few jobs with violations.
    pub evidence: Vec<String>,
}

impl Report {
    fn count(&mut self, life: &Life, dump: &Dump) {
        self.confirmed += u64::from(life.is_confirmed());
        self.unsure += u64::from(!life.is_confirmed() && life.had(Verb::Enqueue));
        self.run += u64::from(!life.runs.is_empty());
        self.again += (life.runs.len() as u64).saturating_sub(1);
        self.dead += u64::from(dump.jobs.get(&life.id).is_some_and(|job| job.state == JobState::Dead));
        self.firings += u64::from(life.firing.is_some());
        let refused = life.runs.iter().filter(|run| matches!(run.report, Some((_, Some(_)))));
        self.refused += refused.count() as u64;
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} jobs confirmed, {} unsure, {} run, {} repeated runs, {} dead, {} firings, {} reports refused, {} violations",
            self.confirmed,
            self.unsure,
            self.run,
            self.again,
            self.dead,
            self.firings,
            self.refused,
            self.violations.len()
        )
    }
}

/// Checks the history in `dir` against `dump`, the state of the idle server at the end.
///
/// # Errors
/// Fails if the history cannot be read or has too many truncated lines.
pub fn check(dir: &Path, dump: Dump, options: &Options) -> Result<Report> {
    let (context, torn) = RunContext::read(dir, options.lease_ms, dump)?;
    let mut report = Report { torn, ..Report::default() };
    let mut properties = properties();
    properties.retain(|property| !options.without.iter().any(|name| property.name().starts_with(name)));
    for part in part_files(dir)? {
        let (lives, torn) = lives(&part)?;
        report.torn += torn;
        for life in lives {
            report.count(&life, &context.dump);
            let before = report.violations.len();
            for property in &mut properties {
                let name = property.name();
                property.life(&life, &context, &mut Found { property: name, all: &mut report.violations });
            }
            if report.violations.len() > before && report.evidence.len() < SHOWN_MAX {
                report.evidence.push(evidence(&life, &context));
            }
        }
    }
    for property in &mut properties {
        let name = property.name();
        property.end(&context, &mut Found { property: name, all: &mut report.violations });
    }
    ensure!(
        report.torn <= options.torn_max,
        "{} history lines are truncated, but only {} processes were killed: the recorder is broken",
        report.torn,
        options.torn_max
    );
    Ok(report)
}

/// Like [`check`], but fails if a property is violated. The history files are then kept for debugging.
///
/// # Errors
/// Fails with a message that lists the violations, their events and the path of the history.
pub fn must_hold(dir: tempfile::TempDir, dump: Dump, options: &Options) -> Result<Report> {
    let report = match check(dir.path(), dump, options) {
        Ok(report) if report.violations.is_empty() => return Ok(report),
        Ok(report) => report,
        Err(error) => return Err(error.context(format!("the history is kept in {}", dir.keep().display()))),
    };
    let shown: Vec<String> = report.violations.iter().take(SHOWN_MAX).map(ToString::to_string).collect();
    anyhow::bail!(
        "{report}\n{}\n{}\nthe history is kept in {}",
        shown.join("\n"),
        report.evidence.join("\n"),
        dir.keep().display()
    )
}

/// Formats the events of a job, together with the faults that happened during its lifetime.
fn evidence(life: &Life, context: &RunContext) -> String {
    let (first, last) = match (life.events.first(), life.events.last()) {
        (Some(first), Some(last)) => (first.t, last.t),
        _ => return String::new(),
    };
    let around = context.events.iter().filter(|event| event.t >= first && event.t <= last);
    let mut events: Vec<_> = life.events.iter().chain(around).collect();
    events.sort_by_key(|event| event.t);
    let lines = events.iter().take(60).map(|event| serde_json::to_string(event).unwrap_or_default());
    let kept = context.dump.jobs.get(&life.id).map_or("not in the dump".to_owned(), |job| format!("{job:?}"));
    format!("job {}: {kept}\n  {}", life.id, lines.collect::<Vec<_>>().join("\n  "))
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let job = self.job.map_or(String::new(), |id| format!(" job {id}:"));
        write!(f, "{}:{job} {}", self.property, self.text)
    }
}
