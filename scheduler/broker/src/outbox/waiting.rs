//! Tracks the rows that wait because a queue is full or busy, and keeps the rows of each queue in order.
//!
//! A row that a queue does not accept blocks all later rows for that queue. A message that waits blocks all
//! of its queues. The relay cannot skip waiting rows by remembering a position, because a row with a smaller
//! `seq` may commit later. It lists the keys from the start of the table each time instead, and this module
//! remembers the queues of the waiting rows, so that their jobs need not be read again.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use windlass_core::id::QueueName;

use super::table::{PAGE_ROWS_MAX, RowKey};

/// The maximum number of waiting rows that the relay looks past. It limits the memory and the time for
/// listing the keys. Later rows are read only when some of these have been accepted.
const WAITING_ROWS_MAX: usize = 100_000;
/// How long the relay waits before it offers a row to its queue again.
const RETRY: Duration = Duration::from_millis(500);

/// The queues that a row goes to: one for a job, and any number for a message.
pub(super) type Queues = Arc<[QueueName]>;

struct WaitingRow {
    queues: Queues,
    /// When to try again and why, if the row itself was not accepted. `None` if it waits behind another row.
    retry: Option<(Instant, String)>,
}

/// The rows of one outbox that wait.
#[derive(Default)]
pub(super) struct WaitingRows {
    rows: BTreeMap<RowKey, WaitingRow>,
    /// For each blocked queue, the `seq` of the first row that waits for it. Rebuilt for each page.
    blocked_after: HashMap<QueueName, i64>,
    /// The distinct lists of queues, which rows share to save memory.
    lists: HashSet<Queues>,
}

impl WaitingRows {
    /// Returns how many keys must be listed to find a page of rows behind the waiting ones.
    pub(super) fn list_limit(&self) -> usize {
        self.rows.len().min(WAITING_ROWS_MAX) + PAGE_ROWS_MAX
    }

    /// Begins a page, and returns the `seq` of the rows to read. `listed` has the first pending rows in
    /// order.
    pub(super) fn select(&mut self, listed: &[RowKey], now: Instant) -> Vec<i64> {
        self.rows.retain(|key, _| listed.binary_search(key).is_ok());
        self.lists.retain(|queues| Arc::strong_count(queues) > 1);
        self.blocked_after.clear();
        let is_selected = |key: &&RowKey| {
            let Some(row) = self.rows.get(key) else { return true };
            let is_behind = is_blocked(&self.blocked_after, key.seq, &row.queues);
            // A row that is tried again still blocks the rows behind it, so that a queue which remains full
            // costs one read instead of a page.
            if is_behind || row.retry.is_some() {
                block(&mut self.blocked_after, key.seq, &row.queues);
            }
            !is_behind && row.retry.as_ref().is_none_or(|(at, _)| *at <= now)
        };
        listed.iter().filter(is_selected).take(PAGE_ROWS_MAX).map(|key| key.seq).collect()
    }

    /// Returns a shared copy of a list of queues.
    pub(super) fn share(&mut self, queues: Vec<QueueName>) -> Queues {
        if let Some(shared) = self.lists.get(&queues[..]) {
            return Arc::clone(shared);
        }
        let shared = Queues::from(queues);
        self.lists.insert(Arc::clone(&shared));
        shared
    }

    /// If an earlier row waits for one of these queues, makes this row wait too and returns `true`.
    pub(super) fn wait_if_behind(&mut self, key: RowKey, queues: &Queues) -> bool {
        let is_behind = is_blocked(&self.blocked_after, key.seq, queues);
        if is_behind {
            self.insert(key, queues, None);
        }
        is_behind
    }

    /// Makes a row wait that was not accepted for a temporary reason.
    pub(super) fn retry_later(&mut self, key: RowKey, queues: &Queues, reason: &str, now: Instant) {
        if !self.wait_if_behind(key, queues) {
            self.insert(key, queues, Some((now + RETRY, reason.to_owned())));
        }
    }

    fn insert(&mut self, key: RowKey, queues: &Queues, retry: Option<(Instant, String)>) {
        block(&mut self.blocked_after, key.seq, queues);
        self.rows.insert(key, WaitingRow { queues: Arc::clone(queues), retry });
    }

    /// Removes a row that was enqueued or refused. Returns whether it had been waiting.
    pub(super) fn remove(&mut self, key: &RowKey) -> bool {
        self.rows.remove(key).is_some()
    }

    /// Returns the reason why the first waiting row was not accepted.
    pub(super) fn reason(&self) -> Option<&str> {
        self.rows.values().find_map(|row| Some(row.retry.as_ref()?.1.as_str()))
    }
}

fn is_blocked(blocked_after: &HashMap<QueueName, i64>, seq: i64, queues: &[QueueName]) -> bool {
    queues.iter().any(|queue| blocked_after.get(queue).is_some_and(|first| *first < seq))
}

fn block(blocked_after: &mut HashMap<QueueName, i64>, seq: i64, queues: &[QueueName]) {
    for queue in queues {
        blocked_after.entry(queue.clone()).and_modify(|first| *first = seq.min(*first)).or_insert(seq);
    }
}

#[cfg(test)]
mod tests {
    use windlass_core::id::JobId;

    use super::*;

    fn key(seq: i64) -> RowKey {
        RowKey { seq, id: JobId([1; 16]) }
    }

    fn keys(seqs: impl IntoIterator<Item = i64>) -> Vec<RowKey> {
        seqs.into_iter().map(key).collect()
    }

    fn queues(names: &str) -> Queues {
        names.split(' ').map(|name| name.parse().unwrap()).collect()
    }

    #[test]
    fn only_the_first_waiting_outbox_row_of_a_queue_is_tried_again() {
        let (mut waiting, now) = (WaitingRows::default(), Instant::now());
        waiting.retry_later(key(2), &queues("a"), "queue a is full", now);
        waiting.retry_later(key(3), &queues("a"), "another reason", now);
        assert_eq!(waiting.reason(), Some("queue a is full"));
        assert_eq!(waiting.select(&keys(2..=4), now), [4]);
        assert_eq!(waiting.select(&keys(2..=4), now + RETRY), [2, 4]);
        assert!(!waiting.wait_if_behind(key(2), &queues("a")), "a row does not wait for itself");
        assert!(waiting.remove(&key(2)));
        assert_eq!(waiting.select(&keys(3..=4), now), [3, 4]);
        assert_eq!(waiting.reason(), None);
    }

    #[test]
    fn waiting_outbox_message_blocks_only_later_rows_of_its_queues() {
        let (mut waiting, now) = (WaitingRows::default(), Instant::now());
        waiting.retry_later(key(2), &queues("a"), "full", now);
        assert!(waiting.wait_if_behind(key(4), &queues("a b")));
        for _ in 0..2 {
            assert!(!waiting.wait_if_behind(key(1), &queues("a")));
            assert!(!waiting.wait_if_behind(key(3), &queues("b")));
            assert!(!waiting.wait_if_behind(key(6), &queues("c")));
            assert!(waiting.wait_if_behind(key(5), &queues("b")));
            assert_eq!(waiting.select(&keys(1..=6), now), [1, 3, 6]);
        }
    }

    #[test]
    fn outbox_row_of_a_recreated_table_is_not_mistaken_for_a_waiting_row() {
        let (mut waiting, now) = (WaitingRows::default(), Instant::now());
        let shared = waiting.share(queues("a").to_vec());
        assert!(Arc::ptr_eq(&shared, &waiting.share(queues("a").to_vec())));
        waiting.retry_later(key(1), &shared, "full", now);
        drop(shared);
        assert_eq!(waiting.select(&[RowKey { seq: 1, id: JobId([2; 16]) }], now), [1]);
        assert!(waiting.rows.is_empty() && waiting.lists.is_empty());
    }

    #[test]
    fn number_of_waiting_outbox_rows_is_bounded() {
        let (mut waiting, now, full) = (WaitingRows::default(), Instant::now(), queues("a"));
        assert_eq!(waiting.select(&keys(0..5_000), now).len(), PAGE_ROWS_MAX);
        (0..2_000).for_each(|seq| waiting.retry_later(key(seq), &full, "full", now));
        assert_eq!(waiting.list_limit(), 2_000 + PAGE_ROWS_MAX);
        (2_000..101_000).for_each(|seq| waiting.retry_later(key(seq), &full, "full", now));
        assert_eq!(waiting.list_limit(), WAITING_ROWS_MAX + PAGE_ROWS_MAX);
    }
}
