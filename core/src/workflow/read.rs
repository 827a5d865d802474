//! Reads workflows and their results from the store. These reads do not involve the coordinator.
//!
//! Every function fails with [`ReadError`] if the store fails or a record is damaged.

use std::ops::Range;

use super::children_prefix;
pub use super::members::members;
use super::record::{ParentSignal, Workflow};
use super::round::{CHORE_INTERVAL_MS, Chore};
use super::{end_signal_name, input, keys};
use crate::id::{JobId, QueueName, WorkflowId};
use crate::job::Payload;
use crate::limits;
use crate::requests::{NodeResults, WorkflowPage, WorkflowParent, WorkflowState};
use crate::store::reads::{Reads, each_pair};
use crate::store::versioned::{decode, prefix_end};
use crate::store::{ReadError, Store};
use crate::time::Timestamp;

/// Counts the [size of all workflows](super::Bookmarks::stored_bytes) from the store, in bytes.
///
/// # Errors
/// [`ReadError`] if the store fails or is damaged.
pub fn recount(store: &(impl Reads + ?Sized)) -> Result<u64, ReadError> {
    bytes_below(store, keys::COUNTED)
}

/// Counts the share of one workflow in that size, in bytes.
pub fn size(store: &(impl Reads + ?Sized), id: WorkflowId) -> Result<u64, ReadError> {
    bytes_below(store, [keys::data_prefix(id), keys::listed(keys::RECORDS, id)])
}

fn bytes_below(store: &(impl Reads + ?Sized), prefixes: [impl AsRef<[u8]>; 2]) -> Result<u64, ReadError> {
    let mut bytes = 0;
    for prefix in prefixes.iter().map(AsRef::as_ref) {
        store.scan(prefix, &prefix_end(prefix), &mut |key, value| {
            bytes += (key.len() + value.len()) as u64;
            true
        })?;
    }
    Ok(bytes)
}

/// The maximum number of bytes of workflows that are read for one page of the list.
const LIST_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Reads the workflow with this id.
pub fn by_id(store: &(impl Reads + ?Sized), id: WorkflowId) -> Result<Option<Workflow>, ReadError> {
    store.get(&keys::listed(keys::RECORDS, id))?.map(|bytes| Workflow::from_bytes(&bytes)).transpose()
}

/// Reads the workflow with this id or name. The id goes first, so that a name cannot hide another workflow.
pub fn find(store: &(impl Reads + ?Sized), name: &str) -> Result<Option<Workflow>, ReadError> {
    if let Ok(id) = name.parse()
        && let Some(workflow) = by_id(store, WorkflowId(id))?
    {
        return Ok(Some(workflow));
    }
    match store.get(&keys::name(name))? {
        Some(id) => by_id(store, keys::id_in(&id)?),
        None => Ok(None),
    }
}

/// Reads an unfinished workflow that uses this queue.
pub fn using(store: &(impl Reads + ?Sized), queue: &QueueName) -> Result<Option<Workflow>, ReadError> {
    let (prefix, mut id) = (keys::queue_prefix(queue), None);
    each_pair(store, (&prefix, &prefix_end(&prefix)), |key, _| {
        id = Some(keys::id_in(key)?);
        Ok::<_, ReadError>(false)
    })?;
    id.map_or(Ok(None), |id| by_id(store, id))
}

/// Returns whether any workflow is unfinished.
pub fn has_unfinished(store: &dyn Store) -> Result<bool, ReadError> {
    let mut is_found = false;
    store.scan(&keys::UNFINISHED, &prefix_end(&keys::UNFINISHED), &mut |_, _| {
        is_found = true;
        false
    })?;
    Ok(is_found)
}

/// Returns whether a batch has received an addition with this idempotency key.
pub(crate) fn has_addition(
    store: &(impl Reads + ?Sized),
    (id, node): (WorkflowId, u16),
    key: &str,
) -> Result<bool, ReadError> {
    Ok(store.get(&keys::addition(id, node, key))?.is_some())
}

/// Returns the number of jobs that a batch has received with this idempotency key. After a request without an
/// offset it is [`u64::MAX`], because any further request with that key is a duplicate.
pub fn added_with(
    store: &(impl Reads + ?Sized),
    (id, node): (WorkflowId, u16),
    key: &str,
) -> Result<u64, ReadError> {
    if has_addition(store, (id, node), key)? {
        return Ok(u64::MAX);
    }
    store
        .get(&keys::offset(id, node, key))?
        .map_or(Ok(0), |count| decode("the offset of an addition", &count))
}

/// Lists up to `limit` of the workflows that `is_visible` accepts, newest first and starting at `from`.
pub fn list(
    store: &(impl Reads + ?Sized),
    state: Option<WorkflowState>,
    (from, limit): (Option<WorkflowId>, usize),
    is_visible: impl Fn(&Workflow) -> bool,
) -> Result<WorkflowPage, ReadError> {
    // Most workflows are finished, so the others have a list of their own.
    let is_unfinished = matches!(state, Some(WorkflowState::Running | WorkflowState::Dead));
    let list = if is_unfinished { keys::UNFINISHED } else { keys::RECORDS };
    let start = from.map_or_else(|| list.to_vec(), |id| keys::listed(list, id).to_vec());
    let (mut ids, mut bytes) = (Vec::new(), 0);
    let scan_max = if state.is_some() { limits::PAGE_SCAN_MAX } else { limit.max(limits::PAGE_MAX as usize) };
    each_pair(store, (&start, &prefix_end(&list)), |key, value| {
        ids.push(keys::id_in(key)?);
        bytes += value.len();
        Ok::<_, ReadError>(ids.len() <= scan_max && (bytes < LIST_BYTES_MAX || ids.len() < 2))
    })?;
    let has_more = ids.len() > scan_max || bytes >= LIST_BYTES_MAX && ids.len() > 1;
    let (mut page, mut bytes) = (WorkflowPage::default(), 0);
    for (at, id) in ids.iter().enumerate() {
        if page.workflows.len() >= limit || bytes >= LIST_BYTES_MAX || has_more && at + 1 == ids.len() {
            page.next = Some(id.to_string());
            break;
        }
        let Some(record) = store.get(&keys::listed(keys::RECORDS, *id))? else { continue };
        bytes += record.len();
        let workflow = Workflow::from_bytes(&record)?;
        if state.is_none_or(|state| state == workflow.state()) && is_visible(&workflow) {
            page.workflows.push(workflow.summary());
        }
    }
    Ok(page)
}

/// Like [`list`], for the workflows whose names begin with `prefix`. They are in the order of their names,
/// starting with the workflow `from`, or again with the first if that one has been deleted.
pub fn list_named(
    store: &(impl Reads + ?Sized),
    (prefix, state): (&str, Option<WorkflowState>),
    (from, limit): (Option<WorkflowId>, usize),
    is_visible: impl Fn(&Workflow) -> bool,
) -> Result<WorkflowPage, ReadError> {
    let (mut ids, scan_max) = (Vec::new(), limits::PAGE_MAX as usize);
    let from = from.map(|id| by_id(store, id)).transpose()?.flatten().map(|it| it.name).unwrap_or_default();
    let (start, end) = (keys::name(from.as_str().max(prefix)), prefix_end(&keys::name(prefix)));
    each_pair(store, ((&start[..]).min(&end[..]), &end), |_, id| {
        ids.push(keys::id_in(&id)?);
        Ok::<_, ReadError>(ids.len() <= scan_max)
    })?;
    let (mut page, mut bytes) = (WorkflowPage::default(), 0);
    for (at, id) in ids.into_iter().enumerate() {
        let Some(record) = store.get(&keys::listed(keys::RECORDS, id))? else { continue };
        let workflow = Workflow::from_bytes(&record)?;
        let is_full = page.workflows.len() >= limit || bytes >= LIST_BYTES_MAX || at == scan_max;
        if is_full {
            page.next = Some(id.to_string());
            break;
        }
        bytes += record.len();
        if state.is_none_or(|state| state == workflow.state()) && is_visible(&workflow) {
            page.workflows.push(workflow.summary());
        }
    }
    Ok(page)
}

/// Reads up to `limit` results of a node, starting with the job number `from`. Returns `None` for a batch
/// that keeps no results.
pub fn results(
    store: &(impl Reads + ?Sized),
    (workflow, node): (&Workflow, u16),
    (from, limit): (u64, usize),
) -> Result<Option<NodeResults>, ReadError> {
    let Some(count) = workflow.node(node).result_count() else { return Ok(None) };
    let (mut results, mut bytes) = (Vec::new(), 0);
    let members = from..count.min(from.saturating_add(limit as u64));
    each_result(store, workflow.id, node, members, |result| {
        // A note only explains why there is no result.
        let result = result.filter(|result| result.as_note().is_none());
        bytes += result.as_ref().map_or(0, |result| result.data.len());
        results.push(result);
        Ok::<_, ReadError>(bytes < limits::PAGE_VALUE_BYTES_MAX)
    })?;
    let next = from.saturating_add(results.len() as u64);
    Ok(Some(NodeResults { results, next: (next < count).then(|| next.to_string()) }))
}

/// Calls `each` with the result of each of these jobs of a node, until it returns `false`.
pub(super) fn each_result<E: From<ReadError>>(
    store: &(impl Reads + ?Sized),
    id: WorkflowId,
    node: u16,
    members: Range<u64>,
    mut each: impl FnMut(Option<Payload>) -> Result<bool, E>,
) -> Result<(), E> {
    if members.is_empty() {
        return Ok(());
    }
    let (mut next, mut goes_on) = (members.start, true);
    let mut pass_on = |until: u64, last: Option<Payload>| {
        // Only results that exist are stored.
        while goes_on && next < until {
            (next, goes_on) = (next + 1, each(None)?);
        }
        if goes_on && last.is_some() {
            (next, goes_on) = (next + 1, each(last)?);
        }
        Ok::<_, E>(goes_on)
    };
    let (from, to) = (keys::result(id, node, members.start), keys::result(id, node, members.end));
    each_pair(store, (&from, &to), |key, value| {
        pass_on(keys::member_in(key)?, Some(decode("a result", &value)?))
    })?;
    pass_on(members.end, None).map(drop)
}

/// Returns the parent of a workflow and the value of its signal, if that signal is due.
pub fn parent_signal(
    store: &(impl Reads + ?Sized),
    id: WorkflowId,
) -> Result<Option<(WorkflowParent, Payload)>, ReadError> {
    let Some(workflow) = by_id(store, id)?.filter(Workflow::has_signal_to_send) else { return Ok(None) };
    let Some(parent) = &workflow.parent else { return Ok(None) };
    if workflow.extension.end_signal == Some(ParentSignal::Due) {
        let job = WorkflowParent { step: end_signal_name(id), ..parent.job.clone() };
        return Ok(Some((job, Payload::json("null"))));
    }
    Ok(Some((parent.job.clone(), input::signal_for(store, &workflow, parent)?)))
}

/// Returns the workflows whose names have this key prefix.
pub(super) fn ids_named(store: &(impl Reads + ?Sized), prefix: &[u8]) -> Result<Vec<WorkflowId>, ReadError> {
    let mut ids = Vec::new();
    each_pair(store, (prefix, &prefix_end(prefix)), |_, id| {
        ids.push(keys::id_in(&id)?);
        Ok::<_, ReadError>(true)
    })?;
    Ok(ids)
}

/// Returns the workflows that jobs of this one have started, and in or below which a job can still run.
pub(super) fn links(store: &(impl Reads + ?Sized), id: WorkflowId) -> Result<Vec<WorkflowId>, ReadError> {
    let (prefix, mut children) = (keys::links(id), Vec::new());
    each_pair(store, (&prefix, &prefix_end(&prefix)), |key, _| {
        children.push(keys::id_in(key)?);
        Ok::<_, ReadError>(true)
    })?;
    Ok(children)
}

/// Returns the descendants of a workflow that have dead jobs and hold it up.
pub fn dead_descendants(store: &(impl Reads + ?Sized), id: WorkflowId) -> Result<Vec<Workflow>, ReadError> {
    let (mut waiting, mut found) = (links(store, id)?, Vec::new());
    while let Some(id) = waiting.pop() {
        let holds_up = |child: &Workflow| child.is_awaited() || child.has_jobs_to_cancel();
        let Some(child) = by_id(store, id)?.filter(holds_up) else { continue };
        waiting.extend(links(store, id)?);
        found.extend(child.nodes.iter().any(|node| node.counts.dead > 0).then_some(child));
    }
    Ok(found)
}

/// Returns whether a job can still run in a descendant of the workflow.
pub(super) fn has_links(store: &(impl Reads + ?Sized), id: WorkflowId) -> Result<bool, ReadError> {
    let (prefix, mut is_found) = (keys::links(id), false);
    each_pair(store, (&prefix, &prefix_end(&prefix)), |_, _| {
        is_found = true;
        Ok::<_, ReadError>(false)
    })?;
    Ok(is_found)
}

/// Returns whether a job can still run in the workflow or below it, if only by a retry.
pub(super) fn can_run(store: &(impl Reads + ?Sized), workflow: &Workflow) -> Result<bool, ReadError> {
    Ok(workflow.has_jobs() || has_links(store, workflow.id)?)
}

/// The children of a woken job in which jobs can still run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LiveChildren {
    /// There are none.
    None,
    /// The compensation must wait for the [signal](end_signal_name) of these.
    Ending(WorkflowId),
    /// They belong to the compensation, provided that the coordinator has counted the job's cancellation.
    Others,
}

/// Looks for children that keep a woken job from beginning its compensation.
pub fn live_children(
    store: &(impl Reads + ?Sized),
    parent: (&QueueName, JobId, Timestamp),
) -> Result<LiveChildren, ReadError> {
    let mut found = LiveChildren::None;
    for id in children(store, parent)? {
        let Some(child) = by_id(store, id)? else { continue };
        match child.extension.end_signal {
            Some(ParentSignal::Held) => return Ok(LiveChildren::Ending(id)),
            None if can_run(store, &child)? => found = LiveChildren::Others,
            _ => {}
        }
    }
    Ok(found)
}

/// Returns the ids of the workflows that a job has started.
pub fn children(
    store: &(impl Reads + ?Sized),
    (queue, job, enqueued_at): (&QueueName, JobId, Timestamp),
) -> Result<Vec<WorkflowId>, ReadError> {
    ids_named(store, &keys::name(&children_prefix(queue, job, enqueued_at)))
}

/// Returns the workflows that a job has started in the turns of a loop. The libraries name their waits
/// `NAME@LOOP:TURN`.
pub fn children_in_loop(
    store: &(impl Reads + ?Sized),
    parent: (&QueueName, JobId, Timestamp),
    name: &str,
) -> Result<Vec<Workflow>, ReadError> {
    let (mark, mut found) = (format!("@{name}:"), Vec::new());
    for id in children(store, parent)? {
        found.extend(
            by_id(store, id)?.filter(|it| it.parent().is_some_and(|parent| parent.step.contains(&mark))),
        );
    }
    Ok(found)
}

/// Returns the cancellations that a restart may have interrupted, up to `max`. Their timers would repeat them
/// only after several seconds, while the queues deliver their jobs.
pub fn interrupted_cancellations(
    store: &dyn Store,
    now: Timestamp,
    max: usize,
) -> Result<Vec<Chore>, ReadError> {
    let (mut ids, mut chores) = (Vec::new(), Vec::new());
    let timers = [now, now.plus_ms(CHORE_INTERVAL_MS + 1)].map(keys::timers_from);
    each_pair(store, (&timers[0], &timers[1]), |key, _| {
        ids.push(keys::id_in(key)?);
        Ok::<_, ReadError>(ids.len() < max)
    })?;
    for id in ids {
        let workflow = by_id(store, id)?.filter(Workflow::has_jobs_to_cancel);
        chores.extend(workflow.map(|workflow| Chore::CancelJobs(id, workflow.jobs_to_cancel())));
    }
    Ok(chores)
}

/// Counts the workflows in a store.
pub fn census(store: &dyn Store) -> Result<super::Census, ReadError> {
    super::Census::of(store)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::JobSpec;
    use crate::requests::{NodeSpec, NodeWork, WorkflowSpec};
    use crate::store::Batch;
    use crate::store::memory::MemoryStore;
    use crate::workflow::{RoundInput, WorkflowCommand, WorkflowStart, plan_round};

    #[test]
    fn cancellation_whose_chore_was_lost_is_found_before_its_timer_is_due() {
        let (store, now) = (MemoryStore::new(), Timestamp(1_000_000));
        let run = |command| {
            let input = RoundInput { now, commands: [command].into(), ..RoundInput::default() };
            let plan = plan_round(&store, input, &mut || 7).unwrap();
            assert_eq!(store.commit(vec![Batch { writes: plan.writes, ..Batch::default() }]), [Ok(())]);
            (plan.jobs, plan.chores)
        };
        let job = JobSpec::new("mail", Payload::json("1"));
        let work = NodeWork::Job { queue: QueueName::default(), job, has_payload: true };
        let nodes = vec![NodeSpec { name: "a".to_owned(), work, after: Vec::new() }];
        let spec = WorkflowSpec { nodes, ..WorkflowSpec::default() };
        let (jobs, _) =
            run(WorkflowCommand::Start(Box::new(WorkflowStart { spec, ..WorkflowStart::default() })));
        assert_eq!(interrupted_cancellations(&store, now, 10).unwrap(), []);
        let (_, chores) = run(WorkflowCommand::Cancel(jobs[0].membership.workflow));
        assert_eq!(chores.len(), 1);
        assert_eq!(interrupted_cancellations(&store, now.plus_ms(500), 10).unwrap(), chores);
    }
}
