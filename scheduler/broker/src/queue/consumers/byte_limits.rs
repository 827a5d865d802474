//! Limits the bytes of unacknowledged messages per connection, depending on the total for the node.
//!
//! A delivered message stays in memory until it is acknowledged, and a consumer may never acknowledge it.
//! With a single limit for the node, a few such consumers could block all others. So the limit for each
//! connection shrinks in steps as the node's total grows.
//!
//! A message counts as its body and properties plus about 500 bytes. Outside `default`, the fixed part of the
//! limit is at most a quarter of the namespace's memory. Deliveries also wait while 8 MiB are queued for a
//! socket, so a consumer that stops reading leaves the backlog to the others.

const MIB: u64 = 1024 * 1024;
/// The node's limit for unacknowledged messages is this many bytes plus half of `--memory`.
const NODE_BASE_BYTES: u64 = 64 * MIB;
/// The per-connection limit for unacknowledged messages, in bytes, once the node has used three quarters of
/// its total limit.
const REDUCED_BYTES: u64 = 64 * 1024;
/// Even when the node is at its limit for unacknowledged messages, each connection may hold one message of up
/// to this size.
const SMALL_MESSAGE_BYTES: u64 = 8 * 1024;
/// The part of the node's limit that the consumers of one queue leave to other queues. It exceeds a message.
const OTHER_QUEUES_BYTES: u64 = 6 * MIB;

/// A node's limit on the bytes of unacknowledged messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ByteLimits {
    node: u64,
}

impl Default for ByteLimits {
    fn default() -> ByteLimits {
        ByteLimits::for_memory(0)
    }
}

impl ByteLimits {
    /// The limits for a node with this value of `--memory`, in bytes.
    pub fn for_memory(memory: u64) -> ByteLimits {
        ByteLimits { node: NODE_BASE_BYTES + memory / 2 }
    }

    /// The limits for a namespace other than `default`. The sizing rule has a fixed amount only once for each
    /// node, so these limits must shrink with the namespace's memory.
    pub fn for_namespace(memory: u64) -> ByteLimits {
        ByteLimits { node: NODE_BASE_BYTES.min(memory / 4) + memory / 2 }
    }

    /// Whether a connection or the node has used up half of what it may hold.
    pub(super) fn is_half_used(self, connection_holds: u64, node_holds: u64) -> bool {
        connection_holds >= self.node / 4 || node_holds >= self.node / 2
    }

    /// Returns the node's total as it counts for the consumers of a queue.
    pub(super) fn total_for_queue(self, queue_holds: u64, node_holds: u64) -> u64 {
        let share = self.node.saturating_sub(OTHER_QUEUES_BYTES).max(self.node / 4 * 3);
        if queue_holds >= share { node_holds.max(self.node) } else { node_holds }
    }

    /// Returns how many more bytes may be delivered to a connection. The last delivered message may exceed
    /// the remaining allowance, so a result of 1 allows one message of any size.
    pub(super) fn room(self, connection_holds: u64, node_holds: u64, next_bytes: u64) -> u64 {
        let within = |connection_max: u64, node_max: u64| {
            connection_max.saturating_sub(connection_holds).min(node_max.saturating_sub(node_holds))
        };
        let small = u64::from(connection_holds == 0 && next_bytes <= SMALL_MESSAGE_BYTES);
        within(self.node / 2, self.node / 4 * 3).max(within(REDUCED_BYTES, self.node)).max(small)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_messages_are_still_delivered_when_unacknowledged_messages_reach_the_limit() {
        let limits = ByteLimits::for_memory(32 * MIB);
        for message in [100_000, 4 * MIB] {
            let mut node = 0;
            for _ in 0..4_000 {
                let mut connection = 0;
                while limits.room(connection, node, message) > 0 {
                    (connection, node) = (connection + message, node + message);
                }
                assert!(connection < 40 * MIB + message);
            }
            assert!((80 * MIB..80 * MIB + message).contains(&node), "{node}");
            assert_eq!([0, 1_000].map(|holds| limits.room(holds, node, 1_000)), [1, 0]);
        }
    }
}
