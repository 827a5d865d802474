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
use crate::random::world::World;

/// The number of requests per step.
const READS: usize = 10;

fn filter(world: &mut World) -> String {
    let filters =
        ["", "state:ready", "args.customer:3", "kind:s* age>1ms", "-tag:x nothing", "header.tenant:acme"];
    if world.dice.chance(0.1) { world.dice.odd_name() } else { world.dice.pick(&filters).to_owned() }
}

/// Requests random `GET` routes from the server's route table.
pub(super) fn http(world: &mut World) -> Result<()> {
    let routes = ROUTES.iter().filter(|route| route.verb == RouteMethod::Get);
    let paths: Vec<&str> = routes.map(|route| route.path).collect();
    let job = world.some_job()?;
    for _ in 0..READS {
        let path = world.pick_request(&paths, |path| format!("GET {path}"));

        let variables = path.split('/').filter(|segment| segment.starts_with('{'));
        let values: Vec<String> = variables.map(|name| segment(world, name, &job)).collect();
        let values: Vec<&str> = values.iter().map(String::as_str).collect();
        let call = Call::new(&format!("GET {path}"), &values).query(&parameters(world, path, &job));
        let usual = world.token.secret.clone();
        // Only a cluster token may read the metrics of all namespaces.
        if path == "/metrics/owned" {
            ROOT_TOKEN.clone_into(&mut world.token.secret);
        }
        http::send(world, &call)?;
        world.token.secret = usual;
    }
    http::send(world, &Call::new("PUT /api/vhosts/{vhost}", &["/"]))?;
    let letters = Call::new("POST /api/v1/queues/{queue}/dead-letters/return", &[&job.queue]);
    let count = json!({"filter": filter(world), "dry_run": true});
    http::send(world, &letters.json(&count))?;
    let failures = json!({"filter": filter(world)});
    http::send(world, &Call::new("POST /api/v1/step-failures/reset", &[]).json(&failures))?;
    let wait = json!({"jobs": [{"id": job.id}], "timeout_ms": 0});
    http::send(world, &Call::new("POST /api/v1/jobs/follow", &[]).json(&wait))?;
    change_alerts(world, &job.queue)?;
    // Limits that no job reaches, so that every queue can still be drained.
    let declared = json!({"apply": world.dice.chance(0.5), "kinds": [{"kind": "unused", "at_once": 1}]});
    http::send(world, &Call::new("POST /api/v1/queues/{queue}/declarations", &[&job.queue]).json(&declared))?;
    http::send(world, &Call::new("POST /api/v1/jobs/wait", &[]).json(&wait)).map(drop)
}

fn change_alerts(world: &mut World, queue: &str) -> Result<()> {
    let (key, ms) = (format!("wait:{queue}"), world.dice.pick(&[0, 60_000, u64::MAX]));
    let calls = [
        Call::new("POST /api/v1/alerts/silence", &[]).json(&json!({"key": key, "for_ms": ms})),
        Call::new("PUT /api/v1/queues/{queue}/alerts", &[queue]).json(&json!({"max_wait_ms": ms})),
        Call::new("POST /api/v1/alerts/test", &[]),
        Call::new("POST /api/v1/clock/accept", &[]),
        Call::new("POST /do", &[]).form(&json!({"do": "alert:silence", "name": key, "for": "1h"})),
        Call::new("POST /do", &[]).form(&json!({"do": "alert:unsilence", "name": key})),
    ];
    calls.iter().try_for_each(|call| http::send(world, call).map(drop))
}

fn segment(world: &mut World, variable: &str, job: &JobRef) -> String {
    match variable {
        "{offset}" => world.dice.pick(&["0", "1", "-1"]).to_owned(),
        "{node}" => world.dice.pick(&["0", "0", "n0", "n1", "65536"]).to_owned(),
        "{workflow}" => super::workflows::some_name(world, None),
        "{stream}" => super::streams::name(world).to_string(),
        "{queue}" => world.queue_text(),
        "{id}" => job.id.to_string(),
        "{namespace}" => world.dice.pick(&["default", "absent", "a b"]).to_owned(),
        "{bulk}" => "1".to_owned(),
        "{vhost}" => world.dice.pick(&["/", "/", "default", "a b"]).to_owned(),
        "{check}" => "alarms".to_owned(),
        "{rabbit_node}" => "rabbit@host".to_owned(),
        "{failure}" => failure(world),
        "{name}" => schedule_name(world),
        "{exchange}" => exchange_name(world),
        "{file:.+}" => "app.css".to_owned(),
        _ => world.dice.odd_name(),
    }
}

/// Returns the id of a failure that exists, if there is one.
fn failure(world: &mut World) -> String {
    let list = world.ask(FailureQuery::default()).ok().and_then(Result::ok);
    list.and_then(|list| list.failures.first().map(|failure| failure.id)).unwrap_or(FailureId(0)).to_string()
}

fn range_ms(world: &mut World) -> Option<u64> {
    world.dice.maybe(0.7, &[0, 1, 3_600_000, 2_592_000_000, u64::MAX])
}

fn parameters(world: &mut World, path: &str, job: &JobRef) -> Value {
    match path {
        "/api/v1/jobs" => json!({"filter": filter(world), "limit": world.dice.pick(&[1, 1_000, 1_001])}),
        "/live" => json!({"page": world.dice.pick(&["/", "/queues", "/jobs"])}),
        "/jobs" | "/api/v1/jobs/summary" => json!({"filter": filter(world)}),
        "/" | "/failures" => json!({"range": world.dice.pick(&["live", "1h", "30d", "never"])}),
        "/api/v1/jobs/{id}/wait" => json!({"queue": job.queue, "timeout_ms": 5}),
        _ if path.ends_with("/wait") => json!({"timeout_ms": 5}),
        "/api/v1/route" | "/exchanges" => {
            json!({"exchange": exchange_name(world), "key": routing_key(world)})
        }
        _ => Value::Null,
    }
}

pub(super) fn native(world: &mut World) -> Result<()> {
    let job = world.some_job()?;
    let (id, queue): (_, QueueName) = (job.id, job.queue.parse()?);
    let (limit, state) = (world.dice.maybe(0.6, &[0, 1, 1_000]), world.dice.maybe(0.5, &JobState::ALL));
    let (range_ms, only) = (range_ms(world), world.dice.chance(0.5).then(|| queue.clone()));
    let letters = ReturnDeadLetters { queue: queue.clone(), dry_run: true, ..ReturnDeadLetters::default() };
    let requests = [
        letters.into(),
        Request::from(ops::GetQueue { queue: queue.clone() }),
        Request::from(SummaryQuery { filter: filter(world), ..SummaryQuery::default() }),
        FailureQuery { queue: only.clone(), range_ms, ..FailureQuery::default() }.into(),
        SeriesQuery { queue: only, range_ms, compare: true, ..SeriesQuery::default() }.into(),
        ops::GetAlerts { brief: world.dice.chance(0.5) }.into(),
        ops::SilenceAlert { key: format!("wait:{queue}"), for_ms: range_ms.unwrap_or(0) }.into(),
        ops::SetQueueAlerts { queue: queue.clone(), off: false, max_wait_ms: range_ms }.into(),
        Request::TestAlerts,
        Request::ListConnections,
        Request::from(ops::GetJob { id, queue: None }),
        Request::from(ops::WaitJob { id, queue: None, timeout_ms: 5 }),
        Request::from(ops::WaitJobs { jobs: vec![(id, None), (id, Some(queue.clone()))], timeout_ms: 5 }),
        Request::from(ops::GetJob { id, queue: Some(queue.clone()) }),
        Request::from(ops::SearchJobs::from(JobQuery { state, limit, ..JobQuery::default() })),
        Request::from(ops::SearchJobs { filter: filter(world), cursor: None, limit }),
        Request::ListQueues,
        Request::ListWorkers,
        Request::GetOverview,
        Request::ListSchedules,
        ops::GetSchedule { name: schedule_name(world) }.into(),
        ops::ListFirings { name: schedule_name(world) }.into(),
        ops::ListRuns { name: schedule_name(world) }.into(),
        Request::ListLastRuns,
        ops::AcceptClock { dry_run: true }.into(),
        Request::ListBulks,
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
        ops::RouteMessage { exchange: Some(exchange_name(world)), routing_key: routing_key(world) }.into(),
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
        let request = world.pick_request(&requests, native::name);
        let label = format!("{request:?}");
        native::send(world, request, &label)?;
    }
    Ok(())
}

pub(super) fn sign_in(world: &mut World) -> Result<()> {
    let token = if world.dice.chance(0.3) { world.dice.odd_name() } else { world.token.secret.clone() };
    let call = world.dice.pick(&[Call::new("POST /login", &[]), Call::new("POST /logout", &[])]);
    http::send(world, &call.form(&json!({"token": token}))).map(drop)
}

/// Adds an annotation, which changes no job.
pub(super) fn annotate(world: &mut World) -> Result<()> {
    let text = if world.dice.chance(0.3) { world.dice.odd_name() } else { "deploy".to_owned() };
    if world.dice.chance(0.5) {
        http::send(world, &Call::new("POST /api/v1/annotations", &[]).json(&json!({ "text": text })))
            .map(drop)
    } else {
        native::send(world, ops::AddAnnotation { text }, "AddAnnotation").map(drop)
    }
}
