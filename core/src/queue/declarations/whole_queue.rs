//! Stores the declared limits, length limits and retention of a queue as a whole.

use serde_json::Value;

use super::{DENIED, Mode, done, skipped};
use crate::job::JobState;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::requests::ops::{DeclarationResult, DeclareQueue};
use crate::requests::{RetentionChange, SettingSource, SettingsChange};
use crate::time::Now;

/// Stores the three declarations, as far as `mode` allows it.
pub(super) fn store(
    queue: &mut Queue,
    now: Now,
    mode: Mode,
    call: &DeclareQueue,
    fx: &mut EffectsBuilder,
) -> Vec<DeclarationResult> {
    let changes = [
        ("limit", call.limits.map(SettingsChange::from)),
        ("length limit", call.length.map(SettingsChange::from)),
        ("retention", call.retention.map(SettingsChange::from)),
    ];
    let declare = |(what, change): (&str, Option<SettingsChange>)| {
        let subject = format!("the {what} of the queue {}", call.queue);
        Some(store_one(queue, now, mode, subject, change?, fx))
    };
    changes.into_iter().filter_map(declare).collect()
}

fn store_one(
    queue: &mut Queue,
    now: Now,
    mode: Mode,
    subject: String,
    declared: SettingsChange,
    fx: &mut EffectsBuilder,
) -> DeclarationResult {
    let (before, mut safe) = (queue.settings().sources, declared.clone());
    let harm = (mode == Mode::Start).then(|| remove_harm(queue, &mut safe)).flatten();
    // After this declaration, the queue does not take the same values for those of an operator.
    if matches!(mode, Mode::Start | Mode::Apply) {
        queue.change_settings(now, SettingsChange { as_declaration: true, ..safe }, fx);
    }
    if matches!(mode, Mode::Apply | Mode::Operate) {
        queue.change_settings(now, declared.clone(), fx);
    }
    let (mut after, wanted) = (queue.settings().sources, declared.resulting_values());
    let has_changed = before.iter().zip(&after).any(|(old, new)| old.value != new.value);
    after.retain(|it| wanted.get(&it.name).is_some_and(|value| *value != it.value));
    if after.is_empty() {
        return done(subject, has_changed);
    }
    // A limit that an operator has removed counts as stored.
    let is_missing = declared.at_once.is_some()
        && after.iter().any(|it| it.value.is_null() && it.source != SettingSource::Operator);
    let shown = |value: &Value| if value.is_null() { "none".to_owned() } else { value.to_string() };
    let stored =
        Vec::from_iter(after.iter().map(|it| format!("{} {}", it.name, shown(&it.value)))).join(", ");
    let cause =
        if mode == Mode::Compare { DENIED } else { harm.unwrap_or("an operator has set another value") };
    skipped(subject, &format!("{cause} (stored: {stored})"), is_missing)
}

/// Removes the members that would delete jobs or end a drain, and returns the reason if there are any.
fn remove_harm(queue: &Queue, change: &mut SettingsChange) -> Option<&'static str> {
    if queue.admission.limits.max_length == Some(0)
        && change.max_length.take_if(|it| *it != Some(0)).is_some()
    {
        return Some("it would let a draining queue accept jobs");
    }
    let (declared, stored) = (change.retention.flatten()?, queue.retention());
    let old = stored.retention;
    // Any first time is stored, because the default keeps jobs only while there is room.
    let longer = |new: Option<Option<u64>>, old: Option<u64>| new.filter(|new| *new >= old || old == Some(0));
    // Without a value, there is no limit. Every queue begins like that, so the first value is stored unless
    // there are jobs to lose.
    let higher = |new: Option<Option<u64>>, old: Option<u64>, jobs: u64| {
        new.filter(|new| new.is_none_or(|new| old.map_or(jobs == 0, |old| new >= old)))
    };
    let dead = queue.ended.counts().get(&JobState::Dead).copied().unwrap_or(0);
    let by_default = queue.ended.archive.counts().filter(|(state, _)| old.time_ms(*state).is_none());
    let retained = stored.jobs - by_default.map(|(_, jobs)| jobs).sum::<u64>();
    let safe = RetentionChange {
        succeeded_ms: longer(declared.succeeded_ms, old.succeeded_ms),
        cancelled_ms: longer(declared.cancelled_ms, old.cancelled_ms),
        expired_ms: longer(declared.expired_ms, old.expired_ms),
        dead_ms: higher(declared.dead_ms, old.dead_ms, dead),
        max_bytes: higher(declared.max_bytes, old.max_bytes, retained),
        ..declared
    };
    change.retention = Some(Some(safe));
    (safe != declared).then_some("a lower value could delete jobs")
}
