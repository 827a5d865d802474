//! Sessions of workers as one queue knows them, and what they are to be told: gathered while a message is carried out, one
//! list per worker.

use std::collections::VecDeque;

use super::op::{SessionLink, WorkerEvent};
use crate::id::WorkerId;
use crate::queue::id_map::{IdHash, KeyMap};
use crate::queue::{Kinds, QueueOutput};

/// How many workers back an event looks for others of its worker: thousands may be told something in one message.
const LOOK_BACK: usize = 16;

/// Who can be reached, and what they are to be told.
pub(super) struct Sessions<L> {
    links: KeyMap<WorkerId, L>,
    /// The kinds of the workers that have named any, each with its session.
    kinds: KeyMap<WorkerId, (u64, Kinds)>,
    /// Slots of the blocking fetches that are not answered yet.
    blocked: KeyMap<WorkerId, u32>,
    /// Workers among those for whom there are jobs now.
    woken: VecDeque<WorkerId>,
    events: VecDeque<(WorkerId, Vec<WorkerEvent>)>,
}

impl<L: SessionLink> Sessions<L> {
    pub(super) fn new(seed: u64) -> Sessions<L> {
        let (links, blocked) =
            (KeyMap::with_hasher(IdHash::new(seed)), KeyMap::with_hasher(IdHash::new(seed)));
        let kinds = KeyMap::with_hasher(IdHash::new(seed));
        Sessions { links, kinds, blocked, woken: VecDeque::new(), events: VecDeque::new() }
    }

    /// Remembers how to reach a worker. An older session than the one that is known changes nothing.
    pub(super) fn attach(&mut self, link: L) {
        let worker = link.worker();
        match self.number(&worker) {
            Some(known) if known > link.session() => return,
            Some(known) if known < link.session() => self.detach(&worker),
            _ => {}
        }
        self.links.insert(worker, link);
    }

    /// Whether `session` is the last one that is known of this worker, or none is known.
    pub(super) fn is_last(&self, worker: &WorkerId, session: u64) -> bool {
        self.links.get(worker).is_none_or(|link| link.session() <= session)
    }

    /// How the last session that is known of this worker is reached.
    pub(super) fn link(&self, worker: &WorkerId) -> Option<&L> {
        self.links.get(worker)
    }

    /// The number of that session.
    pub(super) fn number(&self, worker: &WorkerId) -> Option<u64> {
        self.links.get(worker).map(SessionLink::session)
    }

    /// Remembers the kinds of a session, which may not be attached yet.
    pub(super) fn set_kinds(&mut self, worker: WorkerId, session: u64, kinds: Kinds) {
        if self.kinds.get(&worker).is_some_and(|(known, _)| *known > session) {
            return;
        }
        if kinds.is_any() {
            self.kinds.remove(&worker);
        } else {
            self.kinds.insert(worker, (session, kinds));
        }
    }

    /// The kinds that a worker has named, if any.
    pub(super) fn kinds(&self, worker: &WorkerId) -> Option<&Kinds> {
        self.kinds.get(worker).map(|(_, kinds)| kinds)
    }

    /// Forgets a worker's session, and its events: the next session would take a delivery for one of its own.
    pub(super) fn detach(&mut self, worker: &WorkerId) {
        if let Some(link) = self.links.remove(worker) {
            if self.kinds.get(worker).is_some_and(|(session, _)| *session <= link.session()) {
                self.kinds.remove(worker);
            }
            self.blocked.remove(worker);
            self.events.retain(|(to, _)| to != worker);
        }
    }

    /// A fetch begins, a blocking one if it has `blocking` slots. One that still blocks gets its answer.
    pub(super) fn begin_fetch(&mut self, worker: WorkerId, blocking: Option<u32>) {
        if self.blocked.remove(&worker).is_some() {
            self.tell(worker, WorkerEvent::Deliver { jobs: Vec::new(), drained: false });
        }
        self.blocked.extend(blocking.map(|slots| (worker, slots)));
    }

    /// Whether a blocking fetch takes this output: it goes on after an empty answer, and is tried again after a wake-up.
    pub(super) fn absorbs(&mut self, out: &mut QueueOutput) -> bool {
        match out {
            QueueOutput::WakeUp { worker } if self.blocked.contains_key(worker) => {
                self.woken.push_back(*worker);
                true
            }
            QueueOutput::Deliver { worker, jobs, .. } if jobs.is_empty() => self.blocked.contains_key(worker),
            QueueOutput::Deliver { worker, drained, .. } => {
                *drained &= self.blocked.remove(worker).is_none();
                false
            }
            _ => false,
        }
    }

    /// Worker and slots of a blocking fetch that is to be tried again.
    pub(super) fn next_woken(&mut self) -> Option<(WorkerId, u32)> {
        let mut woken = std::iter::from_fn(|| self.woken.pop_front());
        woken.find_map(|worker| Some((worker, *self.blocked.get(&worker)?)))
    }

    /// Takes an event for a worker.
    pub(super) fn tell(&mut self, worker: WorkerId, event: WorkerEvent) {
        // Few workers are told something in one message; the last one mostly again.
        match self.events.iter_mut().rev().take(LOOK_BACK).find(|(to, _)| *to == worker) {
            Some((_, events)) => events.push(event),
            None => self.events.push_back((worker, vec![event])),
        }
    }

    /// What the next worker is to be told. One without a session learns what it needs when it comes back with its leases.
    pub(super) fn next_events(&mut self) -> Option<(WorkerId, Vec<WorkerEvent>)> {
        self.events.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Link;

    impl SessionLink for Link {
        fn worker(&self) -> WorkerId {
            WorkerId([0; 16])
        }

        fn session(&self) -> u64 {
            1
        }
    }

    /// Else the time for waking all workers of a queue would grow with the square of their number.
    #[test]
    fn events_are_gathered_for_the_last_workers_only() {
        let mut sessions = Sessions::new(7);
        sessions.attach(Link);
        let worker = |no: usize| WorkerId([u8::try_from(no).unwrap(); 16]);
        for no in [0, 0].into_iter().chain(1..=LOOK_BACK).chain([0]) {
            sessions.tell(worker(no), WorkerEvent::WakeUp);
        }
        let told = std::iter::from_fn(|| sessions.next_events()).collect::<Vec<_>>();
        assert_eq!(told.len(), LOOK_BACK + 2);
        assert_eq!((told[0].0, told[0].1.len()), (worker(0), 2));
        assert_eq!(told.last().unwrap().0, worker(0), "the order stays");
    }
}
