//! Simulates one stream from a seed, with the real offsets, reads and retention.
//!
//! Publishers send requests and repeat some of them. Batches stay in flight for a while, and then become
//! durable, are refused or are lost in a crash. Each durable message is copied to an archive at once, with
//! which readers, searches for a time and retention are compared.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Mutex;

use windlass_core::id::JobId;
use windlass_core::job::{Chunk, JobSpec, Payload};
use windlass_core::requests::{StreamLimits, TOPIC_EXCHANGE};
use windlass_core::routing::MessageFilter;
use windlass_core::store::memory::MemoryStore;
use windlass_core::store::{Batch, Store, Write};
use windlass_core::stream::{
    self, Appended, Appends, Bounds, ChunkCache, Entry, Logs, PageSize, Selection, StreamNo, keys,
};
use windlass_core::time::Timestamp;

use crate::rng::Rng;
pub use crate::routing::{Situations, Violation};

/// A durable request is in the stream once, however often it is sent.
const APPENDED_ONCE: &str = "appended once";
/// Offsets rise and times never decrease, also across crashes.
const ONE_LOG: &str = "one log";
/// A reader gets every retained match from its start, or is told what it has missed.
const READ_COMPLETE: &str = "reads are complete";
/// Nothing within both limits is deleted, and nothing beyond them stays.
const RETAINED: &str = "retained";
/// The names of all invariants.
pub const INVARIANTS: [&str; 4] = [APPENDED_ONCE, ONE_LOG, READ_COMPLETE, RETAINED];

const STREAM: StreamNo = 1;
const STEPS: u32 = 400;
const TOPICS: [&str; 3] = ["a.x", "a.y", "b"];
/// The number of latest requests that may be repeated.
const REPEATED_MAX: usize = 6;
const UNLIMITED: PageSize = PageSize { messages: usize::MAX, bytes: usize::MAX };

type Checked<T = ()> = Result<T, Violation>;

fn ensure(holds: bool, invariant: &'static str, what: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(Violation { invariant, what: what() }) }
}

fn fault(error: impl std::fmt::Display) -> Violation {
    Violation { invariant: "no fault", what: error.to_string() }
}

/// Returns the message with this number.
fn message(number: u64) -> JobSpec {
    let topic = TOPICS[number as usize % TOPICS.len()];
    let mut message = JobSpec::new(topic, Payload::json(number.to_string()));
    message.id = Some(JobId(u128::from(number).to_be_bytes()));
    message.publish_to(TOPIC_EXCHANGE, topic);
    message
}

fn number_of(entry: &Entry) -> u64 {
    u128::from_be_bytes(entry.job().id.0) as u64
}

struct InFlight {
    request: Range<u64>,
    writes: Vec<Write>,
    appended: Appended,
}

struct World {
    rng: Rng,
    now: Timestamp,
    limits: StreamLimits,
    /// The chance of a refused batch, per mille.
    refusals: u32,
    store: MemoryStore,
    logs: Logs,
    in_flight: VecDeque<InFlight>,
    /// The numbers of the messages of the latest requests.
    requests: VecDeque<Range<u64>>,
    last_number: u64,
    /// The first numbers of the durable requests.
    durable: BTreeSet<u64>,
    archive: Vec<Entry>,
    /// For each chunk, the index of its last message in the archive, and its size.
    chunks: Vec<(usize, u64)>,
    /// The number of chunks that retention has deleted.
    deleted: usize,
    situations: Situations,
}

/// Runs one seed.
///
/// # Errors
/// Returns the first violation.
pub fn run(seed: u64) -> Result<Situations, Violation> {
    let mut rng = Rng::new(seed, 0);
    let max_age_ms = rng.chance(600).then(|| rng.between(500, 8_000));
    let max_bytes = rng.chance(600).then(|| rng.between(200, 4_000));
    let mut world = World {
        refusals: rng.pick(&[0, 150]),
        rng,
        now: Timestamp(1_800_000_000_000),
        limits: StreamLimits { max_age_ms, max_bytes },
        store: MemoryStore::new(),
        logs: Logs::default(),
        in_flight: VecDeque::new(),
        requests: VecDeque::new(),
        last_number: 0,
        durable: BTreeSet::new(),
        archive: Vec::new(),
        chunks: Vec::new(),
        deleted: 0,
        situations: Situations::new(),
    };
    world.logs.open(STREAM);
    (0..STEPS).try_for_each(|_| world.step())?;
    Ok(world.situations)
}

impl World {
    fn step(&mut self) -> Checked {
        self.now = Timestamp(self.now.0 + self.rng.below(100) - if self.rng.chance(20) { 500 } else { 0 });
        match self.rng.below(100) {
            0..30 => self.publish(),
            30..62 => return self.finish_batch(),
            62..82 => return self.read(),
            82..90 => return self.search(),
            90..97 => return self.trim(),
            _ => return self.crash(),
        }
        Ok(())
    }

    fn reach(&mut self, situation: &'static str) {
        *self.situations.entry(situation).or_default() += 1;
    }

    fn bounds(&self) -> Bounds {
        self.logs.bounds(STREAM).unwrap_or_default()
    }

    fn commit(&self, writes: Vec<Write>) {
        self.store.commit(vec![Batch { writes, settles: false, queue: None }]);
    }

    fn publish(&mut self) {
        let request = if !self.requests.is_empty() && self.rng.chance(400) {
            self.requests[self.rng.below(self.requests.len() as u64) as usize].clone()
        } else {
            let request = self.last_number..self.last_number + self.rng.pick(&[1, 1, 2, 7]);
            self.last_number = request.end;
            self.requests.push_front(request.clone());
            self.requests.truncate(REPEATED_MAX);
            request
        };
        let messages: Vec<_> = request.clone().map(message).collect();
        let (id, mut appends, mut writes) = (stream::request_id(&messages), Appends::default(), Vec::new());
        messages.into_iter().for_each(|message| appends.add(message, &[STREAM], id));
        match self.logs.append(appends, (self.now, || JobId([0; 16])), &mut writes) {
            Ok(appended) => self.in_flight.push_back(InFlight { request, writes, appended }),
            Err(_) => self.reach("repeat of a request in flight"),
        }
    }

    fn finish_batch(&mut self) -> Checked {
        let Some(InFlight { request, writes, appended }) = self.in_flight.pop_front() else { return Ok(()) };
        if self.rng.chance(self.refusals) {
            self.reach("refused batch");
            self.logs.settle(&appended, false);
            return Ok(());
        }
        let (before, mut last) = (self.bounds().end.offset, self.archive.len());
        for write in &writes {
            if let Write::Put { key, value } = write
                && key.starts_with(&keys::CHUNKS)
            {
                last += Chunk::decode(value.clone()).map_err(fault)?.jobs();
                self.chunks.push((last - 1, value.len() as u64));
            }
        }
        self.commit(writes);
        self.logs.settle(&appended, true);
        let offsets = before..self.bounds().end.offset;
        let page = stream::read_page(&self.store, STREAM, offsets, (&Selection::default(), UNLIMITED))
            .map_err(fault)?;
        let expected: Vec<_> =
            if self.durable.insert(request.start) { request.collect() } else { Vec::new() };
        if expected.is_empty() {
            self.reach("repeat of a durable request");
        }
        for entry in &page.entries {
            let follows = |last: &Entry| {
                last.offset < entry.offset && last.job().enqueued_at <= entry.job().enqueued_at
            };
            ensure(self.archive.last().is_none_or(follows), ONE_LOG, || {
                format!("{entry:?} after {:?}", self.archive.last())
            })?;
            self.archive.push(entry.clone());
        }
        let found: Vec<_> = page.entries.iter().map(number_of).collect();
        ensure(found == expected, APPENDED_ONCE, || format!("appended {found:?} instead of {expected:?}"))
    }

    /// Reads pages from a random offset to the end.
    fn read(&mut self) -> Checked {
        let Bounds { first, end } = self.bounds();
        let start = self.rng.between(first.offset, end.offset.max(first.offset)).min(end.offset);
        let topic = self.rng.pick(&["#", "a.*", "b"]);
        let selection = Selection::new(&[topic.to_owned()], MessageFilter::default());
        let size =
            PageSize { messages: self.rng.pick(&[1, 3, 100]), bytes: self.rng.pick(&[1, 100, 10_000]) };
        let (mut next, mut found, cache) = (start, Vec::new(), Mutex::new(ChunkCache::new(4_096)));
        while next < end.offset {
            let (offsets, wanted) = (next..end.offset, (&selection, size));
            let page = match stream::read_cached_tail(&cache, 1_024, STREAM, offsets.clone(), wanted) {
                Some(page) => page,
                None => {
                    stream::read_cached_page((&self.store, &cache), STREAM, offsets, wanted).map_err(fault)?
                }
            };
            ensure(page.next > next, READ_COMPLETE, || format!("a reader is stuck at {next}"))?;
            found.extend(page.entries);
            next = page.next;
        }
        let is_selected = |entry: &&Entry| windlass_core::requests::topic_matches(topic, &entry.job().kind);
        let expected = self.archive.iter().filter(|entry| entry.offset >= start).filter(is_selected);
        ensure(found.iter().eq(expected), READ_COMPLETE, || format!("{topic} from {start} gave {found:?}"))
    }

    fn search(&mut self) -> Checked {
        let index = self.rng.below(self.archive.len() as u64 + 1) as usize;
        let stored = self.archive.get(index).map_or(self.now, |entry| entry.job().enqueued_at);
        let (time, bounds) = (stored.plus_ms(self.rng.below(2)), self.bounds());
        let offset = stream::offset_at(&self.store, STREAM, bounds, time).map_err(fault)?;
        let mut retained = self.archive.iter().filter(|entry| entry.offset >= bounds.first.offset);
        let is_exact = retained.all(|entry| (entry.offset >= offset) == (entry.job().enqueued_at >= time));
        ensure(is_exact, READ_COMPLETE, || format!("{time:?} was found at offset {offset}"))
    }

    fn trim(&mut self) -> Checked {
        if stream::is_over_limits(self.bounds(), self.limits, self.now) {
            let retention = stream::StreamRetention::chosen(self.limits);
            let trim =
                stream::expired(&self.store, (STREAM, self.bounds()), retention, self.now).map_err(fault)?;
            self.logs.hide_before(STREAM, trim.first);
            self.commit(trim.writes);
        }
        let first = self.bounds().first.offset;
        let deleted = self.chunks.partition_point(|(last, _)| self.archive[*last].offset < first);
        let exceeds = |index: usize| {
            let age = self.now.since_ms(self.archive[self.chunks[index].0].job().enqueued_at);
            let bytes: u64 = self.chunks[index..].iter().map(|(_, bytes)| bytes).sum();
            self.limits.max_age_ms.is_some_and(|max| age > max)
                || self.limits.max_bytes.is_some_and(|max| bytes > max)
        };
        ensure(deleted == self.chunks.len() || !exceeds(deleted), RETAINED, || {
            format!("offset {first} stays")
        })?;
        // The size of a refused batch counts until the chunks around it are deleted.
        let is_needless = deleted > self.deleted && self.refusals == 0 && !exceeds(deleted - 1);
        ensure(!is_needless, RETAINED, || format!("the chunk before offset {first} was within the limits"))?;
        if deleted == self.chunks.len() && deleted > self.deleted {
            self.reach("stream emptied");
        }
        self.deleted = deleted;
        Ok(())
    }

    fn crash(&mut self) -> Checked {
        self.reach("crash");
        let before = self.bounds();
        self.in_flight.clear();
        self.logs = Logs::recover(&self.store, [STREAM], self.now).map_err(fault)?;
        // The id of a request is stored with its messages, so retention ends its memory.
        let gone: BTreeSet<_> =
            self.archive.iter().filter(|entry| entry.offset < before.first.offset).map(number_of).collect();
        self.requests.retain(|request| !gone.contains(&request.start));
        let after = self.bounds();
        ensure(after.end == before.end, ONE_LOG, || format!("{before:?} became {after:?}"))?;
        ensure(after.first.offset == before.first.offset, RETAINED, || format!("{before:?} became {after:?}"))
    }
}
