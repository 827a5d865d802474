//! `kill -9` at any moment loses no confirmed data.

use std::time::Duration;

use windlass_scheduler::store::open;

use crate::recovery::support::{Random, from_env};
use crate::recovery::writer::{Plan, Writer};

#[test]
#[ignore = "long"]
fn store_loses_no_confirmed_data_when_its_process_is_killed() {
    let mut random = Random::new("killed");
    let kills = from_env("WINDLASS_STORE_KILLS").unwrap_or(12);
    for (payload, is_encrypted) in [(200, false), (20_000, false), (5_000, true)] {
        let dir = tempfile::tempdir().unwrap();
        let plan = Plan { payload, is_encrypted };
        let mut confirmed = 0;
        for kill in 0..kills / 2 {
            let writer = Writer::start(dir.path(), plan);
            confirmed = writer.first_ack().max(confirmed);
            std::thread::sleep(Duration::from_millis(random.below(500)));
            confirmed = writer.kill().unwrap_or(0).max(confirmed);
            if kill % 3 == 2 {
                // Verify the store only after every third kill. In the other rounds the restarted writer
                // process has to recover the store itself.
                let store = open(&plan.config(dir.path())).unwrap();
                let mark = plan.check(store.as_ref());
                assert!(mark >= confirmed, "confirmed up to {confirmed}, found up to {mark}");
            }
        }
        println!("killed: payload {payload}, {} kills, {confirmed} batches confirmed", kills / 2);
    }
}
