//! Counts the messages of each exchange, and remembers the routing keys that reached no queue.

use std::collections::BTreeMap;
use std::sync::Mutex;

use windlass_core::time::Timestamp;
use windlass_dashboard::{ExchangeTraffic, UnroutedKey};

use crate::mutex::lock;

/// The maximum number of exchanges that are counted. The one that has been silent longest makes room.
const EXCHANGES_MAX: usize = 1_000;
/// The number of routing keys that are remembered for each exchange.
const KEYS_MAX: usize = 20;
/// The length of the intervals from which the rate is computed, in milliseconds.
const INTERVAL_MS: u64 = 5_000;

/// The traffic of the exchanges since the server started.
#[derive(Default)]
pub struct Traffic(Mutex<BTreeMap<String, Counters>>);

#[derive(Default)]
struct Counters {
    last_at: Timestamp,
    /// The number of the current interval.
    interval: u64,
    /// The messages in that interval and in the two before it.
    recent: [u64; 3],
    published: u64,
    unrouted: u64,
    /// Most recent first.
    keys: Vec<UnroutedKey>,
}

impl Counters {
    fn advance(&mut self, now: Timestamp) {
        let interval = now.0 / INTERVAL_MS;
        for _ in 0..interval.abs_diff(self.interval).min(3) {
            self.recent = [0, self.recent[0], self.recent[1]];
        }
        self.interval = interval;
    }

    fn count(&mut self, now: Timestamp, unrouted: Option<&str>) {
        self.advance(now);
        self.last_at = now;
        self.recent[0] += 1;
        self.published += 1;
        let Some(routing_key) = unrouted else { return };
        self.unrouted += 1;
        let known =
            self.keys.iter().position(|key| key.routing_key == routing_key).map(|at| self.keys.remove(at));
        let messages = known.map_or(0, |key| key.messages) + 1;
        self.keys.insert(0, UnroutedKey { routing_key: routing_key.to_owned(), messages, last_at: now });
        self.keys.truncate(KEYS_MAX);
    }
}

impl Traffic {
    /// Counts a message. `unrouted` is its routing key if no queue receives it.
    pub fn count(&self, now: Timestamp, exchange: &str, unrouted: Option<&str>) {
        let mut exchanges = lock(&self.0);
        if let Some(counters) = exchanges.get_mut(exchange) {
            return counters.count(now, unrouted);
        }
        if exchanges.len() >= EXCHANGES_MAX
            && let Some(silent) =
                exchanges.iter().min_by_key(|(_, counters)| counters.last_at).map(|(name, _)| name.clone())
        {
            exchanges.remove(&silent);
        }
        exchanges.entry(exchange.to_owned()).or_default().count(now, unrouted);
    }

    /// Lists the exchanges that have had messages, sorted by name.
    pub(crate) fn list(&self, now: Timestamp) -> Vec<ExchangeTraffic> {
        let describe = |(name, counters): (&String, &mut Counters)| {
            counters.advance(now);
            let span_ms = 2 * INTERVAL_MS + now.0 % INTERVAL_MS;
            ExchangeTraffic {
                name: name.clone(),
                rate: counters.recent.iter().sum::<u64>() as f64 * 1_000.0 / span_ms as f64,
                published: counters.published,
                unrouted: counters.unrouted,
                unrouted_keys: counters.keys.clone(),
            }
        };
        lock(&self.0).iter_mut().map(describe).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_covers_the_last_seconds_and_only_the_newest_unrouted_keys_are_kept() {
        let traffic = Traffic::default();
        for n in 0..300 {
            traffic.count(
                Timestamp(n * 100),
                "orders",
                (n % 10 == 0).then(|| format!("key{}", n.min(280))).as_deref(),
            );
        }
        let [orders] = &traffic.list(Timestamp(30_000))[..] else { panic!("one exchange") };
        assert_eq!((orders.rate.round() as u64, orders.published, orders.unrouted), (10, 300, 30));
        let newest = &orders.unrouted_keys[0];
        assert_eq!(
            (orders.unrouted_keys.len(), newest.routing_key.as_str(), newest.messages),
            (KEYS_MAX, "key280", 2)
        );
        assert!(traffic.list(Timestamp(60_000))[0].rate.abs() < f64::EPSILON);
    }
}
