//! Tests job delivery over real sockets. The peers speak the native protocol frame by frame to an embedded
//! server, so that every guarantee is checked from outside.

mod attempt_log;
mod conformance;
mod credit;
mod endings;
mod enqueues;
mod hooks;
mod incidents;
mod invalid_input;
mod library;
mod lost_workers;
mod management;
mod many;
mod membership;
mod messages;
mod order;
mod outdated_workers;
mod peer;
mod prefetch;
mod redelivery;
mod restart;
mod sagas;
mod spread;
mod step_order;
mod step_repairs;
mod values;
mod verdicts;
mod workflows;
