//! Reports how much a namespace stores, and gives advice when it runs out of space.

use windlass_core::access::Grant;
use windlass_core::id::QueueName;
use windlass_core::queue::Shortage;
use windlass_core::requests::Usage;
use windlass_core::store::Room;

use super::DispatcherParts;
use crate::store::writer::StoreWriter;

impl DispatcherParts {
    /// Measures the streams for the quota. Queues and workflows report their own changes.
    pub fn measure_streams(&self) {
        self.writer.quota().set_streams(self.router.stream_bytes());
    }

    /// Returns the sizes, the quota and the free space, without the sizes of single queues and streams. The
    /// quota is not based on the size of the store, because that falls only after a compaction.
    pub(super) fn total_usage(&self) -> Usage {
        self.measure_streams();
        let (mut usage, quota) = (Usage::default(), self.writer.quota());
        (usage.bytes, usage.max_bytes) = (quota.bytes(), quota.limit());
        (usage.workflow_bytes, usage.disk) = (quota.workflow_bytes(), self.writer.store().disk());
        usage
    }

    pub(super) fn usage(&self, grant: &Grant) -> Usage {
        let mut usage = self.total_usage();
        let queues = self.registry.visible_to(grant).into_iter().filter(|queue| !queue.is_vacant());
        usage.queues = queues.map(|queue| (queue.name().clone(), queue.stored_bytes())).collect();
        usage.streams =
            self.router.describe_streams(grant).map(|stream| (stream.name, stream.bytes)).collect();
        if grant.is_limited() {
            // The totals would reveal other queues.
            usage.bytes = usage.queues.values().chain(usage.streams.values()).sum();
            (usage.workflow_bytes, usage.max_bytes, usage.disk) = (0, None, None);
        }
        usage
    }
}

/// Explains how a lack of space affects the jobs of a queue.
pub(super) fn describe_shortage(name: &QueueName, shortage: Shortage, writer: &StoreWriter) -> String {
    let (effect, cause) = match shortage {
        Shortage::Outcomes => ("delivers no jobs", "record the outcomes of its jobs"),
        Shortage::Children => ("delays its parent jobs", "store more child jobs"),
        _ => ("holds back jobs", "store more steps"),
    };
    format!("queue {name} {effect}, because there is no space to {cause}; {}", advice_on_space(writer))
}

/// Returns the text of the alert if accepted work has used up its allowance beyond the size limit.
pub(super) fn allowance_problem(writer: &StoreWriter) -> Option<String> {
    (writer.room() == Room::Exhausted).then(|| {
        format!(
            "there is no space left for accepted work, so dead letters, job events, copies of messages \
             and later nodes of workflows wait; {}",
            advice_on_space(writer,)
        )
    })
}

pub(super) fn advice_on_space(writer: &StoreWriter) -> String {
    let first = match writer.store().room() {
        Room::Ample if writer.quota().limit().is_some() => {
            "raise the limit with `windlass namespace set --max-bytes`"
        }
        _ => "free some disk space",
    };
    let quota = writer.quota();
    match quota.workflow_bytes() > quota.bytes() / 2 {
        true => format!("{first}, or run `windlass workflow delete --finished`"),
        false => format!(
            "{first}, purge a queue, delete finished jobs with `windlass bulk delete`, limit a stream with \
             `windlass stream set --max-bytes`, or shorten a retention"
        ),
    }
}

#[cfg(test)]
mod tests {
    use windlass_core::limits::QUOTA_ALLOWANCE_BYTES_MIN;
    use windlass_core::store::memory::MemoryStore;

    use super::*;

    fn writer() -> StoreWriter {
        StoreWriter::start(std::sync::Arc::new(MemoryStore::new())).unwrap()
    }

    #[tokio::test]
    async fn allowance_is_reported_only_when_it_is_used_up() {
        let writer = writer();
        writer.quota().set_limit(Some((100, String::new())));
        writer.quota().set_streams(100);
        assert_eq!(allowance_problem(&writer), None);
        writer.quota().set_streams(100 + QUOTA_ALLOWANCE_BYTES_MIN);
        let problem = allowance_problem(&writer).unwrap();
        assert!(problem.contains("no space left") && problem.contains("raise the limit"), "{problem}");
    }

    #[tokio::test]
    async fn shortage_names_its_effect_and_the_data_that_uses_the_space() {
        let writer = writer();
        let describe = |shortage| describe_shortage(&QueueName::default(), shortage, &writer);
        for (shortage, effect) in [
            (Shortage::Outcomes, "delivers no jobs"),
            (Shortage::Children, "delays its parent jobs"),
            (Shortage::Steps, "holds back jobs"),
        ] {
            let text = describe(shortage);
            assert!(text.contains(effect) && text.contains("free some disk space, purge a queue"), "{text}");
        }
        writer.quota().set_workflows(100);
        assert!(describe(Shortage::Steps).contains("workflow delete --finished"));
    }
}
