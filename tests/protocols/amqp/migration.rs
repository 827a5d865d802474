//! Tests what a move from RabbitMQ needs: the import of its definitions, its management API, its streams and
//! its delayed exchange. `rabbitmq/definitions.json` is an export of RabbitMQ 4.2, which
//! `rabbitmq/migration.py` renews.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use base64::Engine as _;
use serde_json::{Value, json};
use windlass_tests::api::{Api, text};
use windlass_tests::clients::run;
use windlass_tests::process::{ReservedPort, Server, Setting, binary};

use crate::amqp::{Python, server_in};

fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("protocols/amqp").join(name)
}

/// Returns the exit code and the report of an import.
fn import(server: &Server, definitions: &Path, flags: &[&str]) -> Result<(Option<i32>, Value)> {
    let mut command = Command::new(binary());
    command
        .args(["--json", "import", "rabbitmq", "--yes", "--server", &server.address()])
        .arg(definitions)
        .args(flags);
    let output = command.output()?;
    Ok((output.status.code(), serde_json::from_slice(&output.stdout)?))
}

fn import_json(server: &Server, definitions: &Value) -> Result<(Option<i32>, Value)> {
    import_with(server, definitions, &[])
}

fn import_with(server: &Server, definitions: &Value, flags: &[&str]) -> Result<(Option<i32>, Value)> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, definitions.to_string())?;
    import(server, file.path(), flags)
}

/// Returns the numbers of created, changed, unchanged and refused objects in all namespaces.
fn totals(report: &Value) -> [u64; 4] {
    let namespaces = report["namespaces"].as_array().expect("a list");
    ["created", "changed", "unchanged", "refused"]
        .map(|key| namespaces.iter().filter_map(|counts| counts[key].as_u64()).sum())
}

/// Sends a GET request with HTTP Basic authentication, and returns the status and the body.
fn basic(at: SocketAddr, password: &str, path: &str) -> Result<(u16, Value)> {
    let login =
        format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(format!("any:{password}")));
    let answer = windlass_tests::http::send(at, "GET", path, &[("Authorization", &login)], b"")?;
    Ok((answer.status, answer.json()))
}

#[test]
#[ignore = "long"]
fn dry_run_predicts_the_import_and_a_second_import_changes_nothing() -> Result<()> {
    let (data, definitions) = (tempfile::tempdir()?, file("rabbitmq/definitions.json"));
    let mut server = Server::start(data.path(), &[])?;
    let api = Api::new(server.http);
    let (status, mut predicted) = import(&server, &definitions, &["--dry-run"])?;
    assert_eq!((status, totals(&predicted)), (Some(0), [32, 0, 0, 0]));
    assert_eq!((api.get("/queues"), api.get("/namespaces").as_array().map(Vec::len)), (json!([]), Some(1)));
    predicted["dry_run"] = json!(false);
    assert_eq!(import(&server, &definitions, &[])?, (Some(0), predicted.clone()));
    let tokens = predicted["tokens"].to_string();
    assert!(tokens.contains("create web --role producer --namespace shop --queue 'orders*'"), "{tokens}");
    assert!(predicted["notes"].to_string().contains("ignored: queue-mode"), "{predicted}");
    server.kill()?;
    server.restart()?;
    for flags in [&["--dry-run"][..], &[]] {
        let report = import(&server, &definitions, flags)?.1;
        assert_eq!(totals(&report), [0, 0, 32, 0]);
        assert!(!report["notes"].to_string().contains("stored policies"), "{report}");
    }
    server.stop()
}

#[test]
fn import_replaces_policies_and_reports_each_object_that_it_cannot_create() -> Result<()> {
    let data = tempfile::tempdir()?;
    let mut server = Server::start(data.path(), &[])?;
    let mut definitions = json!({"queues": [{"name": "q"}], "exchanges": [{"name": "x", "type": "topic"}]});
    assert_eq!(totals(&import_json(&server, &definitions)?.1), [2, 0, 0, 0]);
    for policies in
        [json!([{"pattern": "", "definition": {"max-length": 1, "alternate-exchange": "y"}}]), json!([])]
    {
        definitions["policies"] = policies;
        let report = import_with(&server, &definitions, &["--replace-policies"])?.1;
        assert_eq!(totals(&report), [0, 2, 0, 0]);
        assert!(report["notes"].to_string().contains(r#"queue \"q\": max_length changes from"#), "{report}");
    }
    for (key, value) in
        [("pattern", json!("(")), ("apply-to", json!("queue")), ("definition", json!({"expires": "1"}))]
    {
        definitions["policies"] = json!([{"name": "broken", "pattern": "", "definition": {}}]);
        definitions["policies"][0][key] = value;
        let (status, report) = import_json(&server, &definitions)?;
        assert!(status == Some(1) && text(&report["refused"][0]).contains("broken"), "{report}");
    }
    let many: Vec<_> = (0..70).map(|number| json!({"name": format!("host{number}")})).collect();
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, json!({"vhosts": many}).to_string())?;
    assert!(import(&server, file.path(), &[]).is_err(), "there is no report");
    assert_eq!(Api::new(server.http).get("/namespaces").as_array().map(Vec::len), Some(1));
    let unused = json!({"policies": [{"name": "idle", "pattern": "q", "definition": {"max-length": 1}}]});
    assert!(text(&import_json(&server, &unused)?.1["notes"][0]).contains("applies to no queue"));
    let definitions = json!({
        "vhosts": [{"name": "a b"}, {"name": "default"}],
        "exchanges": [{"name": "hash", "type": "x-consistent-hash"}],
        "queues": [{"name": "q", "arguments": {"x-max-priority": 3}}, {"name": "good"}],
        "bindings": [{"source": "hash", "destination": "good", "destination_type": "queue"}],
    });
    let (status, report) = import_json(&server, &definitions)?;
    assert_eq!((status, totals(&report)), (Some(1), [1, 0, 0, 3]));
    let causes =
        ["character ' '", "also the namespace", "x-consistent-hash", "x-max-priority", "no exchange"];
    let refused = report["refused"].as_array().expect("a list");
    assert!(
        refused.len() == 5 && refused.iter().zip(causes).all(|(line, cause)| text(line).contains(cause)),
        "{report}"
    );
    server.stop()
}

#[test]
fn import_creates_streams_with_their_bindings_and_the_limits_of_their_policy() -> Result<()> {
    let data = tempfile::tempdir()?;
    let mut server = Server::start(data.path(), &[])?;
    let own = json!({"x-queue-type": "stream", "x-max-age": "1h"});
    let limits = json!({"max-age": "7D", "max-length-bytes": 5_000_000});
    let mut definitions = json!({
        "queues": [
            {"name": "log", "durable": true, "arguments": {"x-queue-type": "stream"}},
            {"name": "own", "durable": true, "arguments": own},
        ],
        "bindings": [
            {"source": "amq.topic", "destination": "log", "destination_type": "queue", "routing_key": "a.#"},
        ],
        "policies": [{"name": "keep", "pattern": "^log$", "apply-to": "streams", "definition": limits}],
    });
    for counts in [[3, 0, 0, 0], [0, 0, 3, 0]] {
        let (status, report) = import_json(&server, &definitions)?;
        assert_eq!((status, totals(&report)), (Some(0), counts), "{report}");
    }
    let api = Api::new(server.http);
    for (path, expected) in [
        ("/streams/log", json!([604_800_000, 5_000_000, ["a.#"]])),
        ("/streams/own", json!([3_600_000, null, []])),
    ] {
        let stream = api.get(path);
        assert_eq!(json!([stream["max_age_ms"], stream["max_bytes"], stream["topics"]]), expected, "{path}");
    }
    api.ok("PUT /streams/log", &json!({"max_age_ms": 90 * 86_400_000_u64}));
    definitions["policies"][0]["definition"] = json!({"max-age": "2s", "max-length-bytes": 6_000_000});
    let notes = import_json(&server, &definitions)?.1["notes"].to_string();
    assert!(notes.contains("max age stays 90d") && notes.contains("max size changes from"), "{notes}");
    let stream = api.get("/streams/log");
    assert_eq!([&stream["max_age_ms"], &stream["max_bytes"]], [90 * 86_400_000_u64, 6_000_000]);
    // The limit stays the operator's although a policy has had the same value.
    for age in ["90D", "2s"] {
        definitions["policies"][0]["definition"]["max-age"] = json!(age);
        import_json(&server, &definitions)?;
    }
    assert_eq!(api.get("/streams/log")["max_age_ms"], 90 * 86_400_000_u64);
    let policies = json!({"policies": [{"pattern": "", "definition": {"max-length-bytes": 7_000_000}}]});
    let notes = import_json(&server, &policies)?.1["notes"].to_string();
    assert!(notes.contains("by its policy"), "{notes}");
    let stream = api.get("/streams/own");
    assert_eq!([&stream["max_age_ms"], &stream["max_bytes"]], [3_600_000, 7_000_000]);
    import_json(&server, &json!({"queues": [{"name": "own", "durable": true, "arguments": own}]}))?;
    assert_eq!(api.get("/streams/own")["max_bytes"], 7_000_000, "the stored policies apply");
    api.ok("PUT /streams/own", &json!({"topics": ["b"]}));
    for _ in 0..4 {
        api.ok("POST /publish/b", &json!("x".repeat(100_000)));
    }
    let policies = json!({"policies": [{"pattern": "own", "definition": {"max-length-bytes": 200_000}}]});
    let notes = import_json(&server, &policies)?.1["notes"].to_string();
    assert!(notes.contains("this deletes about 2 messages of stream own"), "{notes}");
    server.stop()
}

#[test]
fn named_namespace_selects_its_virtual_host_and_the_suggested_token_commands_work() -> Result<()> {
    let (data, work, definitions) =
        (tempfile::tempdir()?, tempfile::tempdir()?, file("rabbitmq/definitions.json"));
    let mut server = Server::start(data.path(), &[])?;
    let report = import(&server, &definitions, &["--namespace", "shop"])?.1;
    assert_eq!((totals(&report), Api::new(server.http).get("/queues")), ([4, 0, 0, 0], json!([])));
    let tokens = import(&server, &definitions, &[])?.1["tokens"].take();
    let commands: Vec<&str> = tokens.as_array().into_iter().flatten().map(text).collect();
    let script = format!("windlass() {{ \"$0\" \"$@\"; }}\n{}", commands.join("\n"));
    let mut shell = Command::new("sh");
    shell
        .args(["-ec", &script])
        .arg(binary())
        .current_dir(work.path())
        .env("WINDLASS_SERVER", server.address());
    run(&mut shell)?;
    assert!(run(&mut shell).is_err(), "the file with the admin token is not overwritten");
    let token = work.path().join("admin.token");
    let again = import(&server, &definitions, &["--token-file", &token.to_string_lossy()])?.1;
    assert_eq!(totals(&again), [0, 0, 32, 0]);
    server.stop()
}

#[test]
fn management_api_takes_a_token_as_the_password_and_shows_only_its_queues() -> Result<()> {
    let data = tempfile::tempdir()?;
    let mut server = Server::start(data.path(), &[])?;
    let (at, open) = (server.http, Api::new(server.http));
    open.ok("PUT /namespaces/shop", &json!({}));
    for (queue, delay_ms) in [("mail", 0), ("mail", 0), ("mail", 3_600_000), ("payroll", 0)] {
        open.in_namespace("shop")
            .ok("POST /jobs", &json!({"kind": "k", "queue": queue, "delay_ms": delay_ms}));
    }
    assert_eq!(basic(at, "guest", "/api/queues/shop/mail")?.1["messages_ready"], 2);
    let admin = open.ok("POST /cluster/tokens", &json!({"name": "me", "role": "admin"}));
    let shop = open.with_token(text(&admin["secret"])).in_namespace("shop");
    let _running = shop.take_from("mail", "k");
    let viewer = shop.ok("POST /tokens", &json!({"name": "keda", "role": "viewer", "queues": ["mail"]}));
    let get = |path: &str| basic(at, text(&viewer["secret"]), path);
    for path in ["/api/queues", "/api/queues/", "/api/queues/%2F", "/api/queues/shop/", "/n/shop/api/queues"]
    {
        let (status, queues) = get(path)?;
        let lengths = ["messages", "messages_ready", "messages_unacknowledged"].map(|key| &queues[0][key]);
        assert_eq!((status, json!(lengths), &queues[1]), (200, json!([2, 1, 1]), &Value::Null), "{path}");
    }
    assert_eq!(get("/api/overview")?.1["queue_totals"]["messages"], 2);
    for list in ["vhosts", "nodes", "exchanges", "bindings", "consumers"] {
        assert!(get(&format!("/api/{list}"))?.1.is_array(), "{list}");
    }
    for path in ["/api/connections", "/api/channels"] {
        assert!(basic(at, text(&admin["secret"]), path)?.1.is_array(), "{path}");
    }
    assert_eq!(basic(at, text(&admin["secret"]), "/api/exchanges/shop/amq.topic")?.1["type"], "topic");
    let of_all = |path: &str| basic(at, text(&admin["secret"]), path).map(|answer| answer.1);
    assert_eq!(of_all("/api/overview")?["queue_totals"]["messages"], 3);
    assert_eq!(of_all("/api/queues?page=1&name=pay")?["items"][0]["vhost"], "shop");
    assert_eq!([of_all("/api/queues/%2F")?, of_all("/n/default/api/queues")?], [json!([]), json!([])]);
    for list in ["exchanges", "vhosts"] {
        let page = of_all(&format!("/api/{list}?page=2&page_size=1"))?;
        assert_eq!(page["items"], json!([of_all(&format!("/api/{list}"))?[1]]), "{list}");
    }
    for list in ["connections", "channels", "consumers"] {
        assert!(of_all(&format!("/api/{list}?page=1"))?["items"].is_array(), "{list}");
    }
    assert_eq!(get("/api/whoami")?.1["tags"], json!(["monitoring"]));
    assert_eq!(get("/api/queues?page=1&name=pay")?.1["items"], json!([]));
    for (path, status) in [
        ("/api/queues/shop/payroll", 403),
        ("/api/queues/default", 401),
        ("/n/shop/api/queues/default", 404),
        ("/api/queues?use_regex=true&name=(", 400),
        ("/api/queues?page=0", 400),
        ("/api/nodes/rabbit@host", 200),
        ("/api/nodes/absent", 404),
        ("/api/health/checks/alarms", 200),
        ("/api/health/checks/certificates", 404),
        ("/n/shop/api/v1/queues", 401),
    ] {
        assert_eq!(get(path)?.0, status, "{path}");
    }
    assert_eq!(basic(at, "guest", "/api/overview")?.0, 401);
    server.stop()
}

#[test]
#[ignore = "installs third-party clients"]
fn client_program_behaves_as_on_rabbitmq_after_an_import_and_a_restart() -> Result<()> {
    let Some(python) = Python::prepare() else { return Ok(()) };
    let data = tempfile::tempdir()?;
    let (mut server, port) = server_in(Setting::default(), data.path())?;
    assert_eq!(import(&server, &file("rabbitmq/definitions.json"), &[])?.0, Some(0));
    let arguments =
        ["check".to_owned(), port.to_string(), server.http.port().to_string(), "guest".to_owned()];
    run(python.command().arg("-B").arg(file("rabbitmq/migration.py")).args(arguments))?;
    server.stop()
}

#[test]
#[ignore = "installs third-party clients"]
fn client_program_with_streams_behaves_as_on_rabbitmq() -> Result<()> {
    let Some(python) = Python::prepare() else { return Ok(()) };
    let data = tempfile::tempdir()?;
    let (mut server, port) = server_in(Setting::default(), data.path())?;
    run(python.command().arg("-B").arg(file("rabbitmq/streams.py")).arg("check").arg(port.to_string()))?;
    server.stop()
}

#[test]
#[ignore = "installs third-party clients"]
fn delayed_exchange_delays_each_message_by_its_header() -> Result<()> {
    let Some(python) = Python::prepare() else { return Ok(()) };
    let (data, amqp) = (tempfile::tempdir()?, ReservedPort::loopback()?);
    let mut server = Server::start(data.path(), &["--test", "--amqp", &amqp.address.to_string()])?;
    let ports = [amqp.number(), server.http.port()].map(|port| port.to_string());
    run(python.command().arg(file("clients/with_delays.py")).args(ports))?;
    server.stop()
}

#[test]
#[ignore = "installs third-party clients"]
fn retries_and_stored_policies_apply_and_readers_stay_within_the_sizing_rule() -> Result<()> {
    let Some(python) = Python::prepare() else { return Ok(()) };
    let (data, amqp) = (tempfile::tempdir()?, ReservedPort::loopback()?);
    let flags = ["--test", "--memory", "32MiB", "--amqp", &amqp.address.to_string()];
    let mut server = Server::start(data.path(), &flags)?;
    import_json(&server, &json!({"policies": [{"pattern": "^short[.]", "definition": {"max-length": 2}}]}))?;
    let arguments = [amqp.number().into(), server.http.port().into(), server.process().pid()]
        .map(|it: u32| it.to_string());
    run(python.command().arg(file("clients/with_limits.py")).args(arguments))?;
    server.stop()
}

#[test]
fn repeated_import_does_not_bypass_the_filter_of_a_subscription() -> Result<()> {
    let data = tempfile::tempdir()?;
    let server = Server::start(data.path(), &[])?;
    let api = Api::new(server.http);
    let binding = |to| json!({"source": "amq.topic", "destination": to, "destination_type": "queue", "routing_key": "o.#"});
    let definitions = json!({
        "queues": [
            {"name": "bound", "durable": true},
            {"name": "fed", "durable": true},
            {"name": "log", "durable": true, "arguments": {"x-queue-type": "stream"}},
        ],
        "bindings": [binding("bound"), binding("fed"), binding("log")],
    });
    import_json(&server, &definitions)?;
    api.ok("PUT /subscriptions/bound", &json!({"topics": ["o.#"], "filter": "args.n>1"}));
    api.ok("PUT /subscriptions/fed", &json!({"filter": "args.n>1", "stream": "log"}));
    let (status, report) = import_json(&server, &definitions)?;
    assert_eq!((status, totals(&report)), (Some(0), [0, 0, 6, 0]));
    api.ok("POST /publish/o.a", &json!({"n": 1}));
    for queue in ["bound", "fed"] {
        assert_eq!(api.get(&format!("/queues/{queue}"))["queue"]["counts"]["ready"], 0, "{queue}");
    }
    assert!(report["notes"].to_string().contains("skipped"), "{report}");
    // The stream no longer receives all messages of the binding, so they need it.
    api.ok("PUT /streams/log", &json!({"topics": ["o.a"]}));
    let report = import_json(&server, &json!({"bindings": [binding("fed")]}))?.1;
    assert!(report["notes"].to_string().contains("bypass"), "{report}");
    api.ok("POST /publish/o.b", &json!({"n": 1}));
    assert_eq!(api.get("/queues/fed")["queue"]["counts"]["ready"], 1);
    Ok(())
}

#[test]
fn import_keeps_a_stream_limit_that_an_operator_has_confirmed() -> Result<()> {
    let data = tempfile::tempdir()?;
    let server = Server::start(data.path(), &[])?;
    let file = |age| {
        json!({
            "queues": [{"name": "log", "durable": true, "arguments": {"x-queue-type": "stream"}}],
            "policies": [{"name": "keep", "pattern": "log", "definition": {"max-age": age}}],
        })
    };
    import_json(&server, &file("1h"))?;
    Api::new(server.http).ok("PUT /streams/log", &json!({"max_age_ms": 3_600_000}));
    let report = import_json(&server, &file("1s"))?.1;
    assert_eq!(Api::new(server.http).get("/streams/log")["max_age_ms"], 3_600_000);
    assert_eq!(report["notes"].to_string().matches("stays 1h").count(), 1, "{report}");
    Ok(())
}

fn policy(name: &str, definition: &Value) -> Value {
    json!({"name": name, "pattern": format!("^{name}"), "definition": definition})
}

#[test]
fn dry_run_counts_the_jobs_that_existing_queues_would_lose() -> Result<()> {
    let data = tempfile::tempdir()?;
    let server = Server::start(data.path(), &[])?;
    import_json(&server, &json!({"queues": [{"name": "idle"}]}))?;
    for queue in ["native", "idle"].repeat(5) {
        Api::new(server.http).ok("POST /jobs", &json!({"kind": "k", "queue": queue}));
    }
    let policies = [policy("native", &json!({"max-length": 2})), policy("idle", &json!({"expires": 60_000}))];
    let definitions = json!({"queues": [{"name": "native"}], "policies": policies});
    let report = import_with(&server, &definitions, &["--dry-run"])?.1;
    assert_eq!(totals(&report), [0, 1, 0, 0]);
    for note in ["max_length changes from none to 2", "3 jobs of queue native", "queue idle with its 5 jobs"]
    {
        assert_eq!(report["notes"].to_string().matches(note).count(), 1, "{note}: {report}");
    }
    Ok(())
}

#[test]
fn dry_run_counts_delayed_jobs_and_the_lag_of_a_subscription() -> Result<()> {
    let data = tempfile::tempdir()?;
    let server = Server::start(data.path(), &[])?;
    let api = Api::new(server.http);
    api.ok("PUT /streams/log", &json!({"topics": ["a"]}));
    api.ok("PUT /queues/behind/length", &json!({"max_length": 0}));
    api.ok("PUT /subscriptions/behind", &json!({"topics": ["a"], "stream": "log"}));
    for _ in 0..4 {
        api.ok("POST /jobs", &json!({"kind": "k", "queue": "later", "delay_ms": 3_600_000}));
        api.ok("POST /publish/a", &json!(1));
    }
    let limits = json!({"expires": 60_000, "message-ttl": 1_000});
    let policies = [policy("later", &json!({"max-length": 1})), policy("behind", &limits)];
    let definitions = json!({"queues": [{"name": "later"}, {"name": "behind"}], "policies": policies});
    let notes = import_with(&server, &definitions, &["--dry-run"])?.1["notes"].to_string();
    for note in ["3 jobs of queue later", "which has a lag of 4", "the lag of 4 of queue behind expire"] {
        assert!(notes.contains(note), "{note}: {notes}");
    }
    Ok(())
}

#[test]
fn import_changes_nothing_if_its_token_cannot_create_a_namespace() -> Result<()> {
    let data = tempfile::tempdir()?;
    let server = Server::start(data.path(), &[])?;
    let admin = Api::new(server.http).ok("POST /cluster/tokens", &json!({"name": "me", "role": "admin"}));
    let api = Api::new(server.http).with_token(text(&admin["secret"]));
    let operator = api.ok("POST /cluster/tokens", &json!({"name": "ops", "role": "operator"}));
    let definitions = data.path().join("definitions.json");
    let queues = json!([{"name": "a", "vhost": "/"}, {"name": "b", "vhost": "shop"}]);
    std::fs::write(&definitions, json!({"queues": queues}).to_string())?;
    let mut command = Command::new(binary());
    command.args(["import", "rabbitmq", "--server", &server.address()]).arg(definitions);
    let error = run(command.env("WINDLASS_ACCESS_TOKEN", text(&operator["secret"]))).unwrap_err().to_string();
    assert!(
        error.contains("its namespace cannot be created") && error.contains("nothing has changed"),
        "{error}"
    );
    assert_eq!(api.get("/queues"), json!([]));
    Ok(())
}

#[test]
fn existing_queue_gets_the_dead_letter_exchange_of_its_policy_when_a_client_declares_it() -> Result<()> {
    let data = tempfile::tempdir()?;
    let (server, port) = server_in(Setting::default(), data.path())?;
    let definition = json!({"dead-letter-exchange": "amq.fanout", "max-length": 1});
    import_json(&server, &json!({"vhosts": [{"name": "/"}], "policies": [policy("mail", &definition)]}))?;
    let api = Api::new(server.http);
    api.ok("POST /jobs", &json!({"kind": "k", "queue": "mail"}));
    windlass_tests::amqp::declare_queue(([127, 0, 0, 1], port).into(), "/", "guest", "mail")?;
    let declared = api.get("/queues/mail/settings")["declared"].take();
    assert!(declared.to_string().contains("amq.fanout") && declared["max_length"].is_null(), "{declared}");
    Ok(())
}

#[test]
fn policies_of_another_file_stay_until_they_are_replaced_and_own_arguments_outlast_them() -> Result<()> {
    let data = tempfile::tempdir()?;
    let server = Server::start(data.path(), &[])?;
    let own = json!({"x-queue-type": "quorum", "x-delayed-retry-type": "all", "x-delayed-retry-min": 60_000});
    let queues = json!([{"name": "a", "arguments": own}]);
    let definition = json!({"max-length": 2, "delayed-retry-type": "all", "delayed-retry-min": 30_000});
    for name in ["a", "b"] {
        import_json(&server, &json!({"queues": queues, "policies": [policy(name, &definition)]}))?;
    }
    let limit = || Api::new(server.http).get("/queues/a/settings")["declared"]["max_length"].take();
    assert_eq!(limit(), 2);
    let report = import_with(&server, &json!({"vhosts": [{"name": "/"}]}), &["--replace-policies"])?.1;
    // There is one line for each policy, and one for the queue.
    assert_eq!((limit(), report["notes"].as_array().map(Vec::len)), (Value::Null, Some(3)), "{report}");
    assert!(!report["notes"].to_string().contains("delayed_retry changes"), "{report}");
    Ok(())
}

#[test]
fn import_skips_the_exchanges_of_rabbitmq_itself_and_warns_about_nack_from_4_3() -> Result<()> {
    let data = tempfile::tempdir()?;
    let server = Server::start(data.path(), &[])?;
    let definitions = json!({
        "rabbitmq_version": "4.3.0",
        "exchanges": [{"name": "amq.rabbitmq.log", "type": "topic", "internal": true}],
        "queues": [{"name": "logs"}],
        "bindings": [{"source": "amq.rabbitmq.log", "destination": "logs", "destination_type": "queue"}],
    });
    let (status, report) = import_json(&server, &definitions)?;
    let notes = report["notes"].to_string();
    assert!(status == Some(0) && notes.contains("skipped") && notes.contains("basic.nack"), "{report}");
    Ok(())
}

#[test]
#[ignore = "installs third-party clients"]
fn stored_policies_and_the_default_queue_type_apply_to_clients_after_a_restart() -> Result<()> {
    let Some(python) = Python::prepare() else { return Ok(()) };
    let data = tempfile::tempdir()?;
    let (mut server, port) = server_in(Setting::default(), data.path())?;
    let policies = [
        policy("orders", &json!({"max-length": 2, "delayed-retry-min": 1_000})),
        policy("amq.direct", &json!({"alternate-exchange": "amq.fanout"})),
    ];
    let definitions =
        json!({"vhosts": [{"name": "/", "default_queue_type": "quorum"}], "policies": policies});
    assert_eq!(import_with(&server, &definitions, &["--namespace", "shop"])?.0, Some(0));
    server.kill()?;
    server.restart()?;
    let api = Api::new(server.http).in_namespace("shop");
    api.ok("POST /jobs", &json!({"kind": "k", "queue": "orders.native"}));
    api.ok("PUT /streams/log", &json!({"topics": ["o.#"]}));
    run(python.command().arg(file("clients/with_policies.py")).arg(port.to_string()))?;
    let limit = |queue| api.get(&format!("/queues/{queue}/settings"))["declared"]["max_length"].take();
    assert_eq!([limit("orders.new"), limit("orders.native")], [json!(2), Value::Null]);
    let audit = api.get("/audit").to_string();
    assert!(audit.contains("exchange amq.topic, stream log, routing key o.#"), "{audit}");
    server.stop()
}

#[test]
fn settings_name_the_argument_or_policy_that_they_come_from() -> Result<()> {
    let data = tempfile::tempdir()?;
    let server = Server::start(data.path(), &[])?;
    let definitions = json!({
        "queues": [{"name": "a", "arguments": {"x-message-ttl": 90_000, "x-overflow": "reject-publish"}}],
        "policies": [policy("a", &json!({"message-ttl": 60_000}))],
        "parameters": [{"component": "operator_policy", "name": "cap", "value": policy("a", &json!({"max-length": 5}))}],
    });
    import_json(&server, &definitions)?;
    let sources = Api::new(server.http).get("/queues/a/settings")["sources"].take();
    for expected in [
        json!({"name": "x-message-ttl", "value": 60_000, "source": "policy", "overridden": 90_000}),
        json!({"name": "x-overflow", "value": "reject-publish", "source": "declaration"}),
        json!({"name": "x-max-length", "value": 5, "source": "operator_policy"}),
    ] {
        assert!(
            sources.as_array().is_some_and(|all| all.contains(&expected)),
            "{expected} is not in {sources}"
        );
    }
    Ok(())
}
