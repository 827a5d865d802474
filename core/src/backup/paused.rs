//! Pauses a restored store before a server opens it.

use bytes::Bytes;

use crate::horizon::{Hold, Horizon};
use crate::id::QueueName;
use crate::queue::{QueueRecord, read};
use crate::schedule::{ScheduleRecord, decode_schedule, encode_schedule};
use crate::store::keys::{self, region};
use crate::store::{ReadError, Store, Write};
use crate::time::Timestamp;

/// The name under which the store has the time of the last pause. A queue or schedule with another time was
/// paused by an operator.
const KEY: &str = "paused";

/// Returns the writes that pause all queues and schedules of a store, and hold its horizon.
///
/// # Errors
/// [`ReadError`] if the store cannot be read.
pub fn pause_copy(store: &dyn Store, now: Timestamp) -> Result<Vec<Write>, ReadError> {
    let horizon = Horizon { hold: Hold::PausedCopy, ..Horizon::new(now) };
    Ok([Pausable::read(store)?.pause(now), vec![horizon.write()]].concat())
}

/// The queues and schedules of a store.
#[derive(Debug)]
pub struct Pausable {
    queues: Vec<(QueueName, QueueRecord)>,
    schedules: Vec<ScheduleRecord>,
    last_pause: Option<Timestamp>,
}

impl Pausable {
    /// Reads the queues and schedules. Invalid records are skipped, because the server reports them at its
    /// start.
    ///
    /// # Errors
    /// [`ReadError`] if the store cannot be read.
    pub fn read(store: &dyn Store) -> Result<Pausable, ReadError> {
        let ((from, to), mut schedules) = (keys::region_range(region::SCHEDULE), Vec::new());
        store.scan(&from, &to, &mut |_, value| {
            schedules.extend(decode_schedule(&value));
            true
        })?;
        Ok(Pausable {
            last_pause: store
                .get(&keys::meta_key(KEY))?
                .and_then(|it| Some(Timestamp(u64::from_be_bytes(*it.first_chunk()?)))),
            queues: read::queues(store)?.into_iter().flatten().filter(|(_, it)| !it.is_deleted()).collect(),
            schedules,
        })
    }

    /// Returns the writes that pause all queues and schedules.
    #[must_use]
    pub fn pause(self, now: Timestamp) -> Vec<Write> {
        // A second pause keeps the time of the first, so that both are resumed together.
        let now = self.last_pause.filter(|_| self.still_paused() != Default::default()).unwrap_or(now);
        let time =
            Write::Put { key: keys::meta_key(KEY), value: Bytes::copy_from_slice(&now.0.to_be_bytes()) };
        let queues = self.queues.into_iter().map(|(name, mut record)| {
            record.paused_at.get_or_insert(now);
            Write::Put { key: keys::queue_key(&name), value: record.to_bytes() }
        });
        let schedules = self.schedules.iter().map(|record| Write::Put {
            key: keys::schedule_key(&record.spec.name),
            value: encode_schedule(&record.paused(now)),
        });
        queues.chain(schedules).chain([time]).collect()
    }

    /// Returns the queues and schedules that [`pause`](Self::pause) has paused, and nobody has resumed.
    pub fn still_paused(&self) -> (Vec<QueueName>, Vec<String>) {
        let is_ours = |at: Option<Timestamp>| at.is_some() && at == self.last_pause;
        let queues = self.queues.iter().filter(|(_, record)| is_ours(record.paused_at));
        let schedules = self.schedules.iter().filter(|record| is_ours(record.paused_at));
        (queues.map(|(name, _)| name.clone()).collect(), schedules.map(|it| it.spec.name.clone()).collect())
    }
}
