//! A client of the Faktory protocol, with one connection for each token.

use std::time::Duration;

use anyhow::Result;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::socket::Socket;
use crate::random::tester::{Outcome, RandomTester};

/// Sends a command with the current step's token. If it is accepted, the outcome contains any bulk reply as a
/// string.
pub(crate) fn send(tester: &mut RandomTester, command: &str) -> Result<Outcome> {
    let token = tester.token.name.clone();
    let mut open = tester.faktory_sockets.remove(&token);
    if let Some(socket) = &mut open
        && (socket.receive(Duration::from_micros(1))? || socket.is_closed)
    {
        open = None;
    }
    let (mut socket, greeted) = match open {
        Some(socket) => (socket, Outcome::Accepted(Value::Null)),
        None => connect(tester)?,
    };
    let mut outcome = Ok(greeted);
    if outcome.as_ref().is_ok_and(Outcome::is_accepted) {
        outcome = exchange(&mut socket, command);
        let verb = command.split(' ').next().unwrap_or_default();
        tester.covered.extend(["HELLO", verb].map(|verb| format!("Faktory {verb}")));
        if tester.dice.chance(0.1) {
            socket.send(b"END\r\n")?;
            tester.covered.insert("Faktory END".to_owned());
        } else {
            tester.faktory_sockets.insert(token.clone(), socket);
        }
    }
    let start: String = command.chars().take(250).collect();
    tester.note_outcome(&token, &format!("Faktory ({} bytes) {start}", command.len()), &outcome);
    outcome
}

fn connect(tester: &mut RandomTester) -> Result<(Socket, Outcome)> {
    let mut socket = Socket::connect(tester.server().faktory)?;
    let greeting = line(&mut socket)?.unwrap_or_default();
    let greeting: Value = serde_json::from_str(greeting.trim_start_matches("+HI ")).unwrap_or_default();
    let salt = greeting["s"].as_str().unwrap_or_default();
    let mut sum = Sha256::new().chain_update(&tester.token.faktory_password).chain_update(salt).finalize();
    for _ in 1..greeting["i"].as_u64().unwrap_or(1) {
        sum = Sha256::digest(sum);
    }
    let hash: String = sum.iter().map(|byte| format!("{byte:02x}")).collect();
    let hello = json!({"v": 2, "wid": worker_id(tester), "labels": ["gpu"], "pwdhash": hash});
    let outcome = exchange(&mut socket, &format!("HELLO {hello}"))?;
    Ok((socket, outcome))
}

/// Returns the worker id for the current token. Each token needs its own id, because other tokens may not use
/// it.
pub(crate) fn worker_id(tester: &RandomTester) -> String {
    format!("worker-of-{}", tester.token.name)
}

fn exchange(socket: &mut Socket, command: &str) -> Result<Outcome> {
    socket.send(format!("{command}\r\n").as_bytes())?;
    let Some(answer) = line(socket)? else { return Ok(Outcome::Unknown) };
    if answer.starts_with('-') {
        return Ok(Outcome::Refused(answer));
    }
    let Some(Ok(length)) = answer.strip_prefix('$').map(str::parse::<usize>) else {
        return Ok(Outcome::Accepted(Value::Null));
    };
    while socket.input.len() < length + 2 {
        if !socket.expect_more()? {
            return Ok(Outcome::Unknown);
        }
    }
    let bulk = socket.input.split_to(length + 2);
    Ok(Outcome::Accepted(Value::String(String::from_utf8_lossy(&bulk[..length]).into_owned())))
}

fn line(socket: &mut Socket) -> Result<Option<String>> {
    loop {
        if let Some(end) = socket.input.iter().position(|byte| *byte == b'\n') {
            return Ok(Some(String::from_utf8_lossy(&socket.input.split_to(end + 1)).trim_end().to_owned()));
        }
        if !socket.expect_more()? {
            return Ok(None);
        }
    }
}
