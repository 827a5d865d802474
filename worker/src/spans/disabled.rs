//! The span of a build without OpenTelemetry. See the module `enabled` for the methods.

use std::fmt::Display;

use windlass_protocol::job::JobSpec;
use windlass_protocol::wire::Delivery;

pub(crate) struct Span;

impl Span {
    pub(crate) fn current() -> Span {
        Span
    }

    pub(crate) fn enqueue(_destination: &str, _job: &mut JobSpec) -> Span {
        Span
    }

    pub(crate) fn process(_job: &Delivery) -> Span {
        Span
    }

    pub(crate) fn batch(_first: &Delivery, _jobs: &[Span]) -> Span {
        Span
    }

    pub(crate) fn in_scope<R>(&self, work: impl FnOnce() -> R) -> R {
        work()
    }

    pub(crate) fn around<F: Future>(&self, work: F) -> F {
        work
    }

    pub(crate) fn end(self, _error: Option<impl Display>) {}
}
