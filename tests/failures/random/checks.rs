//! Checks the invariants that must hold after any sequence of requests. [`crate::random::node`] additionally
//! checks that the server starts, logs no errors and stays within its memory limit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use serde_json::Value;
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::{JobSpec, JobState, Payload};
use windlass_core::requests::{QueueEvents, QueueRoutingView, SettingsView, ops};
use windlass_tests::http;

use crate::random::generators::{self, FAN_PREFIX};
use crate::random::ledger::{EVENTS, Mark, Terms, mark_of};
use crate::random::node::TIMEOUT;
use crate::random::tester::RandomTester;

/// A node counts as idle if it creates no job and logs no warning for this long. This is longer than the
/// one-second interval at which the server retries failed work.
const QUIET: Duration = Duration::from_millis(1_200);
/// The states of unfinished and dead jobs. They are in the order in which jobs move between them, so that
/// listing them in turn misses no job.
pub(crate) const KEPT: [JobState; 6] = [
    JobState::Scheduled,
    JobState::Retrying,
    JobState::Held,
    JobState::Ready,
    JobState::Running,
    JobState::Dead,
];
/// A job counts as lost if this many listings miss it. A single listing can miss a job that is being
/// forwarded.
const LISTINGS: usize = 3;

/// Returns a snapshot of all settings, which a refused request must not change. The ledger tracks jobs
/// separately.
pub(crate) fn settings(tester: &mut RandomTester) -> Result<BTreeSet<String>> {
    let mut lines = BTreeSet::new();
    let schedules = tester.admin(ops::ListSchedules)?;
    let is_scheduled = schedules.iter().any(|view| view.spec.queue.as_str() == tester.subject);
    lines.extend(schedules.iter().map(|view| format!("{:?}, paused: {}", view.spec, view.paused)));
    let tokens = tester.admin(ops::ListTokens)?;
    lines.extend(tokens.iter().filter(|view| view.expires_at.is_none()).map(|view| format!("{view:?}")));
    let exchanges = tester.admin(ops::ListExchanges)?;
    let stays = |name: &String| !tester.temporary_exchanges.contains(name);
    for exchange in exchanges.iter().filter(|exchange| stays(&exchange.name)) {
        lines.insert(format!("exchange {:?}, {:?}", exchange.name, exchange.kind));
        let lasting = exchange.bindings.iter().filter(|binding| {
            binding.to_exchange.as_ref().is_none_or(stays)
                && binding.queue.as_ref().is_none_or(|queue| !tester.ledger.is_temporary(queue.as_str()))
        });
        lines.extend(lasting.map(|binding| format!("{binding:?}")));
    }
    lines.extend(generators::streams::settings(tester)?);
    // Skip queues that can change without a request: a schedule may create its queue, and a temporary queue
    // may disappear.
    if let Ok(queue) = tester.subject.parse()
        && !is_scheduled
        && !tester.ledger.is_temporary(&tester.subject)
    {
        lines.extend(queue_settings(tester, &queue)?);
    }
    Ok(lines)
}

fn queue_settings(tester: &mut RandomTester, queue: &QueueName) -> Result<Vec<String>> {
    let Some(view) = tester.queues()?.into_iter().find(|view| view.name == *queue) else {
        return Ok(Vec::new());
    };
    let mut lines = vec![format!("queue {queue}, paused: {}, retention: {}", view.paused, view.finished_max)];
    if let Ok(report) = tester.ask(ops::GetQueueSettings { queue: queue.clone() })? {
        // The declared arguments are recorded with the routing.
        lines.push(format!("{:?}", SettingsView { declared: None, sources: Vec::new(), ..report.settings }));
    }
    if let Ok(view) = tester.ask(ops::GetQueueRouting { queue: queue.clone() })? {
        // Omit the bindings here, because the permanent ones were already recorded with their exchanges.
        lines.push(format!("{:?}", QueueRoutingView { bindings: Vec::new(), ..view }));
    }
    if let Ok(groups) = tester.ask(ops::ListGroups { queue: queue.clone() })? {
        lines.push(format!("groups {:?} by {:?}", groups.limits, groups.group_by));
        lines.extend(groups.kinds.iter().map(|view| format!("kind {:?} {:?}", view.kind, view.limits)));
    }
    Ok(lines)
}

/// Disconnects all clients and pauses all schedules. Then checks that the node becomes idle and has every
/// expected job and event.
pub(crate) fn when_idle(tester: &mut RandomTester) -> Result<()> {
    tester.note("end of the random requests".to_owned());
    generators::end_sessions(tester)?;
    for view in tester.admin(ops::ListSchedules)? {
        tester.admin(ops::PauseSchedule { name: view.spec.name })?;
    }
    wait_until_idle(tester)?;
    cause_event(tester)?;
    check_events(tester)?;
    crate::random::subscribers::check(tester)?;
    check_jobs(tester)?;
    generators::check_retention(tester)?;
    crate::random::workflows::check(tester)?;
    tester.nodes.check()
}

pub(crate) fn wait_until_idle(tester: &mut RandomTester) -> Result<()> {
    let started = Instant::now();
    let (mut quiet_since, mut before) = (started, (0, 0));
    loop {
        tester.nodes.check()?;
        let overview = tester.admin(ops::GetOverview)?;
        let stopped = overview.problems.iter().find(|problem| problem.contains("stopped"));
        ensure!(stopped.is_none(), "the overview reports {stopped:?}");
        let running = overview.counts.get(&JobState::Running).copied().unwrap_or(0);
        let is_ready = |server: &windlass_tests::process::Server| {
            http::get(server.http, "/readyz").is_ok_and(|(status, _)| status == 200)
        };
        let now = (overview.totals[0], tester.nodes.log.len());
        let activity = if now.0 != before.0 {
            Some("it keeps creating jobs".to_owned())
        } else if now.1 != before.1 {
            Some(format!("it keeps logging {:?}", tester.nodes.log.last()))
        } else if running > 0 {
            Some(format!("{running} jobs run without a worker"))
        } else {
            (!tester.nodes.servers.iter().any(is_ready)).then(|| "/readyz fails".to_owned())
        };
        before = now;
        match activity {
            Some(why) if started.elapsed() > TIMEOUT => bail!("the node does not become idle: {why}"),
            Some(_) => quiet_since = Instant::now(),
            None if quiet_since.elapsed() > QUIET => return Ok(()),
            None => {}
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Cancels a job, so that there is always an event to wait for. Without this event, a stuck event publisher
/// would look idle if its retry interval is longer than [`QUIET`].
fn cause_event(tester: &mut RandomTester) -> Result<()> {
    let queue: QueueName = "test.probe".parse()?;
    let events = QueueEvents { states: BTreeSet::from([JobState::Cancelled]) };
    tester.admin(ops::ChangeQueueSettings { queue: queue.clone(), change: events.into() })?;
    let id = JobId((tester.ledger.request as u128).to_be_bytes());
    let job = JobSpec { id: Some(id), ..JobSpec::new("probe", Payload::json("null")) };
    tester.admin(ops::Enqueue { queue: queue.clone(), jobs: vec![job] })?;
    if tester.ask(ops::CancelJob { id, queue: Some(queue.clone()) })?.is_ok() {
        tester.ledger.events.insert((queue.to_string(), id), tester.ledger.request);
    }
    Ok(())
}

/// Checks that an event arrived for every job that finished in a queue that publishes events.
fn check_events(tester: &mut RandomTester) -> Result<()> {
    let (started, queue) = (Instant::now(), EVENTS.parse()?);
    let mut expected = std::mem::take(&mut tester.ledger.events);
    while !expected.is_empty() {
        ensure!(started.elapsed() < TIMEOUT, "no event arrived for {:?}", expected.first_key_value());
        tester.each_job(Some(&queue), JobState::Ready, |job| {
            let event: Value = serde_json::from_slice(&job.payload.data).unwrap_or_default();
            if let (Some(queue), Some(Ok(id))) =
                (event["queue"].as_str(), event["id"].as_str().map(str::parse))
            {
                expected.remove(&(queue.to_owned(), id));
            }
        })?;
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

/// Checks that every confirmed job still exists unless the ledger has a valid reason for its absence, and
/// that no refused job exists.
fn check_jobs(tester: &mut RandomTester) -> Result<()> {
    let mut missing = Vec::new();
    for _ in 0..LISTINGS {
        let present = list_jobs(tester)?;
        for (queue, mark) in present.keys() {
            tester.ledger.check_not_refused(queue, Some(*mark))?;
        }
        missing = tester.ledger.missing(&present);
        if missing.is_empty() {
            tester.ledger.reset(present);
            return Ok(());
        }
        wait_until_idle(tester)?;
    }
    bail!("{} confirmed jobs are lost, such as {}", missing.len(), missing[..missing.len().min(5)].join(", "))
}

fn list_jobs(tester: &mut RandomTester) -> Result<BTreeMap<(String, Mark), Terms>> {
    let mut present = BTreeMap::new();
    generators::streams::list_messages(tester, &mut present)?;
    for view in tester.queues()? {
        let is_empty = KEPT.iter().all(|state| view.counts.get(state).is_none_or(|count| *count == 0));
        if is_empty || view.name.as_str() == EVENTS {
            continue;
        }
        for state in KEPT {
            tester.each_job(Some(&view.name), state, |job| {
                let Some(mark) = mark_of(&job.payload.data) else { return };
                let soon = job.enqueued_at.plus_ms(60_000);
                let terms = Terms {
                    is_short_lived: job.expires_at.is_some_and(|at| at < soon)
                        || job.meta.unique.as_ref().is_some_and(|option| option.rerun)
                        // The jobs of workflows are checked against the counts of their nodes instead.
                        || job.meta.run.membership.is_some(),
                    unique_key: job.unique().and_then(|unique| unique.key.clone()),
                    is_amqp: false,
                };
                present.insert((job.queue.to_string(), mark), terms);
            })?;
        }
    }
    Ok(present)
}

/// Deletes the queues that belong to large fan-outs or have large backlogs, so that the load does not grow
/// from round to round.
pub(crate) fn trim(tester: &mut RandomTester) -> Result<()> {
    const JOBS_MAX: u64 = 5_000;
    tester.note("large queues and streams are deleted".to_owned());
    generators::streams::trim(tester)?;
    for view in tester.queues()? {
        if view.name.as_str().starts_with(FAN_PREFIX) || view.counts.values().sum::<u64>() > JOBS_MAX {
            // A temporary queue may be gone already.
            let request = ops::DeleteQueue { queue: view.name.clone(), if_empty: false, running: true };
            if tester.ask(request)?.is_ok() {
                tester.ledger.remove_rules(view.name.as_str());
            }
            tester.ledger.excuse_queue(view.name.as_str());
        }
    }
    tester.bind_own_queues()
}
