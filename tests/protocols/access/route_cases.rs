//! Lists the requests with which the [isolation test](super::isolation) probes each HTTP route.

/// A route with its test values for path parameters, queries and bodies. All combinations are sent.
type RouteCases = (&'static str, &'static [&'static str], &'static [&'static str], &'static [&'static str]);

const NOTHING: &[&str] = &[""];
/// The jobs `MINE`, `THEIRS` and `BOTH`.
const JOBS: &[&str] = &[
    "01010101-0101-0101-0101-010101010101",
    "02020202-0202-0202-0202-020202020202",
    "03030303-0303-0303-0303-030303030303",
];
const OF_OTHERS: &[&str] = &["", "?queue=payroll"];
const QUEUES: &[&str] = &["own", "payroll"];
const STREAMS: &[&str] = &["own.log", "payroll.log"];
const CONSUMERS: &[&str] = &["own.log/consumers/c", "payroll.log/consumers/c"];
const PLANS: &[&str] = &["nightly-own", "payday-payroll"];
/// The batch of each workflow. Workflows have the same names as the schedules.
const BATCHES: &[&str] = &["nightly-own/nodes/batch", "payday-payroll/nodes/batch"];
const STEPS: &[&str] =
    &["01010101-0101-0101-0101-010101010101/steps/a", "02020202-0202-0202-0202-020202020202/steps/a"];
const SIGNALS: &[&str] =
    &["01010101-0101-0101-0101-010101010101/signals/b", "02020202-0202-0202-0202-020202020202/signals/b"];
const SERIES: &[&str] =
    &["01010101-0101-0101-0101-010101010101/series/c", "02020202-0202-0202-0202-020202020202/series/c"];
const WAITS: &[&str] = &[
    r#"{"timeout_ms":1,"jobs":[{"id":"02020202-0202-0202-0202-020202020202"}]}"#,
    r#"{"timeout_ms":1,"jobs":[{"id":"02020202-0202-0202-0202-020202020202","queue":"payroll"}]}"#,
    r#"{"timeout_ms":1,"jobs":[{"id":"03030303-0303-0303-0303-030303030303"}]}"#,
];
const LEASES: &[&str] = &[
    r#"{"lease":"1.1.00000000000040008000000000000001.own"}"#,
    r#"{"lease":"1.1.00000000000040008000000000000002.payroll"}"#,
];
/// Searches that could leak hidden data through their matches, their cursor or their count of scanned jobs.
const SEARCHES: &[&str] = &[
    "",
    "?limit=1",
    "?limit=1&filter=args.card:4*",
    "?limit=1&filter=args.card:5*",
    "?filter=tag:vip*",
    "?filter=kind:sal*",
    "?filter=worker:spy",
    "?queue=payroll",
    "?filter=queue:payroll",
    "?filter=queue:pay*",
    "?filter=-queue:own",
    "?limit=1&cursor=r.payroll",
    "?cursor=r.a",
    "?state=running",
    "?state=scheduled",
];
/// The same for searches that scan all jobs.
const SUMMARIES: &[&str] =
    &["", "?filter=args.card:4*", "?filter=error:sal*", "?filter=queue:payroll", "?filter=-queue:own"];
/// The failure of the hidden queue's dead job, and one that does not exist.
const FAILURES: &[&str] = &[HIDDEN_FAILURE, "0000000000000000"];
pub(super) const HIDDEN_FAILURE: &str = "b338169199195fe0";
const LIVE: &[&str] = &[
    "?page=%2F",
    "?page=%2Ffailures",
    "?page=%2Fqueues",
    "?page=%2Fqueues%2Fown",
    "?page=%2Fqueues%2Fpayroll",
    "?page=%2Fexchanges",
    "?page=%2Fstreams",
    "?page=%2Fstreams%2Fpayroll.log",
    "?page=%2Fjobs",
    "?page=%2Fworkers",
    "?page=%2Fcluster",
    "?page=%2Fschedules",
    "?page=%2Fworkflows",
    "?page=%2Fworkflows%2Fpayday-payroll",
    "?page=%2Fjobs%2F01010101-0101-0101-0101-010101010101",
    "?page=%2Fjobs%2F02020202-0202-0202-0202-020202020202",
];
const NEW_JOBS: &[&str] = &[
    r#"{"queue":"own","kind":"k","id":"14141414-1414-1414-1414-141414141414"}"#,
    r#"{"queue":"payroll","kind":"k","id":"14141414-1414-1414-1414-141414141414"}"#,
];
const ACTIONS: &[&str] = &[
    "do=queue:resume&queue=own",
    "do=queue:resume&queue=payroll",
    "do=schedule:trigger&name=nightly-own",
    "do=schedule:trigger&name=payday-payroll",
    "do=job:cancel&confirm=yes&id=02020202-0202-0202-0202-020202020202",
    "do=job:cancel&confirm=yes&id=03030303-0303-0303-0303-030303030303",
];

/// The test requests for every route. Schedule names are global, so a caller who may create schedules can
/// learn which names are in use. These requests therefore never reuse the name of a hidden schedule; see
/// `schedule_name_conflict_does_not_reveal_the_queue_of_the_existing_schedule`.
const ROUTE_CASES: &[RouteCases] = &[
    ("GET /healthz", NOTHING, NOTHING, NOTHING),
    ("GET /readyz", NOTHING, NOTHING, NOTHING),
    ("GET /metrics/node", NOTHING, NOTHING, NOTHING),
    ("GET /assets/{version}/{file:.+}", NOTHING, NOTHING, NOTHING),
    ("GET /login", NOTHING, NOTHING, NOTHING),
    ("POST /login", NOTHING, NOTHING, &["back=%2F"]),
    ("POST /logout", NOTHING, NOTHING, NOTHING),
    ("GET /docs/api", NOTHING, NOTHING, NOTHING),
    ("GET /api/v1/openapi.json", NOTHING, NOTHING, NOTHING),
    ("GET /metrics", NOTHING, NOTHING, NOTHING),
    ("GET /live", NOTHING, LIVE, NOTHING),
    ("GET /", NOTHING, NOTHING, NOTHING),
    ("GET /failures", NOTHING, OF_OTHERS, NOTHING),
    ("GET /failures/{failure}", FAILURES, OF_OTHERS, NOTHING),
    ("GET /api/v1/failures", NOTHING, OF_OTHERS, NOTHING),
    ("GET /api/v1/failures/{failure}", FAILURES, OF_OTHERS, NOTHING),
    ("GET /api/v1/jobs/summary", NOTHING, SUMMARIES, NOTHING),
    ("GET /api/v1/series", NOTHING, &["", "?queue=payroll", "?kind=salary", "?range_ms=3600000"], NOTHING),
    ("GET /api/v1/alerts", NOTHING, NOTHING, NOTHING),
    ("GET /api/v1/connections", NOTHING, NOTHING, NOTHING),
    ("GET /api/v1/queues/{queue}", QUEUES, NOTHING, NOTHING),
    ("POST /api/v1/annotations", NOTHING, NOTHING, &[r#"{"text":"deploy"}"#]),
    ("GET /jobs/{id}/copy", JOBS, OF_OTHERS, NOTHING),
    ("POST /jobs/{id}/copy", JOBS, OF_OTHERS, &["priority=3", "queue=payroll"]),
    ("POST /api/v1/jobs/{id}/copy", JOBS, OF_OTHERS, &["{}", r#"{"changes":{"queue":"payroll"}}"#]),
    ("GET /queues", NOTHING, NOTHING, NOTHING),
    ("GET /queues/{queue}", QUEUES, NOTHING, NOTHING),
    ("GET /queues/{queue}/limits", QUEUES, &["", "?kind=salary", "?groups=vip*"], NOTHING),
    ("POST /queues/{queue}/limits", QUEUES, NOTHING, &["at_once=5", "groups=*&at_once=5"]),
    ("GET /exchanges", NOTHING, &["", "?key=a.b", "?key=a.b&exchange=payroll"], NOTHING),
    ("GET /workers", NOTHING, NOTHING, NOTHING),
    ("GET /cluster", NOTHING, NOTHING, NOTHING),
    ("GET /schedules", NOTHING, NOTHING, NOTHING),
    ("GET /schedules/{name}", PLANS, NOTHING, NOTHING),
    ("GET /schedules/{name}/firings", PLANS, NOTHING, NOTHING),
    ("GET /schedules/new", NOTHING, &["", "?name=payday-payroll"], NOTHING),
    ("POST /schedules/new", NOTHING, NOTHING, &["name=new&cron=0+3+*+*+*&kind=k&queue=payroll&payload=1"]),
    ("GET /enqueue", NOTHING, NOTHING, NOTHING),
    ("POST /enqueue", NOTHING, NOTHING, &["queue=own&kind=k&payload=1", "queue=payroll&kind=k&payload=1"]),
    ("POST /do", NOTHING, NOTHING, ACTIONS),
    ("GET /tokens", NOTHING, NOTHING, NOTHING),
    ("POST /tokens", NOTHING, NOTHING, &["name=x&role=worker&queues=own&topics=%23"]),
    ("GET /audit", NOTHING, NOTHING, NOTHING),
    ("GET /bulk", NOTHING, NOTHING, NOTHING),
    ("POST /bulk", NOTHING, NOTHING, &["act=delete&filter=state:ready&go=yes"]),
    ("GET /bulk/{bulk}", &["1"], NOTHING, NOTHING),
    ("GET /jobs", NOTHING, SEARCHES, NOTHING),
    ("GET /jobs/{id}", JOBS, OF_OTHERS, NOTHING),
    ("GET /api/v1/jobs", NOTHING, SEARCHES, NOTHING),
    ("GET /api/v1/jobs/{id}", JOBS, OF_OTHERS, NOTHING),
    ("GET /api/v1/jobs/{id}/wait", JOBS, &["?timeout_ms=1", "?timeout_ms=1&queue=payroll"], NOTHING),
    ("GET /api/v1/queues", NOTHING, NOTHING, NOTHING),
    ("GET /api/v1/workers", NOTHING, NOTHING, NOTHING),
    ("GET /api/v1/overview", NOTHING, NOTHING, NOTHING),
    ("GET /api/v1/outboxes", NOTHING, NOTHING, NOTHING),
    ("GET /api/v1/outboxes/databases", NOTHING, NOTHING, NOTHING),
    ("GET /api/v1/cluster", NOTHING, NOTHING, NOTHING),
    ("GET /api/v1/schedules", NOTHING, NOTHING, NOTHING),
    ("GET /api/v1/schedules/{name}", PLANS, NOTHING, NOTHING),
    ("GET /api/v1/schedules/{name}/firings", PLANS, NOTHING, NOTHING),
    ("GET /api/v1/alerts/status", NOTHING, NOTHING, NOTHING),
    ("POST /api/v1/alerts/silence", NOTHING, NOTHING, &[r#"{"key":"wait","for_ms":0}"#]),
    ("POST /api/v1/alerts/test", NOTHING, NOTHING, NOTHING),
    ("POST /api/v1/clock/accept", NOTHING, NOTHING, NOTHING),
    ("GET /api/v1/store", NOTHING, NOTHING, NOTHING),
    ("POST /api/v1/store/rewrite", NOTHING, NOTHING, NOTHING),
    ("POST /api/v1/queues/{queue}/declarations", QUEUES, NOTHING, NOTHING),
    ("PUT /api/v1/queues/{queue}/alerts", QUEUES, NOTHING, NOTHING),
    ("GET /api/v1/schedules/{name}/runs", PLANS, NOTHING, NOTHING),
    ("GET /api/v1/schedule-runs", NOTHING, NOTHING, NOTHING),
    ("GET /api/v1/bulk", NOTHING, NOTHING, NOTHING),
    ("GET /api/v1/bulk/{bulk}", &["1"], NOTHING, NOTHING),
    ("GET /workflows", NOTHING, NOTHING, NOTHING),
    ("GET /workflows/{workflow}", PLANS, NOTHING, NOTHING),
    ("GET /api/v1/workflows", NOTHING, &["", "?state=running", "?name=pay"], NOTHING),
    ("GET /api/v1/workflow-counts", NOTHING, NOTHING, NOTHING),
    ("POST /api/v1/workflows", NOTHING, NOTHING, &[r#"{"nodes":{"a":{"kind":"k","queue":"payroll"}}}"#]),
    ("GET /api/v1/workflows/{workflow}", PLANS, NOTHING, NOTHING),
    ("GET /api/v1/workflows/{workflow}/wait", PLANS, &["?timeout_ms=1"], NOTHING),
    // The caller's own workflow is not cancelled, because its jobs would end at different times.
    ("POST /api/v1/workflows/{workflow}/cancel", &["payday-payroll"], NOTHING, NOTHING),
    ("POST /api/v1/workflows/{workflow}/retry", PLANS, NOTHING, NOTHING),
    ("DELETE /api/v1/workflows/{workflow}", PLANS, NOTHING, NOTHING),
    ("GET /api/v1/workflows/{workflow}/size", PLANS, NOTHING, NOTHING),
    ("GET /api/v1/workflows/{workflow}/nodes/{node}/results", BATCHES, NOTHING, NOTHING),
    (
        "POST /api/v1/workflows/{workflow}/nodes/{node}/jobs",
        BATCHES,
        NOTHING,
        &[r#"[{"kind":"k","queue":"own"}]"#, r#"[{"kind":"k","queue":"payroll"}]"#],
    ),
    ("POST /api/v1/workflows/{workflow}/nodes/{node}/close", BATCHES, NOTHING, NOTHING),
    ("POST /api/v1/workflows/{workflow}/terminate", &["payday-payroll"], NOTHING, NOTHING),
    (
        "PUT /api/v1/workflows/{workflow}/nodes/{node}/jobs/{offset}",
        &["nightly-own/nodes/batch/jobs/9", "payday-payroll/nodes/batch/jobs/0"],
        NOTHING,
        &[r#"[{"kind":"k","queue":"own"}]"#],
    ),
    (
        "POST /api/v1/workflows/{workflow}/nodes/{node}/signals/{name}",
        &["nightly-own/nodes/own/signals/b", "payday-payroll/nodes/payroll/signals/b"],
        NOTHING,
        NOTHING,
    ),
    ("POST /api/v1/jobs/{id}/series/{name}", SERIES, OF_OTHERS, NOTHING),
    ("POST /api/v1/jobs/{id}/wake-on-cancel", JOBS, NOTHING, LEASES),
    ("DELETE /api/v1/jobs/{id}/steps/{name}", STEPS, OF_OTHERS, NOTHING),
    ("DELETE /api/v1/jobs/{id}/signals/{name}", SIGNALS, OF_OTHERS, NOTHING),
    ("GET /api/v1/jobs/{id}/steps", JOBS, OF_OTHERS, NOTHING),
    ("PUT /api/v1/jobs/{id}/steps/{name}", STEPS, NOTHING, LEASES),
    ("POST /api/v1/jobs/{id}/steps/{name}/wait", STEPS, NOTHING, LEASES),
    ("POST /api/v1/jobs/{id}/signals/{name}", SIGNALS, OF_OTHERS, NOTHING),
    ("GET /api/v1/tokens", NOTHING, NOTHING, NOTHING),
    ("GET /api/v1/backup", NOTHING, NOTHING, NOTHING),
    ("GET /api/v1/audit", NOTHING, NOTHING, NOTHING),
    ("POST /api/v1/jobs", NOTHING, NOTHING, NEW_JOBS),
    ("POST /api/v1/jobs/batch", NOTHING, NOTHING, &[r#"[{"queue":"payroll","kind":"k"}]"#]),
    (
        "POST /api/v1/events",
        NOTHING,
        &["?queue=own", "?queue=payroll"],
        &[r#"{"specversion":"1.0","id":"1","source":"s","type":"k"}"#],
    ),
    ("GET /api/v1/exchanges", NOTHING, NOTHING, NOTHING),
    ("GET /api/v1/route", NOTHING, &["?key=a.b", "?key=a.b&exchange=payroll"], NOTHING),
    ("POST /api/v1/publish/{key}", &["a.b"], &["", "?exchange=own", "?exchange=payroll"], &["1"]),
    ("POST /api/v1/messages/{key}", &["a.b"], &["", "?exchange=own", "?exchange=payroll"], &["{}"]),
    (
        "PUT /api/v1/subscriptions/{queue}",
        QUEUES,
        NOTHING,
        &[
            r#"{"topics":["a.*"]}"#,
            r##"{"topics":["#"]}"##,
            r#"{"topics":[]}"#,
            r#"{"stream":"payroll.log"}"#,
        ],
    ),
    ("POST /api/v1/subscriptions/{queue}/topics", QUEUES, NOTHING, &[r#"{"topics":["a.*"]}"#]),
    ("POST /api/v1/publish", NOTHING, &["", "?exchange=payroll"], &[r#"[{"topic":"a.b"}]"#]),
    ("GET /streams", NOTHING, NOTHING, NOTHING),
    ("GET /streams/{stream}", STREAMS, NOTHING, NOTHING),
    ("GET /api/v1/streams", NOTHING, NOTHING, NOTHING),
    ("GET /api/v1/streams/{stream}", STREAMS, NOTHING, NOTHING),
    ("PUT /api/v1/streams/{stream}", STREAMS, NOTHING, &["{}", r#"{"max_bytes":5000}"#]),
    ("DELETE /api/v1/streams/{stream}", STREAMS, NOTHING, NOTHING),
    ("GET /api/v1/streams/{stream}/messages", STREAMS, &["?from=first"], NOTHING),
    ("PUT /api/v1/streams/{stream}/consumers/{name}", CONSUMERS, NOTHING, &[r#"{"offset":0}"#]),
    ("DELETE /api/v1/streams/{stream}/consumers/{name}", CONSUMERS, NOTHING, NOTHING),
    ("PUT /api/v1/exchanges/{exchange}", QUEUES, NOTHING, &[r#"{"type":"fanout"}"#]),
    (
        "POST /api/v1/exchanges/{exchange}/bindings",
        QUEUES,
        NOTHING,
        &[r#"{"queue":"own"}"#, r#"{"queue":"payroll"}"#],
    ),
    ("DELETE /api/v1/exchanges/{exchange}/bindings", QUEUES, &["?queue=own", "?queue=payroll"], NOTHING),
    ("DELETE /api/v1/exchanges/{exchange}", QUEUES, NOTHING, NOTHING),
    (
        "POST /api/v1/fetch",
        NOTHING,
        NOTHING,
        &[
            r#"{"queues":["own"],"wait_ms":0,"worker":"00000000-0000-4000-8000-000000000003"}"#,
            r#"{"queues":["payroll"],"wait_ms":0}"#,
            r#"{"queues":["own","payroll"],"wait_ms":0}"#,
        ],
    ),
    (
        "POST /api/v1/heartbeat",
        NOTHING,
        NOTHING,
        &[
            r#"{"leases":[{"id":"02020202-0202-0202-0202-020202020202","lease":"1.1.00000000000040008000000000000002.payroll"}]}"#,
            r#"{"leases":[{"id":"02020202-0202-0202-0202-020202020202","lease":"1.1.00000000000040008000000000000002.own"}]}"#,
        ],
    ),
    (
        "POST /api/v1/reports",
        NOTHING,
        NOTHING,
        &[
            r#"{"reports":[{"id":"02020202-0202-0202-0202-020202020202","lease":"1.1.00000000000040008000000000000002.payroll","ack":{}}]}"#,
            r#"{"reports":[{"id":"02020202-0202-0202-0202-020202020202","lease":"1.1.00000000000040008000000000000002.own","ack":{}}]}"#,
        ],
    ),
    ("POST /api/v1/jobs/{id}/ack", JOBS, NOTHING, LEASES),
    ("POST /api/v1/jobs/{id}/fail", JOBS, NOTHING, LEASES),
    ("POST /api/v1/jobs/{id}/release", JOBS, NOTHING, LEASES),
    ("POST /api/v1/jobs/{id}/heartbeat", JOBS, NOTHING, LEASES),
    (
        "POST /api/v1/jobs/{id}/snooze",
        JOBS,
        NOTHING,
        &[r#"{"lease":"1.1.00000000000040008000000000000002.payroll","delay_ms":1}"#],
    ),
    (
        "POST /api/v1/jobs/{id}/progress",
        JOBS,
        NOTHING,
        &[r#"{"lease":"1.1.00000000000040008000000000000002.payroll","percent":1}"#],
    ),
    ("DELETE /api/v1/workers/{worker}", &["00000000-0000-4000-8000-000000000002"], NOTHING, NOTHING),
    (
        "POST /api/v1/workers/{worker}/lost",
        &["00000000-0000-4000-8000-000000000002"],
        NOTHING,
        &[r#"{"reason":"x"}"#],
    ),
    ("POST /api/v1/workers/{worker}/stopping", &["00000000-0000-4000-8000-000000000002"], NOTHING, NOTHING),
    (
        "POST /api/v1/jobs/{id}/waits",
        JOBS,
        NOTHING,
        &[r#"{"lease":"1.1.00000000000040008000000000000002.payroll","waits":[{"name":"w"}]}"#],
    ),
    (
        "POST /api/v1/jobs/{id}/wake",
        JOBS,
        NOTHING,
        &[r#"{"lease":"1.1.00000000000040008000000000000002.payroll","name":"w"}"#],
    ),
    ("POST /api/v1/step-failures/reset", NOTHING, NOTHING, &[r#"{"filter":""}"#]),
    ("GET /api/v1/time", NOTHING, NOTHING, NOTHING),
    ("GET /api/v1/demand", NOTHING, NOTHING, NOTHING),
    ("POST /api/v1/workers/{worker}/blocked", &["00000000-0000-4000-8000-000000000002"], NOTHING, NOTHING),
    ("PUT /api/v1/workers/{worker}/limit", &["nobody"], NOTHING, &["{}"]),
    ("POST /api/v1/queues/{queue}/pause", QUEUES, NOTHING, NOTHING),
    ("POST /api/v1/queues/{queue}/resume", QUEUES, NOTHING, NOTHING),
    // Use `if_empty`, because later routes still need the jobs of the caller's queue.
    ("DELETE /api/v1/queues/{queue}", QUEUES, &["?if_empty=true"], NOTHING),
    ("GET /api/v1/queues/{queue}/retention", QUEUES, NOTHING, NOTHING),
    ("PUT /api/v1/queues/{queue}/retention", QUEUES, NOTHING, &[r#"{"finished_max":500}"#]),
    ("GET /api/v1/queues/{queue}/groups", QUEUES, NOTHING, NOTHING),
    ("PUT /api/v1/queues/{queue}/groups", QUEUES, NOTHING, &[r#"{"groups":"*","at_once":5}"#]),
    ("PUT /api/v1/queues/{queue}/kinds", QUEUES, NOTHING, &[r#"{"kind":"k","at_once":5}"#]),
    ("PUT /api/v1/queues/{queue}/group-by", QUEUES, NOTHING, &[r#"{"path":"card"}"#]),
    ("GET /api/v1/queues/{queue}/limits", QUEUES, NOTHING, NOTHING),
    ("PUT /api/v1/queues/{queue}/limits", QUEUES, NOTHING, &[r#"{"at_once":5}"#]),
    ("GET /api/v1/queues/{queue}/settings", QUEUES, NOTHING, NOTHING),
    ("PATCH /api/v1/queues/{queue}/settings", QUEUES, NOTHING, &[r#"{"max_length":5000}"#]),
    ("GET /api/v1/queue-defaults", NOTHING, NOTHING, NOTHING),
    ("PATCH /api/v1/queue-defaults", NOTHING, NOTHING, &[r#"{"retention":{"dead_ms":86400000}}"#]),
    ("GET /api/v1/usage", NOTHING, NOTHING, NOTHING),
    ("GET /api/v1/queues/{queue}/length", QUEUES, NOTHING, NOTHING),
    ("PUT /api/v1/queues/{queue}/length", QUEUES, NOTHING, &[r#"{"max_length":5000}"#]),
    ("POST /api/v1/queues/{queue}/purge", QUEUES, NOTHING, NOTHING),
    ("GET /api/v1/queues/{queue}/events", QUEUES, NOTHING, NOTHING),
    ("PUT /api/v1/queues/{queue}/events", QUEUES, NOTHING, &[r#"{"states":["dead"]}"#]),
    ("POST /api/v1/queues/{queue}/dead/retry", QUEUES, NOTHING, NOTHING),
    ("POST /api/v1/queues/{queue}/dead/delete", QUEUES, NOTHING, NOTHING),
    ("POST /api/v1/queues/{queue}/dead-letters/return", QUEUES, NOTHING, NOTHING),
    (
        "POST /api/v1/bulk",
        NOTHING,
        NOTHING,
        &[
            r#"{"act":"delete","filter":"state:ready","dry_run":true}"#,
            r#"{"act":"delete","filter":"state:ready -queue:own*"}"#,
        ],
    ),
    ("GET /erasures", NOTHING, NOTHING, NOTHING),
    ("POST /erasures", NOTHING, NOTHING, &["filter=kind:salary", "filter=kind:salary&run=yes"]),
    ("GET /api/v1/erasures", NOTHING, NOTHING, NOTHING),
    ("GET /api/v1/erasures/{erasure}", &["1"], NOTHING, NOTHING),
    ("POST /api/v1/erasures", NOTHING, NOTHING, &[r#"{"filter":"kind:salary"}"#]),
    ("POST /api/v1/erasures/count", NOTHING, NOTHING, &[r#"{"filter":"kind:salary"}"#]),
    ("POST /api/v1/bulk/{bulk}/cancel", &["1"], NOTHING, NOTHING),
    ("POST /api/v1/nodes/{name}/drain", &["node"], NOTHING, NOTHING),
    ("GET /api/v1/maintenance", NOTHING, NOTHING, NOTHING),
    ("PUT /api/v1/maintenance/{name}", &["node"], NOTHING, NOTHING),
    ("DELETE /api/v1/maintenance/{name}", &["node"], NOTHING, NOTHING),
    (
        "POST /api/v1/schedules",
        NOTHING,
        NOTHING,
        &[r#"{"name":"new","cron":"0 3 * * *","kind":"k","queue":"payroll"}"#],
    ),
    (
        "PUT /api/v1/schedules/{name}",
        &["nightly-own"],
        NOTHING,
        &[r#"{"cron":"0 4 * * *","kind":"k","queue":"own"}"#],
    ),
    ("POST /api/v1/schedules/{name}/pause", PLANS, NOTHING, NOTHING),
    ("POST /api/v1/schedules/{name}/resume", PLANS, NOTHING, NOTHING),
    ("POST /api/v1/schedules/{name}/trigger", PLANS, NOTHING, NOTHING),
    ("POST /api/v1/tokens", NOTHING, NOTHING, &[r#"{"name":"x","role":"viewer"}"#]),
    ("DELETE /api/v1/tokens/{token}", &["first"], NOTHING, NOTHING),
    ("GET /api/v1/cluster/tokens", NOTHING, NOTHING, NOTHING),
    ("POST /api/v1/cluster/tokens", NOTHING, NOTHING, &[r#"{"name":"x","role":"viewer"}"#]),
    ("GET /metrics/owned", NOTHING, NOTHING, NOTHING),
    ("GET /namespaces", NOTHING, NOTHING, NOTHING),
    ("GET /api/v1/namespaces", NOTHING, NOTHING, NOTHING),
    ("GET /api/v1/namespaces/{namespace}", &["default"], NOTHING, NOTHING),
    ("PUT /api/v1/namespaces/{namespace}", &["default"], NOTHING, NOTHING),
    ("DELETE /api/v1/namespaces/{namespace}", &["default"], NOTHING, NOTHING),
    ("GET /jobs/{id}/edit", JOBS, OF_OTHERS, NOTHING),
    ("POST /jobs/{id}/edit", JOBS, OF_OTHERS, &["priority=3"]),
    ("POST /api/v1/jobs/{id}/update", JOBS, OF_OTHERS, &[r#"{"priority":7}"#]),
    ("POST /api/v1/jobs/wait", NOTHING, NOTHING, WAITS),
    ("POST /api/v1/jobs/follow", NOTHING, NOTHING, WAITS),
    ("GET /api/v1/jobs/{id}/output", JOBS, OF_OTHERS, NOTHING),
    (
        "POST /api/v1/jobs/{id}/output",
        JOBS,
        NOTHING,
        &[r#"{"lease":"1.1.00000000000040008000000000000002.payroll","events":[{"value":1}]}"#],
    ),
    (
        "POST /api/v1/output",
        NOTHING,
        NOTHING,
        &[
            r#"{"jobs":[{"id":"02020202-0202-0202-0202-020202020202","lease":"1.1.00000000000040008000000000000002.payroll","events":[]}]}"#,
        ],
    ),
    ("POST /api/v1/jobs/find", NOTHING, NOTHING, &[r#"{"queue":"payroll","kind":"k","unique":{"key":"k"}}"#]),
    ("POST /api/v1/jobs/{id}/cancel", JOBS, OF_OTHERS, NOTHING),
    ("POST /api/v1/jobs/{id}/terminate", JOBS, OF_OTHERS, NOTHING),
    ("POST /api/v1/jobs/{id}/retry", JOBS, OF_OTHERS, NOTHING),
    ("DELETE /api/v1/jobs/{id}", JOBS, OF_OTHERS, NOTHING),
    ("DELETE /api/v1/schedules/{name}", PLANS, NOTHING, NOTHING),
    ("GET /api/overview", NOTHING, NOTHING, NOTHING),
    ("GET /api/queues", NOTHING, &["", "?page=1&name=pay"], NOTHING),
    ("GET /api/queues/{vhost}", &["%2F", "absent"], NOTHING, NOTHING),
    ("GET /api/queues/{vhost}/{queue}", &["%2F/own", "%2F/payroll"], NOTHING, NOTHING),
    ("GET /api/vhosts", NOTHING, NOTHING, NOTHING),
    ("GET /api/bindings/{vhost}", &["%2F", "absent"], NOTHING, NOTHING),
    ("GET /api/vhosts/{vhost}", &["%2F", "absent"], NOTHING, NOTHING),
    ("PUT /api/vhosts/{vhost}", &["%2F", "absent"], NOTHING, NOTHING),
    ("GET /api/vhosts/{vhost}/connections", &["%2F", "absent"], NOTHING, NOTHING),
    ("GET /api/nodes", NOTHING, NOTHING, NOTHING),
    ("GET /api/exchanges", NOTHING, NOTHING, NOTHING),
    ("GET /api/exchanges/{vhost}", &["%2F", "absent"], NOTHING, NOTHING),
    ("GET /api/channels", NOTHING, NOTHING, NOTHING),
    ("GET /api/nodes/{rabbit_node}", &["rabbit@host", "absent"], NOTHING, NOTHING),
    ("GET /api/exchanges/{vhost}/{exchange}", &["%2F/amq.topic", "%2F/absent"], NOTHING, NOTHING),
    ("GET /api/bindings", NOTHING, NOTHING, NOTHING),
    ("GET /api/connections", NOTHING, NOTHING, NOTHING),
    ("GET /api/consumers", NOTHING, NOTHING, NOTHING),
    ("GET /api/consumers/{vhost}", &["%2F", "absent"], NOTHING, NOTHING),
    ("GET /api/whoami", NOTHING, NOTHING, NOTHING),
    ("GET /api/health/checks/{check}", &["alarms"], NOTHING, NOTHING),
    ("GET /api/healthchecks/node", NOTHING, NOTHING, NOTHING),
    ("GET /api/aliveness-test/{vhost}", &["%2F"], NOTHING, NOTHING),
];

/// Returns the path and body of each test request for a route.
pub(super) fn asked(verb: &str, path: &str) -> Vec<(String, String)> {
    let route = format!("{verb} {path}");
    let (_, fillings, queries, bodies) = ROUTE_CASES
        .iter()
        .find(|(known, ..)| *known == route)
        .unwrap_or_else(|| panic!("{route} is new: add requests for it to ROUTE_CASES"));
    let fill = |filling: &str| match (path.find('{'), path.rfind('}')) {
        (Some(begin), Some(end)) => format!("{}{filling}{}", &path[..begin], &path[end + 1..]),
        _ => path.to_owned(),
    };
    let mut all = Vec::new();
    for (filling, query) in
        fillings.iter().flat_map(|filling| queries.iter().map(move |query| (filling, query)))
    {
        all.extend(bodies.iter().map(|body| (format!("{}{query}", fill(filling)), (*body).to_owned())));
    }
    all
}
