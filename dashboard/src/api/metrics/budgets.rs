//! Writes the metrics of budgets. Groups get no labels, because their number is not bounded.

use windlass_protocol::budget::Amount;
use windlass_protocol::quantity::duration_text;
use windlass_protocol::requests::ops::{BudgetView, RateView};
use windlass_protocol::time::Timestamp;

use super::family;
use crate::format::float;

/// The name and help of a metric of the shared rates, and how to get its value.
type RateMetric = (&'static str, &'static str, fn(&RateView) -> Option<Amount>);

const OF_RATES: [RateMetric; 2] = [
    ("windlass_budget_limit", "Amount that a shared rate of a budget allows in its window.", |rate| {
        Some(rate.amount)
    }),
    ("windlass_budget_used", "Amount that counts against a shared rate of a budget.", |rate| rate.used),
];

pub(super) fn budget_series(out: &mut String, budgets: &[BudgetView], now: Timestamp) {
    for (name, help, value) in OF_RATES {
        let mut series = family(out, name, "gauge", help);
        for budget in budgets {
            for (rate, amount) in
                budget.rates.iter().filter(|it| it.group.is_none()).filter_map(|it| Some((it, value(it)?)))
            {
                let window = duration_text(rate.per_ms);
                series.line(
                    &[("budget", &budget.name), ("unit", &rate.unit), ("window", &window)],
                    amount.units(),
                );
            }
        }
    }
    let mut series = family(out, "windlass_budget_waiting", "gauge", "Steps that wait for a budget.");
    budgets.iter().for_each(|budget| series.line(&[("budget", &budget.name)], float(budget.waiting)));
    let help = "How long the oldest waiting step of a budget has waited.";
    let mut series = family(out, "windlass_budget_oldest_wait_seconds", "gauge", help);
    for budget in budgets {
        let ms = budget.waiters.first().map_or(0, |waiter| now.since_ms(waiter.since));
        series.line(&[("budget", &budget.name)], float(ms) / 1_000.0);
    }
}
