//! Defines the calls about budgets, and their results.

use serde::{Deserialize, Serialize};

use super::OpenWait;
use crate::budget::{Amount, Amounts, BudgetRate};
use crate::id::{JobId, QueueName};
use crate::requests::leases::LeaseRef;
use crate::time::Timestamp;

/// Names the rates of one unit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BudgetUnit {
    /// The unit.
    pub unit: String,
    /// A group or a pattern. By default the shared rates are meant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

/// Changes some rates of a budget, and creates it if necessary. No later declaration replaces these values.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SetBudget {
    /// The budget.
    #[cfg_attr(feature = "openapi", schema(ignore))]
    pub budget: String,
    /// These replace the rates that have the same unit and group. The other rates stay.
    #[serde(default)]
    pub rates: Vec<BudgetRate>,
    /// The units whose limits are removed. Steps may still draw them.
    #[serde(default)]
    pub unlimited: Vec<BudgetUnit>,
    /// The units that get the rates again which the application has declared, if any.
    #[serde(default)]
    pub reset: Vec<BudgetUnit>,
    /// Whether to accept rates that are below the cost of waiting steps, whose jobs then become dead.
    #[serde(default)]
    pub force: bool,
}

/// Stores the rates that an application declares. Without an operator's rights for all queues, it only
/// compares them with the stored ones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeclareBudget {
    /// The budget.
    #[cfg_attr(feature = "openapi", schema(ignore))]
    pub budget: String,
    /// These replace all declared rates of their units.
    pub rates: Vec<BudgetRate>,
    /// Whether they also replace the values of an operator.
    #[serde(default)]
    pub apply: bool,
}

/// Draws all amounts from a budget for one call of a step's function, or none of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DrawFromBudget {
    /// The job's lease.
    pub lease: LeaseRef,
    /// The name of the step.
    pub step: String,
    /// Tells the calls of one step under one lease apart. A request with the same number is a repetition.
    #[serde(rename = "try")]
    pub number: u64,
    /// The budget.
    pub budget: String,
    /// The estimated amount of each unit.
    pub amounts: Amounts,
}

/// The outcome of a draw. Exactly one member is not null.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Drawn {
    /// The id of the draw. The step's function may now be called, once.
    pub draw: Option<String>,
    /// The wait to begin, because nothing was drawn. When it has ended, draw again.
    pub wait: Option<OpenWait>,
}

/// Replaces the estimates of a draw with the amounts that were used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CorrectDraw {
    /// The lease under which the draw was made. It may have ended.
    pub lease: LeaseRef,
    /// The id of the draw.
    pub draw: String,
    /// The used amounts. An omitted unit keeps its estimate.
    pub used: Amounts,
}

/// A budget. For a token that is limited to some queues, it has only the rates and those queues' waiters.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Budget))]
pub struct BudgetView {
    /// The name.
    pub name: String,
    /// The rates that apply, beginning with the shared ones.
    pub rates: Vec<RateView>,
    /// The units whose limits an operator has removed.
    pub unlimited: Vec<BudgetUnit>,
    /// The number of steps that wait.
    pub waiting: u64,
    /// The steps that have waited longest, up to 50. A list of budgets has only the first.
    pub waiters: Vec<BudgetWaiter>,
    /// The 20 groups with the largest recent use. A list of budgets has none.
    pub groups: Vec<BudgetGroup>,
    /// The use in each of the last 180 minutes that had any. A list of budgets has none.
    pub history: Vec<BudgetMinute>,
}

/// A rate of a budget.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = BudgetRateStatus))]
pub struct RateView {
    /// The unit.
    pub unit: String,
    /// The limit.
    pub amount: Amount,
    /// The length of the window in milliseconds.
    pub per_ms: u64,
    /// The group or pattern. Null for a rate that all jobs share.
    pub group: Option<String>,
    /// Whether an operator has set the rate, so that no declaration replaces it.
    pub by_operator: bool,
    /// The amount that counts now. Null for the rates of groups.
    pub used: Option<Amount>,
}

/// A step that waits for a budget.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BudgetWaiter {
    /// The job.
    pub job: JobId,
    /// The job's queue.
    pub queue: QueueName,
    /// The job's group.
    pub group: Option<String>,
    /// The name of the step.
    pub step: String,
    /// The amounts that the step needs.
    #[cfg_attr(feature = "openapi", schema(value_type = std::collections::BTreeMap<String, f64>))]
    pub amounts: Amounts,
    /// When the step began to wait.
    pub since: Timestamp,
    /// Why it still waits, as an English sentence.
    pub reason: String,
}

/// The use of a budget by one group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BudgetGroup {
    /// The group. Null for the jobs without one.
    pub group: Option<String>,
    /// The use in each window of the shared rates and of the group's own.
    pub windows: Vec<GroupWindow>,
    /// The number of its steps that are in line.
    pub waiting: u64,
}

/// The use of one unit by one group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GroupWindow {
    /// The unit.
    pub unit: String,
    /// The length of the window in milliseconds.
    pub per_ms: u64,
    /// The amount that counts now.
    pub used: Amount,
    /// The group's own limit, if it has one.
    pub limit: Option<Amount>,
}

/// The use of a budget in one minute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BudgetMinute {
    /// The beginning of the minute.
    pub at: Timestamp,
    /// The drawn amounts, after corrections.
    #[cfg_attr(feature = "openapi", schema(value_type = std::collections::BTreeMap<String, f64>))]
    pub used: Amounts,
}
