//! Decides which declared failure hooks are stored.
//!
//! A declaration never removes a hook, because an outdated worker that restarts would lose the hooks of all
//! jobs that end afterwards.

use super::{Mode, done};
use crate::queue::effect::Refusal;
use crate::queue::ended::hooks::Hooks;
use crate::requests::HookChanges;
use crate::requests::ops::{DeclarationOutcome, DeclarationResult, DeclareQueue};

/// Returns the hooks to store, and the outcome of each declaration.
pub(super) fn plan(
    stored: &Hooks,
    mode: Mode,
    call: &DeclareQueue,
) -> Result<(Hooks, Vec<DeclarationResult>), Refusal> {
    let (mut changes, mut results) = (HookChanges::new(), Vec::new());
    for (kind, hook) in &call.on_failure {
        let subject = format!("the failure hook of the kind {kind} in {}", call.queue);
        results.push(match stored.0.get(kind) {
            Some(other) if other != hook && matches!(mode, Mode::Compare | Mode::Start) => {
                let warning = format!(
                    "a starting worker does not replace {subject}, which is {other}; apply() with an \
                     operator's token stores {hook}"
                );
                DeclarationResult { subject, outcome: DeclarationOutcome::Kept, warning: Some(warning) }
            }
            other => {
                changes.insert(kind.clone(), Some(hook.clone()));
                done(subject, other != Some(hook))
            }
        });
    }
    Ok((stored.changed(Some(&changes))?, results))
}
