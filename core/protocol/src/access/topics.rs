//! Carries the topics of a token in native frames. Released clients decode tokens with a fixed layout, so the
//! topics travel at the end of the list of queues, with a prefix that no queue pattern can have.

use super::QueuePattern;

const PREFIX: &str = "topic ";

/// Joins the queues and the topics of a token.
pub(crate) fn pack(queues: &[QueuePattern], topics: &[String]) -> Vec<String> {
    let queues = queues.iter().map(|pattern| pattern.0.clone());
    queues.chain(topics.iter().map(|topic| format!("{PREFIX}{topic}"))).collect()
}

/// Splits the result of [`pack`].
pub(crate) fn unpack(packed: Vec<String>) -> (Vec<QueuePattern>, Vec<String>) {
    let (mut queues, mut topics) = (Vec::new(), Vec::new());
    for entry in packed {
        match entry.strip_prefix(PREFIX) {
            Some(topic) => topics.push(topic.to_owned()),
            None => queues.push(QueuePattern(entry)),
        }
    }
    (queues, topics)
}
