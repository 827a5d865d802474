//! Tests schedules after the clock was ahead and has been corrected.

use windlass_core::access::Grant;
use windlass_core::schedule::{CatchUp, When};

use super::ScheduleHandle;
use super::actor_test::{HOUR, MINUTE, RecordingStore, START, every_minute, on_arbiter, put, settle, spec};
use crate::clock::ManualClock;

/// The clock is wrongly a year ahead for a while. The test covers this with and without a restart, and with
/// the schedule created before or during that time. Once the clock is corrected, the schedule fires at its
/// next time. A year later, it skips the times for which it has already fired.
#[test]
#[ignore = "long"]
fn schedules_keep_firing_after_the_clock_is_corrected() {
    const YEAR: u64 = 365 * 24 * HOUR;
    for (when, restarts) in [
        (When::EveryMs(MINUTE), false),
        (When::EveryMs(MINUTE), true),
        (When::Cron("* * * * *".to_owned()), false),
        (When::Cron("* * * * *".to_owned()), true),
    ] {
        for made_ahead in [false, true] {
            let (store, clock) = (RecordingStore::new(), ManualClock::new(START));
            let spec = || spec(when.clone(), CatchUp::Skip);
            let case = format!("{when:?}, restarts: {restarts}, made ahead: {made_ahead}");
            let then = async |handle: &ScheduleHandle| {
                settle(handle).await;
                let before = store.minutes().len();
                for _ in 0..3 {
                    clock.advance_ms(MINUTE);
                    settle(handle).await;
                }
                assert_eq!(store.minutes().len(), before + 3, "{case}: {:?}", store.minutes());
                assert_eq!(handle.oddities(&Grant::ALL, 5).await, (vec![], 0), "{case}");
                // Reach the same dates again, this time with a correct clock.
                clock.advance_ms(YEAR - 6 * MINUTE);
                settle(handle).await;
                for _ in 0..20 {
                    clock.advance_ms(MINUTE);
                    settle(handle).await;
                }
                let mut fired = store.minutes();
                let count = fired.len();
                fired.sort_unstable();
                fired.dedup();
                assert_eq!(fired.len(), count, "{case}: a time fired twice");
                let last = fired[count - 10..].to_vec();
                assert!(last.windows(2).all(|pair| pair[1] == pair[0] + 1), "{case}: {last:?}");
            };
            on_arbiter(async || {
                let handle = store.start(clock.clock());
                if !made_ahead {
                    put(&handle, spec()).await;
                }
                clock.advance_ms(YEAR);
                settle(&handle).await;
                if made_ahead {
                    put(&handle, spec()).await;
                }
                for _ in 0..4 {
                    clock.advance_ms(MINUTE);
                    settle(&handle).await;
                }
                if !restarts {
                    clock.set_back_ms(YEAR);
                    then(&handle).await;
                }
            });
            if restarts {
                clock.set_back_ms(YEAR);
                on_arbiter(async || then(&store.start(clock.clock())).await);
            }
        }
    }
}

/// The schedule has already fired for every time in the next five hours, because the clock was ahead. It does
/// not fire for them again, and the overview shows a warning.
#[test]
fn firings_made_while_the_clock_was_ahead_are_not_repeated() {
    on_arbiter(async || {
        let (store, clock) = (RecordingStore::new(), ManualClock::new(START));
        let handle = store.start(clock.clock());
        put(&handle, spec(When::Cron("0 * * * *".to_owned()), CatchUp::Latest)).await;
        for _ in 0..6 {
            clock.advance_ms(HOUR);
            settle(&handle).await;
        }
        clock.set_back_ms(5 * HOUR);
        for _ in 0..4 {
            clock.advance_ms(HOUR);
            settle(&handle).await;
        }
        assert_eq!(store.minutes(), [60, 120, 180, 240, 300, 360]);
        let (warnings, count) = handle.oddities(&Grant::ALL, 5).await;
        assert_eq!(count, 1);
        assert!(warnings[0].contains("nightly") && warnings[0].contains("2026-03-28T06:00"), "{warnings:?}");
        clock.advance_ms(2 * HOUR);
        settle(&handle).await;
        assert_eq!(store.minutes().last(), Some(&420));
    });
}

#[test]
fn schedule_paused_while_the_clock_was_ahead_fires_after_resume() {
    on_arbiter(async || {
        let (store, clock) = (RecordingStore::new(), ManualClock::new(START.plus_ms(40 * 24 * HOUR)));
        let handle = store.start(clock.clock());
        put(&handle, every_minute(CatchUp::Latest)).await;
        handle.pause("nightly").await.unwrap();
        clock.set_back_ms(40 * 24 * HOUR);
        settle(&handle).await;
        let resumed = handle.resume("nightly").await.unwrap();
        assert_eq!(resumed.next[0], START.plus_ms(MINUTE));
        clock.advance_ms(MINUTE);
        settle(&handle).await;
        assert_eq!(store.minutes(), [1]);
    });
}
