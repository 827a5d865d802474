//! Handles the routes of budgets and draws that are more than a forwarded operation.

use actix_web::HttpRequest;
use serde::Deserialize;
use utoipa::ToSchema;
use windlass_protocol::budget::Amounts;
use windlass_protocol::requests::{HeldLease, ops};

use super::{JsonRequest, forward, path, query};
use crate::Dashboard;
use crate::problem::HttpResult;

const BODY_BYTES_MAX: usize = 16 * 1024;

/// Draws all amounts from a budget for one call of a step's function, or none of them.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewDraw)]
pub(crate) struct DrawBody {
    lease: String,
    /// The name of the step.
    step: String,
    /// Give each call of one step under one lease its own number. A request with the same number is a
    /// repetition, and pays only once. Defaults to 1.
    #[serde(rename = "try")]
    number: Option<u64>,
    /// The name of the budget.
    budget: String,
    /// The estimated amount of each unit, such as `{"tokens": 4000}`.
    #[schema(value_type = std::collections::BTreeMap<String, f64>)]
    amounts: Amounts,
}

/// Replaces the estimates of a draw with the amounts that were used.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = DrawCorrection)]
pub(crate) struct CorrectionBody {
    lease: String,
    /// The used amounts. An omitted unit keeps its estimate.
    #[schema(value_type = std::collections::BTreeMap<String, f64>)]
    used: Amounts,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DeleteQuery {
    #[serde(default)]
    force: bool,
}

pub(crate) async fn draw(request: JsonRequest<DrawBody, BODY_BYTES_MAX>) -> HttpResult {
    let JsonRequest { dashboard, req, body: DrawBody { lease, step, number, budget, amounts } } = request;
    let lease = HeldLease::from_text(path(&req, "id")?, &lease)?.lease;
    forward(&dashboard, ops::DrawFromBudget { lease, step, number: number.unwrap_or(1), budget, amounts })
        .await
}

pub(crate) async fn correct(request: JsonRequest<CorrectionBody, BODY_BYTES_MAX>) -> HttpResult {
    let JsonRequest { dashboard, req, body: CorrectionBody { lease, used } } = request;
    let lease = HeldLease::from_text(path(&req, "id")?, &lease)?.lease;
    forward(&dashboard, ops::CorrectDraw { lease, draw: path(&req, "draw")?, used }).await
}

pub(crate) async fn delete(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let DeleteQuery { force } = query(&req)?;
    forward(&dashboard, ops::DeleteBudget { budget: path(&req, "budget")?, force }).await
}
