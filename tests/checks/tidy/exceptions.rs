//! Lists the exceptions to the rules, each with its reason. An unused exception fails the test.

const EVERY_REQUEST: &str =
    "one match lists every request without a wildcard arm, so that a new request cannot be forgotten";

const OPERATION_OF_REQUEST: &str = "one table declares each operation with its right and its request";

/// The rule, path and reason of each exception.
pub(crate) const EXCEPTIONS: &[(&str, &str, &str)] = &[
    (
        "HashMap",
        "core/src/queue/id_map.rs",
        "keyed by ids that are random already, with a fixed hasher; never iterated",
    ),
    (
        "std::thread",
        "core/src/store/conformance.rs",
        "the store conformance suite reads while another thread commits",
    ),
    (
        "do_send",
        "scheduler/broker/src/queue.rs",
        "renewals and ends of leases must not be dropped, and the number of leases limits them",
    ),
    ("#[allow(", "tests/manual/src/released.rs", "the lints that fire depend on the release"),
    ("#[allow(", "worker/src/tls.rs", "only newer versions of rustls warn, and the application chooses one"),
    ("SystemTime", "core/protocol/src/time.rs", "only a conversion, which does not read the clock"),
    // Do not add to these imports. Move the type down, or move the rule up.
    ("upward import", "core/protocol/src/access/operation.rs uses requests", OPERATION_OF_REQUEST),
    ("upward import", "core/protocol/src/access.rs uses requests", OPERATION_OF_REQUEST),
    ("upward import", "core/protocol/src/access/target.rs uses requests", OPERATION_OF_REQUEST),
    (
        "upward import",
        "core/src/routing/feeds.rs uses stream",
        "a subscription is checked like a reader's `Selection`",
    ),
    ("function length", "scheduler/broker/src/dispatch/execute.rs", EVERY_REQUEST),
];

/// Removes the findings of `rule` that have an exception, and adds a finding for each unused exception.
pub(crate) fn except(rule: &str, findings: Vec<(String, String)>) -> Vec<String> {
    let excepted = |path: &str| EXCEPTIONS.iter().any(|(r, p, _)| *r == rule && *p == path);
    let needless =
        EXCEPTIONS.iter().filter(|(r, path, _)| *r == rule && findings.iter().all(|(p, _)| p != path));
    let stale: Vec<String> =
        needless.map(|(_, path, _)| format!("{path}: the exception is not needed any more")).collect();
    let open = findings
        .into_iter()
        .filter(|(path, _)| !excepted(path))
        .map(|(path, text)| format!("{path}: {text}"));
    open.chain(stale).collect()
}
