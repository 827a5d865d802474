//! Generators for requests that change nothing. They must not fail, hang or take too much memory.

use anyhow::Result;
use serde_json::{Value, json};
use windlass_core::id::QueueName;
use windlass_core::job::JobState;
use windlass_core::requests::ops::ReturnDeadLetters;
use windlass_core::requests::{
    Deletion, FailureId, FailureQuery, JobQuery, Request, SeriesQuery, SummaryQuery, ops,
};
use windlass_dashboard::{ROUTES, RouteMethod};

use super::operations::schedule_name;
use super::routing::{exchange_name, routing_key};
use crate::random::ledger::JobRef;
use crate::random::ports::http::{self, Call};
use crate::random::ports::native;

use crate::random::node::ROOT_TOKEN;
use crate::random::tester::RandomTester;

/// The number of requests per step.
const READS: usize = 10;

fn filter(tester: &mut RandomTester) -> String {
    let filters =
        ["", "state:ready", "args.customer:3", "kind:s* age>1ms", "-tag:x nothing", "header.tenant:acme"];
    if tester.dice.chance(0.1) { tester.dice.odd_name() } else { tester.dice.pick(&filters).to_owned() }
}

/// Requests random `GET` routes from the server's route table.
pub(super) fn http(tester: &mut RandomTester) -> Result<()> {
    let routes = ROUTES.iter().filter(|route| route.verb == RouteMethod::Get);
    let paths: Vec<&str> = routes.map(|route| route.path).collect();
    let job = tester.some_job()?;
    for _ in 0..READS {
        let path = tester.pick_request(&paths, |path| format!("GET {path}"));

        let variables = path.split('/').filter(|segment| segment.starts_with('{'));
        let values: Vec<String> = variables.map(|name| segment(tester, name, &job)).collect();
        let values: Vec<&str> = values.iter().map(String::as_str).collect();
        let call = Call::new(&format!("GET {path}"), &values).query(&parameters(tester, path, &job));
        let usual = tester.token.secret.clone();
        // Only a cluster token may read the metrics of all namespaces.
        if path == "/metrics/owned" {
            ROOT_TOKEN.clone_into(&mut tester.token.secret);
        }
        http::send(tester, &call)?;
        tester.token.secret = usual;
    }
    http::send(tester, &Call::new("PUT /api/vhosts/{vhost}", &["/"]))?;
    let letters = Call::new("POST /api/v1/queues/{queue}/dead-letters/return", &[&job.queue]);
    let count = json!({"filter": filter(tester), "dry_run": true});
    http::send(tester, &letters.json(&count))?;
    let failures = json!({"filter": filter(tester)});
    http::send(tester, &Call::new("POST /api/v1/step-failures/reset", &[]).json(&failures))?;
    let wait = json!({"jobs": [{"id": job.id}], "timeout_ms": 0});
    http::send(tester, &Call::new("POST /api/v1/jobs/follow", &[]).json(&wait))?;
    change_alerts(tester, &job.queue)?;
    // Limits that no job reaches, so that every queue can still be drained.
    let declared = json!({"apply": tester.dice.chance(0.5), "kinds": [{"kind": "unused", "at_once": 1}]});
    http::send(
        tester,
        &Call::new("POST /api/v1/queues/{queue}/declarations", &[&job.queue]).json(&declared),
    )?;
    http::send(tester, &Call::new("POST /api/v1/jobs/wait", &[]).json(&wait)).map(drop)
}

fn change_alerts(tester: &mut RandomTester, queue: &str) -> Result<()> {
    let (key, ms) = (format!("wait:{queue}"), tester.dice.pick(&[0, 60_000, u64::MAX]));
    let calls = [
        Call::new("POST /api/v1/alerts/silence", &[]).json(&json!({"key": key, "for_ms": ms})),
        Call::new("PUT /api/v1/queues/{queue}/alerts", &[queue]).json(&json!({"max_wait_ms": ms})),
        Call::new("POST /api/v1/alerts/test", &[]),
        Call::new("POST /api/v1/clock/accept", &[]),
        Call::new("GET /api/v1/store", &[]),
        Call::new("POST /api/v1/store/rewrite", &[]),
        Call::new("POST /api/v1/erasures/count", &[]).json(&json!({"filter": "kind:*a*"})),
        // It deletes nothing, but cleans the chunks while the other requests change them.
        Call::new("POST /api/v1/erasures", &[]).json(&json!({"filter": "subject:nobody"})),
        Call::new("POST /erasures", &[]).form(&json!({"filter": "subject:nobody"})),
        Call::new("POST /do", &[]).form(&json!({"do": "alert:silence", "name": key, "for": "1h"})),
        Call::new("POST /do", &[]).form(&json!({"do": "alert:unsilence", "name": key})),
    ];
    calls.iter().try_for_each(|call| http::send(tester, call).map(drop))
}

fn segment(tester: &mut RandomTester, variable: &str, job: &JobRef) -> String {
    match variable {
        "{offset}" => tester.dice.pick(&["0", "1", "-1"]).to_owned(),
        "{node}" => tester.dice.pick(&["0", "0", "n0", "n1", "65536"]).to_owned(),
        "{workflow}" => super::workflows::some_name(tester, None),
        "{stream}" => super::streams::name(tester).to_string(),
        "{queue}" => tester.queue_text(),
        "{id}" => job.id.to_string(),
        "{namespace}" => tester.dice.pick(&["default", "absent", "a b"]).to_owned(),
        "{bulk}" | "{erasure}" => "1".to_owned(),
        "{budget}" => super::budgets::name(tester),
        "{vhost}" => tester.dice.pick(&["/", "/", "default", "a b"]).to_owned(),
        "{check}" => "alarms".to_owned(),
        "{rabbit_node}" => "rabbit@host".to_owned(),
        "{failure}" => failure(tester),
        "{name}" => schedule_name(tester),
        "{exchange}" => exchange_name(tester),
        "{file:.+}" => "app.css".to_owned(),
        _ => tester.dice.odd_name(),
    }
}

/// Returns the id of a failure that exists, if there is one.
fn failure(tester: &mut RandomTester) -> String {
    let list = tester.ask(FailureQuery::default()).ok().and_then(Result::ok);
    list.and_then(|list| list.failures.first().map(|failure| failure.id)).unwrap_or(FailureId(0)).to_string()
}

fn range_ms(tester: &mut RandomTester) -> Option<u64> {
    tester.dice.maybe(0.7, &[0, 1, 3_600_000, 2_592_000_000, u64::MAX])
}

fn parameters(tester: &mut RandomTester, path: &str, job: &JobRef) -> Value {
    match path {
        "/api/v1/jobs" => json!({"filter": filter(tester), "limit": tester.dice.pick(&[1, 1_000, 1_001])}),
        "/live" => json!({"page": tester.dice.pick(&["/", "/queues", "/jobs"])}),
        "/jobs" | "/api/v1/jobs/summary" => json!({"filter": filter(tester)}),
        "/" | "/failures" => json!({"range": tester.dice.pick(&["live", "1h", "30d", "never"])}),
        "/api/v1/jobs/{id}/wait" => json!({"queue": job.queue, "timeout_ms": 5}),
        _ if path.ends_with("/wait") => json!({"timeout_ms": 5}),
        "/api/v1/route" | "/exchanges" => {
            json!({"exchange": exchange_name(tester), "key": routing_key(tester)})
        }
        _ => Value::Null,
    }
}

pub(super) fn native(tester: &mut RandomTester) -> Result<()> {
    let job = tester.some_job()?;
    let (id, queue): (_, QueueName) = (job.id, job.queue.parse()?);
    let (limit, state) = (tester.dice.maybe(0.6, &[0, 1, 1_000]), tester.dice.maybe(0.5, &JobState::ALL));
    let (range_ms, only) = (range_ms(tester), tester.dice.chance(0.5).then(|| queue.clone()));
    let letters = ReturnDeadLetters { queue: queue.clone(), dry_run: true, ..ReturnDeadLetters::default() };
    let requests = [
        letters.into(),
        Request::from(ops::GetQueue { queue: queue.clone() }),
        Request::from(SummaryQuery { filter: filter(tester), ..SummaryQuery::default() }),
        FailureQuery { queue: only.clone(), range_ms, ..FailureQuery::default() }.into(),
        SeriesQuery { queue: only, range_ms, compare: true, ..SeriesQuery::default() }.into(),
        ops::GetAlerts { brief: tester.dice.chance(0.5) }.into(),
        ops::SilenceAlert { key: format!("wait:{queue}"), for_ms: range_ms.unwrap_or(0) }.into(),
        ops::SetQueueAlerts { queue: queue.clone(), off: false, max_wait_ms: range_ms }.into(),
        Request::TestAlerts,
        Request::ListConnections,
        Request::from(ops::GetJob { id, queue: None }),
        Request::from(ops::WaitJob { id, queue: None, timeout_ms: 5 }),
        Request::from(ops::WaitJobs { jobs: vec![(id, None), (id, Some(queue.clone()))], timeout_ms: 5 }),
        Request::from(ops::GetJob { id, queue: Some(queue.clone()) }),
        Request::from(ops::SearchJobs::from(JobQuery { state, limit, ..JobQuery::default() })),
        Request::from(ops::SearchJobs { filter: filter(tester), cursor: None, limit }),
        Request::ListQueues,
        Request::ListWorkers,
        Request::GetOverview,
        Request::ListSchedules,
        ops::GetSchedule { name: schedule_name(tester) }.into(),
        ops::ListFirings { name: schedule_name(tester) }.into(),
        ops::ListRuns { name: schedule_name(tester) }.into(),
        Request::ListLastRuns,
        Request::GetStore,
        Request::RewriteStore,
        ops::CountErasure { filter: "subject:nobody".to_owned() }.into(),
        ops::StartErasure { filter: "subject:nobody".to_owned() }.into(),
        Request::ListErasures,
        ops::GetErasure { id: 1 }.into(),
        ops::AcceptClock { dry_run: true }.into(),
        Request::ListBulks,
        Request::ListBudgets,
        ops::GetBudget { budget: super::budgets::name(tester) }.into(),
        Request::from(ops::GetBulk { id: 1 }),
        Request::ListTokens,
        ops::ListAudit { before: None, limit }.into(),
        Request::GetCluster,
        Request::ListExchanges,
        Request::ListStreams,
        Request::ListOutboxes,
        Request::ListOutboxDatabases,
        Request::ListNamespaces,
        Request::ListClusterTokens,
        ops::RouteMessage { exchange: Some(exchange_name(tester)), routing_key: routing_key(tester) }.into(),
        Request::from(ops::GetQueueSettings { queue: queue.clone() }),
        Request::GetQueueDefaults,
        Request::GetUsage,
        ops::CountDeletion { queue: queue.clone(), deletion: Deletion::Purge { all: true } }.into(),
        ops::GetDemand { queues: vec![queue.clone()] }.into(),
        ops::DeclareQueue::new(queue.clone()).into(),
        ops::GetQueueRouting { queue: queue.clone() }.into(),
        Request::from(ops::ListGroups { queue }),
    ];
    for _ in 0..READS {
        let request = tester.pick_request(&requests, native::name);
        let label = format!("{request:?}");
        native::send(tester, request, &label)?;
    }
    Ok(())
}

pub(super) fn sign_in(tester: &mut RandomTester) -> Result<()> {
    let token = if tester.dice.chance(0.3) { tester.dice.odd_name() } else { tester.token.secret.clone() };
    let call = tester.dice.pick(&[Call::new("POST /login", &[]), Call::new("POST /logout", &[])]);
    http::send(tester, &call.form(&json!({"token": token}))).map(drop)
}

/// Adds an annotation, which changes no job.
pub(super) fn annotate(tester: &mut RandomTester) -> Result<()> {
    let text = if tester.dice.chance(0.3) { tester.dice.odd_name() } else { "deploy".to_owned() };
    if tester.dice.chance(0.5) {
        http::send(tester, &Call::new("POST /api/v1/annotations", &[]).json(&json!({ "text": text })))
            .map(drop)
    } else {
        native::send(tester, ops::AddAnnotation { text }, "AddAnnotation").map(drop)
    }
}
