//! Appends to the log.

use bytes::Bytes;

use super::{DurableInterval, FollowedStore, Position, Uploader};
use crate::backup::objects::{Base, JournalSlice, LastBase, LogObject, Track};
use crate::backup::{BASES, Gap, LOG, StoreId, TargetError};

/// The approximate size of a slice's description, in bytes.
const SLICE_BYTES: usize = 100;
/// The next base becomes due by the size of the changes since the last one. Smaller changes count as this
/// many bytes, because a restore needs one request for each log object, however small it is.
const REQUEST_BYTES: u64 = 32 << 10;
/// A slice gets [`JournalSlice::since`] if its records may be older than its time by more than this many
/// milliseconds. The uploader samples the journal once a second, so a smaller difference is normal.
const TIMED_MS_MAX: u64 = 2_000;
/// If the clock steps back by more than this, a new generation begins. A restore stops at the first slice
/// that is later than the requested time, so it would miss the slices that follow with earlier times.
pub(super) const STEP_BACK_MS_MAX: u64 = 10_000;

/// A log object and the bases that it makes valid. After an error it is sent again unchanged, because the
/// failed request may still arrive.
#[derive(Clone)]
pub(super) struct Upload {
    bases: Vec<Base>,
    log: Bytes,
    then: Position,
}

impl FollowedStore {
    /// Adds the unsent changes to `object` until they fill `room` bytes, and moves `track` past them.
    fn read(
        &self,
        store: StoreId,
        track: &mut Track,
        object: &mut LogObject,
        number: u64,
        mut room: usize,
    ) -> Result<(), Gap> {
        let (now, end) = self.seen;
        if end.salt != track.mark.salt || end.lsn < track.mark.lsn {
            return Err(Gap::Diverged);
        }
        let last = DurableInterval { since: now, at: now, lsn: end.lsn };
        for DurableInterval { since, at, lsn } in self.notes.iter().copied().chain([last]) {
            if track.at.since_ms(at) > STEP_BACK_MS_MAX {
                return Err(Gap::Dropped);
            }
            if track.mark.lsn < lsn && room > 0 {
                let changes = self.source.read(track.mark, lsn, room)?;
                let (batches, bytes) = (changes.batches, changes.bytes.len());
                track.mark = changes.last;
                if batches > 0 {
                    room = room.saturating_sub(bytes + SLICE_BYTES);
                    let since = Some(since.max(track.at)).filter(|since| at.since_ms(*since) > TIMED_MS_MAX);
                    track.untimed = since.map(|_| number).or(track.untimed);
                    let previous = track.changed.replace(number);
                    object.slices.push(JournalSlice {
                        store,
                        at,
                        lsn: changes.last.lsn,
                        batches,
                        bytes,
                        since,
                        previous,
                    });
                    object.batches.push(changes.bytes.into());
                }
            }
            if track.mark.lsn < lsn {
                break;
            }
            track.at = at;
        }
        Ok(())
    }

    /// Begins a generation at the end of the journal. `is_lost` says that objects of the old one are missing.
    fn new_track(&self, generation: u64, old: Option<Track>, is_lost: bool) -> Track {
        let earlier = old.and_then(|track| match track.base {
            LastBase::MissingSince(since) => Some(since),
            LastBase::Sent { at, .. } => is_lost.then_some(at),
        });
        let (at, mark) = self.seen;
        let base = LastBase::MissingSince(earlier.into_iter().chain(self.unsent_since()).fold(at, Ord::min));
        Track { generation, mark, at, base, untimed: None, changed: Some(generation), deleted_at: None }
    }
}

impl Uploader {
    /// Sends one object with noted changes, and begins a run first if there is none. Returns whether more
    /// changes are waiting.
    ///
    /// # Errors
    /// Returns the error of the target, or why this server must not write to it.
    pub fn send_log(&self) -> Result<bool, TargetError> {
        let sent = self.send_next();
        let mut state = self.state();
        state.log_error = sent.clone().err();
        sent.map(|()| {
            state.position.is_some() && state.stores.values().any(|followed| !followed.notes.is_empty())
        })
    }

    fn send_next(&self) -> Result<(), TargetError> {
        let (position, in_flight) = {
            let state = self.state();
            (state.position.clone(), state.in_flight.clone())
        };
        let Some(position) = position.map_or_else(|| self.begin_run(), |it| Ok(Some(it)))? else {
            return Ok(());
        };
        let Some(upload) = in_flight.or_else(|| self.prepare(&position)) else { return Ok(()) };
        self.state().in_flight = Some(upload.clone());
        upload.bases.iter().try_for_each(|base| self.target.put(BASES, &base.name(), Bytes::new()))?;
        self.target.put(LOG, &LogObject::name(position.next, &position.run), upload.log)?;
        // A base must not end the lag if another server has begun a run at the same time.
        if !upload.bases.is_empty() {
            self.check_run()?;
        }
        let mut state = self.state();
        if state.position.is_none() {
            return Ok(());
        }
        for (store, followed) in &state.stores {
            let sent = upload.then.tracks.get(store).filter(|track| track.mark.salt == followed.seen.1.salt);
            sent.into_iter().for_each(|track| followed.source.release(track.mark));
        }
        state.finished.retain(|(base, _)| upload.bases.iter().all(|sent| sent.attempt != base.attempt));
        state.pruned_at.take_if(|_| !upload.bases.is_empty());
        state.advance(upload.then);
        Ok(())
    }

    /// Builds the next upload. Returns `None` if nothing has changed that a restore needs.
    fn prepare(&self, position: &Position) -> Option<Upload> {
        let (stores, finished, may_delete, lacks_objects, owes_answer) = {
            let mut state = self.state();
            (
                state.stores.clone(),
                state.finished.clone(),
                state.may_delete,
                std::mem::take(&mut state.lacks_objects),
                std::mem::take(&mut state.owes_answer),
            )
        };
        let mut object = LogObject { tracks: position.tracks.clone(), ..LogObject::default() };
        let busy = stores.values().filter(|followed| !followed.notes.is_empty()).count();
        let room = self.settings.object_bytes.div_ceil(busy.max(1));
        for (store, followed) in &stores {
            let old = position.tracks.get(store).copied();
            let moved = old.filter(|_| !lacks_objects).and_then(|mut track| {
                followed.read(*store, &mut track, &mut object, position.next, room).ok().map(|()| track)
            });
            object.tracks.insert(
                *store,
                moved.unwrap_or_else(|| followed.new_track(position.next, old, lacks_objects)),
            );
        }
        let mut bases = Vec::new();
        for (base, bytes) in finished.into_iter().filter(|(base, _)| base.run == position.run) {
            let track =
                object.tracks.get_mut(&base.store).filter(|track| track.generation == base.generation);
            if let Some(track) = track.filter(|track| track.mark.lsn >= base.lsn) {
                track.base = LastBase::Sent { at: base.at, bytes, log_bytes: 0 };
                bases.push(Base { logged: position.next, ..base });
            }
        }
        if object.slices.is_empty()
            && bases.is_empty()
            && !owes_answer
            && object.tracks.values().all(|it| it.generation < position.next)
        {
            self.state().advance(Position { tracks: object.tracks, ..position.clone() });
            return None;
        }
        let now = self.host.now();
        object.tracks.retain(|store, track| {
            let own =
                object.slices.iter().filter(|slice| slice.store == *store).map(|slice| slice.bytes as u64);
            if let (LastBase::Sent { log_bytes, .. }, own @ 1..) = (&mut track.base, own.sum::<u64>()) {
                *log_bytes = log_bytes.saturating_add(own.max(REQUEST_BYTES));
            }
            let exists = self.host.name_of(*store).is_some();
            track.deleted_at = track.deleted_at.or(Some(now)).filter(|_| !exists);
            !may_delete || now.since_ms(track.at) <= self.settings.keep_ms || exists
        });
        let log = object.encode();
        Some(Upload {
            bases,
            log,
            then: Position { run: position.run.clone(), next: position.next + 1, tracks: object.tracks },
        })
    }
}

impl super::State {
    /// Drops the notes that `position` covers, and the bases that it has made useless.
    fn advance(&mut self, position: Position) {
        for (store, followed) in &mut self.stores {
            if let Some(track) =
                position.tracks.get(store).filter(|track| track.mark.salt == followed.seen.1.salt)
            {
                followed.notes.retain(|note| note.lsn > track.mark.lsn);
                followed.behind.take_if(|(_, lsn)| *lsn <= track.mark.lsn);
            }
        }
        self.finished.retain(|(base, _)| {
            let track = position.tracks.get(&base.store).filter(|_| self.stores.contains_key(&base.store));
            base.run == position.run && track.is_some_and(|track| track.generation == base.generation)
        });
        (self.position, self.in_flight) = (Some(position), None);
    }
}
