//! Renders `/budgets`, the list of budgets, and `/budgets/{budget}`: the rates, use and waiters of one.

use std::collections::BTreeSet;

use actix_web::HttpRequest;
use askama::Template;
use windlass_protocol::access::Operation;
use windlass_protocol::budget::Amount;
use windlass_protocol::quantity::duration_text;
use windlass_protocol::requests::ops::{self, BudgetView, GroupWindow, RateView};

use crate::api::path;
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::{Ask, Button, Html, esc};
use crate::{Dashboard, chart, format};

#[derive(Template)]
#[template(path = "budgets.html", blocks = ["list"])]
pub(crate) struct BudgetListPage {
    shell: PageLayout,
    budgets: Vec<BudgetView>,
}

super::fragments!(BudgetListPage: "budgets" as_list);

#[derive(Template)]
#[template(path = "budget.html", blocks = ["state"])]
pub(crate) struct BudgetPage {
    shell: PageLayout,
    budget: BudgetView,
}

super::fragments!(BudgetPage: "budget-state" as_state);

fn address(budget: &BudgetView) -> String {
    format!("/budgets/{}", format::encode(&budget.name))
}

fn may_change(shell: &PageLayout) -> bool {
    !shell.read_only && shell.may(Operation::SetBudget)
}

/// Formats a rate, as in `200,000 tokens/1m`.
fn rate_text(rate: &RateView) -> String {
    format!("{} {}/{}", rate.amount.grouped(), rate.unit, duration_text(rate.per_ms))
}

/// Draws the part of a limit that is used. The numbers beside it say the same to a screen reader.
fn meter(used: Amount, limit: Amount) -> String {
    format!("<meter class=\"share\" value=\"{used}\" max=\"{limit}\" aria-hidden=\"true\"></meter> ")
}

fn rate_use(rate: &RateView) -> Html {
    Html(rate.used.map(|used| meter(used, rate.amount) + &used.grouped()).unwrap_or_default())
}

fn window_use(window: &GroupWindow) -> Html {
    let GroupWindow { unit, per_ms, used, limit } = window;
    let (meter, limit) =
        limit.map(|limit| (meter(*used, limit), format!(" / {}", limit.grouped()))).unwrap_or_default();
    Html(format!("{meter}{}{limit} {}/{}", used.grouped(), esc(unit), duration_text(*per_ms)))
}

impl BudgetPage {
    /// Returns a chart for each unit that was drawn recently.
    fn charts(&self) -> Vec<(&str, Html)> {
        let units = BTreeSet::from_iter(self.budget.history.iter().flat_map(|minute| minute.used.keys()));
        let chart = |unit| chart::budget_use(self.shell.lang, &self.budget, unit, self.shell.now);
        units.into_iter().map(|unit| (unit.as_str(), chart(unit))).collect()
    }

    /// Renders the button that undoes an operator's change.
    fn reset(&self, unit: &str, group: Option<&str>) -> Html {
        let fields = [("name", &*self.budget.name), ("unit", unit), ("group", group.unwrap_or_default())];
        let (text, confirm) =
            (self.shell.lang.t("budgets.reset"), Some(Ask::new(self.shell.lang, "budget_reset", &[])));
        Button {
            action: "budget:reset",
            fields: &fields,
            text,
            icon: "retry",
            slim: true,
            confirm,
            ..Button::default()
        }
        .html(&self.shell)
    }

    fn delete(&self) -> Html {
        let fields = [("name", &*self.budget.name)];
        let confirm = Some(Ask::new(self.shell.lang, "budget_delete", &fields));
        let (text, class, back) = (self.shell.lang.t("action.delete"), "danger", "/budgets");
        Button {
            action: "budget:delete",
            fields: &fields,
            text,
            icon: "delete",
            class,
            confirm,
            back,
            slim: false,
        }
        .html(&self.shell)
    }
}

pub(crate) async fn load_list(dashboard: &Dashboard, shell: PageLayout) -> Result<BudgetListPage, Problem> {
    Ok(BudgetListPage { shell, budgets: dashboard.call(ops::ListBudgets).await? })
}

pub(crate) async fn load(
    dashboard: &Dashboard,
    shell: PageLayout,
    budget: String,
) -> Result<BudgetPage, Problem> {
    Ok(BudgetPage { shell, budget: dashboard.call(ops::GetBudget { budget }).await? })
}

pub(crate) async fn show_list(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    super::send(&req, &load_list(&dashboard, PageLayout::of(&dashboard, &req, NavItem::Budgets)).await?)
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Budgets);
    super::send(&req, &load(&dashboard, shell, path(&req, "budget")?).await?)
}
