//! Required labels of a job. A job is only delivered to workers that have all of its required labels.

use super::{Job, JobOptions, JobSpec};
use crate::id::InvalidName;
use crate::limits::{LABEL_BYTES_MAX, LABELS_MAX};

/// The header with the labels that a job needs, separated by commas.
pub const NEEDS: &str = "windlass-needs";

impl JobOptions {
    /// Returns the labels that a worker must have to run the job, with surrounding spaces trimmed.
    pub fn needs(&self) -> impl Iterator<Item = &str> {
        needs_in(&self.headers)
    }

    /// Sets the labels that a worker must have.
    pub fn set_needs(&mut self, labels: &[impl AsRef<str>]) {
        self.headers.retain(|(name, _)| name != NEEDS);
        if !labels.is_empty() {
            let labels = labels.iter().map(AsRef::as_ref).collect::<Vec<_>>();
            self.headers.push((NEEDS.to_owned(), labels.join(",")));
        }
    }

    pub(super) fn validate_needs(&self) -> Result<(), InvalidName> {
        if !self.headers.iter().any(|(name, _)| name == NEEDS) {
            return Ok(());
        }
        let labels = self.needs().collect::<Vec<_>>();
        if labels.is_empty() {
            // An empty value usually comes from an unset variable, and would let any worker take the job.
            return Err(InvalidName("the job's required label is empty".to_owned()));
        }
        validate_labels(&labels)
    }
}

/// Returns the required labels listed in a job's headers, with surrounding spaces trimmed.
pub fn needs_in(headers: &[(String, String)]) -> impl Iterator<Item = &str> {
    let header = headers.iter().find(|(name, _)| name == NEEDS);
    header.into_iter().flat_map(|(_, labels)| labels.split(',')).map(str::trim).filter(|l| !l.is_empty())
}

impl Job {
    /// The labels that a worker must have.
    pub fn needs(&self) -> impl Iterator<Item = &str> {
        self.options.iter().flat_map(|options| options.needs())
    }
}

impl JobSpec {
    /// Sets the labels that a worker must have.
    pub fn set_needs(&mut self, labels: &[impl AsRef<str>]) {
        if self.options.is_some() || !labels.is_empty() {
            self.options_mut().set_needs(labels);
        }
    }
}

/// Checks labels of a job or of a worker.
///
/// # Errors
/// [`InvalidName`] with a message that states the violated rule.
pub fn validate_labels(labels: &[impl AsRef<str>]) -> Result<(), InvalidName> {
    if labels.len() > LABELS_MAX {
        return Err(InvalidName(format!(
            "there are {} labels; at most {LABELS_MAX} are allowed",
            labels.len()
        )));
    }
    for label in labels.iter().map(AsRef::as_ref) {
        if label.is_empty() || label.len() > LABEL_BYTES_MAX {
            return Err(InvalidName(format!("a label must be 1 to {LABEL_BYTES_MAX} bytes long")));
        }
        if label.chars().any(|c| c == ',' || c.is_whitespace() || c.is_control()) {
            return Err(InvalidName(format!(
                "the label {label:?} must not contain a comma, a space or a control character"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spaces_and_empty_entries_in_labels_are_ignored() {
        let mut options = JobOptions::default();
        options.headers.push((NEEDS.to_owned(), " eu, gpu ,,".to_owned()));
        assert_eq!(options.needs().collect::<Vec<_>>(), ["eu", "gpu"]);
        options.validate_needs().unwrap();
        options.set_needs(&["us"]);
        assert_eq!(options.needs().collect::<Vec<_>>(), ["us"]);
        options.set_needs(&[""]);
        assert!(options.validate_needs().unwrap_err().0.contains("empty"));
        options.set_needs(&[] as &[&str]);
        assert!(options.headers.is_empty());
    }

    #[test]
    fn invalid_labels_are_refused() {
        for wrong in ["", "a b", "a,b", "a\n", &"x".repeat(LABEL_BYTES_MAX + 1)] {
            assert!(validate_labels(&[wrong]).is_err(), "{wrong:?}");
        }
        assert!(validate_labels(&["eu"; LABELS_MAX]).is_ok());
        assert!(validate_labels(&["eu"; LABELS_MAX + 1]).unwrap_err().0.contains("at most 8"));
    }
}
