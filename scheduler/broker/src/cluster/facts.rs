//! Names the key-value pairs (facts) that a node publishes in the gossip. Any worker has the key of
//! the gossip and can forge them, so they are only displayed and never decide which node is the owner.

use std::collections::BTreeMap;

/// The key-value pairs that a member publishes in the gossip.
pub type Facts = BTreeMap<String, String>;

/// The gossip key for the member's role, which is `server` or `worker`.
pub const ROLE: &str = "role";
/// The value of [`ROLE`] for a server node.
pub const SERVER: &str = "server";
/// The gossip key for the node's Windlass version.
pub const VERSION: &str = "version";
/// The gossip key for the address of the dashboard and the HTTP API.
pub const HTTP: &str = "http";
/// The gossip key for the address of the native port.
pub const NATIVE: &str = "native";
/// The gossip key for an HMAC with which a node proves that it has access to the cluster's database. The HMAC
/// also authenticates the node's native address.
pub(crate) const PROOF: &str = "vouch";
/// The gossip key for the address of the Faktory port.
pub const FAKTORY: &str = "faktory";
/// The gossip key for the node's state, as returned by
/// [`NodeState::name`](windlass_core::requests::NodeState::name).
pub const STATE: &str = "seat";
/// The gossip key for the time of the node's last state change, in milliseconds since the Unix epoch by the
/// node's own clock.
pub const SINCE: &str = "since";
/// The gossip key for the epoch in which the node is the owner. The value is 0 or absent on a standby.
pub const EPOCH: &str = "epoch";
/// The gossip key for the node's wall-clock time at its last heartbeat, in milliseconds since the Unix epoch.
pub(crate) const CLOCK: &str = "clock";
/// The gossip key for the number of jobs that succeed per second.
pub(crate) const LOAD: &str = "load";
/// The gossip key for the number of connected workers.
pub const WORKERS: &str = "workers";
/// The gossip key for the number of open connections on the native port, including those forwarded by other
/// nodes.
pub(crate) const CONNECTIONS: &str = "connections";
/// The gossip key that is `true` while the node cannot read the database.
pub const CUT_OFF: &str = "cut_off";
/// The fingerprints of the encryption keys of a node that shares a database, separated by spaces.
pub const KEYS: &str = "keys";
/// The gossip key that a node sets last when it is stopped, so that the others do not take it for dead.
pub(super) const STOPPED: &str = "stopped";

/// Maximum number of gossip key-value pairs kept per member. A node publishes about half as many.
pub(super) const FACTS_MAX: usize = 32;
/// Maximum length of a key or value, in bytes. Addresses are shorter than this.
pub(super) const FACT_BYTES_MAX: usize = 256;

/// Collects the key-value pairs that fit the size and count limits, so that forged gossip cannot exhaust
/// memory.
pub(super) fn keep<'a>(all: impl Iterator<Item = (&'a str, &'a str)>) -> Facts {
    let fits = |(name, value): &(&str, &str)| name.len() <= FACT_BYTES_MAX && value.len() <= FACT_BYTES_MAX;
    all.filter(fits).take(FACTS_MAX).map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Returns the value of `name`, or an empty string if it is absent.
pub(super) fn text(facts: &Facts, name: &str) -> String {
    facts.get(name).cloned().unwrap_or_default()
}

/// Parses the value of `name` as a number. Returns `None` if it is absent or invalid.
pub(super) fn number<T: std::str::FromStr>(facts: &Facts, name: &str) -> Option<T> {
    facts.get(name)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gossip_values_over_the_size_or_count_limit_are_dropped() {
        let long = "x".repeat(FACT_BYTES_MAX + 1);
        let many: Vec<String> = (0..100).map(|n| n.to_string()).collect();
        let all = [("a", long.as_str()), (long.as_str(), "a"), ("b", "1")].into_iter();
        let facts = keep(all.chain(many.iter().map(|n| (n.as_str(), "x"))));
        assert_eq!(facts.len(), FACTS_MAX);
        assert_eq!((text(&facts, "a"), number(&facts, "b")), (String::new(), Some(1_u64)));
        assert_eq!(number::<u64>(&facts, "5"), None);
    }
}
