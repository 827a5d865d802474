//! Records each decision of a queue as an event for the checkers, at the moment it is made.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;

use windlass_core::id::{JobId, RequestId, WorkerId};
use windlass_core::job::JobState;
use windlass_core::queue::driver::{SessionLink, Shell};
use windlass_core::queue::{Command, Effects, Queue, QueueOutput, Refusal, Reply, Ticket, invariants};
use windlass_core::store::keys::JobPosition;
use windlass_core::time::{Now, Timestamp};
use windlass_core::wire::{ReportResult, Token, Verdict};

use super::{Then, process_of, worker_id};
use crate::history::{Act, Acted, Event, JobParams, Process};
use crate::producer::params_of;

/// The session through which a queue reaches a worker.
#[derive(Debug, Clone, Copy)]
pub struct Link {
    /// The worker process.
    pub of: Process,
    /// The number of the session's connection.
    pub stream: u64,
    /// The number that the table of workers has given the session.
    pub session: u64,
    /// The worker's labels.
    pub labels: &'static [String],
}

impl SessionLink for Link {
    fn worker(&self) -> WorkerId {
        worker_id(self.of)
    }

    fn session(&self) -> u64 {
        self.session
    }

    fn labels(&self) -> &[String] {
        self.labels
    }
}

/// The details of the current command that are needed to interpret its reply.
#[derive(Debug, Default)]
enum About {
    Enqueue(Vec<JobParams>),
    Report(Vec<(JobId, Token, Verdict)>),
    Resume(Process),
    Lost(Process),
    Job(u64, Act, JobId),
    Dead(bool, Vec<(JobId, u32)>),
    Paused(u64, bool),
    #[default]
    Else,
}

/// Something that was observed about a queue and must be passed to the checkers.
#[derive(Debug)]
pub enum Note {
    /// The queue is about to execute a command at this wall time.
    Shown(Timestamp),
    /// An event for the history.
    Event(Box<Event>),
    /// The queue's internal invariants are violated.
    Broken(String),
}

/// Observes the driver of one queue.
#[derive(Debug, Default)]
pub struct Notes {
    q: usize,
    notes: VecDeque<Note>,
    /// The client call or schedule firing that each request belongs to.
    callers: BTreeMap<RequestId, (u64, Option<(usize, Timestamp)>)>,
    /// The send times of the heartbeats that the queue has not processed yet.
    renewals: VecDeque<u64>,
    /// For each request, the ticket of the batch that must be durable before the reply is sent.
    tickets: BTreeMap<RequestId, Ticket>,
    /// The pending reports that only release jobs. The driver makes such reports itself, without a caller.
    releases: BTreeSet<RequestId>,
    /// The new sequence number of each dead job that was updated. A page that was read before the update has
    /// the old record, which the queue must skip.
    updated_dead: BTreeMap<JobId, u64>,
    wall: Timestamp,
    own: Option<RequestId>,
    about: About,
}

impl Notes {
    /// Creates an observer for queue `q`, starting at wall time `wall`.
    pub fn new(q: usize, wall: Timestamp) -> Notes {
        Notes { q, wall, ..Notes::default() }
    }

    /// Removes and returns the oldest note.
    pub fn take(&mut self) -> Option<Note> {
        self.notes.pop_front()
    }

    /// Records the client call or schedule firing that a request belongs to.
    pub fn expect(&mut self, request: RequestId, then: &Then, firing: Option<(usize, Timestamp)>) {
        let call = if let Then::Call { call, .. } = then { *call } else { 0 };
        self.callers.insert(request, (call, firing));
    }

    /// Records the send time of the next heartbeat.
    pub fn expect_renewal(&mut self, sent_at: u64) {
        self.renewals.push_back(sent_at);
    }

    fn event(&mut self, event: Event) {
        self.notes.push_back(Note::Event(Box::new(event)));
    }

    fn about(&mut self, command: &Command) -> About {
        let (call, firing) =
            command.request().and_then(|request| self.callers.remove(&request)).unwrap_or_default();
        let page = |dead: &[windlass_core::queue::Stored]| {
            let current = dead.iter().filter(|stored| {
                let moved_to = self.updated_dead.get(&stored.job.id);
                !matches!((stored.place, moved_to), (JobPosition::Dead { seq }, Some(new)) if seq < *new)
            });
            current.map(|stored| (stored.job.id, stored.job.attempts())).collect()
        };
        match command {
            Command::Enqueue { new, .. } => {
                About::Enqueue(new.jobs.iter().map(|job| params_of(job, firing)).collect())
            }
            Command::Report { outcomes, .. } => About::Report(outcomes.clone()),
            Command::Resume { worker, .. } => About::Resume(process_of(*worker)),
            Command::Lost { worker, .. } => About::Lost(process_of(*worker)),
            Command::Cancel { id, .. } => About::Job(call, Act::Cancel, *id),
            Command::Retry { id, .. } => About::Job(call, Act::Retry, *id),
            Command::Update { id, update, .. } => {
                let delay_ms = update.run_at.map(|at| at.after(self.wall).since_ms(self.wall));
                About::Job(call, Act::Update(update.priority.unwrap_or(0), delay_ms), *id)
            }
            Command::Delete { id, .. } => About::Job(call, Act::Delete, *id),
            Command::RetryDead { dead, .. } => About::Dead(true, page(dead)),
            Command::DeleteDead { dead, .. } => About::Dead(false, page(dead)),
            Command::ChangeSettings { change, .. } => {
                change.paused.flatten().map_or(About::Else, |paused| About::Paused(call, paused))
            }
            _ => About::Else,
        }
    }

    /// Records the events that depend only on the command and not on its result. This runs before the queue
    /// applies the command.
    fn record_command(&mut self, command: &Command) {
        let queue = self.q;
        match command {
            Command::Renew { worker } => {
                let (of, sent_at) = (process_of(*worker), self.renewals.pop_front().unwrap_or_default());
                self.event(Event::Renewed { queue, of, sent_at });
            }
            Command::SetKindLimits { .. } => self.event(Event::KindLimited { queue }),
            Command::Away { worker } => self.event(Event::Away { queue, of: process_of(*worker) }),
            Command::Durable(upto) => self.event(Event::NotifiedDurable { queue, upto: *upto }),
            Command::Loaded { from, found, exhausted } => {
                let found = found.iter().map(|stored| (stored.job.id, stored.place)).collect();
                self.event(Event::Loaded { queue, from: from.clone(), found, exhausted: *exhausted });
            }
            _ => {}
        }
    }

    fn out(&mut self, about: &About, ticket: Ticket, out: &QueueOutput) {
        let (queue, wall) = (self.q, self.wall);
        match out {
            QueueOutput::Deliver { worker, jobs, .. } => {
                for (job, token, attempt) in jobs {
                    let (key, to) = ((queue, job.id), process_of(*worker));
                    self.event(Event::Delivered { key, ticket, wall, to, token: *token, attempt: *attempt });
                }
            }
            QueueOutput::LeaseEnded { worker, id, token } => {
                let of = process_of(*worker);
                let told = matches!(about, About::Lost(lost) if *lost == of);
                self.event(Event::LeaseEnded { key: (queue, *id), ticket, wall, of, token: *token, told });
            }
            QueueOutput::Load(from) => self.event(Event::LoadRequested { queue, from: from.clone() }),
            QueueOutput::Reply(request, reply) if self.own == Some(*request) => {
                self.reply(about, ticket, reply);
            }
            _ => {}
        }
    }

    fn reply(&mut self, about: &About, ticket: Ticket, reply: &Reply) {
        let (queue, wall) = (self.q, self.wall);
        match (reply, about) {
            (Reply::Enqueued(answers), About::Enqueue(all_params)) => {
                for (answer, params) in answers.iter().zip(all_params) {
                    let (key, duplicate, params) = ((queue, answer.id), answer.duplicate, params.clone());
                    self.event(Event::Accepted { key, ticket, wall, params, duplicate });
                }
            }
            (Reply::Reported(results), About::Report(outcomes)) => {
                for (result, (id, token, verdict)) in results.iter().zip(outcomes) {
                    let recorded = *result == ReportResult::Recorded;
                    let (key, token, verdict) = ((queue, *id), *token, verdict.clone());
                    self.event(Event::ReportHandled { key, ticket, wall, token, verdict, recorded });
                }
            }
            (Reply::Resumed { kept, .. }, About::Resume(of)) => {
                self.event(Event::Resumed { queue, ticket, wall, of: *of, kept: kept.clone() });
            }
            (Reply::Job(job), About::Job(call, act, id)) => {
                self.acted((*call, *act, *id), ticket, Acted::Job(job.state));
            }
            (Reply::Done(_), About::Job(call, act, id)) => {
                self.acted((*call, *act, *id), ticket, Acted::Done);
            }
            (Reply::Done(count), About::Dead(retry, page)) => {
                let (retry, page, count) = (*retry, page.clone(), *count);
                self.event(Event::DeadActed { queue, ticket, wall, retry, page, count });
            }
            (Reply::Done(_), About::Paused(call, paused)) => {
                self.event(Event::Paused { call: *call, queue, ticket, paused: *paused });
            }
            _ => {}
        }
    }

    fn acted(&mut self, (call, act, id): (u64, Act, JobId), ticket: Ticket, acted: Acted) {
        self.event(Event::ActedOn { call, key: (self.q, id), ticket, wall: self.wall, act, acted });
    }
}

impl Shell for Notes {
    type Then = Then;
    type Link = Link;
    type Look = Infallible;
    type Exclusive = Infallible;

    fn deciding(&mut self, now: Now, command: &Command) {
        self.notes.push_back(Note::Shown(now.wall));
        self.wall = now.wall;
        self.record_command(command);
        self.own = command.request();
        if let Command::Report { reply, outcomes } = command
            && outcomes.iter().all(|(.., verdict)| matches!(verdict, Verdict::Released))
        {
            self.releases.insert(*reply);
        }
        self.about = self.about(command);
    }

    fn decided(&mut self, queue: &Queue, result: Result<&Effects, &Refusal>) {
        let (about, last) = (std::mem::take(&mut self.about), queue.tickets().0);
        match result {
            Ok(effects) => {
                self.tickets.extend(self.own.map(|request| (request, last)));
                let ticket = effects.ticket.unwrap_or(last);
                let is_dead = |out: &QueueOutput| matches!(out, QueueOutput::Reply(_, Reply::Job(job)) if job.state == JobState::Dead);
                if let About::Job(_, Act::Update(..), id) = about
                    && effects.outs.iter().any(|(_, out)| is_dead(out))
                {
                    self.updated_dead.extend(queue.history_end(JobState::Dead).map(|end| (id, end - 1)));
                }
                effects.outs.iter().for_each(|(_, out)| self.out(&about, ticket, out));
            }
            Err(_) => {
                if let About::Job(call, act, id) = about {
                    self.acted((call, act, id), last, Acted::Refused);
                }
            }
        }
        self.own = None;
        self.notes.extend(invariants::check(queue).err().map(Note::Broken));
    }

    fn answered(&mut self, request: RequestId, awaited: bool) {
        let (queue, is_release) = (self.q, self.releases.remove(&request));
        match self.tickets.remove(&request) {
            _ if !awaited && !is_release => self.event(Event::StrayReply { queue, request: request.0 }),
            Some(ticket) => self.event(Event::Confirmed { queue, ticket }),
            None => {}
        }
    }
}
