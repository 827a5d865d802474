//! Handles worker labels. A job that needs labels is delivered only to a worker that has all of them.

use std::sync::Arc;

use crate::job::validate_labels;
use crate::limits::LABELS_MAX;
use crate::requests::{ApiError, ErrorCode};

/// Validates labels, sorts them and removes duplicates. Queues expect labels in this form when they compare
/// them.
///
/// # Errors
/// Returns `Invalid` if a label is malformed or there are too many.
pub fn read(mut labels: Vec<String>) -> Result<Arc<[String]>, ApiError> {
    labels.sort_unstable();
    labels.dedup();
    validate_labels(&labels).map_err(|error| ApiError::new(ErrorCode::Invalid, error.0))?;
    Ok(labels.into())
}

/// Like [`read`], but drops invalid labels and labels beyond the limit instead of failing. It is meant for
/// workers that also use labels for other purposes.
pub fn usable(labels: &[String]) -> Arc<[String]> {
    let usable = labels.iter().filter(|label| validate_labels(&[label]).is_ok());
    let mut usable: Vec<String> = usable.take(LABELS_MAX).cloned().collect();
    usable.sort_unstable();
    usable.dedup();
    usable.into()
}

/// Formats a client name with the worker's labels for the worker list.
pub(super) fn with_client(client: &str, labels: &[String]) -> String {
    if labels.is_empty() { client.to_owned() } else { format!("{client} ({})", labels.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owned(labels: &[&str]) -> Vec<String> {
        labels.iter().map(|label| (*label).to_owned()).collect()
    }

    #[test]
    fn labels_are_sorted_deduplicated_and_validated() {
        assert_eq!(*read(owned(&["gpu", "eu", "gpu"])).expect("good"), owned(&["eu", "gpu"]));
        assert_eq!(read(owned(&["a b"])).map_err(|error| error.code), Err(ErrorCode::Invalid));
    }

    #[test]
    fn invalid_and_surplus_worker_labels_are_dropped_instead_of_rejected() {
        assert_eq!(*usable(&owned(&["golang", "team: web", "", "eu"])), owned(&["eu", "golang"]));
        let many: Vec<String> = (0..20).map(|n| n.to_string()).collect();
        assert_eq!(usable(&many).len(), LABELS_MAX);
    }
}
