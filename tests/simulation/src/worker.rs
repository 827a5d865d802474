//! Simulates workers, which receive jobs over a stream, run them and report the outcome. Workers crash, get
//! suspended, and reconnect with their leases. Some report a job whose lease they have lost, or report twice.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use windlass_core::job::Payload;
use windlass_core::wire::{Token, Verdict};

use crate::history::{Event, Key, Process};
use crate::needs::{kinds_of, labels_of};
use crate::node::session::{ToServer, ToWorker};
use crate::rng::Rng;
use crate::world::{Event as WorldEvent, World};

/// The number of unanswered heartbeats after which a worker closes its connection.
const SILENT_BEATS: u64 = 3;
/// The probability, per thousand heartbeats, that a worker switches to a new connection. It applies only if
/// `Setup::gathers` is set.
const REDIRECTS: u32 = 300;

#[derive(Debug, Clone, Copy)]
struct Run {
    cancelled: bool,
    lost: bool,
}

#[derive(Debug, Clone)]
struct Outcome {
    key: Key,
    token: Token,
    verdict: Verdict,
}

/// The behaviour of a simulated worker.
#[derive(Debug, Clone)]
pub struct Behaviour {
    /// The number of jobs that the worker runs concurrently.
    pub slots: u32,
    /// The queues that the worker subscribes to.
    pub queues: Vec<usize>,
    /// Whether the queues are polled in strict order rather than randomly.
    pub strict: bool,
    /// The maximum run time of a handler, in milliseconds.
    pub run_ms: u64,
    /// The number of attempts per thousand that do not succeed.
    pub fails: u32,
    /// The number of attempts per thousand that crash the worker.
    pub poison: u32,
    /// Whether the worker reports a job even after it was notified that the lease is lost.
    pub reports_lost: bool,
    /// The number of reports per thousand that are followed by a duplicate or outdated report.
    pub twice: u32,
}

/// A simulated worker.
#[derive(Debug)]
pub struct Worker {
    /// The worker's behaviour.
    pub behaviour: Behaviour,
    rng: Rng,
    /// The number of the worker's current process, or 0 before the first start.
    pub life: u32,
    /// Whether the worker is running.
    pub alive: bool,
    /// The time until which the worker is suspended.
    pub paused_until: u64,
    /// The time until which the worker's handlers are slow.
    pub slow_until: u64,
    stream: Option<(u64, bool)>,
    known: bool,
    granted: u32,
    running: BTreeMap<(Key, Token), Run>,
    finished: VecDeque<Outcome>,
    unanswered: BTreeMap<u64, Vec<Outcome>>,
    last_report: u64,
    asked_at: Option<u64>,
    /// The leases of the jobs that the worker finished most recently. They are used to send duplicate
    /// reports.
    past: VecDeque<(Key, Token)>,
    /// The time since which the worker has been connected with a free slot, or `None` if it is busy or
    /// disconnected.
    pub idle_since: Option<u64>,
}

impl Worker {
    /// Creates a worker that has not started yet.
    pub fn new(seed: u64, index: usize, behaviour: Behaviour) -> Worker {
        Worker {
            behaviour,
            rng: Rng::new(seed, 30 + index as u64),
            life: 0,
            alive: false,
            paused_until: 0,
            slow_until: 0,
            stream: None,
            known: false,
            granted: 0,
            running: BTreeMap::new(),
            finished: VecDeque::new(),
            unanswered: BTreeMap::new(),
            last_report: 0,
            asked_at: None,
            past: VecDeque::new(),
            idle_since: None,
        }
    }

    fn leases(&self) -> Vec<(Key, Token)> {
        let running = self.running.iter().filter(|(_, run)| !run.lost).map(|(lease, _)| *lease);
        running.chain(self.finished.iter().map(|outcome| (outcome.key, outcome.token))).collect()
    }

    fn mark_idle(&mut self, at: u64) {
        let free = self.running.len() < self.behaviour.slots as usize;
        let connected = self.stream.is_some_and(|(_, welcomed)| welcomed);
        if free && connected && self.alive {
            self.idle_since.get_or_insert(at);
        } else {
            self.idle_since = None;
        }
    }
}

impl World {
    fn process(&self, worker: usize) -> Process {
        Process { worker, life: self.workers[worker].life }
    }

    /// Starts a new process for a worker.
    pub(crate) fn worker_begins(&mut self, worker: usize) {
        if self.workers[worker].alive {
            return;
        }
        let it = &mut self.workers[worker];
        it.life += 1;
        it.alive = true;
        it.known = false;
        self.emit(Event::WorkerStarted { by: self.process(worker) });
        self.worker_connects(worker, self.workers[worker].life);
    }

    /// Kills a worker's process with all its running jobs, and restarts it after `down_ms`.
    pub(crate) fn worker_dies(&mut self, worker: usize, down_ms: u64) {
        if !self.workers[worker].alive {
            return;
        }
        self.emit(Event::WorkerDied { by: self.process(worker) });
        let it = &mut self.workers[worker];
        it.alive = false;
        it.running.clear();
        it.finished.clear();
        it.unanswered.clear();
        it.idle_since = None;
        if let Some((stream, _)) = it.stream.take() {
            self.cut(stream);
            self.notify_server_of_close(stream);
        }
        self.later(down_ms, WorldEvent::WorkerBegins(worker));
    }

    /// Connects a worker to the server, or retries later if the server is down.
    pub(crate) fn worker_connects(&mut self, worker: usize, life: u32) {
        let it = &mut self.workers[worker];
        if !it.alive || it.life != life || it.stream.is_some() {
            return;
        }
        if !self.node.up {
            let wait_ms = it.rng.between(20, 300);
            return self.later(wait_ms, WorldEvent::WorkerConnects(worker, life));
        }
        let stream = self.net.connect(self.process(worker), self.node.process);
        let it = &mut self.workers[worker];
        it.stream = Some((stream, false));
        it.granted = 0;
        it.asked_at = Some(self.at);
        let mut again: VecDeque<Outcome> =
            std::mem::take(&mut it.unanswered).into_values().flatten().collect();
        again.append(&mut it.finished);
        it.finished = again;
        self.send_to_server(stream, ToServer::Hello);
        self.later(self.setup.beat_ms, WorldEvent::WorkerBeats(worker, stream));
    }

    /// Sends a worker's heartbeat, or reconnects if the server has stopped replying.
    pub(crate) fn worker_beats(&mut self, worker: usize, stream: u64) {
        let it = &mut self.workers[worker];
        if it.stream.is_none_or(|(mine, _)| mine != stream) {
            return;
        }
        if it.asked_at.is_some_and(|since| self.at - since >= self.setup.beat_ms * SILENT_BEATS) {
            self.cut(stream);
            self.notify_server_of_close(stream);
            return self.on_worker_disconnect(worker, stream);
        }
        if self.setup.gathers && self.healed_at.is_none() && it.rng.chance(REDIRECTS) {
            // Switch to a new connection without closing the old one, as when a standby redirects a worker to
            // the owner. The server notices this only when the new connection's hello arrives.
            let life = it.life;
            (it.stream, it.idle_since) = (None, None);
            self.cut(stream);
            return self.worker_connects(worker, life);
        }
        it.asked_at.get_or_insert(self.at);
        self.send_to_server(stream, ToServer::Heartbeat(self.at));
        self.later(self.setup.beat_ms, WorldEvent::WorkerBeats(worker, stream));
    }

    /// Schedules a reconnect after a worker notices that its connection has closed.
    pub(crate) fn on_worker_disconnect(&mut self, worker: usize, stream: u64) {
        let it = &mut self.workers[worker];
        if it.stream.is_none_or(|(mine, _)| mine != stream) {
            return;
        }
        it.stream = None;
        it.idle_since = None;
        let (wait_ms, life) = (it.rng.between(1, 400), it.life);
        self.later(wait_ms, WorldEvent::WorkerConnects(worker, life));
    }

    /// Handles a frame from the server.
    pub(crate) fn on_worker_frame(&mut self, worker: usize, stream: u64, frame: ToWorker) {
        let by = self.process(worker);
        let it = &mut self.workers[worker];
        if it.stream.is_none_or(|(mine, _)| mine != stream) {
            return;
        }
        it.asked_at = None;
        match frame {
            ToWorker::Welcome => self.worker_welcome(worker, stream),
            ToWorker::Deliver(jobs) => {
                for (key, token, attempt) in jobs {
                    self.emit(Event::Received { by, key, token, attempt });
                    let it = &mut self.workers[worker];
                    it.granted = it.granted.saturating_sub(1);
                    it.running.insert((key, token), Run { cancelled: false, lost: false });
                    let slow = if self.at < it.slow_until { self.setup.lease_ms } else { 0 };
                    let long = it.rng.pick(&[1, 20, it.behaviour.run_ms]) + slow;
                    let ms = it.rng.between(0, long);
                    let life = it.life;
                    self.later(ms, WorldEvent::WorkerEnds { worker, life, key, token });
                }
            }
            ToWorker::Reported { request, results } => {
                let outcomes = it.unanswered.remove(&request).unwrap_or_default();
                for (outcome, recorded) in outcomes.into_iter().zip(results) {
                    let (key, token) = (outcome.key, outcome.token);
                    self.emit(Event::ReportAnswered { by, key, token, recorded });
                }
            }
            ToWorker::Resumed { queue, lost, .. } => {
                for (id, token) in lost {
                    self.worker_loses(worker, (queue, id), token);
                }
            }
            ToWorker::Cancel(key, token) => {
                if let Some(run) = it.running.get_mut(&(key, token)) {
                    run.cancelled = true;
                }
            }
            ToWorker::LeaseLost(key, token) => self.worker_loses(worker, key, token),
            ToWorker::HeartbeatAck => {}
        }
        self.worker_writes(worker);
    }

    fn worker_welcome(&mut self, worker: usize, stream: u64) {
        let it = &mut self.workers[worker];
        it.stream = Some((stream, true));
        if it.known {
            let leases = it.leases();
            self.send_to_server(stream, ToServer::Resume(leases));
        }
        let it = &mut self.workers[worker];
        it.known = true;
        let (queues, strict) = (it.behaviour.queues.clone(), it.behaviour.strict);
        self.send_to_server(stream, ToServer::Subscribe(queues, strict));
    }

    fn worker_loses(&mut self, worker: usize, key: Key, token: Token) {
        self.emit(Event::NotifiedLost { by: self.process(worker), key, token });
        if let Some(run) = self.workers[worker].running.get_mut(&(key, token)) {
            run.lost = true;
        }
    }

    /// Completes a handler with a random outcome.
    pub(crate) fn worker_ends(&mut self, worker: usize, life: u32, key: Key, token: Token) {
        let (healed, throttles) = (self.healed_at.is_some(), self.setup.needs.is_some());
        let it = &mut self.workers[worker];
        if !it.alive || it.life != life {
            return;
        }
        let Some(run) = it.running.remove(&(key, token)) else { return };
        if !healed && it.rng.chance(it.behaviour.poison) {
            it.running.insert((key, token), run);
            let down_ms = it.rng.between(1, 1_000);
            return self.worker_dies(worker, down_ms);
        }
        if run.lost && !it.behaviour.reports_lost {
            return self.worker_writes(worker);
        }
        let verdict = match it.rng.below(1_000) {
            _ if run.cancelled && it.rng.chance(500) => Verdict::Cancelled { reason: "told".to_owned() },
            roll if healed || roll >= u64::from(it.behaviour.fails) => {
                Verdict::Done(it.rng.chance(200).then(|| Payload::json("2")))
            }
            roll => match roll % 8 {
                0 if throttles && roll % 16 == 0 => Verdict::Throttle { ms: it.rng.below(800) },
                0 => Verdict::Snooze { ms: it.rng.below(800) },
                1 => Verdict::Released,
                2 => Verdict::Dead { error: "never".to_owned() },
                3 => Verdict::Cancelled { reason: "no need".to_owned() },
                4 => Verdict::Retry { error: "no".to_owned(), retry_in_ms: Some(it.rng.below(1_500)) },
                _ => Verdict::Retry { error: "no".to_owned(), retry_in_ms: None },
            },
        };
        it.past.push_back((key, token));
        if it.past.len() > 8 {
            it.past.pop_front();
        }
        it.finished.push_back(Outcome { key, token, verdict });
        if it.rng.chance(it.behaviour.twice) {
            // Also send a duplicate of this report or of an older one.
            let pick = it.rng.below(it.past.len() as u64) as usize;
            let (key, token) = it.past[pick];
            it.finished.push_back(Outcome { key, token, verdict: Verdict::Done(None) });
        }
        self.worker_writes(worker);
    }

    /// Sends a worker's pending reports and credit.
    fn worker_writes(&mut self, worker: usize) {
        let by = self.process(worker);
        let it = &mut self.workers[worker];
        it.mark_idle(self.at);
        let Some((stream, true)) = it.stream else { return };
        let queues: BTreeSet<usize> = it.finished.iter().map(|outcome| outcome.key.0).collect();
        for queue in queues {
            let it = &mut self.workers[worker];
            let (mine, rest): (VecDeque<_>, VecDeque<_>) =
                std::mem::take(&mut it.finished).into_iter().partition(|outcome| outcome.key.0 == queue);
            it.finished = rest;
            it.last_report += 1;
            let request = it.last_report;
            let outcomes = mine.iter().map(|o| (o.key.1, o.token, o.verdict.clone())).collect();
            let sent: Vec<Outcome> = mine.into();
            it.unanswered.insert(request, sent.clone());
            for Outcome { key, token, verdict } in sent {
                self.emit(Event::ReportSent { by, key, token, verdict });
            }
            self.send_to_server(stream, ToServer::Report { request, queue, outcomes });
        }
        let it = &mut self.workers[worker];
        let free = it.behaviour.slots.saturating_sub(it.running.len() as u32);
        let add = free.saturating_sub(it.granted);
        if add > 0 {
            it.granted += add;
            self.send_to_server(stream, ToServer::Credit(add));
        }
    }

    /// Finds the idle workers that can run a job with these labels and this kind, and returns the earliest
    /// time at which one of them became idle. Returns `None` if there is none.
    pub(crate) fn idle_workers(&self, queue: usize, needs: &[String], kind: &str) -> Option<u64> {
        let labels = |index| labels_of(&self.setup, index);
        let fits = |(index, worker): &(usize, &Worker)| {
            worker.behaviour.queues.contains(&queue)
                && needs.iter().all(|label| labels(*index).contains(label))
                && kinds_of(&self.setup, *index).has(kind)
        };
        self.workers.iter().enumerate().filter(fits).filter_map(|(_, worker)| worker.idle_since).min()
    }
}
