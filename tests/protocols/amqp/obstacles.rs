//! Tests that a quota, a full queue or a hung consumer stops no other work and loses no messages.

use std::path::Path;

use anyhow::Result;
use windlass_tests::clients::run;
use windlass_tests::process::{ReservedPort, Server};

use super::Python;

/// Runs a group of cases from `clients/with_obstacles.py`.
fn run_cases(group: &str) -> Result<()> {
    let Some(python) = Python::prepare() else { return Ok(()) };
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("protocols/amqp/clients/with_obstacles.py");
    let (data, amqp) = (tempfile::tempdir()?, ReservedPort::loopback()?);
    let mut server = Server::start(data.path(), &["--test", "--amqp", &amqp.address.to_string()])?;
    let ports = [amqp.number(), server.http.port()].map(|port| port.to_string());
    run(python.command().arg(script).args(ports).arg(group))?;
    server.stop()
}

#[test]
#[ignore = "installs third-party clients"]
fn forwarded_messages_and_dead_letters_reach_all_their_destinations() -> Result<()> {
    run_cases("routing")
}

#[test]
#[ignore = "installs third-party clients"]
fn transaction_takes_effect_as_a_whole_at_its_commit() -> Result<()> {
    run_cases("transactions")
}

#[test]
#[ignore = "installs third-party clients"]
fn hung_or_outranked_consumer_is_replaced() -> Result<()> {
    run_cases("consumers")
}
