//! Remembers the Celery tasks that were delivered, so that a failed one can be stored as a dead job.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use windlass_core::id::{QueueName, WorkerId};
use windlass_core::job::Job;
use windlass_core::time::Timestamp;

/// The maximum number of remembered tasks. The one that was delivered first is forgotten.
const TASKS_MAX: usize = 10_000;
/// The maximum total size of the remembered tasks in bytes.
const TASKS_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A task that was delivered to a worker.
pub(super) struct Task {
    pub(super) id: String,
    pub(super) queue: QueueName,
    pub(super) job: Arc<Job>,
    pub(super) worker: WorkerId,
    pub(super) started_at: Timestamp,
}

/// The tasks whose end has not been announced yet.
#[derive(Default)]
pub(super) struct DeliveredTasks {
    /// The tasks in the order of delivery.
    tasks: BTreeMap<u64, Task>,
    numbers: HashMap<String, u64>,
    last: u64,
    bytes: usize,
}

impl DeliveredTasks {
    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    pub(super) fn insert(&mut self, task: Task) {
        // A retry by Celery is a new message with the same task id.
        self.remove(&task.id);
        self.last += 1;
        self.bytes += task.job.weight();
        self.numbers.insert(task.id.clone(), self.last);
        self.tasks.insert(self.last, task);
        while (self.tasks.len() > TASKS_MAX || self.bytes > TASKS_BYTES_MAX)
            && let Some(oldest) = self.tasks.values().next().map(|task| task.id.clone())
        {
            self.remove(&oldest);
        }
    }

    pub(super) fn get_mut(&mut self, id: &str) -> Option<&mut Task> {
        self.tasks.get_mut(self.numbers.get(id)?)
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<Task> {
        let task = self.tasks.remove(&self.numbers.remove(id)?)?;
        self.bytes -= task.job.weight();
        Some(task)
    }
}

#[cfg(test)]
mod tests {
    use windlass_core::id::JobId;
    use windlass_core::job::Payload;

    use super::*;

    fn task(id: usize, bytes: usize) -> Task {
        let (payload, at) = (Payload::json(vec![b'1'; bytes]), Timestamp(0));
        let (kind, options, past) = ("task".to_owned(), None, None);
        let job = Job {
            id: JobId([0; 16]),
            kind,
            payload,
            priority: 0,
            enqueued_at: at,
            run_at: at,
            options,
            redelivers: false,
            past,
        };
        Task {
            id: id.to_string(),
            queue: QueueName::default(),
            job: Arc::new(job),
            worker: WorkerId([0; 16]),
            started_at: at,
        }
    }

    #[test]
    fn remembered_tasks_are_limited_in_number_and_size() {
        let mut tasks = DeliveredTasks::default();
        (0..=TASKS_MAX).chain([5]).for_each(|id| tasks.insert(task(id, 1)));
        assert_eq!(
            (tasks.tasks.len(), tasks.get_mut("0").is_some(), tasks.get_mut("1").is_some()),
            (TASKS_MAX, false, true)
        );
        (0..20).for_each(|id| tasks.insert(task(id, 1024 * 1024)));
        assert_eq!((tasks.tasks.len(), tasks.numbers.len()), (15, 15));
    }
}
