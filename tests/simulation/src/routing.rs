//! Simulates [`windlass_core::routing`] from a seed, with random requests from several callers, advancing
//! time, disconnects, restarts, and crashes between any two steps of a change.
//!
//! The simulated server applies routing changes as the real router does, but a queue is only a count of jobs.
//! `requests` generates the input, and `invariants` checks the results against state that the simulation
//! tracks itself.

mod invariants;
mod requests;

use std::collections::BTreeMap;

use windlass_core::access::Grant;
use windlass_core::id::QueueName;
use windlass_core::routing::{
    Change, ConnectionNo, Context, DeletionReason, Plan, QueueFacts, Requester, Topology, TopologyLimits,
};
use windlass_core::store::memory::MemoryStore;
use windlass_core::store::{Batch, Store};
use windlass_core::time::Mono;

use crate::rng::Rng;
pub use invariants::{INVARIANTS, Violation};
use requests::Client;

/// The number of steps in a run.
const STEPS: u32 = 300;
/// The limits are small, so that runs reach them and most changes need several batches.
const LIMITS: TopologyLimits =
    TopologyLimits { exchanges: 9, bindings: 10, binding_bytes: 6_000, batch_bytes: 100 };

/// How often each situation occurred, by name.
pub type Situations = BTreeMap<&'static str, u64>;

struct World {
    rng: Rng,
    now: Mono,
    store: MemoryStore,
    table: Topology,
    clients: Vec<Client>,
    /// The stored queues and the number of jobs in each.
    jobs: BTreeMap<QueueName, u64>,
    /// The queue of each consumer.
    consumers: Vec<QueueName>,
    /// The time at which each queue was last used.
    used_at: BTreeMap<QueueName, Mono>,
    creators: BTreeMap<QueueName, Option<u64>>,
    situations: Situations,
}

/// Runs one seed.
///
/// # Errors
/// Returns the first violation.
pub fn run(seed: u64) -> Result<Situations, Violation> {
    let mut world = World {
        rng: Rng::new(seed, 0),
        now: Mono(0),
        store: MemoryStore::new(),
        table: Topology::default(),
        clients: requests::clients(),
        jobs: BTreeMap::new(),
        consumers: Vec::new(),
        used_at: BTreeMap::new(),
        creators: BTreeMap::new(),
        situations: Situations::new(),
    };
    for step in 0..STEPS {
        let result = world.step().and_then(|()| world.check_table());
        result.map_err(|violation| Violation {
            what: format!("step {step}: {}", violation.what),
            ..violation
        })?;
    }
    Ok(world.situations)
}

impl World {
    fn step(&mut self) -> Result<(), Violation> {
        match self.rng.below(100) {
            0..70 => self.request(),
            70..77 => {
                *self.jobs.entry(requests::plain_queue(&mut self.rng)).or_default() += self.rng.below(3);
                Ok(())
            }
            77..81 => {
                let name = requests::queue(&mut self.rng);
                if self.exists(&name) && self.table.add_consumer(&name, self.rng.chance(100)).is_ok() {
                    self.consumers.push(name);
                }
                Ok(())
            }
            81..86 => self.cancel_consumer(),
            86..88 => {
                let connection = self.rng.below(self.clients.len() as u64) as ConnectionNo;
                let queues = self.table.exclusive_queues(connection);
                queues
                    .into_iter()
                    .try_for_each(|name| self.end_queue(name, DeletionReason::Disconnected(connection)))
            }
            88..97 => self.let_time_pass(),
            _ => self.restart(None),
        }
    }

    fn note(&mut self, situation: &'static str) {
        *self.situations.entry(situation).or_default() += 1;
    }

    fn exists(&self, name: &QueueName) -> bool {
        self.table.queue(name).is_some() || self.jobs.contains_key(name)
    }

    fn plan(&self, requester: Requester<'_>, change: &Change) -> Option<Plan> {
        let jobs = change.queue().and_then(|name| self.jobs.get(name)).copied();
        let counted = jobs.filter(|_| change.needs_job_counts()).unwrap_or(0);
        let queue = QueueFacts { is_stored: jobs.is_some(), jobs: counted, ready: counted };
        self.table.plan(change, Context { requester, queue, now: self.now, limits: LIMITS }).ok()
    }

    fn request(&mut self) -> Result<(), Violation> {
        let number = self.rng.below(self.clients.len() as u64) as usize;
        let client = self.clients[number].clone();
        let (change, is_amqp) = requests::change(&mut self.rng);
        let connection = is_amqp.then_some(number as ConnectionNo);
        let requester = Requester { grant: &client.grant, token: Some(client.token), connection };
        let Some(plan) = self.plan(requester, &change) else {
            self.note("refusal");
            return Ok(());
        };
        let mut after = self.table.clone();
        after.apply(plan.clone());
        self.check_rights(&client, &change, &plan, &after)?;
        if let Some(name) = change.queue().filter(|name| after.queue(name).is_some()) {
            if !self.exists(name) {
                self.creators.insert(name.clone(), Some(client.token.0));
            }
            if !matches!(change, Change::Unbind(_) | Change::UnbindQueue(_) | Change::DeleteQueue(..)) {
                self.used_at.insert(name.clone(), self.now);
            }
        }
        self.execute(plan)
    }

    /// Executes the steps of a routing change, and sometimes simulates a crash after one of them.
    fn execute(&mut self, plan: Plan) -> Result<(), Violation> {
        invariants::check_batches(&plan)?;
        if let Some((name, conditions)) = &plan.delete {
            if conditions.if_empty && self.jobs.get(name).is_some_and(|jobs| *jobs > 0) {
                return Ok(());
            }
            self.jobs.remove(name);
        }
        let crashes = self.rng.chance(40);
        let count = plan.batches.len();
        let committed = if crashes { self.rng.below(count as u64 + 1) as usize } else { count };
        for writes in plan.batches.iter().take(committed) {
            self.store.commit(vec![Batch { writes: writes.clone(), settles: false, queue: None }]);
        }
        if crashes {
            self.note(if (1..count).contains(&committed) { "crash between batches" } else { "crash" });
            let mut after = self.table.clone();
            after.apply(plan);
            return self.restart(Some(&after));
        }
        let deleted = plan.delete.clone();
        self.table.apply(plan);
        deleted.map_or(Ok(()), |(name, _)| {
            self.consumers.retain(|queue| *queue != name);
            self.creators.remove(&name);
            self.check_deleted(&name)
        })
    }

    fn end_queue(&mut self, name: QueueName, ending: DeletionReason) -> Result<(), Violation> {
        let server = Requester { grant: &Grant::ALL, token: None, connection: None };
        let plan = self.plan(server, &Change::EndQueue(name.clone(), ending));
        let Some(plan) = plan.filter(|plan| plan.delete.is_some()) else { return Ok(()) };
        self.check_ending(&name, ending)?;
        self.note(match ending {
            DeletionReason::Expired => "expiry",
            DeletionReason::LastConsumerLeft(_) => "auto-delete",
            DeletionReason::Disconnected(_) => "end of an exclusive queue",
            DeletionReason::Restarted => "end of a transient queue",
        });
        self.execute(plan)
    }

    fn cancel_consumer(&mut self) -> Result<(), Violation> {
        let Some(name) = self.consumers.pop() else { return Ok(()) };
        if !self.consumers.contains(&name) {
            self.used_at.insert(name.clone(), self.now);
        }
        if self.table.remove_consumer(&name, self.now) {
            self.end_queue(name, DeletionReason::LastConsumerLeft(self.now))?;
        }
        Ok(())
    }

    fn let_time_pass(&mut self) -> Result<(), Violation> {
        self.now = self.now.plus_ms(self.rng.below(2_000));
        for name in self.table.expired_queues(self.now) {
            // The server can handle other requests between finding an expired queue and deleting it.
            if self.rng.chance(500) {
                self.request()?;
            }
            self.end_queue(name, DeletionReason::Expired)?;
        }
        Ok(())
    }

    /// Recovers the routing table from the store. If the crash interrupted a change, `interrupted` is the
    /// table that the change would have produced.
    fn restart(&mut self, interrupted: Option<&Topology>) -> Result<(), Violation> {
        // Test both cases: the monotonic clock starts at zero in a new process, but already has a large value
        // on a standby that takes over.
        self.now = Mono(if self.rng.chance(500) { 0 } else { self.rng.below(1_000_000) });
        let recovered = Topology::recover(&self.store, self.now, &|name| self.jobs.contains_key(name));
        self.table = self.check_recovery(recovered, interrupted)?;
        self.consumers.clear();
        self.used_at = self.table.queues().map(|(name, _)| (name.clone(), self.now)).collect();
        self.creators.retain(|name, _| self.table.queue(name).is_some());
        self.note("restart");
        self.table
            .transient_queues()
            .into_iter()
            .try_for_each(|name| self.end_queue(name, DeletionReason::Restarted))
    }
}
