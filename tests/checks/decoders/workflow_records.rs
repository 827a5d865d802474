//! Runs a small workflow whose job has steps. Its records are fuzz seeds, and must match golden bytes.

use bytes::Bytes;
use windlass_core::id::{JobId, QueueName, RequestId, WorkerId};
use windlass_core::job::{JobSpec, Payload};
use windlass_core::queue::{ChunkShape, Command, DispatchMode, Memory, NewJobs, Queue, QueueConfig, Window};
use windlass_core::requests::ops::OpenWait;
use windlass_core::requests::{Edge, EdgeKind, NodeSpec, NodeWork, ParentSpec, Response, WorkflowSpec};
use windlass_core::step::{StepAction, StepCommand};
use windlass_core::store::keys::region;
use windlass_core::store::memory::MemoryStore;
use windlass_core::store::{Batch, Store, Write};
use windlass_core::time::{Mono, Now, Timestamp};
use windlass_core::wire::{LeaseRef, Token, Verdict};
use windlass_core::workflow::{RoundInput, RoundPlan, WorkflowCommand, WorkflowStart, plan_round};

const NOW: Now = Now { wall: Timestamp(1_000), mono: Mono(0) };
const REPLY: RequestId = RequestId(1);

struct Server {
    store: MemoryStore,
    queue: Queue,
    last_id: u128,
    stored: Vec<(Bytes, Bytes)>,
}

impl Server {
    fn new() -> Server {
        let config = QueueConfig {
            epoch: 1,
            seed: 1,
            lease_ms: 1_000,
            resume_grace_ms: 1_000,
            window: Window::default(),
            chunk: ChunkShape::default(),
            dispatch: DispatchMode::Fast,
            memory: Memory::default(),
        };
        let (queue, _) = Queue::create(queue_name(), 1, config, NOW);
        Server { store: MemoryStore::new(), queue, last_id: 0, stored: Vec::new() }
    }

    fn commit(&mut self, writes: Vec<Write>) {
        for write in &writes {
            if let Write::Put { key, value } = write
                && [region::WORKFLOWS, region::STEPS].contains(&key[0])
            {
                self.stored.push((key.clone(), value.clone()));
            }
        }
        self.store.commit(vec![Batch { writes, settles: false, queue: None }]);
    }

    fn apply(&mut self, command: Command) {
        let effects = self.queue.apply(NOW, command).unwrap();
        self.commit(effects.writes);
    }

    fn step(&mut self, id: JobId, name: &str, action: StepAction) {
        let step = Box::new(StepCommand::new(name.to_owned(), action).unwrap());
        self.apply(Command::Step { reply: REPLY, id, known: None, step });
    }

    fn report(&mut self, id: JobId, token: Token, verdict: Verdict) {
        self.apply(Command::Report { reply: REPLY, outcomes: vec![(id, token, verdict)] });
    }

    fn round(&mut self, command: WorkflowCommand) -> RoundPlan {
        let input = RoundInput { now: NOW.wall, commands: [command].into(), ..RoundInput::default() };
        let mut random = || {
            self.last_id += 1;
            self.last_id
        };
        let mut plan = plan_round(&self.store, input, &mut random).unwrap();
        self.commit(std::mem::take(&mut plan.writes));
        plan
    }

    /// Enqueues and leases the only job of a round.
    fn lease(&mut self, plan: &RoundPlan) -> JobId {
        let job = plan.jobs[0].copy().into_job(plan.jobs[0].job.clone());
        let id = job.id.unwrap();
        self.apply(Command::Enqueue { reply: REPLY, new: NewJobs { jobs: vec![job], ..NewJobs::default() } });
        self.apply(Command::Fetch { worker: WorkerId([1; 16]), slots: 1 });
        id
    }
}

fn queue_name() -> QueueName {
    "q".parse().unwrap()
}

fn job() -> JobSpec {
    JobSpec::new("k", Payload::json("{}"))
}

fn token(delivery: u64) -> Token {
    Token { epoch: 1, delivery }
}

fn start() -> WorkflowCommand {
    let work = NodeWork::Job { queue: queue_name(), job: job(), has_payload: true };
    let node = |name: &str, work, after| NodeSpec { name: name.to_owned(), work, after };
    let edge = Edge { node: "b".to_owned(), on: EdgeKind::End, field: Some("f".to_owned()) };
    let nodes = vec![
        node("a", work.clone(), Vec::new()),
        node("b", NodeWork::Batch { results: true }, Vec::new()),
        node("c", work, vec![edge]),
    ];
    let lease = LeaseRef { queue: queue_name(), id: JobId([7; 16]), token: token(9) };
    let parent =
        Some(ParentSpec { lease, step: "p".to_owned(), node: "c".to_owned(), on: EdgeKind::Success });
    let spec = WorkflowSpec { name: None, nodes, retention_ms: None, parent };
    WorkflowCommand::Start(Box::new(WorkflowStart {
        spec,
        parent_enqueued_at: Timestamp(5),
        ..WorkflowStart::default()
    }))
}

/// Returns the keys and values of workflows and steps, in the order in which they are written.
pub fn stored() -> Vec<(Bytes, Bytes)> {
    let mut server = Server::new();
    let plan = server.round(start());
    let Ok(Response::WorkflowStarted(started)) = &plan.answers[0] else { panic!("{plan:?}") };
    let first = server.lease(&plan);
    server.step(first, "saved", StepAction::Save(token(1), Payload::json("1")));
    for (name, timeout_ms) in [("late", 0), ("wait", 50)] {
        let wait = OpenWait::new(name.to_owned(), Vec::new(), Some(timeout_ms));
        server.step(first, name, StepAction::Wait(token(1), vec![wait]));
    }
    server.step(first, "wait", StepAction::Signal { value: Payload::json("2"), is_from_children: false });
    server.apply(Command::Fetch { worker: WorkerId([1; 16]), slots: 1 });
    server.report(first, token(2), Verdict::Done(Some(Payload::json("3"))));

    let (jobs, key) = (vec![(queue_name(), job())], Some("key".to_owned()));
    let plan = server.round(WorkflowCommand::Add { to: (started.id, 1), jobs, key, offset: None });
    let member = server.lease(&plan);
    server.report(member, token(3), Verdict::Dead { error: "no".to_owned() });
    server.apply(Command::Retry { reply: REPLY, id: member, known: None });
    server.apply(Command::Cancel { reply: REPLY, id: member, known: None });
    server.round(WorkflowCommand::Cancel(started.id));
    server.stored
}

/// A store outlives the version that wrote it, so these bytes may only change together with their layout.
#[test]
fn records_of_workflows_and_steps_match_the_golden_bytes() {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let line = |(key, value): &(Bytes, Bytes)| format!("{}={}\n", hex(key), hex(value));
    let actual: String = stored().iter().map(line).collect();
    assert!(actual == include_str!("workflow_records.golden"), "the records are now:\n{actual}");
}
