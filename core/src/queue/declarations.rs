//! Decides which of an application's declarations are stored, and stores them in one commit.
//!
//! A starting worker may run older code than the last deployment, so it replaces no value of an operator and
//! undoes no setting that protects jobs. It must not run jobs without a limit that it declares either, so the
//! result says whether every such limit has a stored value.

mod hooks;
mod scoped;
mod whole_queue;

use super::effect::{Refusal, Reply};
use super::machine::{EffectsBuilder, Queue};
use crate::id::RequestId;
use crate::requests::ops::{DeclarationOutcome, DeclarationResult, DeclareQueue, QueueDeclared};
use crate::requests::{ApiError, ErrorCode, SettingsChange};
use crate::time::Now;

/// What the sender of declarations may store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// Only failure hooks, because it lacks the operator's role.
    Compare,
    /// What is safe for a starting worker.
    Start,
    /// Everything.
    Apply,
    /// Everything, and the values are an operator's.
    Operate,
}

/// Valid declarations for a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Declarations {
    call: DeclareQueue,
    mode: Mode,
}

impl Declarations {
    /// Checks the values of a call. `may_store` says whether its sender may change the settings of the queue.
    ///
    /// # Errors
    /// `Invalid` for a value that is not allowed, and `Denied` for `apply` without `may_store`.
    pub fn new(mut call: DeclareQueue, may_store: bool) -> Result<Declarations, ApiError> {
        let mode = match (call.apply, call.as_declaration.unwrap_or(true), may_store) {
            (false, false, _) => {
                return Err(ApiError::new(ErrorCode::Invalid, "as_declaration: false needs apply: true"));
            }
            (true, _, false) => {
                let text = "only a token with the role operator or admin may apply declarations";
                return Err(ApiError::new(ErrorCode::Denied, text));
            }
            (true, true, true) => Mode::Apply,
            (true, false, true) => Mode::Operate,
            (false, true, true) => Mode::Start,
            (false, true, false) => Mode::Compare,
        };
        call.limits.unwrap_or_default().validate()?;
        call.retention.unwrap_or_default().validate()?;
        SettingsChange::hooks(call.on_failure.iter().map(|(kind, hook)| (kind.clone(), Some(hook.clone()))))
            .validate()?;
        for declared in &mut call.groups {
            declared.groups = declared.groups.trim().to_owned();
        }
        // The effect of a declaration depends on the wider patterns, so these come first.
        call.groups.sort_by_key(|it| (!it.groups.ends_with('*'), it.groups.len()));
        Ok(Declarations { call, mode })
    }

    pub(super) fn store(
        &self,
        queue: &mut Queue,
        now: Now,
        reply: RequestId,
        fx: &mut EffectsBuilder,
    ) -> Result<(), Refusal> {
        // Only these plans can be refused, so they are made before anything changes.
        let (hooks, mut of_hooks) = hooks::plan(&queue.ended.hooks, self.mode, &self.call)?;
        let mut plan = scoped::Plan::new(queue, self.mode, &self.call).map_err(Refusal::BadGroups)?;
        let mut declarations = whole_queue::store(queue, now, self.mode, &self.call, fx);
        declarations.append(&mut plan.results);
        declarations.append(&mut of_hooks);
        queue.ended.hooks.replace(hooks, queue.record.no, fx);
        if self.mode != Mode::Compare {
            plan.store(queue, fx)?;
        }
        let may_work = declarations.iter().all(|it| it.outcome != DeclarationOutcome::Missing);
        fx.reply(reply, Reply::Declared(Box::new(QueueDeclared { may_work, declarations })));
        Ok(())
    }
}

/// The cause for which a worker without the operator's role stores nothing.
const DENIED: &str = "its access token lacks the role operator";

fn done(subject: String, has_changed: bool) -> DeclarationResult {
    let outcome = if has_changed { DeclarationOutcome::Stored } else { DeclarationOutcome::Unchanged };
    DeclarationResult { subject, outcome, warning: None }
}

fn skipped(subject: String, cause: &str, is_missing: bool) -> DeclarationResult {
    let (outcome, effect) = match is_missing {
        true => (DeclarationOutcome::Missing, ", and takes no jobs of that queue until it is stored"),
        false => (DeclarationOutcome::Kept, ""),
    };
    let warning = format!(
        "a starting worker does not store {subject}, because {cause}{effect}; apply() with an operator's \
             token stores it"
    );
    DeclarationResult { subject, outcome, warning: Some(warning) }
}
