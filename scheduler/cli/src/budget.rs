//! `windlass budget`: shows, changes and deletes budgets.

use clap::Subcommand;
use windlass_protocol::budget::{Amount, BudgetRate};
use windlass_protocol::quantity::duration_text;
use windlass_protocol::requests::ops::{self, BudgetGroup, BudgetUnit, BudgetView, BudgetWaiter, RateView};

use super::connect::{ClientCommand, Server, block_on};
use super::deletion::confirm;
use super::error::CliError;
use super::output::{self, Output, TableCell};
use super::value;

/// The number of waiters that `get` shows. With `--json` there are more.
const WAITERS_SHOWN: usize = 10;

/// Arguments of `windlass budget`.
pub type BudgetArgs = ClientCommand<BudgetVerb>;

#[derive(Debug, Subcommand)]
#[command(before_help = "\
Examples:
  # Share the limits of a provider between all queues
  windlass budget set openai --rate requests=500/1m --rate tokens=200000/1m
  # Give each group whose name begins with gold/ a limit of its own
  windlass budget set openai --group 'gold/*' --rate tokens=90000/1m
  # Show the use, the largest groups, and who waits
  windlass budget get openai")]
pub enum BudgetVerb {
    /// List budgets with their use and their number of waiting steps
    #[command(visible_alias = "ls")]
    List,
    /// Show the rates of a budget, its largest groups, and who waits
    #[command(visible_alias = "show")]
    Get {
        /// The budget
        name: String,
    },
    /// Create a budget or change some of its rates; no declaration of a worker replaces them
    #[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
    Set {
        /// The budget
        name: String,
        /// A rate such as tokens=200000/1m, which replaces those of its unit; repeat it for further rates
        #[arg(long, value_name = "UNIT=AMOUNT/TIME", group = "change")]
        rate: Vec<BudgetRate>,
        /// Change the rates of each matching group, such as acme, 'gold/*' or '*', not the shared ones
        #[arg(long, value_name = "PATTERN")]
        group: Option<String>,
        /// Remove the limits of a unit
        #[arg(long, value_name = "UNIT", group = "change")]
        unlimited: Vec<String>,
        /// Undo the changes to a unit, so that the declared rates apply again
        #[arg(long, value_name = "UNIT", group = "change")]
        reset: Vec<String>,
        /// Accept rates that are below the cost of waiting steps, whose jobs then become dead
        #[arg(long)]
        force: bool,
    },
    /// Delete a budget; the steps that draw from it then fail
    #[command(visible_alias = "rm")]
    Delete {
        /// The budget
        name: String,
        /// Do not ask for confirmation if steps are waiting
        #[arg(long, short)]
        yes: bool,
    },
}

/// Runs `windlass budget`.
pub fn run(args: BudgetArgs, out: Output) -> Result<(), CliError> {
    block_on(async move {
        let server = Server::connect(&args.client).await?;
        match args.verb {
            BudgetVerb::List => server.show(ops::ListBudgets, out, |all: Vec<_>| list(&all, out)).await,
            BudgetVerb::Get { name } => {
                server.show(ops::GetBudget { budget: name }, out, |it| show(&it, out)).await
            }
            BudgetVerb::Set { name, rate, group, unlimited, reset, force } => {
                let units = |units: Vec<String>| {
                    units.into_iter().map(|unit| BudgetUnit { unit, group: group.clone() }).collect()
                };
                let rates =
                    rate.into_iter().map(|rate| BudgetRate { group: group.clone(), ..rate }).collect();
                let change = ops::SetBudget {
                    budget: name,
                    rates,
                    unlimited: units(unlimited),
                    reset: units(reset),
                    force,
                };
                server.show(change, out, |it| show_rates(&it, out)).await
            }
            BudgetVerb::Delete { name, yes } => delete(&server, name, yes, out).await,
        }
    })
}

async fn delete(server: &Server, name: String, yes: bool, out: Output) -> Result<(), CliError> {
    let waiting = if yes { 0 } else { server.call(ops::GetBudget { budget: name.clone() }).await?.waiting };
    let steps = format!("{} waiting step{}", output::count(waiting), if waiting == 1 { "" } else { "s" });
    if waiting > 0 && !confirm(&format!("this fails the attempts of {steps}"))? {
        output::note("nothing was deleted");
        return Ok(());
    }
    let call = ops::DeleteBudget { budget: name.clone(), force: yes || waiting > 0 };
    server.show(call, out, |_| out.line(format!("deleted the budget {name}"))).await
}

fn usage(unit: &str, used: Amount, limit: Option<Amount>, per_ms: u64) -> String {
    let limit = limit.map(|limit| format!(" of {}", limit.grouped())).unwrap_or_default();
    format!("{}{limit} {unit}/{}", used.grouped(), duration_text(per_ms))
}

fn list(budgets: &[BudgetView], out: Output) -> Result<(), CliError> {
    let row = |budget: &BudgetView| {
        let used =
            budget.rates.iter().filter_map(|it| Some(usage(&it.unit, it.used?, Some(it.amount), it.per_ms)));
        let oldest = budget.waiters.first().map(|it| output::span(value::now().since_ms(it.since)));
        let cells = [budget.name.clone(), output::count(budget.waiting), oldest.unwrap_or_default()];
        cells.into_iter().chain([Vec::from_iter(used).join(", ")]).map(TableCell::from).collect()
    };
    out.table(&["BUDGET", "WAITING", "LONGEST WAIT", "USED"], budgets.iter().map(row).collect())
}

fn show_rates(budget: &BudgetView, out: Output) -> Result<(), CliError> {
    let whose = |group: &Option<String>| group.as_deref().map_or("(shared)".to_owned(), output::cell);
    let rate = |it: &RateView| {
        let (limit, source) = (it.amount.grouped(), if it.by_operator { "operator" } else { "declaration" });
        let used = it.used.map(Amount::grouped).unwrap_or_default();
        [
            whose(&it.group),
            it.unit.clone(),
            format!("{limit}/{}", duration_text(it.per_ms)),
            used,
            source.to_owned(),
        ]
    };
    let unlimited = |it: &BudgetUnit| {
        [whose(&it.group), it.unit.clone(), "unlimited".to_owned(), String::new(), "operator".to_owned()]
    };
    let rows = budget.rates.iter().map(rate).chain(budget.unlimited.iter().map(unlimited));
    out.table(
        &["GROUP", "UNIT", "RATE", "USED", "SOURCE"],
        rows.map(|row| row.map(TableCell::from).into()).collect(),
    )
}

fn show(budget: &BudgetView, out: Output) -> Result<(), CliError> {
    show_rates(budget, out)?;
    let name = |group: &Option<String>| group.as_deref().map_or("(none)".to_owned(), output::cell);
    if !budget.groups.is_empty() {
        let row = |group: &BudgetGroup| {
            let used =
                Vec::from_iter(group.windows.iter().map(|it| usage(&it.unit, it.used, it.limit, it.per_ms)));
            [name(&group.group), output::count(group.waiting), used.join(", ")].map(TableCell::from).into()
        };
        out.line("")?;
        out.table(&["GROUP", "IN LINE", "USED"], budget.groups.iter().map(row).collect())?;
    }
    if budget.waiting > 0 {
        let row = |it: &BudgetWaiter| {
            let (since, reason) =
                (output::relative(it.since, value::now()), output::one_line(&it.reason, 200));
            let cells =
                [it.job.to_string(), output::cell(it.queue.as_str()), output::cell(&it.step), since, reason];
            cells.map(TableCell::from).into()
        };
        out.line(format!("\nwaiting steps: {}", output::count(budget.waiting)))?;
        let rows = budget.waiters.iter().take(WAITERS_SHOWN).map(row).collect();
        out.table(&["JOB", "QUEUE", "STEP", "SINCE", "REASON"], rows)?;
    }
    Ok(())
}
