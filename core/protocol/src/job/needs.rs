//! Required labels of a job. A job is only delivered to workers that have all of its required labels.

use super::{Job, JobSpec, Metadata};
use crate::id::InvalidName;
use crate::limits::{LABEL_BYTES_MAX, LABELS_MAX};

impl Metadata {
    /// Returns the labels that a worker must have to run the job, with surrounding spaces trimmed.
    pub fn needs(&self) -> impl Iterator<Item = &str> {
        self.needs.iter().flat_map(|labels| labels.split(',')).map(str::trim).filter(|it| !it.is_empty())
    }

    pub(super) fn validate_needs(&self) -> Result<(), InvalidName> {
        if self.needs.is_none() {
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

impl Job {
    /// The labels that a worker must have.
    pub fn needs(&self) -> impl Iterator<Item = &str> {
        self.meta().needs()
    }
}

impl JobSpec {
    /// Sets the labels that a worker must have.
    pub fn set_needs(&mut self, labels: &[impl AsRef<str>]) {
        if self.options.is_some() || !labels.is_empty() {
            let labels = labels.iter().map(AsRef::as_ref).collect::<Vec<_>>();
            self.meta_mut().needs = (!labels.is_empty()).then(|| labels.join(","));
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
        let mut job = JobSpec::new("k", crate::job::Payload::default());
        job.meta_mut().needs = Some(" eu, gpu ,,".to_owned());
        assert_eq!(job.meta().needs().collect::<Vec<_>>(), ["eu", "gpu"]);
        job.meta().validate_needs().unwrap();
        job.set_needs(&["us"]);
        assert_eq!(job.meta().needs().collect::<Vec<_>>(), ["us"]);
        job.set_needs(&[""]);
        assert!(job.meta().validate_needs().unwrap_err().0.contains("empty"));
        job.set_needs(&[] as &[&str]);
        assert!(job.meta().to_headers().is_empty());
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
