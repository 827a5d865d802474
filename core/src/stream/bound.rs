//! Keeps a subscription from repeating the messages that its queue has got through a binding.
//!
//! A stored message lists the [tags](tag) of these subscriptions. The list is made when the message is
//! published, so later changes of topics or bindings can neither lose nor repeat it. A replay has a new tag,
//! and therefore includes the message.
//!
//! A binding leaves matching messages to the subscription until that has caught up, and always if the queue
//! drops its oldest messages at a length limit. The subscription also skips a message that the full queue has
//! dead-lettered, or has refused to a publisher with confirms or a transaction.

use sha2::{Digest, Sha256};

use crate::id::QueueName;
use crate::job::{JobOptions, JobSpec};

/// The most that one subscription adds to the size of a message, in bytes.
pub(super) const BYTES_PER_FEED: usize = 21;

/// Identifies a subscription in the list. Messages are marked before the subscription is stored, so its
/// number alone could pass to another queue after a crash.
pub(super) fn tag(queue: &QueueName, no: u64) -> u64 {
    let digest = Sha256::new().chain_update(no.to_be_bytes()).chain_update(queue.as_str()).finalize();
    digest.first_chunk().copied().map_or(no, u64::from_be_bytes)
}

/// Adds the subscriptions whose queues get the message through a binding.
pub(super) fn mark(message: &mut JobSpec, feeds: impl Iterator<Item = u64>) {
    let numbers: Vec<_> = feeds.map(|no| no.to_string()).collect();
    if !numbers.is_empty() {
        message.meta_mut().envelope.bound_feeds = Some(numbers.join(" "));
    }
}

/// Removes the list from a message, and returns whether it had this subscription.
pub(super) fn unmark(options: &mut Option<Box<JobOptions>>, feed: Option<u64>) -> bool {
    let envelope = options.as_mut().map(|it| &mut it.meta.envelope).filter(|it| it.bound_feeds.is_some());
    let list = envelope.and_then(|envelope| envelope.bound_feeds.take());
    list.zip(feed).is_some_and(|(list, feed)| list.split(' ').any(|no| no.parse() == Ok(feed)))
}
