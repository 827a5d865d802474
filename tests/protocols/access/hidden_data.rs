//! Tests that the role `support` and private logs reveal no data of jobs.
//!
//! Every route and every native operation is tried, so a new one fails here until it has test requests. A new
//! field of a response does not compile until `windlass_protocol::hidden` has classified it.

use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use serde_json::{Value, json};
use windlass_core::access::{Operation, Role};
use windlass_dashboard::ROUTES;
use windlass_scheduler::testing::TestServer;
use windlass_tests::api::{Api, text};
use windlass_tests::http::send;
use windlass_tests::person::{PLACES, Person, found_in, plant};
use windlass_tests::process::{Process, ReservedPort, binary};
use windlass_tests::wait::until_blocking;
use windlass_worker::Client;

use super::native::requests;
use super::route_cases::asked;
use super::support::{is_denied, make, spec};

const WORD: &str = "Lovelace";

/// The operations of the role in one namespace, written independently of the table of operations.
const PERMITTED: &str = "job.get job.search job.summary job.cancel job.retry queue.list queue.get \
    queue.settings.get queue.groups.list queue.defaults.get step.list workflow.list workflow.count workflow.get \
    workflow.size exchange.list queue.routing.get stream.list schedule.list schedule.get schedule.firings \
    schedule.runs schedule.runs.last worker.list overview usage.get failure.list series.get alert.status \
    connection.list outbox.list cluster.get node.maintenance.list time.get call.unknown budget.list budget.get";

/// Plants the data, and lets a schedule's job and a workflow's job die.
fn plant_with_failures(api: &Api) -> Person {
    let ada = plant(api, "ada", WORD);
    api.post("/schedules/ada-plan/trigger");
    for kind in ["ada.plan", "ada.child"] {
        api.take(kind).die(&format!("{WORD}Error"));
    }
    api.until("/schedules/ada-plan/runs", |runs| runs["runs"][0]["state"] == "failed");
    api.until("/series", |series| series["failures"].as_array().is_some_and(|all| all.len() == 4));
    ada
}

/// Returns the path of a test request with the names of the planted objects in place of its own.
fn about(ada: &Person, failure: &str, path: &str) -> Vec<String> {
    let path =
        path.replace("own.log", "log").replace("/own", "/default").replace("b338169199195fe0", failure);
    let jobs = [&ada.running, &ada.dead, &ada.succeeded, &ada.parent].map(|job| text(&job.job["id"]));
    let mut paths = Vec::from(jobs.map(|id| path.replace("01010101-0101-0101-0101-010101010101", id)));
    paths.extend(["ada-plan", "ada-flow", &ada.children].map(|name| path.replace("nightly-own", name)));
    paths.sort();
    paths.dedup();
    paths
}

#[tokio::test(flavor = "multi_thread")]
async fn support_sees_no_data_through_any_route_or_operation() -> Result<()> {
    let server = TestServer::start();
    let at = server.node().http_addr().context("the port is open")?;
    let admin = make(&server, spec("first", Role::Admin)).await?.secret;
    let token = make(&server, spec("helpdesk", Role::Support)).await?.secret;
    let (api, support) = (Api::new(at).with_token(&admin), Api::new(at).with_token(&token));
    let ada = plant_with_failures(&api);
    let read = |api: &Api| -> String {
        ada.paths("ada").iter().map(|path| api.answer(&format!("GET {path}"), &Value::Null).body).collect()
    };
    let readable = Vec::from_iter(PLACES.into_iter().filter(|place| *place != "Held"));
    assert_eq!(found_in(&read(&api), WORD), readable);
    assert!(!read(&support).contains(WORD));

    api.post("/queues/default/pause");
    let waiting = support.get("/jobs?filter=kind:ada.wait%20state:ready")["jobs"][0]["id"].clone();
    assert_eq!(support.get(&format!("/jobs/{}", text(&waiting)))["reason"], "queue default is paused");
    assert_eq!(support.get(&ada.parent.path())["waiting_for"][0]["name"], "all");
    let other = api.ok("POST /jobs", &json!({"kind": "other"}));
    for (action, state) in [("cancel", "cancelled"), ("retry", "ready")] {
        assert_eq!(support.post(&format!("/jobs/{}/{action}", text(&other["id"])))["state"], state);
    }

    let failure = text(&support.get("/failures")["failures"][0]["id"]).to_owned();
    let (bearer, mut pages) = (format!("Bearer {token}"), 0);
    // The changes come last, because they end the states that the pages show.
    let (reads, changes): (Vec<_>, Vec<_>) = ROUTES.iter().partition(|route| route.verb.name() == "GET");
    for route in reads.into_iter().chain(changes).filter(|route| route.path != "/live") {
        for (path, body) in asked(route.verb.name(), route.path) {
            let is_form = !body.is_empty() && !body.starts_with(['{', '[']);
            let media = if is_form { "application/x-www-form-urlencoded" } else { "application/json" };
            for path in about(&ada, &failure, &path) {
                let headers = [("Authorization", &*bearer), ("Content-Type", media)];
                let answer = send(at, route.verb.name(), &path, &headers, body.as_bytes())?;
                assert!(!answer.body.contains(WORD) && answer.status < 500, "{path}: {}", answer.body);
                pages += usize::from(answer.status == 200 && answer.body.contains("id=\"data-hidden\""));
            }
        }
    }
    assert!(pages >= 25, "support can open only {pages} pages");
    for filter in ["args:L", "error:L", "header.who:L*", "Lovelace", "-args.a:1"] {
        for route in ["GET /jobs", "GET /jobs/summary"] {
            support.refused(&format!("{route}?filter={filter}"), &Value::Null, "denied");
        }
    }
    assert_eq!(support.get("/jobs?filter=subject:user/ada%20kind:ada.ok")["jobs"][0]["state"], "succeeded");

    let client = Client::builder(server.native_addr().to_string()).token(&token).connect().await?;
    let mut unexpected = Vec::new();
    for (request, _) in requests("default", "ada-plan", text(&ada.succeeded.job["id"]).parse()?) {
        let (name, result) = (Operation::of(&request).name(), client.call(request).await);
        assert!(!format!("{result:?}").contains(WORD), "{name}: {result:?}");
        if is_denied(&result) == PERMITTED.split(' ').any(|it| it == name) {
            unexpected.push((name, result));
        }
    }
    assert!(unexpected.is_empty(), "{unexpected:#?}");
    Ok(())
}

#[test]
fn logs_alerts_and_the_audit_log_have_data_only_without_private_logs() -> Result<()> {
    for is_private in [false, true] {
        let (dir, port) = (tempfile::tempdir()?, ReservedPort::loopback()?);
        let (log, mut command) = (dir.path().join("log"), Command::new(binary()));
        command
            .args("server --data-dir data --native 127.0.0.1:0 --faktory off --gossip off --http".split(' '));
        command.arg(port.address.to_string()).args(is_private.then_some("--private-logs")).current_dir(&dir);
        let _server =
            Process::adopt(command.stdout(Stdio::null()).stderr(std::fs::File::create(&log)?).spawn()?);
        let api = Api::new(port.address);
        let is_ready =
            || api.send("GET /queues", &[], &Value::Null).ok().filter(|answer| answer.status == 200);
        until_blocking("the server is ready", windlass_tests::api::TIMEOUT, is_ready);
        plant_with_failures(&api);
        let alerts = api.until("/alerts/status", |alerts| alerts.to_string().contains("are dying"));
        let bulk = json!({"act": "delete", "filter": format!("args:{WORD}Chunk"), "reason": WORD});
        api.until(&format!("/bulk/{}", api.ok("POST /bulk", &bulk)["id"]), |bulk| bulk["state"] == "done");
        let texts = [std::fs::read_to_string(&log)?, alerts.to_string(), api.get("/audit").to_string()];
        assert_eq!(texts.each_ref().map(|text| text.contains(WORD)), [!is_private; 3], "{texts:?}");
    }
    Ok(())
}
