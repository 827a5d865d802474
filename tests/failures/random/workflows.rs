//! Checks that workflows agree with the jobs in the queues, and that none waits without a reason.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use windlass_core::id::{JobId, QueueName, WorkflowId};
use windlass_core::job::JobState;
use windlass_core::requests::{
    BulkAct, BulkSpec, EdgeKind, NodeRef, WorkflowNode, WorkflowNodeState as NodeState, WorkflowQuery,
    WorkflowState, WorkflowView, ops,
};

use crate::random::checks::KEPT;
use crate::random::generators::run_jobs;
use crate::random::node::TIMEOUT;
use crate::random::tester::RandomTester;

/// The unfinished and the dead jobs of a node, as the queues list them.
#[derive(Debug, Default)]
struct Jobs {
    /// For each member number, the ids of its jobs and whether they are dead.
    members: BTreeMap<u64, BTreeMap<(QueueName, JobId), bool>>,
}

impl Jobs {
    fn count(&self, is_dead: bool) -> u64 {
        self.members.values().flat_map(BTreeMap::values).filter(|dead| **dead == is_dead).count() as u64
    }
}

fn list_workflows(tester: &mut RandomTester) -> Result<Vec<WorkflowView>> {
    let (mut views, mut query) = (Vec::new(), WorkflowQuery::default());
    loop {
        let page = tester.admin(query.clone())?;
        for summary in page.workflows {
            // The workflow's retention may have ended meanwhile.
            if let Ok(view) = tester.ask(ops::GetWorkflow { workflow: summary.id.to_string() })? {
                views.push(view);
            }
        }
        query.cursor = page.next;
        if query.cursor.is_none() {
            return Ok(views);
        }
    }
}

fn list_jobs(
    tester: &mut RandomTester,
    views: &[WorkflowView],
) -> Result<BTreeMap<(WorkflowId, usize), Jobs>> {
    let mut nodes: BTreeMap<_, Jobs> = BTreeMap::new();
    let is_used =
        |name: &QueueName| views.iter().flat_map(|view| &view.nodes).any(|node| node.queues.contains(name));
    for queue in tester.queues()?.into_iter().filter(|queue| is_used(&queue.name)) {
        for state in KEPT {
            tester.each_job(Some(&queue.name), state, |job| {
                if let Some(of) = job.meta.run.membership {
                    let member =
                        nodes.entry((of.workflow, of.node.into())).or_default().members.entry(of.member);
                    member.or_default().insert((job.queue.clone(), job.id), state == JobState::Dead);
                }
            })?;
        }
    }
    Ok(nodes)
}

/// Returns whether `node` is the failure node of a failed workflow, and waits for other jobs to stop.
fn awaits_cancellation(node: &WorkflowNode) -> bool {
    node.state == NodeState::Held && node.reason.starts_with("waits for the cancellation")
}

/// Checks that an edge keeps a held node waiting, and that none skips or cancels it.
fn check_held(view: &WorkflowView, node: &WorkflowNode) -> Result<()> {
    let mut waits = awaits_cancellation(node) || node.reason == "runs if the workflow fails";
    for edge in &node.after {
        let earlier = view.nodes.iter().find(|it| it.name == edge.node).context("an edge has no node")?;
        let has_death = earlier.batch.is_some_and(|batch| batch.dead > 0);
        match (earlier.state, edge.on) {
            (NodeState::Running, EdgeKind::Death) if has_death => {}
            (NodeState::Held | NodeState::Running, _) | (NodeState::Dead, EdgeKind::Success) => waits = true,
            (_, EdgeKind::End)
            | (NodeState::Succeeded, EdgeKind::Success)
            | (NodeState::Dead, EdgeKind::Death) => {}
            (state, on) => bail!("it is held although {} is {state:?} behind an edge {on:?}", earlier.name),
        }
    }
    ensure!(waits, "all its edges let it start");
    Ok(())
}

fn check_node(view: &WorkflowView, node: &WorkflowNode, jobs: &Jobs) -> Result<()> {
    ensure!(jobs.members.values().all(|copies| copies.len() == 1), "a job was enqueued twice");
    let found = (jobs.count(false), jobs.count(true));
    let is_stuck = matches!(node.state, NodeState::Held | NodeState::Dead);
    ensure!(!is_stuck || !node.reason.is_empty(), "it has no reason");
    let expected = if let Some(batch) = node.batch {
        ensure!(
            batch.succeeded + batch.dead + batch.cancelled <= batch.total,
            "more jobs have ended than exist"
        );
        if node.state == NodeState::Running && batch.pending() == 0 {
            ensure!(batch.open && !node.reason.is_empty(), "it runs without a job and without a reason");
        }
        (batch.pending(), batch.dead)
    } else {
        match node.state {
            NodeState::Running => (1, 0),
            NodeState::Dead => (0, u64::from(node.job.is_some())),
            // A cancelled workflow leaves its dead jobs.
            NodeState::Cancelled if view.state == WorkflowState::Cancelled => (0, found.1),
            NodeState::Held => check_held(view, node).map(|()| (0, 0))?,
            _ => (0, 0),
        }
    };
    ensure!(found == expected, "the queues have {found:?} unfinished and dead jobs instead of {expected:?}");
    Ok(())
}

fn check_workflow(view: &WorkflowView, jobs: &BTreeMap<(WorkflowId, usize), Jobs>) -> Result<()> {
    for (number, node) in view.nodes.iter().enumerate() {
        check_node(view, node, jobs.get(&(view.id, number)).unwrap_or(&Jobs::default()))
            .with_context(|| format!("{:?} workflow {} ({}) has {node:?}", view.state, view.name, view.id))?;
    }
    let has = |state| view.nodes.iter().any(|node| node.state == state);
    let is_right = match view.state {
        WorkflowState::Running => has(NodeState::Running) || view.nodes.iter().any(awaits_cancellation),
        WorkflowState::Dead => has(NodeState::Dead) && !has(NodeState::Running),
        WorkflowState::Cancelled => !has(NodeState::Held),
        WorkflowState::Succeeded => {
            view.nodes.iter().all(|node| matches!(node.state, NodeState::Succeeded | NodeState::Skipped))
        }
    };
    ensure!(
        is_right,
        "the state of a workflow does not follow from its nodes: {:.2000}",
        format!("{view:?}")
    );
    Ok(())
}

/// Checks all workflows on an idle node. Jobs still expire and are counted in the background, so a difference
/// is an error only if it lasts.
pub(crate) fn check(tester: &mut RandomTester) -> Result<Vec<WorkflowView>> {
    let started = Instant::now();
    loop {
        let views = list_workflows(tester)?;
        let jobs = list_jobs(tester, &views)?;
        match views.iter().try_for_each(|view| check_workflow(view, &jobs)) {
            Err(_) if started.elapsed() < TIMEOUT => std::thread::sleep(Duration::from_millis(200)),
            result => return result.map(|()| views),
        }
        tester.nodes.check()?;
    }
}

/// Cancels the jobs of workflows that cannot run, because of limits, labels, delays or waits.
fn cancel_jobs(tester: &mut RandomTester) -> Result<()> {
    let filter = "header.windlass-workflow:*/*".to_owned();
    let spec = BulkSpec { act: BulkAct::Cancel, filter, reason: String::new(), pace: None, dry_run: false };
    tester.admin(spec)?;
    let started = Instant::now();
    while tester.admin(ops::ListBulks)?.iter().any(|it| !it.state.is_over()) {
        ensure!(started.elapsed() < TIMEOUT, "a bulk operation did not finish");
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

/// Runs or cancels the jobs of all workflows, and then closes their batches. Checks that no workflow is left
/// running, and returns a summary.
pub(crate) fn drain(tester: &mut RandomTester) -> Result<String> {
    tester.note("all workflows are drained".to_owned());
    tester.token = tester.tokens[0].clone();
    let started = Instant::now();
    loop {
        let views = check(tester)?;
        let running: Vec<_> = views.iter().filter(|view| view.state == WorkflowState::Running).collect();
        let Some(first) = running.first() else {
            let nodes = views.iter().flat_map(|view| &view.nodes);
            let members: u64 = nodes.clone().filter_map(|node| Some(node.batch?.total)).sum();
            return Ok(format!(
                "{} workflows with {} nodes and {members} members",
                views.len(),
                nodes.count()
            ));
        };
        ensure!(started.elapsed() < TIMEOUT, "a workflow does not end: {:.2000}", format!("{first:?}"));
        let nodes = running.iter().flat_map(|view| view.nodes.iter().map(|node| (view.id, node)));
        let (open, busy): (Vec<_>, Vec<_>) = nodes
            .filter(|(_, node)| node.state == NodeState::Running)
            .partition(|(_, node)| node.batch.is_some_and(|batch| batch.pending() == 0));
        let queues: std::collections::BTreeSet<_> = busy.iter().flat_map(|(_, node)| &node.queues).collect();
        let mut has_run = false;
        for queue in queues {
            // A queue with a strict limit yields one job at a time, so cancelling its jobs is quicker.
            while run_jobs(tester, queue)? > 1 {
                has_run = true;
            }
        }
        if busy.is_empty() {
            for (id, node) in open {
                tester.admin(ops::CloseBatch {
                    node: NodeRef { workflow: id.to_string(), node: node.name.clone() },
                })?;
            }
        } else if !has_run {
            cancel_jobs(tester)?;
        }
    }
}
