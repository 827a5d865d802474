//! Refuses children that would wait for ever in an ordered group, behind a job that waits for them.

use crate::id::{JobId, QueueName};
use crate::job::JobSpec;
use crate::requests::{ApiError, ErrorCode};

/// A job that waits for new children: their parent, or a job that waits for that parent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ancestor {
    /// The job's id.
    pub id: JobId,
    /// The job's queue.
    pub queue: QueueName,
    /// The job's group, if its jobs run in order.
    pub ordered_group: Option<String>,
    /// The path from which the jobs of that queue take their group.
    pub group_by: Option<String>,
}

/// Checks a child against its ancestors, which begin with its parent.
///
/// # Errors
/// `Invalid` if the child would be in the ordered group of one of them.
pub fn check_child(ancestors: &[Ancestor], queue: &QueueName, child: &JobSpec) -> Result<(), ApiError> {
    for Ancestor { id, ordered_group, group_by, .. } in ancestors.iter().filter(|it| it.queue == *queue) {
        if let Some(group) = ordered_group
            && child.group_with(group_by.as_deref()).as_ref() == Some(group)
        {
            let text = format!(
                "the jobs of group {group} run in order, so job {id} would wait for ever for jobs in its own \
                 group; give them another group or queue"
            );
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
    }
    Ok(())
}
