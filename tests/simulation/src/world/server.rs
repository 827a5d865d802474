//! Starts and crashes the simulated server, passes client calls to it, and routes messages between its parts.

use windlass_core::job::RunAt;
use windlass_core::limits;
use windlass_core::queue::driver::DeadAct;
use windlass_core::queue::{ChunkShape, Command, NewJobs, Queue, QueueConfig, QueueRecord, Window, read};
use windlass_core::requests::{JobUpdate, SettingsChange};
use windlass_core::store::keys;

use super::{Answer, Body, Event, NodeEvent, Planted, World, queue_name};
use crate::disk::{Room, Source};
use crate::fault::What;
use crate::history::{self, Act, Acted};
use crate::node::actor::Input;
use crate::node::session::{ToServer, ToWorker};
use crate::node::{Local, Node, Op, Then};

/// More internal messages than this after one event are treated as an endless exchange.
const LOCAL_MESSAGES_MAX: u32 = 100_000;

impl World {
    /// Schedules an event for the current server process.
    pub(crate) fn node_event(&mut self, wait_ms: u64, event: NodeEvent) {
        self.later(wait_ms, Event::Node(self.node.process, event));
    }

    /// Schedules a server event after the latency of one store read.
    pub(crate) fn after_read(&mut self, event: NodeEvent) {
        let extra = if self.at < self.slow_reads.0 { self.slow_reads.1 } else { 0 };
        let wait_ms = self.rng.between(0, 3 + extra);
        self.node_event(wait_ms, event);
    }

    /// Starts the next group commit if the writer is idle and batches are queued.
    pub(crate) fn start_commit(&mut self) {
        if self.disk.begin_group() {
            let extra = if self.at < self.slow_disk.0 { self.slow_disk.1 } else { 0 };
            let wait_ms = self.rng.between(1, 6) + extra;
            self.node_event(wait_ms, NodeEvent::GroupDone);
        }
    }

    pub(super) fn node_happen(&mut self, event: NodeEvent) {
        match event {
            NodeEvent::GroupDone => self.group_done(),
            NodeEvent::Answers(answers) => self.answers(answers),
            NodeEvent::Read(q) => self.read_done(q),
            NodeEvent::Scan(q, from) => self.scan(q, from),
            NodeEvent::Queue(q, input) => self.on_queue_input(q, input),
            NodeEvent::Timer(q, number) => self.on_queue_timer(q, number),
            NodeEvent::WorkersTimer => self.tick_workers(),
            NodeEvent::ScheduleTimer(number) => self.on_schedule_timer(number),
            NodeEvent::StreamEnded(stream) => self.end_session(stream, false),
        }
    }

    /// Delivers the server's internal messages until none are left.
    pub(crate) fn deliver_local(&mut self) {
        for _ in 0..LOCAL_MESSAGES_MAX {
            let Some(local) = self.node.local.pop_front() else { return };
            match local {
                Local::Queue(q, op) => self.queue_op(q, op),
                Local::Renew { queue, of, sent_at } => self.queue_renews(queue, of, sent_at),
                Local::Session { session, queue, events } => self.on_queue_events(session, queue, events),
                Local::Schedule { index, ok } => self.schedule_ended(index, ok),
            }
        }
        self.violated("liveness", "the server's internal messages do not end".to_owned(), None);
    }

    fn group_done(&mut self) {
        let lies = self.planted == Some(Planted::LyingDisk) && self.rng.chance(20);
        let answers = self.disk.end_group(lies);
        for answer in &answers {
            if answer.fits {
                self.note_durable(answer.source, answer.ticket);
            }
        }
        let wait_ms = self.rng.pick(&[0, 0, 1, 5]);
        self.node_event(wait_ms, NodeEvent::Answers(answers));
        self.start_commit();
    }

    fn note_durable(&mut self, source: Source, upto: u64) {
        if let Source::Queue(queue) = source {
            let after = self.node.actors[queue].batch_after(upto);
            self.emit(history::Event::Durable { queue, after, upto });
        }
    }

    fn answers(&mut self, answers: Vec<crate::disk::Answer>) {
        for q in 0..self.node.actors.len() {
            let mine: Vec<_> = answers
                .iter()
                .filter(|answer| answer.source == Source::Queue(q))
                .map(|answer| (answer.ticket, answer.fits))
                .collect();
            if !mine.is_empty() {
                self.on_queue_input(q, Input::Answers(mine));
            }
        }
        for answer in answers {
            match answer.source {
                Source::Queue(_) | Source::Workers | Source::Budgets => {}
                Source::Schedule(index) => {
                    self.node.local.push_back(Local::Schedule { index, ok: answer.fits });
                }
                Source::Transfers => self.transfers_written(answer.ticket, answer.fits),
            }
        }
    }

    /// Starts the server, which opens the store, recovers its queues and loads its schedules.
    pub(super) fn server_starts(&mut self) {
        if self.node.up {
            return;
        }
        self.node.up = true;
        self.clock.restart(self.at);
        let epoch = self.disk.open();
        let now = self.clock.now(self.at);
        let mut begun = Vec::new();
        for index in 0..self.setup.queues {
            let (name, no) = (queue_name(index), index as u32 + 1);
            let config = QueueConfig {
                epoch,
                seed: self.rng.next(),
                lease_ms: self.setup.lease_ms,
                resume_grace_ms: self.setup.grace_ms,
                window: if self.planted == Some(Planted::NoWindows) {
                    Window::default()
                } else {
                    self.setup.window
                },
                // The producers send only a few jobs per request, so use small limits to still get several
                // jobs per record.
                chunk: ChunkShape {
                    jobs_min: 2,
                    jobs_max: 4,
                    wait_ms: limits::CHUNK_WAIT_MS_MAX,
                    crowd_min: 2,
                },
                dispatch: self.setup.dispatch,
                memory: self.setup.memory,
            };
            begun.push(match self.disk.get(&keys::queue_key(&name)) {
                None => Queue::create(name, no, config, now),
                Some(bytes) => {
                    let recovered = QueueRecord::from_bytes(&bytes)
                        .map_err(read::RecoverError::from)
                        .and_then(|record| read::recover(&self.disk, name, record, config, now));
                    match recovered {
                        Ok(begun) => begun,
                        Err(error) => {
                            return self.violated("recovery", format!("queue {index}: {error}"), None);
                        }
                    }
                }
            });
        }
        self.emit(history::Event::ServerUp { wall: now.wall });
        for (queue, effects) in begun {
            self.start_actor(queue, effects);
        }
        self.begin_transfers(epoch);
        let limits = self.setup.limits;
        for index in 0..self.setup.queues {
            if !limits.is_empty() && self.disk.get(&keys::limits_key(index as u32 + 1)).is_none() {
                self.node.ask(index, Then::Nobody, |reply| Command::change_settings(reply, limits));
            }
        }
        for index in 0..self.setup.queues {
            let limits = self.setup.groups.unwrap_or_default();
            let key = keys::group_limits_key(index as u32 + 1, "*");
            if !limits.is_empty() && self.disk.get(&key).is_none() {
                self.node.ask(index, Then::Nobody, |reply| Command::set_group_limits(reply, "*", limits));
            }
        }
        (0..self.setup.queues).for_each(|queue| self.limit_kind(queue));
        self.begin_schedules(now);
        self.tick_workers();
        self.recount();
    }

    fn server_dies(&mut self, down_ms: u64, keep: u64) {
        if !self.node.up {
            return;
        }
        for answer in self.disk.crash(keep) {
            self.note_durable(answer.source, answer.ticket);
        }
        let process = self.node.process + 1;
        self.node = Node::down(process, &self.setup);
        self.emit(history::Event::ServerDied);
        let streams: Vec<u64> =
            self.net.streams.iter().filter(|(_, stream)| !stream.cut).map(|(number, _)| *number).collect();
        for stream in streams {
            self.cut(stream);
            let at = self.net.close_noticed_at(self.at, stream);
            self.at_time(at, Event::WorkerDisconnected(stream));
        }
        self.later(down_ms, Event::ServerStarts);
    }

    /// Cuts a stream, so that no more frames arrive on it.
    pub(crate) fn cut(&mut self, stream: u64) {
        if let Some(open) = self.net.streams.get_mut(&stream)
            && !std::mem::replace(&mut open.cut, true)
        {
            // Notify the worker later, in case it did not close the stream itself.
            let at = self.net.close_noticed_at(self.at, stream);
            self.at_time(at, Event::WorkerDisconnected(stream));
        }
    }

    /// Schedules the moment at which the server notices that a stream has closed.
    pub(crate) fn notify_server_of_close(&mut self, stream: u64) {
        if self.net.streams.get(&stream).is_some_and(|open| open.server == self.node.process) {
            let at = self.net.close_noticed_at(self.at, stream);
            self.at_time(at, Event::Node(self.node.process, NodeEvent::StreamEnded(stream)));
        }
    }

    pub(super) fn arrives_at_server(&self, stream: u64) -> bool {
        let process = self.node.process;
        self.node.up && self.net.streams.get(&stream).is_some_and(|open| !open.cut && open.server == process)
    }

    pub(crate) fn send_to_server(&mut self, stream: u64, frame: ToServer) {
        if let Some(at) = self.net.send(self.at, stream, true) {
            self.at_time(at, Event::ToServer(stream, frame));
        }
    }

    pub(crate) fn send_to_worker(&mut self, stream: u64, frame: ToWorker) {
        if let Some(at) = self.net.send(self.at, stream, false) {
            self.at_time(at, Event::ToWorker(stream, frame));
        }
    }

    pub(crate) fn post_call(&mut self, client: usize, call: u64, body: Body, may_double: bool) {
        for at in self.net.post(self.at, client, may_double) {
            self.at_time(at, Event::CallIn { client, call, body: body.clone() });
        }
    }

    /// Handles a client's call.
    pub(super) fn called(&mut self, client: usize, call: u64, body: Body) {
        if !self.node.up {
            return;
        }
        let then = Then::Call { client, call };
        match body {
            Body::Enqueue { queue, jobs } => {
                let new = NewJobs { jobs, ..NewJobs::default() };
                self.node.ask(queue, then, |reply| Command::Enqueue { reply, new });
            }
            Body::Publish { queues, job } => self.publish(then, &queues, &job),
            Body::Act { queue, act, id } => self.node.ask(queue, then, |reply| match act {
                Act::Cancel => Command::Cancel { reply, id, known: None },
                Act::Retry => Command::Retry { reply, id, known: None },
                Act::Delete => Command::Delete { reply, id, known: None },
                Act::Update(priority, delay_ms) => {
                    let mut update = Box::<JobUpdate>::default();
                    (update.priority, update.run_at) = (Some(priority), delay_ms.map(RunAt::AfterMs));
                    Command::Update { reply, id, known: None, update, only_unstarted: false }
                }
            }),
            Body::Pause { paused: true, .. } if self.planted == Some(Planted::PauseIgnored) => {
                self.send_reply(0, then, Answer::Acted(Acted::Done));
            }
            Body::Pause { queue, paused } => {
                self.node.ask(queue, then, |reply| {
                    Command::change_settings(reply, SettingsChange::pausing(paused))
                });
            }
            Body::Dead { queue, retry } => {
                let act = if retry { DeadAct::Retry } else { DeadAct::Delete };
                // On a real server, a job can change state between the listing of dead jobs and the bulk
                // operation. Simulate that by including jobs in all states.
                let ids = self.facts.jobs.keys().filter(|key| key.0 == queue).map(|key| key.1).collect();
                self.node.local.push_back(Local::Queue(queue, Op::Dead { act, ids, then }));
            }
            Body::Schedule { index, pause } => {
                if !self.order_schedule(index, pause, then.clone()) {
                    self.send_reply(0, then, Answer::Refused("busy"));
                }
            }
        }
    }

    /// Routes a reply to its recipient.
    pub(crate) fn send_reply(&mut self, q: usize, then: Then, answer: Answer) {
        match (then, answer) {
            (Then::Call { client, call }, answer) => {
                for at in self.net.post(self.at, client, false) {
                    self.at_time(at, Event::CallOut { client, call, answer: answer.clone() });
                }
            }
            (Then::Report { session, request, outcomes }, Answer::Reported(results)) => {
                self.reported(session, request, q, &outcomes, results);
            }
            (Then::Resume { session }, Answer::Resumed(kept, lost)) => self.resumed(session, q, kept, lost),
            (Then::Schedule { index }, answer) => {
                let ok = matches!(answer, Answer::Enqueued(_));
                self.node.local.push_back(Local::Schedule { index, ok });
            }
            _ => {}
        }
    }

    /// Injects the fault with this index.
    pub(super) fn inject_fault(&mut self, index: usize) {
        let what = self.faults[index].what;
        self.stats.faults[what.kind()] += 1;
        self.emit(history::Event::Wrong { what });
        let at = self.at;
        match what {
            What::ServerCrash { down_ms, keep } => self.server_dies(down_ms, keep),
            What::ServerPause { ms } if self.node.up => {
                self.node.paused_since.get_or_insert(at);
                self.node.paused_until = self.node.paused_until.max(at + ms);
            }
            What::ServerPause { .. } => {}
            What::WorkerCrash { worker, down_ms } => self.worker_dies(worker, down_ms),
            What::WorkerPause { worker, ms } => self.workers[worker].paused_until = at + ms,
            What::WorkerSlow { worker, ms } => self.workers[worker].slow_until = at + ms,
            What::Disconnect { worker } => self.disconnect(worker),
            What::Partition { client, ms } => self.net.partition(client, at + ms),
            What::SlowNet { delay_ms, ms } => self.net.slow_down(delay_ms, at + ms),
            What::LossyNet { loss, twice, ms } => self.net.lose(loss, twice, at + ms),
            What::SlowDisk { delay_ms, ms } => self.slow_disk = (at + ms, delay_ms),
            What::SlowReads { delay_ms, ms } => self.slow_reads = (at + ms, delay_ms),
            What::DiskLow { ms } => self.disk_trouble(Room::Low, ms),
            What::DiskFull { ms } => self.disk_trouble(Room::None, ms),
            What::WallJump { ms } => self.clock.jump(ms),
        }
    }

    fn disk_trouble(&mut self, room: Room, ms: u64) {
        self.disk.set_room(room);
        self.later(ms, Event::RoomAgain);
    }

    fn disconnect(&mut self, worker: usize) {
        let open = self.net.streams.iter().rev().find(|(_, s)| s.of.worker == worker && !s.cut);
        if let Some(stream) = open.map(|(number, _)| *number) {
            self.cut(stream);
            self.notify_server_of_close(stream);
        }
    }
}
