//! Generators for the requests of operators: jobs, queues, limits, schedules, tokens and drains.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::json;
use windlass_core::job::{JobSpec, JobState, Payload};
use windlass_core::limits::DRAIN_HOLD_MS_DEFAULT;
use windlass_core::requests::{
    BulkAct, BulkSpec, GroupLimits, QueueLimits, Request, SettingsChange, StartRate, ops,
};
use windlass_core::schedule::{CatchUp, Overlap, ScheduleOptions, ScheduleSpec, When};
use windlass_core::time::Timestamp;

use super::burst::{HOUR_MS, KINDS};
use super::routing::{exchange_name, routing_key};
use crate::random::node::TIMEOUT;
use crate::random::ports::send;
use crate::random::tester::{RandomTester, Token};

pub(super) fn act_on_jobs(tester: &mut RandomTester) -> Result<()> {
    (0..3).try_for_each(|_| act_on_job(tester))
}

fn act_on_job(tester: &mut RandomTester) -> Result<()> {
    let job = tester.some_job()?;
    let (id, act) = (job.id, tester.dice.pick(&[BulkAct::Cancel, BulkAct::Retry, BulkAct::Delete]));
    let queue = tester.dice.chance(0.5).then(|| job.queue.parse()).transpose()?;
    let names_queue = queue.is_some();
    let outcome = match act {
        BulkAct::Cancel => send(tester, &ops::CancelJob { id, queue })?,
        BulkAct::Retry => send(tester, &ops::RetryJob { id, queue, reset_attempts: false })?,
        BulkAct::Delete => send(tester, &ops::DeleteJob { id, queue })?,
    };
    if outcome.is_refused() || act == BulkAct::Retry {
        return Ok(());
    }
    if names_queue {
        tester.ledger.excuse(&job.queue, job.mark);
    } else {
        tester.ledger.excuse_copies(job.mark);
    }
    Ok(())
}

pub(super) fn act_on_dead(tester: &mut RandomTester) -> Result<()> {
    let (queue, kind) =
        (tester.queue_with(JobState::Dead)?, tester.dice.maybe(0.3, &KINDS).map(str::to_owned));
    if tester.dice.chance(0.5) {
        return send(tester, &ops::RetryDead { queue, kind, reset_attempts: false }).map(drop);
    }
    let dead = tester.jobs_near(Some(&queue), JobState::Dead)?;
    if !send(tester, &ops::DeleteDead { queue, kind })?.is_refused() {
        dead.iter().for_each(|job| tester.ledger.excuse(&job.queue, job.mark));
    }
    Ok(())
}

/// Starts a bulk operation and waits until it finishes. An operation that kept running could also remove the
/// jobs of later test steps.
pub(super) fn bulk(tester: &mut RandomTester) -> Result<()> {
    let queue = tester.queue_with(JobState::Ready)?;
    let act = tester.dice.pick(&[BulkAct::Retry, BulkAct::Cancel, BulkAct::Cancel, BulkAct::Delete]);
    let state = tester.dice.maybe(0.4, &[JobState::Dead, JobState::Scheduled]);
    let jobs = state.map(|state| tester.jobs_near(Some(&queue), state)).transpose()?;
    let state = state.map(|state| format!(" state:{state}")).unwrap_or_default();
    let filter = format!("queue:{}{state}", json!(queue));
    let (pace, dry_run) = (tester.dice.maybe(0.4, &[1, 100]), tester.dice.chance(0.15));
    let spec = BulkSpec { act, filter, reason: String::new(), pace, dry_run };
    if !send(tester, &spec)?.is_refused() && act != BulkAct::Retry && !dry_run {
        match jobs {
            Some(jobs) => jobs.iter().for_each(|job| tester.ledger.excuse(&job.queue, job.mark)),
            None => tester.ledger.excuse_queue(queue.as_str()),
        }
    }
    let started = Instant::now();
    loop {
        let bulks = tester.admin(ops::ListBulks)?;
        let Some(newest) = bulks.first() else { return Ok(()) };
        if pace.is_some() && (!newest.state.is_over() || tester.dice.chance(0.2)) {
            send(tester, &ops::CancelBulk { id: newest.id })?;
        }
        if newest.state.is_over() {
            return Ok(());
        }
        ensure!(started.elapsed() < TIMEOUT, "a bulk operation did not finish: {newest:?}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

pub(super) fn pause(tester: &mut RandomTester) -> Result<()> {
    let queue = tester.queue();
    let request = match tester.dice.below(4) {
        0 => Request::from(ops::PauseQueue { queue }),
        1 => Request::from(ops::ChangeQueueSettings {
            queue,
            change: SettingsChange::keeping_finished(tester.dice.pick(&[0, 1, 10_000, u32::MAX])),
        }),
        _ => Request::from(ops::ResumeQueue { queue }),
    };
    send(tester, &request).map(drop)
}

pub(super) fn delete_queue(tester: &mut RandomTester) -> Result<()> {
    let (queue, if_empty, running) = (tester.queue(), tester.dice.chance(0.3), tester.dice.chance(0.5));
    let outcome = send(tester, &ops::DeleteQueue { queue: queue.clone(), if_empty, running })?;
    if !outcome.is_refused() && !if_empty {
        tester.ledger.excuse_queue(queue.as_str());
    }
    if outcome.is_accepted() {
        tester.ledger.remove_rules(queue.as_str());
    }
    Ok(())
}

pub(super) fn limits(tester: &mut RandomTester) -> Result<()> {
    let queue = tester.queue();
    let dice = &mut tester.dice;
    let at_once = dice.maybe(0.4, &[0, 1, 5, 1_000, u32::MAX]);
    let rate = dice.maybe(0.3, &[0, 1, 1_000, u32::MAX]);
    let rate = rate.map(|starts| StartRate { starts, per_ms: dice.pick(&[1, 1_000, HOUR_MS]), burst: None });
    let limits = QueueLimits { at_once, rate };
    let name = dice.chance(0.1).then(|| dice.odd_name());
    let request = match dice.below(6) {
        0 => Request::from(ops::ChangeQueueSettings { queue, change: limits.into() }),
        1 => Request::from(ops::SetKindLimits {
            queue,
            kind: name.unwrap_or(dice.pick(&KINDS).to_owned()),
            limits,
        }),
        // No job has this kind, because the ledger knows no jobs that the server has enqueued itself.
        2 if dice.chance(0.4) => {
            let change = SettingsChange::hooks([("unused".to_owned(), name)]);
            Request::from(ops::ChangeQueueSettings { queue, change })
        }
        2 => {
            let path = name.or(dice.maybe(0.7, &["customer", "mark", "pad"]).map(str::to_owned));
            Request::from(ops::ChangeQueueSettings { queue, change: SettingsChange::grouping_by(path) })
        }
        choice => {
            let (weight, in_order) = (dice.maybe(0.2, &[0, 3, 1_000]), dice.chance(0.4));
            let limits = GroupLimits { at_once, rate, weight, in_order, dead_blocks: dice.chance(0.2) };
            let groups = name.unwrap_or(dice.pick(&["*", "g0", "g1*"]).to_owned());
            Request::from(ops::ChangeGroupLimits::replacing(
                queue,
                groups,
                if choice == 3 { GroupLimits::default() } else { limits },
            ))
        }
    };
    send(tester, &request).map(drop)
}

/// A time of every daily schedule in UTC: 2026-01-01T00:00:00Z.
const PAST: Timestamp = Timestamp(1_767_225_600_000);

pub(super) fn schedule_name(tester: &mut RandomTester) -> String {
    if tester.dice.chance(0.1) {
        tester.dice.odd_name()
    } else {
        tester.dice.pick(&["tick", "tock"]).to_owned()
    }
}

pub(super) fn put_schedule(tester: &mut RandomTester) -> Result<()> {
    let mut job = JobSpec::new(tester.dice.pick(&KINDS), Payload::json("null"));
    job.priority = tester.dice.pick(&[0, 1]);
    if tester.dice.chance(0.3) {
        job.publish_to(&exchange_name(tester), &routing_key(tester));
    }
    let when = match tester.dice.maybe(0.4, &["* * * * * *", "@daily", "0 0 30 2 *", "0 6 LW * Mon#2"]) {
        Some(cron) => When::Cron(cron.to_owned()),
        None => When::EveryMs(tester.dice.pick(&[0, 1_000, 1_000, HOUR_MS])),
    };
    let zone = tester.dice.pick(&["UTC", "UTC", "UTC", "Europe/Berlin", "Nowhere"]).to_owned();
    let (name, queue) = (schedule_name(tester), tester.queue());
    let mut spec = ScheduleSpec {
        name,
        when,
        zone,
        catch_up: CatchUp::Latest,
        queue,
        job,
        options: ScheduleOptions::default(),
    };
    if tester.dice.chance(0.5) {
        let options = &mut spec.options;
        options.overlap = tester.dice.pick(&Overlap::ALL);
        options.catch_up_max = tester.dice.maybe(0.3, &[0, 1, 100]);
        options.spread_ms = tester.dice.pick(&[0, 0, 500, HOUR_MS]);
        options.from = tester.dice.maybe(0.2, &[PAST, Timestamp::MAX]);
        options.until = tester.dice.maybe(0.2, &[PAST, Timestamp::MAX]);
    }
    send(tester, &ops::PutSchedule { spec }).map(drop)
}

/// Stores a schedule that accepts every action, including a trigger for [`PAST`], and returns its name.
fn put_daily_schedule(tester: &mut RandomTester) -> Result<String> {
    let (name, zone) = ("tick".to_owned(), "UTC".to_owned());
    let (when, job) = (When::Cron("@daily".to_owned()), JobSpec::new(KINDS[0], Payload::json("null")));
    let queue = tester.queue();
    let spec = ScheduleSpec {
        name: name.clone(),
        when,
        zone,
        catch_up: CatchUp::Latest,
        queue,
        job,
        options: ScheduleOptions::default(),
    };
    send(tester, &ops::PutSchedule { spec })?;
    Ok(name)
}

pub(super) fn act_on_schedule(tester: &mut RandomTester) -> Result<()> {
    for _ in 0..3 {
        let name = if tester.seeks_coverage { put_daily_schedule(tester)? } else { schedule_name(tester) };
        let actions = [
            "PauseSchedule",
            "PauseSchedule",
            "ResumeSchedule",
            "ResumeSchedule",
            "TriggerSchedule",
            "TriggerSchedule",
            "DeleteSchedule",
        ];
        let request = match tester.pick_request(&actions, |action| format!("native {action}")) {
            "PauseSchedule" => Request::from(ops::PauseSchedule { name }),
            "ResumeSchedule" => Request::from(ops::ResumeSchedule { name }),
            "TriggerSchedule" => {
                ops::TriggerSchedule { name, nominal: tester.dice.maybe(0.5, &[PAST, Timestamp::MAX]) }.into()
            }
            _ => Request::from(ops::DeleteSchedule { name }),
        };
        send(tester, &request)?;
    }
    Ok(())
}

/// Creates or revokes a token, even while clients use it.
pub(super) fn tokens(tester: &mut RandomTester) -> Result<()> {
    if tester.dice.below(4) == 0 {
        // The page shows the secret only as HTML, so this token is not used.
        let spec = json!({"name": "typed", "role": "worker", "queues": ["mail"], "topics": ["a.#"]});
        let form = json!({"name": "typed", "role": "worker", "queues": "mail", "topics": "a.#"});
        let call = crate::random::ports::http::Call::new("POST /tokens", &[]).form(&form);
        crate::random::ports::send_or(
            tester,
            &ops::CreateToken { spec: serde_json::from_value(spec)? },
            [call],
        )?;
        return send(tester, &ops::RevokeToken { token: "typed".to_owned() }).map(drop);
    }
    let name = format!("extra-{}", tester.dice.below(2));
    if tester.tokens.iter().any(|token| token.name == name) {
        if send(tester, &ops::RevokeToken { token: name.clone() })?.is_accepted() {
            tester.tokens.retain(|token| token.name != name);
        }
        return Ok(());
    }
    let spec = json!({
        "name": name,
        "role": tester.dice.pick(&["producer", "worker", "viewer", "operator", "admin"]),
        "queues": tester.dice.pick(&[&[][..], &["mail"], &["shop*", "fan.*", "amq.*"]]),
        "expires_in_ms": tester.dice.maybe(0.2, &[0, 300, HOUR_MS]),
        "faktory": tester.nodes.shard == 0,
    });
    if let crate::random::tester::Outcome::Accepted(answer) =
        send(tester, &ops::CreateToken { spec: serde_json::from_value(spec)? })?
    {
        tester.tokens.push(Token::of(&answer));
    }
    Ok(())
}

/// Tries to begin the maintenance of a node that does not exist, or to end it.
pub(super) fn maintenance(tester: &mut RandomTester) -> Result<()> {
    let is_on = tester.dice.chance(0.5);
    send(tester, &ops::SetMaintenance { node: "nobody".to_owned(), is_on })?;
    send(tester, &ops::ListMaintenance).map(drop)
}

/// Drains the owner, or tries to drain a node that does not exist.
pub(super) fn drain(tester: &mut RandomTester) -> Result<()> {
    let owner = if tester.dice.chance(0.3) { tester.nodes.owner(0)? } else { None };
    let Some((owner, epoch)) = owner else {
        let request =
            Request::from(ops::DrainNode { node: Some("nobody".to_owned()), hold_ms: DRAIN_HOLD_MS_DEFAULT });
        return send(tester, &request).map(drop);
    };
    if send(tester, &ops::DrainNode { node: Some(owner.to_string()), hold_ms: 500 })?.is_accepted() {
        tester.nodes.owner(epoch)?;
    }
    tester.reconnect()
}
