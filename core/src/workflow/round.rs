//! Plans one round of the coordinator.
//!
//! A round has five phases: it counts end records, looks at due timers, executes commands, passes
//! cancellations on, and enqueues the jobs of released nodes. Each phase has its own share of the commit, so
//! none can starve another.

mod additions;
mod bookmarks;
mod commands;
mod counting;
mod descendants;
mod forgetting;
mod overlay;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

pub use bookmarks::Bookmarks;
pub use commands::{WorkflowCommand, WorkflowStart};
use overlay::Overlay;

use super::census::CensusEntry;
use super::input::{InputError, payload_for};
use super::keys;
use super::record::{JobTargets, Node, Phase, StoredWork, Workflow};
use crate::horizon::Hold;
use crate::id::{JobId, QueueName, WorkflowId};
use crate::job::{JobSpec, Membership};
use crate::requests::{ApiError, Response, WorkflowState};
use crate::store::reads::{Reads, each_pair};
use crate::store::versioned::{decode, prefix_end};
use crate::store::{ReadError, Write};
use crate::time::Timestamp;
use crate::transfer::JobCopy;

/// The size in bytes at which a phase stops. It can exceed this by one workflow, job or addition.
const PHASE_BYTES: usize = 2 * 1024 * 1024;
/// What a queue writes for a job besides the job itself, in bytes.
const JOB_BYTES: usize = 1024;
/// The maximum number of timers that one round handles.
const TIMERS_MAX: usize = 1_000;
/// Timers before this time stand for work that is due at once.
const FIRST_REAL_TIMER: Timestamp = Timestamp(2);
/// The interval at which chores are repeated, in milliseconds.
pub(super) const CHORE_INTERVAL_MS: u64 = 10_000;

/// What a round starts from, besides the store.
#[derive(Debug, Default)]
pub struct RoundInput {
    /// The current time.
    pub now: Timestamp,
    /// The waiting commands, oldest first.
    pub commands: VecDeque<WorkflowCommand>,
    /// The bookmarks of the previous round if it was committed, or else the default.
    pub bookmarks: Bookmarks,
    /// Whether the store has no room even for accepted work. Released nodes then wait.
    pub is_full: bool,
    /// The size in bytes at which a phase stops. Defaults to 2 MiB; simulations use less.
    pub phase_bytes: Option<usize>,
}

/// A job to enqueue in the commit of a round.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeJob {
    /// The queue.
    pub queue: QueueName,
    /// The job, with an id.
    pub job: JobSpec,
    /// Its place in the workflow.
    pub membership: Membership,
}

impl NodeJob {
    /// Returns the copy that adds the job's membership when it is
    /// [published](crate::transfer::Outgoing::add).
    pub fn copy(&self) -> JobCopy {
        JobCopy::new(&self.job, |copy| {
            let run = &mut *copy.meta_mut().run;
            run.early_signals.clone_from(&self.job.meta().run.early_signals);
            run.membership = Some(self.membership);
        })
    }
}

/// Work outside the commit. It is started after the commit, and is asked for again until it has had its
/// effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Chore {
    /// Cancel the jobs of this workflow that have not ended.
    CancelJobs(WorkflowId, JobTargets),
    /// Send the [signal](super::read::parent_signal) to the workflow's parent, and then
    /// [`WorkflowCommand::after_signal`].
    SignalParent(WorkflowId),
}

/// The result of a round. Nothing in it holds until `writes` and `jobs` have been committed together.
#[derive(Debug, Default)]
pub struct RoundPlan {
    /// The changes to the store.
    pub writes: Vec<Write>,
    /// The jobs to enqueue.
    pub jobs: Vec<NodeJob>,
    /// The answers to the first commands.
    pub answers: Vec<Result<Response, ApiError>>,
    /// The other commands, which did not fit into this round.
    pub commands: VecDeque<WorkflowCommand>,
    /// The chores.
    pub chores: Vec<Chore>,
    /// Whether the round has cancelled the children of a job for its compensation or its failure hook.
    pub has_undone_jobs: bool,
    /// The changed workflows that are not running.
    pub stopped: Vec<WorkflowId>,
    /// The bookmarks for the next round.
    pub bookmarks: Bookmarks,
    /// When the next round is due at the latest. It is also due after a command or a new end record.
    pub next_at: Option<Timestamp>,
}

/// A workflow that the round has read or created.
struct OpenWorkflow {
    workflow: Workflow,
    /// The stored record, which is empty for a new workflow.
    stored: Bytes,
    /// The stored index keys.
    index: BTreeSet<Bytes>,
    standing: Option<CensusEntry>,
}

struct Round<'a, S: ?Sized> {
    store: Overlay<'a, S>,
    now: Timestamp,
    random: &'a mut dyn FnMut() -> u128,
    opened: BTreeMap<WorkflowId, OpenWorkflow>,
    /// The size of the opened workflows and of the new jobs, in bytes.
    bytes: usize,
    phase_bytes: usize,
    /// The total size at which the current phase stops.
    phase_end: usize,
    has_uncounted_ends: bool,
    plan: RoundPlan,
}

/// Plans a round. `random` supplies the random bits of new ids.
///
/// # Errors
/// [`ReadError`] if the store fails or a record is damaged.
pub fn plan_round<S: Reads + ?Sized>(
    store: &S,
    input: RoundInput,
    random: &mut dyn FnMut() -> u128,
) -> Result<RoundPlan, ReadError> {
    let RoundInput { now, mut commands, mut bookmarks, is_full, phase_bytes } = input;
    bookmarks.changes.clear();
    let phase_bytes = phase_bytes.unwrap_or(PHASE_BYTES);
    let (store, opened) = (Overlay::new(store), BTreeMap::new());
    let plan = RoundPlan { bookmarks, ..RoundPlan::default() };
    let mut round = Round {
        store,
        now,
        random,
        opened,
        bytes: 0,
        phase_bytes,
        phase_end: 0,
        has_uncounted_ends: false,
        plan,
    };
    // Ends go first, so that a command sees what its sender has already seen in the queues.
    round.begin_phase();
    round.count_ends()?;
    round.begin_phase();
    round.open_due(is_full)?;
    round.begin_phase();
    while round.has_room()
        && let Some(command) = commands.pop_front()
    {
        let answer = round.execute(command)?;
        round.plan.answers.push(answer);
    }
    if !commands.is_empty() {
        round.wake_at(now);
    }
    round.begin_phase();
    if round.plan.bookmarks.hold != Hold::PausedCopy {
        round.opened.values_mut().for_each(|opened| opened.workflow.check_deadline(now));
    }
    round.settle_descendants()?;

    round.begin_phase();
    let mut opened: Vec<OpenWorkflow> = std::mem::take(&mut round.opened).into_values().collect();
    if !is_full {
        round.start_released(&mut opened)?;
    }
    opened.into_iter().for_each(|opened| round.save(opened));
    // Every timer that the round has written has also lowered `next_at`.
    let first_timer = &mut round.plan.bookmarks.first_timer;
    *first_timer = round.plan.next_at.unwrap_or(Timestamp::MAX).min(*first_timer);
    round.plan.bookmarks.stored_bytes = Some(round.store.stored_bytes(round.plan.bookmarks.stored_bytes)?);
    Ok(RoundPlan { writes: round.store.into_writes(), commands, ..round.plan })
}

impl<S: Reads + ?Sized> Round<'_, S> {
    fn begin_phase(&mut self) {
        self.phase_end = self.bytes + self.store.bytes + self.phase_bytes;
    }

    fn has_room(&self) -> bool {
        self.bytes + self.store.bytes < self.phase_end
    }

    fn wake_at(&mut self, at: Timestamp) {
        self.plan.next_at = Some(self.plan.next_at.map_or(at, |earlier| earlier.min(at)));
    }

    /// Whether a timer has passed during a hold.
    fn is_held(&self, at: Timestamp) -> bool {
        self.plan.bookmarks.hold.is_on() && (FIRST_REAL_TIMER..=self.now).contains(&at)
    }

    fn has_expired(&self, workflow: &Workflow) -> bool {
        workflow.expires_at().is_some_and(|at| at <= self.now && !self.is_held(at))
    }

    fn new_id(&mut self) -> JobId {
        JobId::v7(self.now, (self.random)())
    }

    /// Returns a workflow that is saved at the end of the round.
    fn open(&mut self, id: WorkflowId) -> Result<Option<&mut Workflow>, ReadError> {
        let opened = match self.opened.entry(id) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let Some(stored) = self.store.get(&keys::listed(keys::RECORDS, id))? else { return Ok(None) };
                let workflow = Workflow::from_bytes(&stored)?;
                let index = index_keys(&workflow);
                self.bytes += stored.len() + index.iter().map(Bytes::len).sum::<usize>();
                entry.insert(OpenWorkflow { standing: Some(workflow.standing()), workflow, stored, index })
            }
        };
        Ok(Some(&mut opened.workflow))
    }

    /// Opens the workflows whose timers are due. A timer without a workflow stays until the rest of the
    /// deleted workflow is gone.
    fn open_due(&mut self, is_full: bool) -> Result<(), ReadError> {
        let first = self.plan.bookmarks.first_timer;
        // Released nodes have the time 0, and cannot start while the store is full.
        let from = first.max(Timestamp(is_full.into()));
        let mut timers = Vec::new();
        let mut read = |from: &[u8], to: &[u8]| {
            each_pair(&self.store, (from, to), |key, _| {
                let at = Timestamp(u64::from_be_bytes(keys::first_field(key)?));
                timers.push((at, keys::id_in(key)?));
                Ok::<_, ReadError>(at <= self.now && timers.len() <= TIMERS_MAX)
            })
        };
        match self.plan.bookmarks.held_timer.filter(|(at, _)| (from..=self.now).contains(at)) {
            Some((at, id)) => {
                if from < FIRST_REAL_TIMER {
                    read(&keys::timers_from(from), &keys::timers_from(FIRST_REAL_TIMER))?;
                }
                read(&prefix_end(&keys::timer(at, id)), &prefix_end(&keys::TIMERS))?;
            }
            None => read(&keys::timers_from(from), &prefix_end(&keys::TIMERS))?,
        }
        if from == first {
            self.plan.bookmarks.first_timer = timers.first().map_or(Timestamp::MAX, |(at, _)| *at);
        }
        for (number, (at, id)) in timers.into_iter().enumerate() {
            if at > self.now || number == TIMERS_MAX || !self.has_room() {
                self.wake_at(at);
                break;
            }
            if self.open(id)?.is_some() {
                if self.is_held(at) {
                    self.plan.bookmarks.held_timer = Some((at, id));
                }
            } else if self.delete_prefix(&keys::data_prefix(id))? {
                self.store.delete(keys::timer(at, id));
            }
        }
        Ok(())
    }

    /// Deletes the keys with a prefix. Returns `false` and asks for another round if they do not all fit.
    fn delete_prefix(&mut self, prefix: &[u8]) -> Result<bool, ReadError> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        self.store.scan(prefix, &prefix_end(prefix), &mut |key, value| {
            found.push(Bytes::copy_from_slice(key));
            // The values count too, because reading them takes time.
            bytes += key.len() + value.len() / 16;
            bytes < self.phase_bytes
        })?;
        found.into_iter().for_each(|key| self.store.delete(key));
        self.bytes += bytes;
        if bytes >= self.phase_bytes {
            self.wake_at(self.now);
        }
        Ok(bytes < self.phase_bytes)
    }

    /// Enqueues the jobs of released nodes for as long as the phase has room. The workflows take turns, and
    /// those with few such nodes go first, so that a large fan-out does not hold up the others.
    fn start_released(&mut self, opened: &mut [OpenWorkflow]) -> Result<(), ReadError> {
        let is_released = |node: &Node| node.phase == Phase::Released;
        opened.sort_by_cached_key(|it| it.workflow.nodes.iter().filter(|node| is_released(node)).count());
        let mut turns: VecDeque<_> = opened.iter_mut().map(|opened| &mut opened.workflow).collect();
        while self.has_room()
            && let Some(workflow) = turns.pop_front()
        {
            if let Some(at) = workflow.nodes.iter().position(is_released) {
                self.start_node(workflow, at)?;
                turns.push_back(workflow);
            }
        }
        Ok(())
    }

    fn start_node(&mut self, workflow: &mut Workflow, at: usize) -> Result<(), ReadError> {
        let membership = Membership { workflow: workflow.id, node: at as u16, member: 0 };
        let key = keys::node_job(workflow.id, membership.node);
        let mut job: JobSpec = decode("the job of a node", &self.store.get(&key)?.unwrap_or_default())?;
        self.store.delete(key);
        let payload = payload_for(&self.store, workflow, &workflow.nodes[at], job.payload);
        let queue = workflow.queues_of(&workflow.nodes[at]).next().cloned().unwrap_or_default();
        let node = &mut workflow.nodes[at];
        node.started_at = Some(self.now);
        match payload {
            Ok(payload) => {
                job.payload = payload;
                let new_id = self.new_id();
                self.enqueue(queue, new_id, job, membership);
                (node.phase, node.counts.total) = (Phase::Started, 1);
                if let StoredWork::Job { id, .. } = &mut node.work {
                    *id = Some(new_id);
                }
            }
            Err(InputError::Unusable(why)) => {
                (node.phase, node.death) = (Phase::BadInput, Some((None, why)));
                // Finding this out may have taken as long as building a large input.
                self.bytes += self.phase_bytes / 4;
                workflow.advance(self.now);
            }
            Err(InputError::Read(error)) => return Err(error),
        }
        Ok(())
    }

    fn enqueue(&mut self, queue: QueueName, id: JobId, mut job: JobSpec, membership: Membership) {
        job.id = Some(id);
        job.settle_expiry(self.now);
        self.bytes += job.weight() + JOB_BYTES;
        if let Some(subject) = job.meta().subject() {
            let Membership { workflow, node, member } = membership;
            self.store.put(keys::subject(workflow, node, member), subject.to_owned().into());
        }
        self.plan.jobs.push(NodeJob { queue, job, membership });
    }

    /// Writes a workflow and its index keys if they have changed, or deletes it if its retention has ended.
    fn save(&mut self, OpenWorkflow { mut workflow, stored, index, standing }: OpenWorkflow) {
        let (id, key) = (workflow.id, keys::listed(keys::RECORDS, workflow.id));
        self.plan_chores(&mut workflow);
        let has_expired = self.has_expired(&workflow);
        let after = (!has_expired).then(|| workflow.standing());
        self.plan.bookmarks.changes.extend((after != standing).then_some((id, standing, after)));
        if has_expired {
            index.into_iter().chain([key]).for_each(|key| self.store.delete(key));
            self.store.delete(keys::name(&workflow.name));
            self.store.put(keys::timer(self.now, id), Bytes::new());
            return self.wake_at(self.now);
        }
        if let Some(at) = workflow.due_at().filter(|at| !self.is_held(*at)) {
            self.wake_at(at);
        }
        let record = workflow.to_bytes();
        if record == stored {
            return;
        }
        self.store.put(key, record);
        let wanted = index_keys(&workflow);
        index.difference(&wanted).for_each(|key| self.store.delete(key.clone()));
        wanted.difference(&index).for_each(|key| self.store.put(key.clone(), Bytes::new()));
        if workflow.state() != WorkflowState::Running {
            self.plan.stopped.push(id);
        }
    }

    fn plan_chores(&mut self, workflow: &mut Workflow) {
        let (cancels, signals) = (workflow.has_jobs_to_cancel(), workflow.has_signal_to_send());
        let next = self.now.plus_ms(CHORE_INTERVAL_MS);
        // A time beyond the interval means that the clock was set back.
        let is_waiting = workflow.chores_at.is_some_and(|at| at > self.now && at <= next);
        if is_waiting && (cancels || signals) {
            return;
        }
        workflow.chores_at = (cancels || signals).then_some(next);
        if cancels {
            self.plan.chores.push(Chore::CancelJobs(workflow.id, workflow.jobs_to_cancel()));
        }
        if signals {
            self.plan.chores.push(Chore::SignalParent(workflow.id));
        }
    }
}

/// Returns the keys without a value that follow from a workflow's state.
pub(super) fn index_keys(workflow: &Workflow) -> BTreeSet<Bytes> {
    let id = workflow.id;
    let mut index: BTreeSet<_> = workflow.due_at().map(|at| keys::timer(at, id)).into_iter().collect();
    if workflow.is_unfinished() {
        index.insert(keys::listed(keys::UNFINISHED, id));
        index.extend(workflow.queues.iter().map(|queue| keys::queue_use(queue, id)));
    }
    index
}
