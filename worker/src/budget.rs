//! Defines budgets and the costs of steps.

use std::time::Duration;

use windlass_protocol::budget::{Amount, Amounts, BudgetRate};
use windlass_protocol::requests::ops::DeclareBudget;
use windlass_protocol::time::millis;

use crate::client::Client;
use crate::error::Error;

/// A named set of rates that the steps of all queues share, such as the requests and tokens per minute of a
/// provider. A step with a [`Cost`] draws from it each time its function is called.
///
/// ```no_run
/// use std::time::Duration;
/// use windlass_worker::{Budget, Client, Error, JobCtx};
///
/// # async fn complete(_: &str) -> std::io::Result<(String, u32)> { Ok((String::new(), 7)) }
/// fn openai() -> Budget {
///     let minute = Duration::from_secs(60);
///     Budget::new("openai").rate("tokens", 200_000, minute).group_rate("*", "tokens", 50_000, minute)
/// }
///
/// async fn summarise(text: String, job: JobCtx) -> Result<String, Error> {
///     job.step_with_cost("ask", &openai().cost([("tokens", 4_000)]), || async {
///         let (reply, tokens) = complete(&text).await.map_err(Error::other)?;
///         job.used("tokens", tokens)?;
///         Ok::<_, Error>(reply)
///     })
///     .await
/// }
///
/// # async fn start(client: Client) -> Result<(), Error> {
/// client.declare_budget(&openai()).await?;
/// # let _ = windlass_worker::Worker::builder("127.0.0.1:7421").handle("summarise", summarise);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Budget {
    name: String,
    /// The group or pattern, the unit, the amount and the window of each rate.
    rates: Vec<(Option<String>, String, f64, Duration)>,
}

/// The estimated amounts that one call of a step's function uses. [`Budget::cost`] creates it.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Cost {
    /// The name of the budget.
    pub budget: String,
    /// Each unit with its amount.
    pub amounts: Vec<(String, f64)>,
}

impl Budget {
    /// Names a budget. It needs no rates if an operator or another application sets them.
    pub fn new(name: impl Into<String>) -> Budget {
        Budget { name: name.into(), rates: Vec::new() }
    }

    /// Lets all jobs together draw at most `amount` of a unit in any window of the length `per`.
    #[must_use]
    pub fn rate(mut self, unit: impl Into<String>, amount: impl Into<f64>, per: Duration) -> Budget {
        self.rates.push((None, unit.into(), amount.into(), per));
        self
    }

    /// Like [`rate`](Budget::rate), for each group that matches `groups`, such as `acme`, `gold/*` or `*`.
    #[must_use]
    pub fn group_rate(
        mut self,
        groups: impl Into<String>,
        unit: impl Into<String>,
        amount: impl Into<f64>,
        per: Duration,
    ) -> Budget {
        self.rates.push((Some(groups.into()), unit.into(), amount.into(), per));
        self
    }

    /// Returns a cost with these units and amounts.
    pub fn cost<U: Into<String>, A: Into<f64>>(&self, amounts: impl IntoIterator<Item = (U, A)>) -> Cost {
        let amounts = amounts.into_iter().map(|(unit, amount)| (unit.into(), amount.into())).collect();
        Cost { budget: self.name.clone(), amounts }
    }
}

/// Adds an amount to its unit, or says why it is invalid.
pub(crate) fn add(amounts: &mut Amounts, unit: &str, amount: f64) -> Result<(), String> {
    let amount = Amount::try_from(amount).map_err(|why| format!("{unit}: {why}"))?;
    let sum = amounts.entry(unit.to_owned()).or_default();
    sum.0 = sum.0.saturating_add(amount.0);
    Ok(())
}

impl Client {
    /// Stores the rates of a budget, except those that an operator has changed. Call it when the application
    /// starts. Without an operator's token for all queues, it only compares them with the stored ones, and
    /// logs a difference.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] for an invalid amount, or if a rate is not stored and the token may not
    /// store it. See also [`Client::call`].
    pub async fn declare_budget(&self, budget: &Budget) -> Result<(), Error> {
        let rate = |(group, unit, amount, per): &(Option<String>, String, f64, Duration)| {
            let amount = Amount::try_from(*amount).map_err(|why| Error::Invalid(format!("{unit}: {why}")))?;
            Ok(BudgetRate { unit: unit.clone(), amount, per_ms: millis(*per), group: group.clone() })
        };
        let rates = budget.rates.iter().map(rate).collect::<Result<_, Error>>()?;
        let declared = self.call(DeclareBudget { budget: budget.name.clone(), rates, apply: false }).await?;
        match declared.declarations.into_iter().find_map(|it| it.warning) {
            Some(warning) if !declared.may_work => return Err(Error::Invalid(warning)),
            Some(warning) => crate::log::warning!("{warning}"),
            None => {}
        }
        Ok(())
    }
}
