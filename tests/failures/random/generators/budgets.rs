//! Generators for the changes of budgets, and for handlers that draw from them.

use anyhow::Result;
use serde_json::json;
use windlass_core::budget::{Amount, Amounts, BudgetRate};
use windlass_core::requests::ops::{self, BudgetUnit};
use windlass_core::wire::Verdict;

use super::{steps, workflows};
use crate::random::ports::http::Call;
use crate::random::ports::send_or;
use crate::random::tester::{Outcome, RandomTester};

pub(super) fn name(tester: &mut RandomTester) -> String {
    if tester.dice.chance(0.05) { tester.dice.odd_name() } else { tester.dice.pick(&["b0", "b1"]).to_owned() }
}

fn amounts(tester: &mut RandomTester) -> Amounts {
    let unit = tester.dice.pick(&["tokens", "tokens", "tokens", "calls"]).to_owned();
    Amounts::from([(unit, Amount(tester.dice.pick(&[0, 1, 3_000_000, 3_000_000, 900_000_000])))])
}

pub(super) fn change(tester: &mut RandomTester) -> Result<()> {
    let (budget, group) = (name(tester), tester.dice.maybe(0.3, &["*", "g0"]).map(str::to_owned));
    let text = tester.dice.pick(&["tokens=5/200ms", "tokens=4/1s", "calls=3/1s", "tokens=0/1s"]);
    let rates = vec![BudgetRate { group: group.clone(), ..text.parse().map_err(anyhow::Error::msg)? }];
    let button = |action: &str| {
        let fields = json!({"do": action, "name": budget, "group": group, "rates": text, "unit": "tokens", "confirm": "yes"});
        Call::new("POST /do", &[]).form(&fields)
    };
    let api = |method: &str, rest: &str| {
        Call::new(&format!("{method} /api/v1/budgets/{{budget}}{rest}"), &[&budget])
    };
    let empty = ops::SetBudget { budget: budget.clone(), ..ops::SetBudget::default() };

    let calls = [api("DELETE", "").query(&json!({"force": true})), button("budget:delete")];
    if tester.dice.chance(0.3) || calls.iter().any(|call| tester.seeks(&call.name())) {
        send_or(tester, &ops::DeleteBudget { budget: budget.clone(), force: true }, calls)?;
    }
    let apply = tester.dice.chance(0.3);
    let call = api("POST", "/declarations").json(&json!({"rates": rates, "apply": apply}));
    send_or(tester, &ops::DeclareBudget { budget: budget.clone(), rates: rates.clone(), apply }, [call])?;
    let reset = vec![BudgetUnit { unit: "tokens".to_owned(), group: group.clone() }];
    send_or(tester, &ops::SetBudget { reset, ..empty.clone() }, [button("budget:reset")])?;
    let calls = [api("PUT", "").json(&json!({"rates": rates})), button("budget:set")];
    send_or(tester, &ops::SetBudget { rates, ..empty }, calls).map(drop)
}

/// Acts as a handler whose steps have costs.
pub(super) fn draw(tester: &mut RandomTester) -> Result<()> {
    let Some((jobs, run)) = steps::begin_run(tester)? else { return Ok(()) };
    for number in 0..3 {
        let (budget, amounts, used) = (name(tester), amounts(tester), amounts(tester));
        let body =
            json!({"lease": run.text, "step": "a", "try": number, "budget": budget, "amounts": amounts});
        let call = Call::new("POST /api/v1/jobs/{id}/draws", &[&run.id]).json(&body);
        let request =
            ops::DrawFromBudget { lease: run.lease.clone(), step: "a".to_owned(), number, budget, amounts };
        let drawn = match send_or(tester, &request, [call])? {
            Outcome::Accepted(drawn) => drawn,
            _ => json!({}),
        };
        if let Some(wait) = drawn["wait"]["name"].as_str()
            && steps::wait(tester, &run, wait.to_owned())?
        {
            return Ok(());
        }
        let draw = drawn["draw"].as_str().unwrap_or("0").to_owned();
        let call = Call::new("PUT /api/v1/jobs/{id}/draws/{draw}", &[&run.id, &draw])
            .json(&json!({"lease": run.text, "used": used}));
        send_or(tester, &ops::CorrectDraw { lease: run.lease.clone(), draw, used }, [call])?;
    }
    workflows::report(tester, jobs, &Verdict::Done(None))
}
