//! Tests what a queue admits with each amount of room, and that its size always equals a recount.

use std::convert::Infallible;

use crate::id::{JobId, QueueName, RequestId, WorkerId};
use crate::job::{JobSpec, Payload};
use crate::queue::driver::{Driver, Op, Output, Progress, Shell, WorkerEvent};
use crate::queue::*;
use crate::requests::ops::{OpenWait, StepSaved};
use crate::requests::{ApiError, ErrorCode, QueueDefaults, RetentionChange, SettingsChange};
use crate::step::{StepAction, StepCommand};
use crate::store::memory::MemoryStore;
use crate::store::{Batch, CommitError, Room, Store};
use crate::time::{Mono, Now, Timestamp};
use crate::wire::{Token, Verdict};

const REPLY: RequestId = RequestId(1);
const SAVED: Reply = Reply::Saved(StepSaved::PLAIN);
const NOW: Now = Now { wall: Timestamp(1_000), mono: Mono(0) };
const WORKER: (WorkerId, u64) = (WorkerId([1; 16]), 1);

#[derive(Debug)]
struct Host;

impl Shell for Host {
    type Then = ();
    type Link = (WorkerId, u64);
    type Look = Infallible;
    type Exclusive = Infallible;
}

/// A driver whose store answers at once.
struct Rig {
    driver: Driver<Host>,
    store: MemoryStore,
    progress: Progress,
    /// Whether the store has only its reserve left.
    is_full: bool,
    delivered: Vec<(JobId, Token, u32)>,
}

fn config() -> QueueConfig {
    let (window, chunk, memory) = (Window::default(), ChunkShape::default(), Memory::default());
    QueueConfig {
        epoch: 1,
        seed: 1,
        lease_ms: 9_000,
        resume_grace_ms: 9_000,
        window,
        chunk,
        dispatch: DispatchMode::Fast,
        memory,
    }
}

fn job(n: u8) -> NewJobs {
    let job = JobSpec { id: Some(JobId([n; 16])), ..JobSpec::new("work", Payload::json("1")) };
    NewJobs { jobs: vec![job], ..NewJobs::default() }
}

fn wait(token: Token, name: &str) -> StepAction {
    StepAction::Wait(token, vec![OpenWait::new(name.to_owned(), Vec::new(), None)])
}

fn value(bytes: usize) -> Payload {
    Payload::json(format!("{:?}", "x".repeat(bytes)))
}

impl Rig {
    fn new() -> Rig {
        let driver =
            Driver::new(Queue::vacant(QueueName::default(), 1, config(), NOW), Effects::default(), Host);
        Rig {
            driver,
            store: MemoryStore::new(),
            progress: Progress::default(),
            is_full: false,
            delivered: Vec::new(),
        }
    }

    fn set_room(&mut self, room: Room) {
        self.driver.set_room((room != Room::Ample).then(|| (room, ApiError::new(ErrorCode::StoreFull, ""))));
    }

    fn commit(&mut self, ticket: Ticket, batch: Batch) {
        let is_refused =
            self.progress.error.is_some() || self.is_full && batch.stores_data() && !batch.claims_reserve();
        let result = if is_refused {
            Err(CommitError::Full(String::new()))
        } else {
            self.store.commit(vec![batch]).remove(0)
        };
        self.progress.answer(ticket, result);
        self.driver.progressed(NOW, &self.progress);
    }

    /// Runs the operations until the driver is idle, and returns the last answer.
    fn run(&mut self, ops: impl IntoIterator<Item = Op<Host>>) -> Option<Result<Reply, ErrorCode>> {
        self.driver.take(ops);
        let mut last = None;
        while let Some(output) = self.driver.poll(NOW) {
            match output {
                Output::Answer((), answer) => last = Some(answer.map_err(|error| error.code)),
                Output::Submit(ticket, batch) => self.commit(ticket, batch),
                Output::Find(query) => self.driver.found(NOW, query.ask(&self.store, 1)),
                Output::Load(from) => {
                    self.driver.loaded(NOW, 1, from.clone(), read::load(&self.store, 1, from));
                }
                Output::Send(_, events) => {
                    for event in events {
                        let WorkerEvent::Deliver { jobs, .. } = event else { continue };
                        self.delivered
                            .extend(jobs.into_iter().map(|(job, token, attempt)| (job.id, token, attempt)));
                    }
                }
                _ => {}
            }
        }
        last
    }

    fn ask(&mut self, command: Command) -> Option<Result<Reply, ErrorCode>> {
        self.run([Op::Ask(command, ())])
    }

    fn enqueue(&mut self, n: u8) {
        assert!(matches!(self.ask(Command::Enqueue { reply: REPLY, new: job(n) }), Some(Ok(_))));
    }

    fn fetch(&mut self) -> Option<(JobId, Token, u32)> {
        self.run([Op::Fetch { link: WORKER, slots: 1 }]);
        self.delivered.pop()
    }

    fn step(&mut self, id: JobId, name: &str, action: StepAction) -> Result<Reply, ErrorCode> {
        let step = Box::new(StepCommand::new(name.to_owned(), action).unwrap());
        self.ask(Command::Step { reply: REPLY, id, known: None, step }).unwrap()
    }

    fn report(&mut self, (id, token, _): (JobId, Token, u32), verdict: Verdict) -> bool {
        self.ask(Command::Report { reply: REPLY, outcomes: vec![(id, token, verdict)] }).is_some()
    }

    fn change(&mut self, json: &str) -> bool {
        let change = Box::new(parse_change(json).unwrap());
        self.ask(Command::ChangeSettings { reply: REPLY, change }).is_some()
    }

    fn resend(&mut self) -> Option<Result<Reply, ErrorCode>> {
        self.progress.error = None;
        self.driver.resend(&self.progress);
        self.run([])
    }

    fn recovered(&self) -> Queue {
        let record = self.store.get(&crate::store::keys::queue_key(&QueueName::default())).unwrap().unwrap();
        let record = QueueRecord::from_bytes(&record).unwrap();
        read::recover(&self.store, QueueName::default(), record, config(), NOW).unwrap().0
    }

    /// Returns the size of the queue, after checking that a recount and a restart give the same.
    #[track_caller]
    fn size(&self) -> u64 {
        let size = self.driver.queue().stored_bytes();
        assert_eq!((recount(&self.store, 1).unwrap(), self.recovered().stored_bytes()), (size, size));
        size
    }
}

#[test]
fn each_origin_is_admitted_only_with_the_room_that_it_needs() {
    let rooms = [Room::Ample, Room::Low, Room::Exhausted, Room::Closed];
    for (origin, admitted) in [
        (Origin::Message, 1),
        (Origin::Stream, 2),
        (Origin::Transfer, 2),
        (Origin::DeadLetter, 2),
        (Origin::Event, 2),
        (Origin::Node, 3),
    ] {
        for (index, room) in rooms.into_iter().enumerate() {
            let mut rig = Rig::new();
            rig.set_room(room);
            assert_eq!(
                rig.run([Op::Admit(origin, job(1), ())]).is_some(),
                index < admitted,
                "{origin:?} {room:?}"
            );
            let request = rig.ask(Command::Enqueue { reply: REPLY, new: job(2) }).unwrap();
            assert_eq!(request.err(), (index > 0).then_some(ErrorCode::StoreFull));
            rig.set_room(Room::Ample);
            rig.run([]);
            assert_eq!(rig.fetch().unwrap().0, JobId([1; 16]), "the job has waited");
        }
    }
}

#[test]
fn accepted_work_overtakes_messages_but_a_publishers_messages_stay_in_order() {
    let order = |room, origins: [Origin; 3]| {
        let mut rig = Rig::new();
        rig.set_room(room);
        rig.run(origins.into_iter().zip(1..).map(|(origin, n)| Op::Admit(origin, job(n), ())));
        rig.set_room(Room::Ample);
        [(); 3].map(|()| rig.fetch().unwrap().0.0[0])
    };
    assert_eq!(order(Room::Low, [Origin::Message, Origin::Transfer, Origin::DeadLetter]), [3, 1, 2]);
    assert_eq!(order(Room::Low, [Origin::Message, Origin::Progress, Origin::Transfer]), [2, 1, 3]);
    assert_eq!(order(Room::Exhausted, [Origin::Transfer, Origin::Message, Origin::Node]), [3, 1, 2]);
}

#[test]
fn step_far_beyond_the_allowance_is_stored_and_its_job_waits_without_using_an_attempt() {
    let mut rig = Rig::new();
    (1..=2).for_each(|n| rig.enqueue(n));
    let (id, token, _) = rig.fetch().unwrap();
    rig.set_room(Room::Low);
    assert_eq!(rig.step(id, "a", StepAction::Save(token, value(1))), Ok(SAVED));
    let signal = || StepAction::Signal { value: value(1), is_from_children: false };
    assert_eq!(rig.step(id, "s", signal()), Ok(Reply::Done(1)));
    rig.set_room(Room::Exhausted);
    let large = StepAction::Signal { value: value(5_000), is_from_children: false };
    assert_eq!(rig.step(id, "t", large), Err(ErrorCode::StoreFull));
    let before = rig.size();
    let mut save = |n: u8| rig.step(id, &n.to_string(), StepAction::Save(token, value(1_000_000)));
    // The queue may grow by 16 MiB, and then its one remaining job by as much again.
    (0..33).for_each(|n| assert_eq!(save(n), Ok(SAVED)));
    assert_eq!(save(33), Err(ErrorCode::StaleLease));
    assert!(rig.size() > before + 34_000_000);
    for room in [Room::Exhausted, Room::Closed, Room::Exhausted] {
        rig.set_room(room);
        assert_eq!((rig.fetch(), rig.driver.queue().held_by_shortage()), (None, Some(Shortage::Steps)));
    }
    rig.set_room(Room::Low);
    assert_eq!(rig.fetch().map(|(id, _, attempt)| (id, attempt)), Some((id, 1)));
}

#[test]
fn jobs_that_have_begun_overtake_the_others_and_finish_beyond_the_allowance() {
    for (group, at_once) in [(None, None), (Some("a"), None), (None, Some(50))] {
        let mut rig = Rig::new();
        let limits = crate::requests::QueueLimits { at_once, rate: None };
        rig.ask(Command::SetKindLimits { reply: REPLY, kind: "work".to_owned(), limits });
        for n in 1..=60 {
            let mut new = job(n);
            new.jobs[0].options_mut().set_group(group.map(str::to_owned));
            rig.ask(Command::Enqueue { reply: REPLY, new });
        }
        // The first steps of these jobs are larger than the room for the jobs that have begun.
        let running: Vec<_> = (0..40).map(|_| rig.fetch().unwrap()).collect();
        rig.set_room(Room::Exhausted);
        for (id, token, _) in &running {
            assert_eq!(rig.step(*id, "a", StepAction::Save(*token, value(500_000))), Ok(SAVED));
        }
        assert_eq!((rig.fetch(), rig.driver.queue().held_by_shortage()), (None, Some(Shortage::Steps)));
        for lease in running {
            rig.report(lease, Verdict::Snooze { ms: 0 });
        }
        let mut order = Vec::new();
        while let Some(lease) = rig.fetch() {
            assert_eq!(rig.step(lease.0, "b", StepAction::Save(lease.1, value(1))), Ok(SAVED));
            rig.report(lease, Verdict::Done(None));
            order.push(lease.0.0[0]);
        }
        // New jobs begin again once less than 1 MiB of the steps is left.
        assert_eq!(
            order,
            (1..=38).chain(41..=60).chain(39..=40).collect::<Vec<_>>(),
            "{group:?} {at_once:?}"
        );
    }
}

#[test]
fn jobs_that_need_more_than_their_common_room_finish_one_at_a_time() {
    let mut rig = Rig::new();
    (1..=30).for_each(|n| rig.enqueue(n));
    let mut running: Vec<_> = (0..30).map(|_| rig.fetch().unwrap()).collect();
    rig.set_room(Room::Exhausted);
    // Each job saves a small step and then three large ones, and sleeps after each.
    let (mut saved, mut finished, mut largest) = ([0; 31], 0, 0);
    while let Some(lease) = running.pop().or_else(|| rig.fetch()) {
        let steps = &mut saved[usize::from(lease.0.0[0])];
        if *steps == 4 {
            finished += u32::from(rig.report(lease, Verdict::Done(None)));
            continue;
        }
        let value = value(if *steps == 0 { 1 } else { 1_000_000 });
        *steps += 1;
        if rig.step(lease.0, &steps.to_string(), StepAction::Save(lease.1, value)).is_ok() {
            rig.report(lease, Verdict::Snooze { ms: 0 });
        }
        largest = largest.max(rig.driver.queue().stored_bytes());
    }
    assert_eq!(finished, 30);
    assert!(largest < 28_000_000, "{largest}");
}

#[test]
fn jobs_that_save_no_steps_and_jobs_that_only_end_overtake_a_waiting_finisher() {
    let mut rig = Rig::new();
    (1..=3).for_each(|n| rig.enqueue(n));
    let mut approver = job(4);
    approver.jobs[0].kind = "approve".to_owned();
    rig.ask(Command::Enqueue { reply: REPLY, new: approver });
    let (first, second) = (rig.fetch().unwrap(), rig.fetch().unwrap());
    rig.set_room(Room::Exhausted);
    rig.step(second.0, "a", StepAction::Save(second.1, value(1))).unwrap();
    for n in 0..20 {
        rig.step(first.0, &n.to_string(), StepAction::Save(first.1, value(1_000_000))).unwrap();
    }
    rig.report(second, Verdict::Snooze { ms: 0 });
    let next = |rig: &mut Rig| rig.fetch().map(|(id, ..)| id.0[0]);
    assert_eq!((next(&mut rig), next(&mut rig)), (Some(4), None));
    rig.step(first.0, "approval", wait(first.1, "approval")).unwrap();
    assert_eq!((next(&mut rig), next(&mut rig)), (Some(2), None));
}

#[test]
fn queue_delivers_nothing_until_its_outcomes_are_stored_and_a_repair_may_use_the_reserve() {
    let mut rig = Rig::new();
    rig.change(r#"{"retention":{"succeeded_ms":60000}}"#);
    (1..=3).for_each(|n| rig.enqueue(n));
    rig.is_full = true;
    let first = rig.fetch().unwrap();
    assert!(!rig.report(first, Verdict::Done(None)));
    assert_eq!(rig.fetch(), None);
    rig.progress.error = None;
    rig.driver.resend(&rig.progress);
    assert_eq!(rig.fetch(), None, "resubmitting the batch does not resume the deliveries");
    assert_eq!(rig.driver.queue().held_by_shortage(), Some(Shortage::Outcomes));
    assert!(!rig.change(r#"{"retention":{"succeeded_ms":null}}"#));
    assert!(matches!(rig.resend(), Some(Ok(Reply::Reported(_)))));
    assert!(rig.fetch().is_some());
}

#[test]
fn size_includes_steps_signals_and_results_and_counts_a_replaced_step_once() {
    let mut rig = Rig::new();
    rig.change(r#"{"retention":{"succeeded_ms":60000}}"#);
    rig.enqueue(1);
    let (lease, mut before) = (rig.fetch().unwrap(), rig.size());
    let mut growth = |rig: &Rig| (rig.size() - std::mem::replace(&mut before, rig.size())) / 1_000;
    rig.step(lease.0, "a", StepAction::Save(lease.1, value(5_000))).unwrap();
    assert_eq!(growth(&rig), 5);
    rig.step(lease.0, "a", StepAction::Save(lease.1, value(7_000))).unwrap();
    assert_eq!(growth(&rig), 2);
    rig.step(lease.0, "s", StepAction::Signal { value: value(3_000), is_from_children: false }).unwrap();
    assert_eq!(growth(&rig), 3);
    rig.report(lease, Verdict::Done(Some(value(4_000))));
    assert_eq!(growth(&rig), 4);
    rig.ask(Command::Delete { reply: REPLY, id: lease.0, known: None });
    assert_eq!(rig.driver.queue().stored_bytes(), 0);
    assert_eq!(
        rig.recovered().stored_bytes(),
        0,
        "steps that the coordinator has yet to delete do not count"
    );
}

#[test]
fn retention_limit_of_an_older_version_counts_steps_only_after_it_is_changed() {
    let mut rig = Rig::new();
    rig.change(r#"{"retention":{"succeeded_ms":60000,"max_bytes":1000000}}"#);
    rig.enqueue(1);
    let lease = rig.fetch().unwrap();
    rig.step(lease.0, "a", StepAction::Save(lease.1, value(9_000))).unwrap();
    rig.report(lease, Verdict::Done(None));
    let counted = |queue: &Queue| queue.retention().bytes / 1_000;
    assert_eq!((counted(rig.driver.queue()), counted(&rig.recovered())), (9, 9));
    let note = crate::store::Write::Delete { key: crate::store::keys::counts_steps_key(1) };
    rig.store.commit(vec![Batch { writes: vec![note], ..Batch::default() }]);
    rig.driver = Driver::new(rig.recovered(), Effects::default(), Host);
    rig.progress = Progress::default();
    rig.change(r#"{"retention":{"succeeded_ms":90000,"max_bytes":1000000}}"#);
    assert_eq!((counted(rig.driver.queue()), counted(&rig.recovered())), (0, 0));
    rig.change(r#"{"retention":{"max_bytes":2000000}}"#);
    assert_eq!((counted(rig.driver.queue()), counted(&rig.recovered())), (9, 9));
}

#[test]
fn change_of_settings_leaves_absent_members_and_null_restores_the_default() {
    let mut rig = Rig::new();
    let defaults = rig.driver.queue().settings();
    rig.change(
        r#"{"paused":true,"at_once":2,"rate":{"starts":5,"per_ms":1000},"max_length":3,"max_bytes":4,
            "group_by":"a","events":["dead"],"retention":{"dead_ms":7,"finished_max":8}}"#,
    );
    assert_eq!(rig.driver.queue().tickets().0, 1, "one commit");
    let mut expected = rig.driver.queue().settings();
    assert_eq!(
        (expected.at_once, expected.max_bytes, expected.retention.finished_max),
        (Some(2), Some(4), 8)
    );
    rig.change(r#"{"at_once":null,"max_length":9,"retention":{"expired_ms":6}}"#);
    (expected.at_once, expected.max_length, expected.retention.stored.expired_ms) = (None, Some(9), Some(6));
    expected.sources = rig.driver.queue().settings().sources;
    assert_eq!(rig.recovered().settings(), expected);
    rig.change(r#"{"paused":null,"rate":null,"max_length":null,"max_bytes":null,"group_by":null,"events":null,"retention":null}"#);
    assert_eq!(rig.recovered().settings(), defaults);
    for refused in
        [r#"{"max_lenght":1}"#, r#"{"at_once":0}"#, r#"{"length":null}"#, r#"{"retention":{"dead_ms":0}}"#]
    {
        assert_eq!(parse_change(refused), None, "{refused}");
    }
}

#[test]
fn default_retention_applies_only_until_the_queue_is_stored() {
    let defaults = |ms| {
        let change = RetentionChange { dead_ms: Some(Some(ms)), ..RetentionChange::default() };
        Op::Tell(Command::SetDefaults(Box::new(QueueDefaults {
            retention: change.apply_to(crate::requests::Retention::default()),
        })))
    };
    let mut rig = Rig::new();
    rig.run([defaults(1), defaults(2)]);
    assert!(rig.driver.queue().is_vacant());
    rig.enqueue(1);
    rig.run([defaults(3)]);
    assert_eq!(rig.driver.queue().retention().retention.dead_ms, Some(2));
    assert_eq!(rig.recovered().retention().retention.dead_ms, Some(2));
    rig.driver.recreate(NOW, 2, &rig.progress);
    assert_eq!(rig.driver.queue().retention().retention.dead_ms, Some(3));
}

#[test]
fn jobs_that_need_little_or_no_space_go_on_beyond_the_allowance() {
    let mut rig = Rig::new();
    (1..=2).for_each(|n| rig.enqueue(n));
    let (parent, token, _) = rig.fetch().unwrap();
    rig.set_room(Room::Exhausted);
    assert_eq!(rig.step(parent, "children", StepAction::Attach(token)), Err(ErrorCode::StaleLease));
    assert_eq!(rig.driver.queue().held_by_shortage(), Some(Shortage::Children));
    let (other, token, _) = rig.fetch().unwrap();
    assert_ne!(other, parent);
    assert_eq!(rig.step(other, "a", StepAction::Save(token, value(1))), Ok(SAVED));
    rig.set_room(Room::Low);
    assert_eq!((rig.fetch(), rig.driver.queue().held_by_shortage()), (None, None));
}

#[test]
fn job_with_steps_may_add_children_and_gets_a_small_signal_beyond_the_allowance() {
    let mut rig = Rig::new();
    rig.enqueue(1);
    let (id, token, _) = rig.fetch().unwrap();
    rig.step(id, "a", StepAction::Save(token, value(9_000))).unwrap();
    rig.set_room(Room::Exhausted);
    assert_eq!(rig.step(id, "c", StepAction::AwaitRoom { bytes: 1_000 }), Ok(Reply::Done(1)));
    rig.step(id, "s", wait(token, "s")).unwrap();
    let signal = |bytes| StepAction::Signal { value: value(bytes), is_from_children: false };
    assert_eq!(rig.step(id, "s", signal(5_000)), Err(ErrorCode::StoreFull));
    assert_eq!(rig.step(id, "s", signal(10)), Ok(Reply::Done(1)));
    rig.fetch().unwrap();
    assert_eq!(rig.step(id, "c", StepAction::AwaitRoom { bytes: 17 << 20 }), Ok(Reply::Done(1)));
    assert_eq!(rig.step(id, "c", StepAction::AwaitRoom { bytes: 1 }), Err(ErrorCode::StaleLease));
}

#[test]
fn small_signals_before_their_waits_are_accepted_beyond_the_allowance_up_to_a_limit() {
    let mut rig = Rig::new();
    rig.enqueue(1);
    rig.set_room(Room::Exhausted);
    let signal = || StepAction::Signal { value: value(4_000), is_from_children: false };
    let is_accepted = |n: &u32| rig.step(JobId([1; 16]), &n.to_string(), signal()).is_ok();
    assert_eq!((100..999).take_while(is_accepted).count(), 258);
}

#[test]
fn repeated_enqueue_is_confirmed_without_room() {
    let mut rig = Rig::new();
    rig.enqueue(1);
    for room in [Room::Low, Room::Exhausted] {
        rig.set_room(room);
        rig.enqueue(1);
        assert_eq!(rig.ask(Command::Enqueue { reply: REPLY, new: job(2) }), Some(Err(ErrorCode::StoreFull)));
    }
}

fn parse_change(json: &str) -> Option<SettingsChange> {
    crate::requests::body::object::<SettingsChange>(json.as_bytes()).ok().filter(|it| it.validate().is_ok())
}

#[test]
fn settings_can_be_sent_back_and_a_list_is_no_object() {
    let settings = serde_json::to_string(&Rig::new().driver.queue().settings()).unwrap();
    assert_eq!(parse_change(&settings).unwrap().paused, Some(Some(false)));
    for json in [r#"{"retention":[7,1]}"#, r#"{"rate":[7,1000]}"#, "[true]", r#"{"declared":{}}"#] {
        assert_eq!(parse_change(json), None, "{json}");
    }
}

#[test]
fn output_is_counted_and_is_dropped_without_ample_room() {
    let mut rig = Rig::new();
    rig.enqueue(1);
    for room in [Room::Ample, Room::Ample, Room::Low, Room::Exhausted] {
        let (run, before) = (rig.fetch().unwrap(), rig.size());
        rig.set_room(room);
        let lease = serde_json::json!({"queue": "default", "id": run.0, "token": run.1});
        let events =
            serde_json::json!([{"value": "x".repeat(20_000)}, {"log": "x"}, {"progress": {"percent": 1}}]);
        let call = serde_json::from_str(&format!(r#"{{"lease":{lease},"events":{events}}}"#)).unwrap();
        let step = Box::new(StepCommand::unnamed(StepAction::Emit(call)).unwrap());
        assert_eq!(
            rig.ask(Command::Step { reply: REPLY, id: run.0, known: None, step }),
            Some(Ok(Reply::Done(1)))
        );
        assert_eq!(rig.size() > before + 20_000, room == Room::Ample);
        assert!(rig.report(run, Verdict::Released));
    }
}
