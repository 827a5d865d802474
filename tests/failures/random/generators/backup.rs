//! The generator for backups.

use anyhow::{Result, ensure};
use windlass_core::requests::{ErrorCode, ops};
use windlass_scheduler::store::fuzzing::is_valid_archive;

use crate::random::ports::native;
use crate::random::tester::{Outcome, RandomTester};

/// Starts a backup, changes the store, and reads the backup. A backup that is read to its end must be a valid
/// archive. The backup may also be ended early, or be read at a wrong offset.
pub(super) fn backup(tester: &mut RandomTester) -> Result<()> {
    let Outcome::Accepted(started) = native::send(tester, ops::StartBackup, "StartBackup")? else {
        return Ok(());
    };
    let id = started["id"].as_u64().unwrap_or_default();
    super::producers::enqueue(tester)?;
    let offset = tester.dice.pick(&[0, 0, 1, u64::MAX]);
    let first = native::send(tester, ops::ReadBackup { id, offset }, &format!("ReadBackup at {offset}"))?;
    ensure!(offset == 0 || !first.is_accepted(), "a part at a wrong offset was returned");
    let mut archive = Vec::new();
    while tester.dice.chance(0.97) {
        match tester.ask(ops::ReadBackup { id, offset: archive.len() as u64 })? {
            Ok(part) => {
                archive.extend(part.data);
                if part.is_last {
                    ensure!(is_valid_archive(&archive), "the archive of {} bytes is invalid", archive.len());
                    break;
                }
            }
            // A busy machine can cause a fail-over, which ends the backup.
            Err(error) if error.code == ErrorCode::NotFound && tester.nodes.servers.len() > 1 => break,
            other => anyhow::bail!("the backup cannot be read: {other:?}"),
        }
    }
    if native::send(tester, ops::EndBackup { id }, "EndBackup")?.is_accepted() {
        ensure!(tester.ask(ops::ReadBackup { id, offset: 0 })?.is_err(), "an ended backup can be read");
    }
    Ok(())
}
