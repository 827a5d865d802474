//! Tests authorisation on every port, by comparing each combination of role and operation with a separately
//! written table of expected permissions. `dashboard/tests/http/access.rs` does the same for HTTP routes.
//! `isolation` tests tokens that are limited to some queues.

mod amqp;
mod cancel;
mod faktory;
mod hidden_data;
mod http;
mod isolation;
mod management;
pub(crate) mod native;
mod quotas;
mod revocation;
mod rotation;
mod route_cases;
pub(crate) mod support;
mod topics;
mod workflows;
