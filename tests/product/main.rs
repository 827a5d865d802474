//! Tests of features as users see them: the command line, the dashboard, job delivery, schedules,
//! workflows, streams and the deployment files.

mod alerts;
mod browser;
mod budgets;
mod cli;
mod deletions;
mod delivery;
mod deploy;
mod guarantees;
mod output;
mod pages;
mod proxy;
mod results;
mod schedule_runs;
mod schedules;
mod sign_in;
mod streams;
mod workers;
mod workflows;
