//! Tests that an action does no more than its form has shown.

use serde_json::{Value, json};
use windlass_tests::api::{Api, text};

use super::visitor::Visitor;
use crate::workflows::ApiServer;

const HOUR_MS: u64 = 3_600_000;

#[test]
fn form_does_not_bring_back_what_was_deleted_meanwhile() {
    let api = ApiServer::new();
    api.ok("PUT /schedules/s", &json!({"every_ms": HOUR_MS, "kind": "k"}));
    api.ok("POST /jobs", &json!({"queue": "q", "kind": "k"}));
    let visitor = Visitor::new(api.server.http);
    let queue = visitor.open("/queues/q");
    let forms = [
        visitor.open("/schedules/new?from=s").form("cron"),
        visitor.open("/queues/q/limits").form("at_once").with("at_once", "1"),
        queue.form("length:set").with("max_length", "1"),
        queue.form("groups:by").with("path", "a"),
        queue.form("retention:set").with("dead", "1d"),
        queue.form("queue:pause"),
    ];
    api.ok("DELETE /schedules/s", &Value::Null);
    api.ok("DELETE /queues/q", &Value::Null);
    visitor.submit(&forms[0]).assert_says("schedule s was deleted while this form was open");
    forms[1..].iter().for_each(|form| _ = visitor.submit(form).assert_says("there is no queue q"));
    assert_eq!([api.get("/schedules"), api.get("/queues")], [json!([]), json!([])]);
}

#[test]
fn form_does_not_overwrite_a_value_that_was_changed_meanwhile() {
    let api = ApiServer::new();
    api.ok("PUT /schedules/s", &json!({"every_ms": HOUR_MS, "kind": "k"}));
    let job =
        format!("/jobs/{}/edit", text(&api.ok("POST /jobs", &json!({"queue": "q", "kind": "k"}))["id"]));
    let visitor = Visitor::new(api.server.http);
    for (url, field, [first, second]) in [
        ("/schedules/new?from=s", "kind", ["a", "b"]),
        (&job, "priority", ["1", "2"]),
        ("/queues/q/limits", "at_once", ["1", "2"]),
        ("/queues/q", "max_length", ["5", "6"]),
        ("/queues/q", "path", ["a", "b"]),
        ("/queues/q", "dead", ["2d", "3d"]),
    ] {
        let [mut one, mut other] = [(); 2].map(|()| visitor.open(url).form(field));
        [&mut one, &mut other]
            .into_iter()
            .for_each(|form| form.fields.push(("confirm".to_owned(), "yes".to_owned())));
        assert_eq!(visitor.submit(&one.with(field, first)).status, 200, "{field}");
        let saved = visitor.open(url).form(field).get(field).to_owned();
        visitor.submit(&other.with(field, second)).assert_says("was changed while this form was open");
        assert_eq!(visitor.open(url).form(field).get(field), saved);
    }
}

/// Creates a dead, a scheduled and a cancelled job with the tag `t`.
fn jobs_in_three_states(api: &Api, queue: &str) {
    let job = |delay_ms| {
        api.ok("POST /jobs", &json!({"queue": queue, "kind": "k", "tags": ["t"], "delay_ms": delay_ms}))
    };
    job(0);
    api.take_from(queue, "k").die("refused");
    job(720 * HOUR_MS);
    api.post(&format!("/jobs/{}/cancel", text(&job(0)["id"])));
}

fn run_bulk(api: &Api, filter: &str) -> Value {
    let id = api.ok("POST /bulk", &json!({"act": "retry", "filter": filter}))["id"].take();
    api.until(&format!("/bulk/{id}"), |bulk| bulk["state"] == "done")
}

#[test]
fn bulk_retry_takes_only_dead_jobs_unless_the_filter_names_other_states() {
    let api = ApiServer::new();
    jobs_in_three_states(&api, "q");
    api.advance(10);
    let visitor = Visitor::new(api.server.http);
    let question = |filter| visitor.submit(&visitor.open(&format!("/jobs?filter={filter}")).form("retry"));
    question("tag:t").assert_says("Retry this job? 1 Dead");
    question("tag:t+state:dead,scheduled").assert_says("Retry 2 jobs? 1 Scheduled 1 Dead");
    assert_eq!(run_bulk(&api, "tag:t state!=held")["done"], 1);
    assert_eq!(["ready", "scheduled", "cancelled"].map(|state| api.jobs("q", state).len()), [1; 3]);
    assert_eq!(run_bulk(&api, "tag:t state:cancelled")["done"], 1);
}

#[test]
fn bulk_operation_of_a_limited_token_stays_within_its_queues() {
    let api = ApiServer::new();
    let admin =
        api.with_token(text(&api.ok("POST /tokens", &json!({"name": "a", "role": "admin"}))["secret"]));
    let [shop, other] = ["shop", "other"].map(|name| {
        jobs_in_three_states(&admin, name);
        let token = admin.ok("POST /tokens", &json!({"name": name, "role": "operator", "queues": [name]}));
        api.with_token(text(&token["secret"]))
    });
    admin.advance(10);
    let bulk = run_bulk(&shop, "state:dead");
    assert_eq!([&bulk["scanned"], &bulk["done"]], [1, 1]);
    assert_eq!(["shop", "other"].map(|queue| admin.jobs(queue, "dead").len()), [0, 1]);
    assert_eq!(
        [&shop, &other, &admin].map(|client| client.get("/bulk").as_array().map(Vec::len)),
        [Some(1), Some(0), Some(1)]
    );
    other.refused(&format!("GET /bulk/{}", bulk["id"]), &Value::Null, "not_found");
    other.refused(&format!("POST /bulk/{}/cancel", bulk["id"]), &Value::Null, "not_found");
}

#[test]
fn bulk_operation_that_a_graceful_stop_ends_is_audited() {
    let mut api = ApiServer::with(&[]);
    api.ok("POST /jobs/batch", &json!(vec![json!({"kind": "k"}); 100]));
    let id = api.ok("POST /bulk", &json!({"act": "delete", "filter": "kind:k", "pace": 1}))["id"].take();
    api.until(&format!("/bulk/{id}"), |bulk| bulk["done"].as_u64() > Some(0));
    api.server.stop().unwrap();
    api.server.restart().unwrap();
    let end = api.get("/audit")["entries"][0].take();
    assert_eq!(end["operation"], "bulk.end");
    assert_eq!(end["count"], 100 - api.get("/jobs?limit=100")["jobs"].as_array().unwrap().len());
}

#[test]
fn signal_says_what_it_would_do_before_it_is_sent() {
    let api = ApiServer::new();
    let visitor = Visitor::new(api.server.http);
    let [sleeping, waiting] = [("nap", Some(72 * HOUR_MS)), ("approval", None)].map(|(name, timeout_ms)| {
        let job = api.running_job("k", json!({}));
        job.wait(name, timeout_ms);
        visitor.open(&job.path()).form("signal:send")
    });
    assert_eq!([sleeping.get("name"), waiting.get("name")], ["", "approval"]);
    visitor.submit(&sleeping.with("name", "nap")).assert_says("This ends the sleep or wait nap now");
    visitor.submit(&waiting.clone().with("name", "aproval")).assert_says("Nothing waits for aproval");
    assert_eq!(api.jobs("default", "ready").len(), 0);
    visitor.confirm(&waiting).assert_says("The signal is sent");
    assert_eq!(api.jobs("default", "ready").len(), 1);
}

#[test]
fn alert_is_silenced_for_the_chosen_time() {
    let api = ApiServer::new();
    api.ok("POST /jobs", &json!({"kind": "k"}));
    let visitor = Visitor::new(api.server.http);
    visitor
        .submit(&visitor.open("/").form("alert:silence").with("for", "4h"))
        .assert_says("is silenced until");
    visitor.open("/audit").assert_says("no_worker:default for 4h");
    api.advance(4 * HOUR_MS + 1);
    assert_eq!(api.get("/alerts")[0]["code"], "no_worker");
}

#[test]
fn consumer_and_subscribed_queue_can_be_moved_on_the_page_of_their_stream() {
    let api = ApiServer::new();
    api.ok("PUT /streams/log", &json!({"topics": ["#"]}));
    for topic in ["a", "b", "a"] {
        api.ok(&format!("POST /publish/{topic}"), &json!(1));
    }
    api.ok("PUT /streams/log/consumers/same", &json!({"offset": 3}));
    api.ok("PUT /subscriptions/same", &json!({"stream": "log", "topics": ["a"], "from": "next"}));
    let visitor = Visitor::new(api.server.http);
    let seek =
        |reader| visitor.open("/queues/log").form("stream:seek").with("reader", reader).with("from", "first");
    visitor.submit(&seek("consumer:same")).assert_says("same will be at offset 0, with a lag of 3");
    visitor.confirm(&seek("consumer:same")).assert_says("The reader is moved");
    assert_eq!(
        (&api.get("/streams/log")["consumers"][0]["lag"], api.jobs("same", "ready").len()),
        (&json!(3), 0)
    );
    visitor.confirm(&seek("queue:same"));
    api.until("/jobs?queue=same", |page| page["jobs"].as_array().is_some_and(|jobs| jobs.len() == 2));
    visitor.submit(&seek("consumer:gone")).assert_says("no longer has this reader");
}
