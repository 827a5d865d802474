//! Tests the HTTP API of a real server: HTTP workers, idempotency keys, filters and bulk operations.

mod bulk;
mod clients;
mod copies;
mod curl_worker;
mod events;
mod failures;
mod firings;
mod history;
mod incidents;
mod job_copy;
mod keys;
mod length_limits;
mod messages;
mod packages;
mod pages;
mod report_batches;
mod reports;
mod schedules;
mod statuses;
pub(crate) mod support;
mod test_clock;
mod trace_context;
mod undeclared;
mod updates;
mod waiting;
mod warnings;
mod workers;
