//! The stored form of a schedule, and how changes, firings and clock corrections modify it.
//!
//! A schedule is stored as two values that are written together: the record, which every version reads, and
//! the optional data about clock corrections ([`Dealt`]). The record's first byte is its layout version,
//! followed by the other fields of [`ScheduleRecord`] in bincode 2's standard configuration. Changing them
//! needs a new layout, with its own decoder and a test against fixed bytes.

use bytes::Bytes;

use super::dealt::Dealt;
use super::{CatchUp, Due, Firing, LATE_MS_MAX, Plan, ScheduleSpec};
use crate::id::JobId;
use crate::job::{BadRecord, body_of};
use crate::requests::ScheduleView;
use crate::store::{Write, keys};
use crate::time::Timestamp;

const LAYOUT: u8 = 1;
/// The number of upcoming firings to show.
const NEXT_SHOWN: usize = 5;

/// A stored schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduleRecord {
    /// The configuration given by the user.
    pub spec: ScheduleSpec,
    /// When a schedule with this name was first created. Replacing the schedule keeps this time.
    pub created_at: Timestamp,
    /// When the schedule was paused, or `None` if it is not paused.
    pub paused_at: Option<Timestamp>,
    /// All scheduled times up to this one have been handled, meaning that they fired, were skipped, or
    /// precede the schedule's creation.
    pub dealt_until: Timestamp,
    /// The last scheduled time that fired.
    pub last_nominal: Option<Timestamp>,
    /// The id of the job from the last firing, whether planned or manual.
    pub last_job: Option<JobId>,
    /// The number of planned (not manual) firings since the schedule was created.
    pub fired_total: u64,
    /// The number of times skipped since the schedule was created, for any reason but a pause.
    pub skipped_total: u64,
    /// The periods whose scheduled times have been handled. They prevent double firings after a clock
    /// correction.
    pub(crate) dealt: Dealt,
}

impl ScheduleRecord {
    /// A new schedule, which fires from `now` on.
    pub fn new(spec: ScheduleSpec, now: Timestamp) -> ScheduleRecord {
        ScheduleRecord {
            spec,
            created_at: now,
            paused_at: None,
            dealt_until: now,
            last_nominal: None,
            last_job: None,
            fired_total: 0,
            skipped_total: 0,
            dealt: Dealt::new(now),
        }
    }

    /// Restores the data about clock corrections that [`writes`](ScheduleRecord::writes) stored. Missing or
    /// outdated data is ignored.
    #[must_use]
    pub fn recalled(self, bytes: &[u8]) -> ScheduleRecord {
        match Dealt::from_bytes(bytes, self.dealt_until) {
            Some(dealt) => ScheduleRecord { dealt, ..self },
            None => self,
        }
    }

    /// The writes that store the schedule, for one commit.
    #[must_use]
    pub fn writes(&self) -> Vec<Write> {
        let name = &self.spec.name;
        vec![
            Write::Put { key: keys::schedule_key(name), value: encode_schedule(self) },
            Write::Put { key: keys::schedule_clock_key(name), value: self.dealt.to_bytes(self.dealt_until) },
        ]
    }

    /// The writes that delete a schedule.
    #[must_use]
    pub fn removal(name: &str) -> Vec<Write> {
        [keys::schedule_key(name), keys::schedule_clock_key(name)].map(|key| Write::Delete { key }).to_vec()
    }

    /// Returns the schedule adjusted for a clock that was set back. The new time applies immediately, and
    /// firings made while the clock was ahead are not repeated. Returns `None` if no correction is needed, or
    /// if the times from `now` on have already fired.
    pub fn corrected(&self, now: Timestamp) -> Option<ScheduleRecord> {
        self.dealt.is_corrected(self.dealt_until, now).then(|| {
            let mut dealt = self.dealt.clone();
            dealt.rewind(self.dealt_until, now);
            ScheduleRecord { dealt_until: now, dealt, ..self.clone() }
        })
    }

    /// Whether a scheduled time has been handled.
    pub fn has_dealt_with(&self, at: Timestamp) -> bool {
        at <= self.dealt_until || self.dealt.period_of(at).is_some()
    }

    /// Returns the firing that is due now, as [`Plan::due`] does, but skips scheduled times that already
    /// fired while the clock was ahead. Missed times before those are skipped too, because the schedule has
    /// already fired for a later time.
    pub fn due(&self, plan: &Plan, now: Timestamp, serving_since: Timestamp) -> Due {
        let serving_since = if self.spec.job.meta().fire_late { Timestamp(0) } else { serving_since };
        let Some(reached) = self.dealt.reached(self.dealt_until, now) else {
            return match self.spec.options.catch_up_max {
                Some(max) => plan.due_all(self.dealt_until, now, serving_since, max),
                None => plan.due(self.dealt_until, now, serving_since, self.spec.catch_up),
            };
        };
        let on_time_from = serving_since.max(Timestamp(now.0.saturating_sub(LATE_MS_MAX)));
        let due = plan.due(self.dealt_until, reached.after, on_time_from, CatchUp::Skip);
        if due.fire.is_some() { due } else { Due { until: reached.until, ..due } }
    }

    /// Returns the next `count` times after `from` at which the schedule will fire.
    fn next_times(&self, plan: &Plan, from: Timestamp, count: usize) -> Vec<Timestamp> {
        let (mut next, mut after) = (Vec::with_capacity(count), from);
        while next.len() < count {
            let Some(at) = plan.next_after(after) else { break };
            match self.dealt.period_of(at) {
                Some(period) => after = period.until,
                None => {
                    next.push(at);
                    after = at;
                }
            }
        }
        next
    }

    /// Returns a copy of the schedule in which nothing before `now` is due. Handled times stay handled even
    /// if the clock was set back.
    fn restarted(&self, now: Timestamp) -> ScheduleRecord {
        let record = self.corrected(now).unwrap_or_else(|| self.clone());
        record.advanced(now, now)
    }

    /// Marks the scheduled times up to `until` as handled, unless the schedule has already advanced further.
    /// The times up to `since` count as skipped.
    fn advanced(mut self, since: Timestamp, until: Timestamp) -> ScheduleRecord {
        if until > self.dealt_until {
            self.dealt.advance(self.dealt_until, since, until);
            self.dealt_until = until;
        }
        self
    }

    /// Returns the schedule with a new spec. If the timing has changed, firings that were due before `now`
    /// are dropped. Otherwise they are kept, because applications register the same schedule at every start,
    /// and that must not skip a firing. No time fires twice, even if the clock was set back.
    pub fn replaced(&self, spec: ScheduleSpec, now: Timestamp) -> ScheduleRecord {
        let record = if self.spec.has_same_times(&spec) { self.clone() } else { self.restarted(now) };
        ScheduleRecord { spec, ..record }
    }

    /// Returns the schedule paused at `now`. An already paused schedule is returned unchanged.
    pub fn paused(&self, now: Timestamp) -> ScheduleRecord {
        ScheduleRecord { paused_at: self.paused_at.or(Some(now)), ..self.clone() }
    }

    /// Returns the resumed schedule. Firings missed during the pause are not caught up, and earlier ones are
    /// not repeated if the clock was set back. A schedule that is not paused is returned unchanged.
    pub fn resumed(&self, now: Timestamp) -> ScheduleRecord {
        let record = if self.paused_at.is_some() { self.restarted(now) } else { self.clone() };
        ScheduleRecord { paused_at: None, ..record }
    }

    /// Returns the schedule updated for a firing. `skipped` is the number of times skipped before it. A
    /// manual firing only sets `last_job`.
    pub fn fired(&self, firing: &Firing, skipped: u64) -> ScheduleRecord {
        let last_job = Some(firing.id);
        if firing.manual {
            return ScheduleRecord { last_job, ..self.clone() };
        }
        let record = ScheduleRecord {
            last_nominal: Some(firing.nominal),
            last_job,
            fired_total: self.fired_total + 1,
            skipped_total: self.skipped_total.saturating_add(skipped),
            ..self.clone()
        };
        let since =
            if skipped > 0 { Timestamp(firing.nominal.0.saturating_sub(1)) } else { self.dealt_until };
        record.advanced(since, firing.nominal)
    }

    /// Adjusts the result of [`fired`](ScheduleRecord::fired) if the firing created no job because another
    /// job, `holder`, held the unique key. `before` is the schedule as it was before the firing.
    #[must_use]
    pub fn blocked(self, before: &ScheduleRecord, holder: JobId) -> ScheduleRecord {
        ScheduleRecord {
            last_nominal: before.last_nominal,
            last_job: Some(holder),
            fired_total: before.fired_total,
            skipped_total: self
                .skipped_total
                .saturating_add(self.fired_total.saturating_sub(before.fired_total)),
            ..self
        }
    }

    /// Returns the schedule advanced to `until`, with `skipped` more firings counted as skipped.
    pub fn skipped(&self, skipped: u64, until: Timestamp) -> ScheduleRecord {
        let record =
            ScheduleRecord { skipped_total: self.skipped_total.saturating_add(skipped), ..self.clone() };
        record.advanced(if skipped > 0 { until } else { self.dealt_until }, until)
    }

    /// Returns the view that users see. It lists no upcoming firings if the schedule is paused or its timing
    /// cannot be parsed.
    pub fn view(&self, plan: Option<&Plan>, now: Timestamp) -> ScheduleView {
        let from = now.max(self.dealt_until);
        let live = plan.filter(|_| self.paused_at.is_none());
        let next = live.map_or_else(Vec::new, |plan| self.next_times(plan, from, NEXT_SHOWN));
        ScheduleView {
            spec: self.spec.clone(),
            paused: self.paused_at.is_some(),
            last_fired: self.last_nominal,
            last_job: self.last_job,
            fired_total: self.fired_total,
            skipped_total: self.skipped_total,
            next,
            error: None,
        }
    }
}

/// Encodes a schedule.
pub fn encode_schedule(record: &ScheduleRecord) -> Bytes {
    let ScheduleRecord { spec, created_at, paused_at, dealt_until, last_nominal, last_job, .. } = record;
    let totals = (record.fired_total, record.skipped_total);
    let mut out = vec![LAYOUT];
    crate::wire::encode_into(
        &mut out,
        &(spec, created_at, paused_at, dealt_until, last_nominal, last_job, totals),
    );
    out.into()
}

/// Decodes a schedule.
///
/// # Errors
/// [`BadRecord`] for bytes that are not a complete record of a known layout.
pub fn decode_schedule(bytes: &[u8]) -> Result<ScheduleRecord, BadRecord> {
    let (spec, created_at, paused_at, dealt_until, last_nominal, last_job, (fired_total, skipped_total)) =
        crate::wire::decode_exact(body_of(bytes, LAYOUT)?).map_err(|e| BadRecord::Damaged(e.to_string()))?;
    let dealt = Dealt::unknown(created_at, dealt_until);
    Ok(ScheduleRecord {
        spec,
        created_at,
        paused_at,
        dealt_until,
        last_nominal,
        last_job,
        fired_total,
        skipped_total,
        dealt,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::When;
    use crate::schedule::tests::spec;

    fn record() -> ScheduleRecord {
        let mut record = ScheduleRecord::new(
            spec(When::Cron("30 2 * * *".to_owned()), "Europe/Berlin"),
            Timestamp(1_000_000),
        );
        record.last_nominal = Some(Timestamp(2_000_000));
        record.last_job = Some(JobId([7; 16]));
        record.fired_total = 3;
        record
    }

    /// Later versions must be able to read these bytes.
    #[test]
    fn schedule_encoding_matches_the_golden_bytes() {
        let bytes = encode_schedule(&record());
        let hex = hex::encode(&bytes);
        assert_eq!(
            hex,
            "01076e696768746c79000a33302032202a202a202a0d4575726f70652f4265726c696e000764656661756c740006\
             7265706f727400027b7d000000fc40420f0000fc40420f0001fc80841e0001070707070707070707070707070707070300"
        );
        assert_eq!(decode_schedule(&bytes), Ok(record()));
    }

    #[test]
    fn decoding_distinguishes_damaged_records_from_newer_layouts() {
        let bytes = encode_schedule(&record());
        assert_eq!(decode_schedule(&[]), Err(BadRecord::Damaged("empty".to_owned())));
        assert!(matches!(decode_schedule(&bytes[..bytes.len() - 1]), Err(BadRecord::Damaged(_))));
        assert_eq!(decode_schedule(&[9, 0]), Err(BadRecord::TooNew(9)));
        assert!(matches!(decode_schedule(&[0]), Err(BadRecord::Damaged(_))));
    }

    #[test]
    fn replacing_a_schedule_drops_due_firings_only_if_its_timing_changes() {
        let (old, now) = (record(), Timestamp(9_000_000));
        assert_eq!(old.replaced(old.spec.clone(), now), old);
        let other = spec(When::EveryMs(60_000), "UTC");
        let replaced = old.replaced(other, now);
        assert_eq!(
            (replaced.dealt_until, replaced.created_at, replaced.fired_total),
            (now, old.created_at, 3)
        );
    }

    #[test]
    fn firings_missed_during_a_pause_are_skipped() {
        let (old, later) = (record(), Timestamp(9_000_000));
        assert_eq!(old.resumed(later), old, "resuming a schedule that is not paused changes nothing");
        let paused = old.paused(Timestamp(3_000_000));
        assert_eq!(paused.paused(later), paused);
        assert_eq!(paused.resumed(later).dealt_until, later);
    }

    /// Times that have fired must not become due again, because the queue may no longer know their job ids
    /// and would not detect the duplicates.
    #[test]
    fn scheduled_times_do_not_fire_again_if_the_clock_is_set_back() {
        let (old, back) = (record(), Timestamp(500_000));
        assert!(back < old.dealt_until);
        assert_eq!(old.paused(back).resumed(back).dealt_until, old.dealt_until);
        assert_eq!(old.replaced(spec(When::EveryMs(60_000), "UTC"), back).dealt_until, old.dealt_until);
    }

    /// Records from older versions have no data about clock corrections. A schedule that stopped firing under
    /// such a version must still recover.
    #[test]
    fn clock_correction_applies_to_schedules_stored_by_older_versions() {
        let (now, year) = (Timestamp(1_780_000_000_000), 365 * 24 * 3_600_000);
        let made = ScheduleRecord::new(spec(When::Cron("* * * * *".to_owned()), "UTC"), now);
        let fired = made.fired(&Firing::planned("nightly", now, now.plus_ms(year)), 500_000);
        let old = decode_schedule(&encode_schedule(&fired)).expect("whole");
        let corrected = old.corrected(now).expect("a year ahead");
        assert_eq!(corrected.dealt_until, now);
        assert_eq!(
            old.corrected(now.plus_ms(year - 20 * 3_600_000)),
            None,
            "the last 24 hours are assumed to have fired"
        );
    }

    #[test]
    fn manual_firing_changes_only_the_schedules_last_job_id() {
        let old = record();
        let manual = Firing { id: JobId([1; 16]), nominal: Timestamp(5_000_000), manual: true };
        let after = old.fired(&manual, 0);
        assert_eq!(ScheduleRecord { last_job: old.last_job, ..after }, old);
    }
}
