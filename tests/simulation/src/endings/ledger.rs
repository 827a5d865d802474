//! Counts the ends of orders from the queue's commands and its writes to the index, without looking at hooks.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;

use windlass_core::id::{JobId, WorkerId};
use windlass_core::job::{Job, JobState};
use windlass_core::queue::driver::{SessionLink, Shell};
use windlass_core::queue::{CancelMode, Command, Effects, Lookup, Queue, Refusal, Ticket, read};
use windlass_core::step::StepOwner;
use windlass_core::store::Write;
use windlass_core::store::keys::{self, JobPosition, region};
use windlass_core::time::Now;

use super::{HOOK, HOOKS_EQUAL_ENDS, ORDER, SIGNALS_ONCE, Situations};
use crate::disk::Disk;
use crate::queue_host::{Checked, ensure, fault, queue_no};

/// The recipient of an answer.
#[derive(Debug)]
pub(super) enum Then {
    Nobody,
    /// The dispatcher, which looks for the order that gets this event.
    Holder(u64),
    /// The webhook that has sent this event to this order.
    Webhook(u64, JobId),
}

#[derive(Debug)]
pub(super) struct Link(pub(super) WorkerId);

impl SessionLink for Link {
    fn worker(&self) -> WorkerId {
        self.0
    }

    fn session(&self) -> u64 {
        1
    }
}

#[derive(Debug)]
enum Change {
    Terminated,
    /// `Ready` stands for every state that is not final.
    Became(JobState),
}

/// Collects the changes of orders until they are durable.
#[derive(Debug, Default)]
pub(super) struct Observer {
    changes: VecDeque<(Ticket, JobId, Change)>,
    terminated: Option<JobId>,
}

impl Shell for Observer {
    type Then = Then;
    type Link = Link;
    type Look = Infallible;
    type Exclusive = Infallible;

    fn deciding(&mut self, _now: Now, command: &Command) {
        if let Command::End { id, how: CancelMode::AtOnce, .. } = command {
            self.terminated = Some(*id);
        }
    }

    fn decided(&mut self, queue: &Queue, result: Result<&Effects, &Refusal>) {
        let terminated = self.terminated.take().map(|id| (id, Change::Terminated));
        let Ok(Effects { ticket: Some(ticket), writes, .. }) = result else { return };
        let changes = terminated.into_iter().chain(writes.iter().filter_map(|write| indexed(queue, write)));
        self.changes.extend(changes.map(|(id, change)| (*ticket, id, change)));
    }
}

fn indexed(queue: &Queue, write: &Write) -> Option<(JobId, Change)> {
    let Write::Put { key, value } = write else { return None };
    // The ids of orders are small numbers.
    let id = keys::id_of(key).filter(|id| key[0] == region::INDEX && id.0.starts_with(&[0; 8]))?;
    let state = match JobPosition::from_value(value)? {
        place if place.as_ended().is_some() => return None,
        JobPosition::Dead { .. } => JobState::Dead,
        JobPosition::Kept { .. } => queue.view(&id)?.state,
        _ => JobState::Ready,
    };
    Some((id, Change::Became(state)))
}

#[derive(Debug, Default)]
struct Order {
    state: Option<JobState>,
    is_terminated: bool,
    /// The states of the ends that must have a hook.
    ends: Vec<JobState>,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    orders: BTreeMap<JobId, Order>,
    /// The acknowledged events, each with the order that it was first sent to.
    acknowledged: BTreeMap<u64, JobId>,
    pub(super) situations: Situations,
}

impl Ledger {
    pub(super) fn note(&mut self, situation: &'static str) {
        *self.situations.entry(situation).or_default() += 1;
    }

    pub(super) fn acknowledge(&mut self, event: u64, order: JobId) {
        match *self.acknowledged.entry(event).or_insert(order) {
            first if first == order => {}
            _ if order == super::order_id(0) => self.note("repetition without an order"),
            _ => self.note("repetition for a newer order"),
        }
    }

    /// Records the changes up to a durable ticket.
    pub(super) fn apply(&mut self, observer: &mut Observer, durable: Ticket) {
        let count = observer.changes.partition_point(|(ticket, ..)| *ticket <= durable);
        for (_, id, change) in observer.changes.drain(..count) {
            let order = self.orders.entry(id).or_default();
            let Change::Became(state) = change else {
                order.is_terminated = order.state != Some(JobState::Cancelled);
                continue;
            };
            let (situation, has_hook) = match (order.state.replace(state), state) {
                (before, _) if before == Some(state) => continue,
                (Some(JobState::Dead), JobState::Cancelled) => ("cancelled while dead", false),
                (_, JobState::Cancelled) if order.is_terminated => ("terminated", false),
                (_, JobState::Cancelled) => ("cancelled", true),
                (_, JobState::Expired) => ("expired", true),
                (_, JobState::Dead) if order.ends.is_empty() => ("dead", true),
                (_, JobState::Dead) => ("dead again", true),
                _ => continue,
            };
            order.is_terminated = false;
            order.ends.extend(has_hook.then_some(state));
            self.note(situation);
        }
    }

    /// Compares the hooks and the signals in the store with the ends and the acknowledgements.
    pub(super) fn check(&self, disk: &Disk) -> Checked {
        let (mut hooks, mut events) = (BTreeMap::<JobId, Vec<JobState>>::new(), BTreeMap::<u64, u32>::new());
        for id in disk.scan(&[region::INDEX], &[region::INDEX + 1]).filter_map(|(key, _)| keys::id_of(key)) {
            let Some(job) = stored(disk, id)? else { continue };
            if let Some(ended) = &job.meta().run.ended {
                ensure(job.kind == HOOK && ended.kind == ORDER, HOOKS_EQUAL_ENDS, || {
                    format!("{job:?} exists")
                })?;
                hooks.entry(ended.id).or_default().push(ended.state);
            }
            let owner = StepOwner { queue: queue_no(0), job: id, enqueued_at: job.enqueued_at };
            for step in owner.page(disk, "", usize::MAX).map_err(fault)?.steps {
                let event = serde_json::from_slice(&step.value.unwrap_or_default().data).map_err(fault)?;
                *events.entry(event).or_default() += 1;
            }
        }
        for (id, order) in &self.orders {
            let (mut found, mut ends) = (hooks.remove(id).unwrap_or_default(), order.ends.clone());
            found.sort_unstable();
            ends.sort_unstable();
            ensure(found == ends, HOOKS_EQUAL_ENDS, || format!("{id} has hooks for {found:?}: {order:?}"))?;
        }
        ensure(hooks.is_empty(), HOOKS_EQUAL_ENDS, || format!("unknown orders have hooks: {hooks:?}"))?;
        let repeated = events.iter().find(|(_, count)| **count > 1);
        ensure(repeated.is_none(), SIGNALS_ONCE, || format!("the event and its count are {repeated:?}"))?;
        let lost = self.acknowledged.keys().find(|event| !events.contains_key(event));
        ensure(lost.is_none(), SIGNALS_ONCE, || format!("the acknowledged event {lost:?} is not stored"))
    }
}

/// Returns a job that the store has. Orders and hooks all have entries in the index.
pub(super) fn stored(disk: &Disk, id: JobId) -> Checked<Option<Job>> {
    let lookup = Lookup { id, chunks: Vec::new(), pages: Vec::new(), horizon: Default::default() };
    let found = read::by_id(disk, queue_no(0), &lookup).map_err(fault)?;
    Ok(found.map(|stored| stored.job).filter(|job| !job.kind.is_empty()))
}
