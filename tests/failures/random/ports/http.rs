//! Requests to the HTTP API and the dashboard.

use anyhow::{Context, Result, bail};
use serde_json::Value;

use super::socket::Socket;
use crate::random::tester::{Outcome, RandomTester};

/// An HTTP request.
#[derive(Debug, Clone)]
pub(crate) struct Call {
    /// Method and path as in the server's table of routes, such as `DELETE /api/v1/queues/{queue}`.
    route: String,
    target: String,
    headers: Vec<(&'static str, String)>,
    body: String,
}

impl Call {
    /// Creates a request for `route`. `values` replace its variable segments in order.
    pub(crate) fn new(route: &str, values: &[&str]) -> Call {
        let mut values = values.iter();
        let segments = route.split_once(' ').map_or("", |(_, path)| path).split('/').map(|segment| {
            let value = if segment.starts_with('{') { values.next() } else { None };
            value.map_or_else(|| segment.to_owned(), |value| encode(value))
        });
        let target = segments.collect::<Vec<_>>().join("/");
        Call { route: route.to_owned(), target, headers: Vec::new(), body: String::new() }
    }

    /// Returns the name under which [`crate::random::coverage`] counts this request: the button's name for a
    /// dashboard action, and otherwise the route.
    pub(crate) fn name(&self) -> String {
        let fields = if self.route == "POST /do" { self.body.as_str() } else { "" };
        let button = fields.split('&').find_map(|pair| pair.strip_prefix("do="));
        button.map_or_else(|| self.route.clone(), |name| format!("button {}", name.replace("%3A", ":")))
    }

    /// Adds the members of a JSON object as parameters, except those that are null.
    pub(crate) fn query(mut self, parameters: &Value) -> Call {
        self.target = format!("{}?{}", self.target, pairs(parameters)).trim_end_matches('?').to_owned();
        self
    }

    pub(crate) fn header(mut self, name: &'static str, value: &str) -> Call {
        self.headers.push((name, value.to_owned()));
        self
    }

    pub(crate) fn json(self, body: &impl ToString) -> Call {
        Call { body: body.to_string(), ..self }.header("Content-Type", "application/json")
    }

    /// Sends the members of a JSON object as the fields of a form.
    pub(crate) fn form(self, fields: &Value) -> Call {
        Call { body: pairs(fields), ..self }.header("Content-Type", "application/x-www-form-urlencoded")
    }
}

fn pairs(object: &Value) -> String {
    let members = object.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
    let pair = |(name, value): (&String, &Value)| match value {
        Value::String(text) => format!("{name}={}", encode(text)),
        other => format!("{name}={other}"),
    };
    members.map(pair).collect::<Vec<_>>().join("&")
}

fn encode(text: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._".contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    encoded
}

/// Sends a request with the current step's token.
pub(crate) fn send(tester: &mut RandomTester, call: &Call) -> Result<Outcome> {
    let method = call.route.split(' ').next().unwrap_or_default();
    let token = tester.token.name.clone();
    let mut text = format!("{method} {} HTTP/1.1\r\nHost: localhost\r\n", call.target);
    text += &format!("Authorization: Bearer {}\r\n", tester.token.secret);
    text.extend(call.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")));
    text += &format!("Content-Length: {}\r\n\r\n{}", call.body.len(), call.body);
    let mut socket = Socket::connect(tester.server().http)?;
    let outcome = socket.send(text.as_bytes()).and_then(|()| read_answer(&mut socket, method));
    let start: String = call.body.chars().take(220).collect();
    let label = format!("{method} {} ({} bytes) {start}", call.target, call.body.len());
    tester.note_outcome(&token, &label, &outcome);
    // A request counts as covered if it was accepted. Requests about nodes always count, because a server
    // without a standby refuses them all. So does the test of alerts, which has no URL.
    if outcome.as_ref().is_ok_and(Outcome::is_accepted)
        || ["node:", "/nodes/", "/maintenance/", "/alerts/test"].iter().any(|part| call.name().contains(part))
    {
        tester.covered.extend([call.route.clone(), call.name()]);
    }
    outcome
}

/// Reads a response. A body without a length, such as the stream of a live page, is left unread.
fn read_answer(socket: &mut Socket, method: &str) -> Result<Outcome> {
    let head = loop {
        if let Some(end) = socket.input.windows(4).position(|part| part == b"\r\n\r\n") {
            break String::from_utf8_lossy(&socket.input.split_to(end + 4)).to_lowercase();
        }
        if !socket.expect_more()? {
            return Ok(Outcome::Unknown);
        }
    };
    let header = |name: &str| head.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
    while socket.input.len() < header("content-length: ").parse().unwrap_or(0) {
        if !socket.expect_more()? {
            return Ok(Outcome::Unknown);
        }
    }
    let json = || serde_json::from_slice::<Value>(&socket.input).unwrap_or_default();
    Ok(match head.split(' ').nth(1).context("no status")?.parse::<u16>()? {
        // The dashboard redirects to the login page if the token is not valid.
        303 if header("location: ").starts_with("/login?") => Outcome::Unknown,
        ..400 if method == "GET" => Outcome::Accepted(Value::Null),
        ..400 => Outcome::Accepted(json()),
        status @ (400..=499 | 501) => Outcome::Refused(format!("{status} {}", json()["detail"])),
        502..=504 => Outcome::Unknown,
        status => bail!("the server answered {status}: {:.600}", String::from_utf8_lossy(&socket.input)),
    })
}
