//! Generators for the settings document of a queue and for the defaults of new queues.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use windlass_core::access::Operation;
use windlass_core::requests::{Request, ops};

use crate::random::ports::http::Call;
use crate::random::ports::send_or;
use crate::random::tester::RandomTester;

/// Changes some settings that remove no job. Checks that the others stay as they are.
pub(super) fn change(tester: &mut RandomTester) -> Result<()> {
    let queue = tester.queue();
    let mut change = json!({});
    for (name, values) in [
        ("paused", [json!(true), json!(false), Value::Null]),
        ("at_once", [json!(50), json!(0), Value::Null]),
        ("max_length", [json!(5_000), json!(-1), Value::Null]),
        ("max_bytes", [json!(1 << 22), json!(u64::MAX), Value::Null]),
    ] {
        if let Some(value) = tester.dice.maybe(0.4, &values) {
            change[name] = value;
        }
    }
    let read = |tester: &mut RandomTester| {
        let answer = tester.ask(ops::GetQueueSettings { queue: queue.clone() })?;
        anyhow::Ok(answer.ok().map(|report| json!(report.settings)))
    };
    let before = read(tester)?;
    let call = Call::new("PATCH /api/v1/queues/{queue}/settings", &[queue.as_str()]).json(&change);
    // The change may have a value that the typed request cannot hold.
    let arguments = json!({"queue": queue, "change": change}).to_string();
    let request = Request::named(Operation::ChangeQueueSettings.name().to_owned(), arguments);
    // A temporary queue may disappear with its settings at any time.
    if !send_or(tester, &request, [call])?.is_accepted() || tester.ledger.is_temporary(queue.as_str()) {
        return Ok(());
    }
    let (Some(mut expected), Some(after)) = (before, read(tester)?) else { return Ok(()) };
    for (name, value) in change.as_object().into_iter().flatten() {
        expected[name] = if name == "paused" { json!(*value == true) } else { value.clone() };
    }
    for setting in after["sources"].as_array().into_iter().flatten() {
        if let Some(name) = setting["name"].as_str().filter(|name| change.get(name).is_some()) {
            ensure!(setting["value"] == expected[name], "after {change}, queue {queue} lists {setting}");
        }
    }
    expected["sources"] = after["sources"].clone();
    ensure!(after == expected, "after {change}, queue {queue} shows {after} instead of {expected}");
    Ok(())
}

/// Sets a default retention that is too long to remove a job during the run, or removes it.
pub(super) fn change_defaults(tester: &mut RandomTester) -> Result<()> {
    let change = json!({"retention": {"dead_ms": tester.dice.maybe(0.5, &[0, 86_400_000])}});
    let call = Call::new("PATCH /api/v1/queue-defaults", &[]).json(&change);
    send_or(tester, &serde_json::from_value::<ops::ChangeQueueDefaults>(change)?, [call]).map(drop)
}
