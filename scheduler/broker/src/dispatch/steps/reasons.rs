//! Explains what a suspended job waits for.

use windlass_core::access::Grant;
use windlass_core::limits;
use windlass_core::requests::JobView;
use windlass_core::requests::suspended_at;
use windlass_core::step::StepFailure;
use windlass_core::workflow::END_SIGNAL_PREFIX;

use super::owner_of;
use crate::dispatch::DispatcherParts;

/// The maximum number of waits in a job's reason. Its list of steps has all of them.
const EXPLAINED_WAITS_MAX: usize = 10;

impl DispatcherParts {
    /// Explains the wait between two tries of a step, which the libraries name in the step's value.
    async fn why_backing_off(&self, job: &JobView, wait: &str) -> Option<String> {
        let queue = self.registry.find(&job.queue).filter(|_| wait.starts_with("retry-"))?;
        let owner = owner_of(&queue, job);
        let page =
            self.writer.read(move |store| owner.page(store, "", limits::PAGE_MAX as usize)).await.ok()?;
        page.steps.iter().find_map(|step| {
            let failure =
                StepFailure::of(step.value.as_ref()?).filter(|it| it.wait.as_deref() == Some(wait))?;
            let (name, count, error) = (&step.name, failure.failures, failure.error);
            Some(format!(
                "step {name:?} has failed on try {count}: {error}; the signal {wait} ends its backoff"
            ))
        })
    }

    pub(in crate::dispatch) async fn why_suspended(&self, grant: &Grant, job: &JobView) -> Option<String> {
        job.awaited(self.clock.now().wall)?;
        let (waits, mut reasons) = (job.meta.run.waits(), Vec::new());
        for (name, signals) in waits.iter().take(EXPLAINED_WAITS_MAX) {
            reasons.push(self.explain_wait(grant, job, name, signals).await);
        }
        if waits.len() > reasons.len() {
            reasons.push(format!("{} more waits", waits.len() - reasons.len()));
        }
        Some(reasons.join("; "))
    }

    async fn explain_wait(&self, grant: &Grant, job: &JobView, step: &str, signals: &[String]) -> String {
        if let Some(reason) = self.budgets.explain(step) {
            return reason;
        }
        let children = match step.strip_prefix(END_SIGNAL_PREFIX) {
            Some(id) => self.workflows().find(id).await.ok(),
            None => None,
        };
        let children =
            if children.is_some() { children } else { self.workflows().children_of(job, step).await };
        let Some(children) = children.filter(|found| found.is_visible_to(grant)) else {
            if let Some(reason) = self.why_backing_off(job, step).await {
                return reason;
            }
            let signals = signals.join(", ");
            let until = if signals.is_empty() { "" } else { " until one of these signals: " };
            return format!("{}{until}{signals}", suspended_at(step));
        };
        let (id, nodes) = (children.id(), children.view().nodes);
        let why = nodes.iter().map(|node| node.reason.as_str()).find(|why| !why.is_empty());
        format!("waits for the workflow {id}: {}", why.unwrap_or("its jobs have succeeded"))
    }
}
