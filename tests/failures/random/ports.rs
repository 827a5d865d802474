//! A small client for each protocol. The clients fail the run if the server reports an internal error.

pub(crate) mod amqp;
pub(crate) mod faktory;
pub(crate) mod http;
pub(crate) mod native;
mod routes;
pub(crate) mod socket;

use anyhow::Result;
use windlass_core::requests::Request;
use windlass_core::requests::ops::Call;

use crate::random::tester::{Outcome, RandomTester};

/// Sends a request over the native protocol, the HTTP API or a dashboard form, chosen at random from those
/// that support it.
pub(crate) fn send(tester: &mut RandomTester, call: &(impl Call + Clone)) -> Result<Outcome> {
    let request: &Request = &call.clone().into();
    let calls = [routes::api(request), routes::form(request)].into_iter().flatten();
    send_or(tester, request, calls)
}

/// Like [`send`], for a request whose equivalent HTTP calls the generator builds itself.
pub(crate) fn send_or(
    tester: &mut RandomTester,
    call: &(impl Call + Clone),
    calls: impl IntoIterator<Item = http::Call>,
) -> Result<Outcome> {
    let request: &Request = &call.clone().into();
    let calls: Vec<_> = std::iter::once(None).chain(calls.into_iter().map(Some)).collect();
    let call = tester
        .pick_request(&calls, |call| call.as_ref().map_or_else(|| native::name(request), http::Call::name));
    tester.checked(|tester| match call {
        Some(call) => http::send(tester, &call),
        None => native::send(tester, request.clone(), &format!("{request:?}")),
    })
}
