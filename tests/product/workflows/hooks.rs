//! Tests the failure hooks of a queue. The conformance suite and the simulation have the other kinds of ends.

use serde_json::{Value, json};
use windlass_tests::api::{Leased, text};

use super::parents::children;
use super::{ApiServer, HOUR_MS, MIB, assert_mentions, counts};

const HOOK: &str = "order.failed";

fn with_hook(flags: &[&str]) -> ApiServer {
    let api = ApiServer::with(flags);
    api.ok("PATCH /queues/default/settings", &json!({"on_failure": {"order": HOOK}}));
    api
}

fn ended(hook: &Leased) -> Value {
    serde_json::from_str(&hook.header("windlass-ended").expect("it is a hook")).expect("the header is JSON")
}

fn waiting_hooks(api: &ApiServer) -> usize {
    api.jobs("default", "ready").iter().filter(|job| job["kind"] == HOOK).count()
}

fn enqueue(api: &ApiServer, job: &Value) -> String {
    format!("/jobs/{}", text(&api.ok("POST /jobs", job)["id"]))
}

#[test]
fn hook_gets_the_data_of_its_job_and_their_pages_link_to_each_other() {
    let api = with_hook(&["--test"]);
    let headers = json!({"tenant": "acme", "windlass-schedule": "nightly"});
    let options =
        json!({"payload": {"id": 17}, "tags": ["eu"], "priority": 3, "subject": "ada", "group": "acme"});
    let mut job = json!({"headers": headers, "max_attempts": 1, "timeout_ms": 60_000});
    job.as_object_mut().unwrap().extend(options.as_object().unwrap().clone());
    let order = api.running_job("order", job);
    order.report("fail", json!({"error": "card <b>declined"}));

    let hook = api.take(HOOK);
    let (view, ended) = (hook.view(), ended(&hook));
    assert_eq!(
        [&view["payload"], &view["tags"], &view["priority"]],
        [&json!({"id": 17}), &json!(["eu"]), &json!(3)]
    );
    assert_eq!(
        [&view["group"], &view["timeout_ms"], &view["max_attempts"]],
        [&Value::Null, &Value::Null, &json!(20)]
    );
    let passed_on = ["tenant", "windlass-subject", "windlass-schedule"].map(|name| hook.header(name));
    assert_eq!(passed_on, [Some("acme".to_owned()), Some("ada".to_owned()), None]);
    let reason = "failed 1 of 1 attempts: card <b>declined";
    assert_eq!(
        ended,
        json!({"id": order.job["id"], "kind": "order", "state": "dead", "reason": reason, "group": "acme"})
    );
    assert_eq!([&view["ended"], &order.view()["hook"]], [&ended, &hook.job["id"]]);

    for (from, to) in [(&order, &hook), (&hook, &order)] {
        let page = api.page(&from.path());
        assert!(
            page.contains(&format!("href=\"{}?queue=default\"", to.path())) && !page.contains("<b>declined")
        );
        assert_mentions(&api.command(&format!("job get {}", text(&from.job["id"]))), &[text(&to.job["id"])]);
    }
    // A handler may copy all its headers to a new job.
    let forged = api.running_job("order", json!({"headers": {"windlass-ended": ended.to_string()}}));
    assert_eq!(forged.header("windlass-ended"), None);
}

#[test]
fn hook_with_the_largest_payload_runs_behind_a_blocked_group_in_a_full_queue() {
    let api = with_hook(&["--test"]);
    api.ok("PUT /queues/default/groups", &json!({"groups": "*", "in_order": true, "dead_blocks": true}));
    let payload = "x".repeat(4 * MIB - 2);
    let headers: Value = (0..31).map(|number| (format!("h{number}"), json!("v"))).collect();
    let order = api.running_job("order", json!({"group": "acme", "payload": payload, "headers": headers}));
    enqueue(&api, &json!({"kind": "order", "group": "acme"}));
    api.ok("PATCH /queues/default/settings", &json!({"max_length": 1}));
    api.refused("POST /jobs", &json!({"kind": "order"}), "queue_full");
    order.die(&"\u{1}".repeat(20_000));

    let hook = api.take(HOOK);
    assert!(hook.payload() == &json!(payload));
    hook.save("release", json!(1));
    hook.die("also broken");
    api.ok(&format!("POST {}/update", hook.path()), &json!({"priority": 1}));
    assert!(api.fetch(json!({"wait_ms": 0})).is_empty());
}

#[test]
fn no_hook_follows_a_deletion_a_purge_a_replacement_or_an_erasure() {
    let api = with_hook(&["--test"]);
    api.ok(&format!("DELETE {}", enqueue(&api, &json!({"kind": "order"}))), &Value::Null);
    enqueue(&api, &json!({"kind": "order"}));
    api.post("/queues/default/purge");

    let unique = |payload: u8| json!({"kind": "order", "payload": payload, "unique": {"key": "k", "on_conflict": "replace"}});
    for compensates in [false, true] {
        let old = api.running_job("order", unique(1));
        if compensates {
            old.report("wake-on-cancel", json!({}));
        }
        let new = enqueue(&api, &unique(2));
        api.ok(&format!("DELETE {new}"), &Value::Null);
        old.report("fail", json!({"error": "late"}));
        if compensates {
            api.take("order").ack(Value::Null);
        }
        assert_eq!(old.view()["state"], "cancelled");
    }

    // The cancellation alone would start a hook once the handler has stopped.
    let running = api.running_job("order", json!({"subject": "ada"}));
    api.post(&format!("{}/cancel", running.path()));
    let erasure = api.ok("POST /erasures", &json!({"filter": format!("id:{}", text(&running.job["id"]))}));
    api.until(&running.path(), |job| job["headers"].to_string().contains("windlass-skips-hook"));
    running.report("release", json!({}));
    api.until(&format!("/erasures/{}", erasure["id"]), |erasure| erasure["state"] != "deleting");
    assert_eq!(waiting_hooks(&api), 0);
}

#[test]
fn dead_job_refuses_signals_from_its_hook_until_its_retry() {
    let api = with_hook(&["--test"]);
    let order = api.running_job("order", json!({}));
    order.die("no stock");
    let answer = api.answer(&format!("POST {}/signals/paid", order.path()), &json!(1));
    assert_eq!((answer.status, &answer.json()["reason"]), (409, &json!("ended")));
    api.post(&format!("{}/retry", order.path()));
    order.signal("paid", &json!(2));
    assert_eq!(api.take("order").wait("paid", None)["value"], 2);
}

#[test]
fn job_with_steps_is_retried_after_its_hook_only_on_request() {
    let mut api = with_hook(&[]);
    let order = api.running_job("order", json!({}));
    order.save("charge", json!(1));
    order.die("no parcel");
    api.take(HOOK).ack(Value::Null);
    let (path, id) = (order.path(), text(&order.job["id"]).to_owned());
    api.server.kill().unwrap();
    api.server.restart().unwrap();

    assert_mentions(
        &api.refused(&format!("POST {path}/retry"), &Value::Null, "conflict"),
        &["--despite-hook"],
    );
    assert_eq!(api.post("/queues/default/dead/retry")["count"], 0);
    assert_mentions(&api.command("job retry --dead --queue default"), &["skipped", &id]);
    assert_mentions(&api.command("bulk retry kind:order --reset-failure --yes"), &["1 skipped"]);
    assert_eq!(api.get(&path)["state"], "dead");

    api.command(&format!("job retry {id} --despite-hook"));
    assert_eq!(api.get(&format!("{path}/steps"))["steps"][0]["name"], "charge");
    api.take("order").die("still no parcel");
    let hook = api.take(HOOK);
    let force =
        || assert_mentions(&api.command("bulk retry kind:order --despite-hook --yes"), &["1 skipped"]);
    force();
    hook.die("the refund has failed");
    force();
    api.ok(&format!("DELETE {}", hook.path()), &Value::Null);
    api.command("bulk retry kind:order --despite-hook --yes");
    assert_eq!(api.get(&path)["state"], "ready");
}

#[test]
fn forced_retry_that_a_unique_key_prevents_leaves_the_job_closed() {
    let api = with_hook(&["--test"]);
    let job = json!({"kind": "order", "unique": {"key": "order-17"}});
    let order = api.running_job("order", job.clone());
    order.save("charge", json!(1));
    order.die("no parcel");
    api.take(HOOK).ack(Value::Null);
    let successor = api.running_job("order", job);
    assert_mentions(&api.command("bulk retry kind:order --despite-hook --yes"), &["1 skipped"]);
    successor.ack(Value::Null);
    assert_mentions(
        &api.refused(&format!("POST {}/retry", order.path()), &Value::Null, "conflict"),
        &["hook"],
    );
}

#[test]
fn dead_compensation_is_retried_after_its_hook() {
    let api = with_hook(&["--test"]);
    let order = api.running_job("order", json!({}));
    order.report("wake-on-cancel", json!({}));
    api.post(&format!("{}/cancel", order.path()));
    order.report("release", json!({}));
    api.take("order").die("the refund has failed");
    assert_eq!(waiting_hooks(&api), 1);
    assert_eq!(api.post(&format!("{}/retry", order.path()))["state"], "ready");
}

/// Ends an order while one of its two children runs. Returns the path of its hook, and that child.
fn end_beside_a_child(api: &ApiServer, dies: bool) -> (String, Leased) {
    let order = api.running_job("order", json!({}));
    let name = text(&api.ok("POST /workflows", &children(&order, "success"))["id"]).to_owned();
    api.add(&name, "jobs", 0..2);
    let child = api.take("member");
    if dies {
        order.die("no stock");
    } else {
        order.wait("thumbs", None);
        api.post(&format!("{}/cancel", order.path()));
    }
    api.until(&child.path(), |child| child["cancel_requested"] == true);
    api.until(&format!("/workflows/{name}"), |it| counts(it, "jobs")[3] == 1);
    (format!("/jobs/{}", text(&order.view()["hook"])), child)
}

#[test]
fn hook_starts_when_the_children_of_its_job_have_stopped() {
    for dies in [true, false] {
        let api = with_hook(&["--test"]);
        let (hook, child) = end_beside_a_child(&api, dies);
        api.advance(0);
        assert_eq!(api.get(&hook)["reason"], "waits until the children of its job have stopped");
        child.ack(Value::Null);
        assert_eq!(api.take(HOOK).path(), hook);
    }
}

#[test]
fn waiting_hook_survives_a_crash() {
    let mut api = with_hook(&[]);
    let (hook, child) = end_beside_a_child(&api, true);
    let (path, report) = (child.path(), child.with_lease(json!({})));
    api.server.kill().unwrap();
    api.server.restart().unwrap();
    assert_eq!(api.get(&hook)["state"], "scheduled");
    api.ok(&format!("POST {path}/release"), &report);
    assert_eq!(api.take(HOOK).path(), hook);
}

#[test]
fn hook_waits_for_a_day_at_most_and_is_not_started_again() {
    let api = with_hook(&["--test"]);
    let order = api.running_job("order", json!({}));
    let name = text(&api.ok("POST /workflows", &children(&order, "success"))["id"]).to_owned();
    api.add(&name, "jobs", 0..1);
    let child = api.take("member");
    child.report("wake-on-cancel", json!({}));
    order.die("no stock");
    api.advance(0);
    child.report("release", json!({}));
    api.take("member").die("the compensation has failed");
    api.advance(23 * HOUR_MS);
    assert_eq!(waiting_hooks(&api), 0);
    api.advance(HOUR_MS);
    let hook = api.take(HOOK);
    hook.die("broken");

    api.post(&format!("{}/retry", child.path()));
    api.take("member").ack(Value::Null);
    api.advance(0);
    assert_eq!(hook.view()["state"], "dead");
}

#[test]
fn erasure_of_a_job_erases_all_its_hooks() {
    let api = with_hook(&["--test"]);
    let order = api.running_job("order", json!({"payload": "Ada Lovelace"}));
    order.die("first");
    api.post(&format!("{}/retry", order.path()));
    api.take("order").die("second");
    assert_eq!(waiting_hooks(&api), 2);
    let erasure = api.ok("POST /erasures", &json!({"filter": format!("id:{}", text(&order.job["id"]))}));
    let erasure =
        api.until(&format!("/erasures/{}", erasure["id"]), |erasure| erasure["state"] != "deleting");
    assert_eq!((waiting_hooks(&api), &erasure["counts"]["jobs"]), (0, &json!(3)));
}

#[test]
fn worker_declares_hooks_but_replaces_and_removes_none() {
    let api = ApiServer::new();
    let admin = ApiServer::token(&api, "admin");
    let [worker, producer, support] =
        ["worker", "producer", "support"].map(|role| ApiServer::token(&admin, role));
    let route = "POST /queues/default/declarations";
    let outcome =
        |hooks: Value| worker.ok(route, &json!({"on_failure": hooks}))["declarations"][0]["outcome"].take();
    assert_eq!(outcome(json!({"order": HOOK})), "stored");
    assert_eq!(outcome(json!({"order": HOOK})), "unchanged");
    assert_eq!(outcome(json!({"order": "other"})), "kept");
    assert_eq!(outcome(json!({"mail": "mail.failed"})), "stored");
    assert_eq!(
        admin.get("/queues/default/settings")["on_failure"],
        json!({"mail": "mail.failed", "order": HOOK})
    );
    producer.refused(route, &json!({"on_failure": {"bill": "bill.failed"}}), "denied");

    admin.ok("POST /jobs", &json!({"kind": "order"}));
    admin.take("order").die("Ada has no card");
    let seen = support.get(&admin.take(HOOK).path());
    assert!(seen["ended"]["state"] == "dead" && !seen.to_string().contains("Ada"), "{seen}");
}

#[test]
fn hooks_are_changed_one_by_one_and_survive_a_crash() {
    let mut api = with_hook(&[]);
    let route = "PATCH /queues/default/settings";
    for (hooks, word) in
        [(json!({"a": "a"}), "another kind"), (json!({"a": ""}), "1 to"), (json!({"\n": "b"}), "control")]
    {
        assert_mentions(
            &api.refused(route, &json!({"on_failure": hooks, "paused": true}), "invalid"),
            &[word],
        );
    }
    let many: Value = (0..1_000).map(|number| (number.to_string(), json!("hook"))).collect();
    let refusal = api.refused("POST /queues/default/declarations", &json!({"on_failure": many}), "invalid");
    assert_mentions(&refusal, &["1000"]);
    api.command("queue hooks default --kind mail --on-failure mail.failed");
    let order = enqueue(&api, &json!({"kind": "order", "delay_ms": 60_000}));
    api.server.kill().unwrap();
    api.server.restart().unwrap();

    assert_mentions(&api.page("/queues/default"), &["mail.failed", HOOK]);
    let left = api.command("queue hooks default --kind mail --on-failure none --json");
    assert_eq!(serde_json::from_str::<Value>(&left).unwrap(), json!({"on_failure": {"order": HOOK}}));
    api.post(&format!("{order}/cancel"));
    assert_eq!(ended(&api.take(HOOK))["state"], "cancelled");
    assert_eq!(api.ok(route, &json!({"on_failure": null}))["on_failure"], json!({}));
}

#[test]
fn bulk_cancellation_takes_a_hook_only_if_it_names_its_kind() {
    let api = with_hook(&["--test"]);
    enqueue(&api, &json!({"kind": "order", "tags": ["eu"]}));
    for (filter, hooks) in [("tag:eu", 1), ("tag:eu", 1), ("kind!=mail", 1), ("kind:order.failed", 0)] {
        api.command(&format!("bulk cancel --yes {filter}"));
        assert_eq!(waiting_hooks(&api), hooks, "{filter}");
    }
}
