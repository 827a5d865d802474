//! Reconciles workflows with the jobs that a [repair](crate::repair) has kept. A node that has lost a job or
//! its input becomes dead, so that its workflow neither waits for ever nor goes on with wrong data.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::keys;
use super::record::{Link, Phase, Workflow};
use super::round::index_keys;
use crate::damage::Repair;
use crate::ends::{self, EndRecord, JobEnd, Outcome};
use crate::id::{JobId, WorkflowId};
use crate::store::ReadError;
use crate::store::keys::region;

const REASON: &str = "a job or its input was lost when the store was damaged";

pub(crate) fn reconcile(repair: &mut Repair<'_>) -> Result<(), ReadError> {
    repair.each(&ends::PREFIX, |repair, _, value| {
        for end in EndRecord::from_bytes(&value)?.ends {
            if let JobEnd::Member { of, outcome: Outcome::Succeeded(_) | Outcome::Cancelled, .. } = end {
                repair.members.add(of);
            }
        }
        Ok(())
    })?;
    let (mut ids, mut index) = (BTreeSet::new(), BTreeMap::new());
    repair.each(&keys::RECORDS, |repair, key, value| {
        let mut workflow = Workflow::from_bytes(&value)?;
        if workflow.is_unfinished() && fail_incomplete_nodes(repair, &mut workflow)? {
            workflow.advance(repair.now);
            // The coordinator must look at it, because there may be jobs to cancel or a parent to signal.
            workflow.chores_at = Some(repair.now);
            repair.put(Bytes::copy_from_slice(key), workflow.to_bytes());
        }
        ids.insert(workflow.id);
        index.extend(index_keys(&workflow).into_iter().map(|key| (key, Bytes::new())));
        // The newest workflow comes first, and keeps the name.
        index.entry(keys::name(&workflow.name)).or_insert(keys::id_value(workflow.id));
        Ok(())
    })?;
    repair.each(&[region::WORKFLOWS], |repair, key, _| {
        match key.get(1) {
            Some(b'w' | b'e') => {}
            Some(b'd') if ids.contains(&WorkflowId(JobId(keys::first_field(key)?))) => {}
            _ if index.contains_key(key) => {}
            Some(b'i') => {
                repair.effects.notes.push(format!("workflow {} is lost", String::from_utf8_lossy(&key[2..])));
                repair.delete(key);
            }
            _ => repair.delete(key),
        }
        Ok(())
    })?;
    index.into_iter().for_each(|(key, value)| repair.put(key, value));
    Ok(())
}

/// Returns whether a node has become dead.
fn fail_incomplete_nodes(repair: &mut Repair<'_>, workflow: &mut Workflow) -> Result<bool, ReadError> {
    let (id, mut has_failed) = (workflow.id, false);
    for at in 0..workflow.nodes.len() as u16 {
        let may_lack_result = |edge: &Link| {
            let first = keys::result(id, edge.from, 0);
            let results = &first[..first.len() - size_of::<u64>()];
            workflow.node(edge.from).counts.succeeded > 0 && repair.loss.range_with(results).is_some()
        };
        let node = workflow.node(at);
        let cannot_start = matches!(node.phase, Phase::Held | Phase::Released)
            && (repair.store.get(&keys::node_job(id, at))?.is_none()
                || node.after.iter().any(may_lack_result));
        let stored = repair.members.0.get(&(id, at)).copied().unwrap_or(0);
        let missing = (node.counts.pending() + node.counts.dead).saturating_sub(stored);
        if cannot_start || missing > 0 {
            let node = &mut workflow.nodes[usize::from(at)];
            // Missing jobs count as cancelled, because a cancellation waits for pending and dead ones.
            node.counts.dead -= missing.saturating_sub(node.counts.pending());
            node.counts.cancelled += missing;
            node.counts.open = false;
            (node.phase, node.death) = (Phase::BadInput, Some((None, REASON.to_owned())));
            repair
                .effects
                .notes
                .push(format!("node {} of workflow {} is dead: {REASON}", node.name, workflow.name));
            has_failed = true;
        }
    }
    Ok(has_failed)
}
