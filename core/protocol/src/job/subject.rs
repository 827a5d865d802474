//! The subject of a job: an opaque id of the person whom its data is about.

use super::{JobSpec, Metadata, header};

impl Metadata {
    /// Returns the subject, if there is one.
    pub fn subject(&self) -> Option<&str> {
        self.header(header::SUBJECT).filter(|subject| !subject.is_empty())
    }

    /// Replaces or removes the subject.
    pub fn set_subject(&mut self, subject: Option<String>) {
        self.headers.retain(|(name, _)| name != header::SUBJECT);
        self.headers.extend(subject.map(|subject| (header::SUBJECT.to_owned(), subject)));
    }
}

impl JobSpec {
    /// Sets the subject. An empty one means none, and keeps the job from inheriting another.
    pub fn set_subject(&mut self, subject: String) {
        self.meta_mut().set_subject(Some(subject));
    }

    /// Gives the job the subject of its cause, unless it has been given one.
    #[inline]
    pub fn inherit_subject(&mut self, subject: Option<&str>) {
        if let Some(subject) = subject
            && self.meta().header(header::SUBJECT).is_none()
        {
            self.set_subject(subject.to_owned());
        }
    }
}
