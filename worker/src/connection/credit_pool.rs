//! Divides the free slots of a worker between its connections, when it serves several namespaces.
//!
//! Credit cannot be revoked, and a namespace without jobs keeps its credit indefinitely. So credit reserves a
//! slot only for a short time, after which the same slot is also offered to the next namespace. Namespaces
//! with a backlog use their credit within that time, and so get the free slots in turns. An idle namespace
//! can later deliver a job when no slot is free; that job waits in [`crate::slots`].

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::leases::room;
use crate::mutex::Mutex;
use crate::slots::Usage;

/// How long unused credit reserves a slot. It is longer than a round trip with a commit usually takes.
const RESERVE_TIME: Duration = Duration::from_millis(50);

/// The state of one connection.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Load {
    /// The number of jobs that were delivered and have not ended.
    pub(super) held: u32,
    /// The credit that the server has not used yet.
    pub(super) granted: u32,
    /// Whether the connection is up and wants more jobs.
    pub(super) is_taking: bool,
}

#[derive(Debug, Clone, Default)]
struct Account {
    load: Load,
    /// The credit that is assigned to the connection, but not sent yet.
    due: u32,
    /// The part of the due and granted credit that reserves slots.
    reserved: u32,
    reserved_until: Option<Instant>,
}

#[derive(Debug)]
struct Ledger {
    slots: u32,
    accounts: Vec<Account>,
    /// The account that is offered the next free slot.
    turn: usize,
}

impl Ledger {
    fn record(&mut self, index: usize, load: Load) {
        let account = &mut self.accounts[index];
        let used = account.load.granted.saturating_sub(load.granted);
        account.reserved = account.reserved.saturating_sub(used);
        account.load = load;
        if !load.is_taking {
            (account.due, account.reserved) = (0, 0);
        }
    }

    /// Assigns the free slots, and calls `notify` with the index of each account that got some.
    fn distribute(&mut self, usage: Usage, now: Instant, notify: impl Fn(usize)) {
        let (mut held, mut reserved) = (0, 0);
        for account in &mut self.accounts {
            if account.reserved_until.is_some_and(|until| until <= now) {
                account.reserved = 0;
            }
            held += account.load.held;
            reserved += account.reserved;
        }
        let mut free = room(self.slots, held, usage).saturating_sub(reserved);
        let count = self.accounts.len();
        // The limit per connection bounds the jobs that idle namespaces can deliver to a full worker.
        let credit_max = self.slots.max(usage.wanted).div_ceil(u32::try_from(count).unwrap_or(u32::MAX));
        for index in (self.turn..count).chain(0..self.turn) {
            let account = &mut self.accounts[index];
            let add = free.min(credit_max.saturating_sub(account.load.granted + account.due));
            if add > 0 && account.load.is_taking {
                account.due += add;
                account.reserved += add;
                account.reserved_until = Some(now + RESERVE_TIME);
                free -= add;
                self.turn = (index + 1) % count;
                notify(index);
            }
        }
    }

    fn is_idle(&self) -> bool {
        self.accounts.iter().all(|account| account.load.held == 0 && !account.load.is_taking)
    }
}

#[derive(Debug)]
struct CreditPool {
    ledger: Mutex<Ledger>,
    /// Wakes the connection with the same index.
    changes: Vec<Notify>,
}

/// One connection's handle to the pool.
#[derive(Debug)]
pub(super) struct CreditShare {
    pool: Arc<CreditPool>,
    index: usize,
}

impl CreditShare {
    /// Creates a pool of `slots`, and returns a handle for each of `connections`.
    pub(super) fn pool(slots: u32, connections: usize) -> Vec<CreditShare> {
        let ledger = Mutex::new(Ledger { slots, accounts: vec![Account::default(); connections], turn: 0 });
        let pool =
            Arc::new(CreditPool { ledger, changes: (0..connections).map(|_| Notify::new()).collect() });
        (0..connections).map(|index| CreditShare { pool: Arc::clone(&pool), index }).collect()
    }

    /// Records the state of this connection, and assigns the free slots to all connections.
    pub(super) fn update(&self, load: Load, usage: Usage, now: Instant) {
        let notify = |index: usize| {
            if index != self.index {
                self.pool.changes[index].notify_one();
            }
        };
        let mut ledger = self.pool.ledger.lock();
        let was_idle = ledger.is_idle();
        ledger.record(self.index, load);
        ledger.distribute(usage, now, notify);
        if ledger.is_idle() && !was_idle {
            (0..self.pool.changes.len()).for_each(notify);
        }
    }

    /// Returns the credit that this connection should send, and records it as granted.
    pub(super) fn take_due(&self) -> u32 {
        let mut ledger = self.pool.ledger.lock();
        let account = &mut ledger.accounts[self.index];
        account.load.granted += account.due;
        std::mem::take(&mut account.due)
    }

    /// Returns the time at which [`CreditShare::update`] must be called, because a reservation ends.
    pub(super) fn next_wake(&self) -> Option<Instant> {
        let ledger = self.pool.ledger.lock();
        let account = &ledger.accounts[self.index];
        account.reserved_until.filter(|_| account.reserved > 0)
    }

    /// Whether no connection has a job or accepts one.
    pub(super) fn is_idle(&self) -> bool {
        self.pool.ledger.lock().is_idle()
    }

    /// Waits until this connection has credit to send or the pool has become idle.
    pub(super) async fn changed(&self) {
        self.pool.changes[self.index].notified().await;
    }
}

impl Drop for CreditShare {
    fn drop(&mut self) {
        self.update(Load::default(), Usage::default(), Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays the connections of a worker.
    struct Connections {
        shares: Vec<CreditShare>,
        loads: Vec<Load>,
        now: Instant,
    }

    impl Connections {
        fn new(slots: u32, count: usize) -> Connections {
            let loads = vec![Load { is_taking: true, ..Load::default() }; count];
            Connections { shares: CreditShare::pool(slots, count), loads, now: Instant::now() }
        }

        /// Lets every connection send its credit, and returns the unused credit of each.
        fn grant(&mut self) -> Vec<u32> {
            for _ in 0..2 {
                for (share, load) in self.shares.iter().zip(&mut self.loads) {
                    share.update(*load, Usage::default(), self.now);
                    load.granted += share.take_due();
                }
            }
            self.loads.iter().map(|load| load.granted).collect()
        }

        fn deliver(&mut self, index: usize) {
            let load = &mut self.loads[index];
            load.held += std::mem::take(&mut load.granted);
        }
    }

    #[test]
    fn namespaces_with_a_backlog_get_a_single_slot_in_turns() {
        let mut worker = Connections::new(1, 3);
        for turn in [0, 1, 2, 0, 1, 2] {
            let expected: Vec<u32> = (0..3).map(|index| u32::from(index == turn)).collect();
            assert_eq!(worker.grant(), expected);
            worker.deliver(turn);
            assert_eq!(worker.grant(), [0; 3], "the slot is occupied");
            worker.loads[turn].held = 0;
        }
    }

    #[test]
    fn one_busy_namespace_gets_the_slots_that_idle_ones_do_not_use() {
        let mut worker = Connections::new(6, 3);
        assert_eq!(worker.grant(), [2, 2, 2]);
        worker.deliver(0);
        assert_eq!(worker.grant(), [0, 2, 2]);
        assert_eq!(worker.shares[1].next_wake(), Some(worker.now + RESERVE_TIME));
        worker.now += RESERVE_TIME;
        for _ in 0..2 {
            assert_eq!(worker.grant(), [2, 2, 2]);
            worker.deliver(0);
        }
        assert_eq!((worker.grant(), worker.loads[0].held), (vec![0, 2, 2], 6));
        assert_eq!(worker.shares[1].next_wake(), None);
    }

    #[test]
    fn lost_connection_gives_up_its_reservation_but_its_running_jobs_keep_their_slots() {
        let mut worker = Connections::new(4, 2);
        worker.grant();
        worker.deliver(0);
        worker.loads[1] = Load { held: 1, granted: 0, is_taking: false };
        assert_eq!(worker.grant(), [1, 0]);
    }
}
