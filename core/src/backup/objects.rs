//! Defines the objects of a target. Runs and bases are described by their names, so two lists describe a
//! whole target.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{LOG, Mark, StoreId, Target, TargetError};
use crate::namespace::NamespaceName;
use crate::time::Timestamp;

/// Parses a number in a name. The limit leaves room to count on.
fn number(text: &str) -> Option<u64> {
    text.parse().ok().filter(|number| *number < 10_u64.pow(16))
}

fn fields<const N: usize>(name: &str) -> Option<[&str; N]> {
    Vec::from_iter(name.splitn(N, '_')).try_into().ok()
}

/// The uploads of one process. The newest run is the one with the greatest id, whatever the clocks say.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) id: String,
    /// The run that it continues, or an empty string.
    pub(super) parent: String,
    /// The number of its first log object. What the parent writes from this number on is ignored.
    pub(super) first: u64,
}

impl Run {
    /// Returns an id that is greater than `previous`, which may be empty.
    pub(super) fn id_after(previous: &str, random: u32) -> String {
        format!("{:010}-{random:08x}", previous.get(..10).and_then(number).unwrap_or(0) + 1)
    }

    pub(super) fn name(&self) -> String {
        format!("{}_{}_{}", self.id, self.parent, self.first)
    }

    pub(super) fn parse(name: &str) -> Option<Run> {
        let [id, parent, first] = fields(name)?;
        let run = Run { id: id.to_owned(), parent: parent.to_owned(), first: number(first)? };
        (run.first > 0 && Run::is_named_in(id)).then_some(run)
    }

    /// Returns the name of the object that asks whether a run goes on.
    pub(super) fn question_for(id: &str) -> String {
        format!("{id}.question")
    }

    /// Whether a name contains the id of a run. Other objects are the user's, and are never deleted.
    pub(super) fn is_named_in(name: &str) -> bool {
        name.split(['_', '.']).filter_map(|field| field.split_once('-')).any(|(count, random)| {
            (count.len(), random.len()) == (10, 8)
                && number(count).is_some()
                && u32::from_str_radix(random, 16).is_ok()
        })
    }
}

/// How a run has begun. Version 0.1.3 does not store it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Origin {
    pub(super) parent: String,
    /// Whether the run replaces its parent's data on purpose.
    pub(super) is_take_over: bool,
    /// Whether its data directory was restored from a continuous backup.
    pub(super) is_restored: bool,
    /// The time that was chosen for that restore.
    pub(super) restored_to: Option<Timestamp>,
}

/// A complete archive of one store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Base {
    /// The store.
    pub store: StoreId,
    /// The name of its namespace.
    pub namespace: String,
    /// The time of the snapshot.
    pub at: Timestamp,
    /// The log object that is written after the base and makes it valid. The log has reached `lsn` by then,
    /// so a base never has changes that the next run could contradict.
    pub(super) logged: u64,
    pub(super) run: String,
    pub(super) generation: u64,
    /// The first log object that can have changes after the snapshot.
    pub(super) from: u64,
    pub(super) lsn: u64,
    /// Distinguishes the bases of a run, including failed attempts.
    pub(super) attempt: u64,
    pub(super) parts: u64,
}

impl Base {
    /// Returns the name of its object in [`BASES`](super::BASES).
    pub fn name(&self) -> String {
        let Base { store, namespace, at, logged, run, generation, from, lsn, attempt, parts } = self;
        format!(
            "{logged:016}_{run}_{store:x}_{generation}_{from}_{lsn}_{}_{attempt}_{parts}_{namespace}",
            at.0
        )
    }

    pub(super) fn parse(name: &str) -> Option<Base> {
        let [logged, run, store, generation, from, lsn, at, attempt, parts, namespace] = fields(name)?;
        Some(Base {
            store: StoreId::from_str_radix(store, 16).ok()?,
            namespace: NamespaceName::new(namespace).ok()?.to_string(),
            at: Timestamp(number(at)?),
            logged: number(logged)?,
            run: run.to_owned(),
            generation: number(generation)?,
            from: number(from)?,
            lsn: number(lsn)?,
            attempt: number(attempt)?,
            parts: number(parts)?,
        })
    }

    pub(super) fn part_name(&self, part: u64) -> String {
        format!("{}_{}_{part}", self.run, self.attempt)
    }

    /// Returns the names of its objects in [`PARTS`](super::PARTS), in order.
    pub fn part_names(&self) -> impl Iterator<Item = String> {
        (0..self.parts).map(|part| self.part_name(part))
    }
}

/// How far the log has followed one store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Track {
    /// The number of the log object with which the generation has begun.
    pub(super) generation: u64,
    /// The last record that was sent.
    pub(super) mark: Mark,
    /// All changes that were durable by this time have been sent.
    pub(super) at: Timestamp,
    pub(super) base: LastBase,
    /// The last log object of the generation that has a slice with `since`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) untimed: Option<u64>,
    /// The last log object that has a slice of the store or begins its generation. Version 0.1.4 omits it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) changed: Option<u64>,
    /// When the log has noticed that the namespace no longer exists. Version 0.1.4 omits it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) deleted_at: Option<Timestamp>,
}

/// Determines when the next base is due. It is stored in the target, because otherwise each restart of the
/// server would reset it and postpone the base.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum LastBase {
    /// The changes since this time cannot be restored.
    MissingSince(Timestamp),
    Sent {
        at: Timestamp,
        bytes: u64,
        /// The size of the store's changes since then, which a restore must read.
        log_bytes: u64,
    },
}

pub(super) type Tracks = BTreeMap<StoreId, Track>;

/// Describes the records of one store up to `lsn`, which were durable by the time `at`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct JournalSlice {
    pub(super) store: StoreId,
    pub(super) at: Timestamp,
    pub(super) lsn: u64,
    pub(super) batches: u32,
    pub(super) bytes: usize,
    /// The earliest time at which the records can have become durable. It is set only if that is long before
    /// `at`, as after a restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) since: Option<Timestamp>,
    /// The value of [`Track::changed`] before this slice.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) previous: Option<u64>,
}

/// An object of the log. It is one line of JSON, followed by the batches of its slices.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogObject {
    /// The state after the slices.
    pub(super) tracks: Tracks,
    #[serde(rename = "cuts")]
    pub(super) slices: Vec<JournalSlice>,
    /// Only the first object of a run has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) origin: Option<Origin>,
    #[serde(skip)]
    pub(super) batches: Vec<Bytes>,
}

impl LogObject {
    pub(super) fn name(number: u64, run: &str) -> String {
        format!("{number:016}_{run}")
    }

    /// Returns the number and the run in a name.
    pub(super) fn parse_name(name: &str) -> Option<(u64, &str)> {
        let [text, run] =
            fields(name).filter(|[_, run]| Run::is_named_in(run) && !run.contains(['.', '_']))?;
        Some((number(text).filter(|number| *number > 0)?, run))
    }

    pub(super) fn read(target: &dyn Target, number: u64, run: &str) -> Result<LogObject, TargetError> {
        let names = [LogObject::name(number, run)];
        let object = target.get(LOG, &names).pop().transpose()?.and_then(LogObject::decode);
        object.ok_or_else(|| TargetError::Damaged(format!("{LOG}/{}", names[0])))
    }

    /// Returns whether the log objects from the number `first` up to this one, exclusive, are known to have
    /// no change of a store. A replay can then do without them.
    pub(super) fn has_all_changes_from(&self, first: u64, store: StoreId) -> bool {
        let previous = match self.slices.iter().find(|slice| slice.store == store) {
            Some(slice) => slice.previous,
            None => self.tracks.get(&store).and_then(|track| track.changed),
        };
        previous.is_some_and(|number| number < first)
    }

    pub(super) fn encode(&self) -> Bytes {
        // Serialising plain data cannot fail.
        let mut bytes = serde_json::to_vec(self).unwrap_or_default();
        bytes.push(b'\n');
        bytes.reserve_exact(self.batches.iter().map(Bytes::len).sum());
        self.batches.iter().for_each(|batches| bytes.extend_from_slice(batches));
        bytes.into()
    }

    pub(super) fn decode(mut bytes: Bytes) -> Option<LogObject> {
        let line = bytes.split_to(bytes.iter().position(|byte| *byte == b'\n')? + 1);
        let mut object: LogObject = serde_json::from_slice(&line).ok()?;
        for slice in &object.slices {
            object.batches.push((slice.bytes <= bytes.len()).then(|| bytes.split_to(slice.bytes))?);
        }
        bytes.is_empty().then_some(object)
    }
}

/// Reads `bytes` as a log object and as each kind of name, and returns whether any reader accepts it.
///
/// # Panics
/// Panics if an accepted value changes when it is written and read again.
pub fn fuzz(bytes: &[u8]) -> bool {
    let name = String::from_utf8_lossy(bytes);
    let (run, base, log) =
        (Run::parse(&name), Base::parse(&name), LogObject::decode(Bytes::copy_from_slice(bytes)));
    assert_eq!(run.as_ref().and_then(|run| Run::parse(&run.name())), run);
    assert_eq!(base.as_ref().and_then(|base| Base::parse(&base.name())), base);
    assert_eq!(log.as_ref().and_then(|log| LogObject::decode(log.encode())), log);
    run.is_some() || base.is_some() || log.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Existing backups must stay readable, so any change to these texts needs a new format number.
    #[test]
    fn formats_match_the_golden_texts() {
        let run = Run::parse("0000000002-0000000b_0000000001-0000000a_7").unwrap();
        assert_eq!((Run::id_after(&run.parent, 11), run.first), (run.id, 7));
        let base = Base::parse("0000000000000009_0000000002-0000000b_ff_2_8_5_6_1_3_shop").unwrap();
        assert_eq!([base.logged, base.generation, base.from, base.lsn, base.at.0], [9, 2, 8, 5, 6]);
        assert_eq!((base.store, &*base.part_names().last().unwrap()), (255, "0000000002-0000000b_1_2"));
        let log = concat!(
            r#"{"tracks":{"0":{"generation":2,"mark":{"salt":1,"lsn":9,"epoch":3,"segment":4,"offset":5},"#,
            r#""at":7,"base":{"sent":{"at":6,"bytes":1,"log_bytes":2}}}},"#,
            r#""cuts":[{"store":0,"at":7,"lsn":9,"batches":1,"bytes":2}]}"#,
            "\nab"
        );
        assert_eq!(LogObject::decode(log.into()).unwrap().encode(), log);
        assert_eq!(LogObject::decode(log[..log.len() - 1].into()), None);
        let later = log
            .replace(r#""log_bytes":2}}"#, r#""log_bytes":2}},"untimed":3,"changed":4,"deleted_at":8"#)
            .replace(r#""bytes":2}]"#, r#""bytes":2,"since":1,"previous":3}]"#);
        assert_eq!(LogObject::decode(later.clone().into()).unwrap().encode(), later);
    }
}
