//! Defines the settings of queues and streams that older versions do not know, and the stored policies. They
//! are records of their own, so that those versions can open a store that has none.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::change::Planner;
use super::records::{put_options_record, put_policies_record};
use super::topology::Edit;
use super::{QueueSettings, RoutingError, Topology};
use crate::access::Operation;
use crate::id::QueueName;
use crate::requests::StreamLimits;

/// Further settings of a queue or stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DeclaredOptions {
    /// How a queue delays the messages that consumers give back.
    pub delayed_retry: Option<DelayedRetry>,
    /// Whether a queue keeps a dead letter that reaches no queue or stream beyond its retention, or that
    /// would form a cycle.
    pub keeps_dead_letters: bool,
    /// The limits that the last import gave to a stream, if clients declare others.
    pub(crate) imported_limits: Option<StreamLimits>,
    /// Whether a user has set the age and the size limit of a stream. An import keeps such a limit, and it
    /// also deletes messages that a subscribed queue has yet to get.
    pub(crate) chosen_limits: [bool; 2],
    /// The time in milliseconds after which a stream deletes a consumer that leaves messages unread.
    pub consumer_expiry_ms: Option<u64>,
    /// The time in milliseconds within which an AMQP consumer of a queue must settle each delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumer_timeout_ms: Option<u64>,
    /// The arguments of the queue itself, from which its options are derived again when its policy changes.
    pub arguments: OptionArguments,
}

/// The arguments for [`DeclaredOptions`] that a client has sent. A policy can supply the absent ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct OptionArguments {
    /// Whether `x-dead-letter-strategy` is `at-least-once`.
    pub keeps_dead_letters: Option<bool>,
    /// `x-delayed-retry-type`, unless it is `disabled`.
    pub retry_type: Option<RetriedReturns>,
    /// Whether `x-delayed-retry-type` is `disabled`.
    pub is_retry_disabled: bool,
    /// `x-delayed-retry-min`.
    pub retry_min_ms: Option<i64>,
    /// `x-delayed-retry-max`.
    pub retry_max_ms: Option<i64>,
    /// `x-consumer-timeout`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumer_timeout_ms: Option<u64>,
}

/// The arguments `x-delayed-retry-*`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelayedRetry {
    /// The returns that are delayed.
    pub returns: RetriedReturns,
    /// The first delay, and the step by which it grows after a failure, in milliseconds.
    pub min_ms: u64,
    /// The longest delay, in milliseconds.
    pub max_ms: u64,
}

/// The value of `x-delayed-retry-type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RetriedReturns {
    /// Both kinds.
    All,
    /// `basic.reject`, and the end of the channel.
    Failed,
    /// `basic.nack`.
    Returned,
}

impl DelayedRetry {
    /// Returns the delay in milliseconds for a message that has been given back `returns` times before.
    pub fn delay_ms(self, is_failure: bool, returns: u64) -> Option<u64> {
        let steps = match (self.returns, is_failure) {
            (RetriedReturns::All | RetriedReturns::Failed, true) => returns.saturating_add(1),
            (RetriedReturns::All | RetriedReturns::Returned, false) => 1,
            _ => return None,
        };
        Some(self.min_ms.saturating_mul(steps).min(self.max_ms))
    }
}

/// The declaration of a queue with its policy and options.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct QueueDeclaration {
    /// The queue.
    pub name: QueueName,
    /// The settings that clients declare.
    pub declared: QueueSettings,
    /// The settings that apply.
    pub settings: QueueSettings,
    /// The options that apply.
    pub options: DeclaredOptions,
    /// Whether the server has chosen the name.
    pub is_generated: bool,
    /// Whether this replaces the policy of an existing queue, which a client's declaration does not.
    pub is_import: bool,
}

impl Topology {
    /// The options of a queue or stream.
    pub fn options(&self, name: &QueueName) -> DeclaredOptions {
        self.options.get(name).copied().unwrap_or_default()
    }

    /// The imported policies, as a text that only the AMQP port interprets.
    pub fn policies(&self) -> Option<&Arc<str>> {
        self.policies.as_ref()
    }
}

impl Planner<'_> {
    pub(super) fn put_options(&mut self, name: &QueueName, options: DeclaredOptions) {
        if self.table.options(name) != options {
            self.plan.push(Edit::PutOptions(name.clone(), options), vec![put_options_record(name, options)]);
        }
    }

    pub(super) fn put_policies(&mut self, policies: Option<&Arc<str>>) -> Result<(), RoutingError> {
        let requester = self.context.requester;
        requester.check(Operation::Declare, None)?;
        if self.table.policies() != policies {
            // Policies apply to queues of any name.
            requester.check_unlimited(Operation::Declare, "policies")?;
            self.plan.push(Edit::PutPolicies(policies.cloned()), vec![put_policies_record(policies)]);
        }
        Ok(())
    }

    pub(super) fn declare_with(&mut self, wanted: &QueueDeclaration) -> Result<(), RoutingError> {
        let QueueDeclaration { name, declared, settings, options, is_generated, is_import } = wanted;
        if *is_import {
            self.import_queue(name, settings, declared)?;
        } else if let Some(mut queue) = self.check_declaration(name, declared, *is_generated)? {
            if !self.context.queue.is_stored {
                queue.settings = settings.clone();
            } else {
                // The limits of a policy could remove the jobs of an existing queue, so only an import
                // applies them there. Its dead-letter exchange saves the messages that consumers reject.
                queue.settings.dead_letter.clone_from(&settings.dead_letter);
                if self.may_limit_deliveries(name) {
                    queue.settings.queue_type = settings.queue_type;
                }
            }
            queue.without_policy = (*declared != queue.settings).then(|| Box::new(declared.clone()));
            self.put_queue(name, queue);
        } else if self.table.options(name).arguments != OptionArguments::default()
            || options.arguments == OptionArguments::default()
        {
            // Older versions ignored these arguments, so a queue without them takes them later.
            return Ok(());
        }
        self.put_options(name, *options);
        Ok(())
    }
}
