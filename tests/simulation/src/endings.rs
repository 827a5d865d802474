//! Simulates failure hooks and signals by unique key from a seed, with one real queue and a small window.
//!
//! Orders succeed, die, expire, and are cancelled, terminated and retried. A webhook repeats its events, also
//! after newer orders have taken their unique keys. The server crashes at any point of a commit. `ledger`
//! records the durable ends, and compares the store with them.

mod ledger;

use std::panic::{AssertUnwindSafe, catch_unwind};

use windlass_core::id::{JobId, RequestId, WorkerId};
use windlass_core::job::{Job, JobSpec, Payload};
use windlass_core::limits;
use windlass_core::queue::driver::{Op, Output, WorkerEvent};
use windlass_core::queue::{
    CancelMode, ChunkShape, Command, DispatchMode, Memory, Most, NewJobs, QueueConfig, Reply, Window,
};
use windlass_core::requests::ops::{Recipient, SendSignal, SignalMode};
use windlass_core::requests::{GroupLimits, SettingsChange};
use windlass_core::step::{Receipt, StepAction, StepCommand, StepOptions};
use windlass_core::time::{Mono, Now, Timestamp};
use windlass_core::unique::{Unique, UniqueKey};
use windlass_core::wire::{Token, Verdict};

use crate::disk::{Answer, Disk};
use crate::queue_host::{Checked, QueueHost, ensure, fault};
use crate::rng::Rng;
pub use crate::routing::{Situations, Violation};
use crate::world::queue_name;
use ledger::{Ledger, Link, Observer, Then};

/// At every moment, the store has one hook for each end of an order that qualifies, and no other.
const HOOKS_EQUAL_ENDS: &str = "hooks equal ends";
/// No hook runs before the end of its order is durable.
const HOOKS_FOLLOW_ENDS: &str = "hooks follow ends";
/// An event is stored at most once, however often it is sent, and once if it was acknowledged.
const SIGNALS_ONCE: &str = "signals are stored once";
/// The names of all invariants.
pub const INVARIANTS: [&str; 3] = [HOOKS_EQUAL_ENDS, HOOKS_FOLLOW_ENDS, SIGNALS_ONCE];

const ORDER: &str = "order";
const HOOK: &str = "order.failed";
const SERIES: &str = "events";
const STEPS: u32 = 1_500;
const UNIQUE_KEYS: u64 = 3;
/// The webhook repeats this many of its latest events.
const REPEATED_EVENTS: u64 = 6;

struct World {
    rng: Rng,
    now: Now,
    disk: Disk,
    queue: QueueHost<Observer>,
    ledger: Ledger,
    orders: u64,
    events: u64,
    running: Vec<(JobId, Token, bool)>,
    /// The last number that was used for a request or a worker.
    last_number: u64,
}

/// Runs one seed.
///
/// # Errors
/// Returns the first violation.
pub fn run(seed: u64) -> Result<Situations, Violation> {
    let (mut rng, mut disk) = (Rng::new(seed, 0), Disk::new(seed));
    let now = Now { wall: Timestamp(1_800_000_000_000), mono: Mono(0) };
    let queue = open_queue(&mut disk, &mut rng, now)?;
    let (ledger, running) = Default::default();
    let mut world = World { rng, now, disk, queue, ledger, orders: 0, events: 0, running, last_number: 0 };
    let result = catch_unwind(AssertUnwindSafe(|| world.run()));
    result.unwrap_or_else(|panic| Err(fault(crate::panic_text(panic.as_ref()))))?;
    Ok(world.ledger.situations)
}

fn open_queue(disk: &mut Disk, rng: &mut Rng, now: Now) -> Checked<QueueHost<Observer>> {
    let (jobs, ms) = (rng.pick(&[2, 4, 64]), limits::WORKFLOW_RETENTION_MS_DEFAULT);
    let most = Most { chosen: 10_000, made: 10_000, bulk: 10_000 };
    let config = QueueConfig {
        epoch: disk.open(),
        seed: rng.next(),
        lease_ms: 1_000,
        resume_grace_ms: 800,
        window: Window { jobs, bytes: 1 << 20, load: jobs / 2 },
        chunk: ChunkShape { jobs_min: 2, jobs_max: 4, wait_ms: limits::CHUNK_WAIT_MS_MAX, crowd_min: 2 },
        dispatch: DispatchMode::Fast,
        memory: Memory { chosen_ms: ms, made_ms: ms, most, page: 100 },
    };
    QueueHost::open(0, disk, config, now, Observer::default())
}

fn order_id(number: u64) -> JobId {
    JobId(u128::from(number).to_be_bytes())
}

/// Returns the option with the unique key of the orders that this event is for.
fn unique(event: u64) -> Unique {
    Unique::key((event % UNIQUE_KEYS).to_string())
}

fn key_of(event: u64) -> UniqueKey {
    unique(event).key_of(ORDER, &Payload::default())
}

impl World {
    fn run(&mut self) -> Checked {
        // The second entry must have no effect, because a hook has no hook.
        let hooks =
            [(ORDER, HOOK), (HOOK, "other")].map(|(kind, hook)| (kind.to_owned(), Some(hook.to_owned())));
        self.ask(Then::Nobody, |reply| Command::change_settings(reply, SettingsChange::hooks(hooks)));
        // Limits delay every delivery until its commit, which would hide a hook that runs too early.
        if self.rng.chance(500) {
            let limits = GroupLimits { in_order: true, dead_blocks: true, ..GroupLimits::default() };
            self.ask(Then::Nobody, |reply| Command::set_group_limits(reply, "ordered", limits));
        }
        self.settle()?;
        let (commits, fetches) = (self.rng.pick(&[60, 300]), self.rng.pick(&[20, 120]));
        for _ in 0..STEPS {
            let ms = self.rng.below(20);
            self.now = Now { wall: self.now.wall.plus_ms(ms), mono: self.now.mono.plus_ms(ms) };
            if self.rng.chance(commits) {
                self.step_disk();
            }
            if self.rng.chance(fetches) {
                self.last_number += 1;
                let link = Link(WorkerId(u128::from(self.last_number).to_be_bytes()));
                self.queue.mailbox.push(Op::Fetch { link, slots: 3 });
            }
            self.step()?;
        }
        self.settle()?;
        self.ledger.check(&self.disk)
    }

    fn step(&mut self) -> Checked {
        match self.rng.below(1_000) {
            0..600 => _ = self.step_queue()?,
            600..720 => self.report(),
            720..770 => self.enqueue(),
            770..820 => self.operate(),
            820..940 => self.send_event(),
            940..990 if !self.queue.driver.is_waiting() => {
                self.queue.driver.tick();
                self.poll()?;
            }
            990.. => self.crash()?,
            _ => {}
        }
        Ok(())
    }

    fn ask(&mut self, then: Then, command: impl FnOnce(RequestId) -> Command) {
        self.last_number += 1;
        self.queue.mailbox.push(Op::Ask(command(RequestId(self.last_number)), then));
    }

    fn enqueue(&mut self) {
        let jobs = (0..self.rng.between(1, 3)).map(|_| self.new_order()).collect();
        self.ask(Then::Nobody, |reply| Command::Enqueue {
            reply,
            new: NewJobs { jobs, ..NewJobs::default() },
        });
    }

    fn new_order(&mut self) -> JobSpec {
        self.orders += 1;
        let mut job = JobSpec::new(ORDER, Payload::json(self.orders.to_string()));
        (job.id, job.priority) = (Some(order_id(self.orders)), self.rng.pick(&[0, 0, 1]));
        job.set_unique(self.rng.chance(400).then(|| unique(self.rng.next())).as_ref());
        let options = job.options_mut();
        // The ledger reads the ended orders from the store.
        options.retention_ms = Some(limits::WORKFLOW_RETENTION_MS_DEFAULT);
        options.max_attempts = Some(1);
        options.expires_at = self.rng.chance(300).then(|| self.now.wall.plus_ms(self.rng.between(50, 2_000)));
        options.set_group(self.rng.pick(&[None, None, Some("plain"), Some("ordered")]).map(str::to_owned));
        job
    }

    fn report(&mut self) {
        let Some((id, token, is_hook)) = self.running.pop() else { return };
        // Hooks die, so that they stay in the store.
        let dies = is_hook || self.rng.chance(500);
        let verdict = if dies { Verdict::Dead { error: "broken".to_owned() } } else { Verdict::Done(None) };
        self.ask(Then::Nobody, |reply| Command::Report { reply, outcomes: vec![(id, token, verdict)] });
    }

    fn operate(&mut self) {
        let (id, known, action) =
            (order_id(self.orders.saturating_sub(self.rng.below(12))), None, self.rng.below(4));
        self.ask(Then::Nobody, |reply| match action {
            0 => Command::Cancel { reply, id, known },
            1 => Command::End { reply, id, known, how: CancelMode::AtOnce },
            2 => Command::End { reply, id, known, how: CancelMode::EvenIfDead { retention_ms: 1 } },
            _ => Command::Retry { reply, id, known },
        });
    }

    fn send_event(&mut self) {
        self.events += u64::from(self.rng.chance(300));
        let event = self.events.saturating_sub(self.rng.below(REPEATED_EVENTS));
        self.ask(Then::Holder(event), |reply| Command::FindByKey { reply, key: key_of(event) });
    }

    /// Sends an event to the holder of its unique key, as the dispatcher does.
    fn signal(&mut self, event: u64, id: JobId) -> Checked {
        let (value, key) = (Payload::json(event.to_string()), Some(event.to_string()));
        let to = Recipient::Unique(queue_name(0), key_of(event));
        let single = SendSignal::new(to, SERIES.to_owned(), value.clone());
        let receipt = Receipt::of(&SendSignal { mode: SignalMode::Append, key: key.clone(), ..single }, id);
        let step = StepCommand::new(SERIES.to_owned(), StepAction::Append(value)).map_err(fault)?;
        let mut step =
            Box::new(step.with_options(StepOptions { key, ..StepOptions::default() }).map_err(fault)?);
        step.set_receipt(receipt);
        self.ask(Then::Webhook(event, id), |reply| Command::Step { reply, id, known: None, step });
        Ok(())
    }

    fn step_queue(&mut self) -> Checked<bool> {
        let has_input = self.queue.step(self.now, &self.disk, &mut self.rng);
        if has_input { self.poll().map(|()| true) } else { Ok(false) }
    }

    fn poll(&mut self) -> Checked {
        while let Some(output) = self.queue.poll(self.now, &mut self.disk, &mut self.rng)? {
            match output {
                Output::Answer(Then::Holder(event), Ok(Reply::Job(job))) => self.signal(event, job.id)?,
                Output::Answer(Then::Holder(event), _) => self.signal(event, order_id(0))?,
                Output::Answer(Then::Webhook(event, id), Ok(_)) => self.ledger.acknowledge(event, id),
                Output::Send(_, events) => {
                    for event in events {
                        let WorkerEvent::Deliver { jobs, .. } = event else { continue };
                        jobs.iter().try_for_each(|(job, token, _)| self.begin_run(job, *token))?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn begin_run(&mut self, job: &Job, token: Token) -> Checked {
        let is_hook = job.kind != ORDER;
        self.running.push((job.id, token, is_hook));
        ensure(!is_hook || ledger::stored(&self.disk, job.id)?.is_some(), HOOKS_FOLLOW_ENDS, || {
            format!("the hook {job:?} runs, but is not durable")
        })
    }

    /// Completes the commit in flight, or begins the next. Returns whether there was either.
    fn step_disk(&mut self) -> bool {
        if self.disk.begin_group() {
            return true;
        }
        let answers = self.disk.end_group(false);
        self.note_durable(&answers);
        !answers.is_empty()
    }

    fn note_durable(&mut self, answers: &[Answer]) {
        for Answer { ticket, .. } in answers {
            self.queue.progress.answer(*ticket, Ok(()));
            self.ledger.apply(self.queue.driver.shell_mut(), *ticket);
        }
    }

    fn crash(&mut self) -> Checked {
        let kept = self.disk.crash(self.rng.next());
        self.note_durable(&kept);
        self.ledger.note("crash");
        self.ledger.check(&self.disk)?;
        self.queue = open_queue(&mut self.disk, &mut self.rng, self.now)?;
        self.poll()
    }

    fn settle(&mut self) -> Checked {
        for _ in 0..STEPS {
            if !(self.step_queue()? | self.step_disk()) {
                return Ok(());
            }
        }
        Err(fault("the queue never becomes idle"))
    }
}
