//! Tests of features as users see them: the command line, the dashboard, job delivery, schedules,
//! workflows, streams and the deployment files.

mod browser;
mod cli;
mod deletions;
mod delivery;
mod deploy;
mod output;
mod proxy;
mod schedules;
mod streams;
mod workflows;
