//! Tests `windlass namespace restore`, and how single jobs are taken from a backup.

use serde_json::json;
use windlass_core::namespace::NamespaceId;
use windlass_core::requests::{StartRestore, ops};
use windlass_tests::wait::until;
use windlass_worker::Client;

use super::namespaces::{queues, server_with_shop};
use crate::cli::support::{CommandOutput, Server, run, run_with_input};

fn with(server: &Server, token: &str, line: &str) -> CommandOutput {
    let mut command = server.command(&line.split(' ').collect::<Vec<_>>());
    command.env("WINDLASS_ACCESS_TOKEN", token.trim());
    run(command)
}

#[test]
#[ignore = "long"]
fn running_server_restores_a_namespace_with_its_quota_and_only_the_original_keeps_its_tokens() {
    let mut server = server_with_shop();
    let backup = server.dir.path().join("all").display().to_string();
    let ops = with(&server, "", "token create ops --role admin --all-namespaces").ok().out;
    let web = with(&server, &ops, "token create web --role admin --namespace shop").ok().out;
    with(&server, &ops, "namespace set shop --max-bytes 1GiB").ok();
    with(&server, &ops, &format!("backup {backup}")).ok();
    let restore = |rest: &str| with(&server, &ops, &format!("namespace restore {rest} {backup}"));
    assert!(restore("shop --keep-tokens").fails(4).err.contains("--from shop"));
    assert!(restore("copy").fails(3).err.contains("default, shop"));
    restore("copy --from shop").ok();
    restore("main --from default").ok();
    let names_shop =
        |name| with(&server, &ops, &format!("audit --namespace {name}")).ok().out.contains("shop");
    assert_eq!(["default", "main"].map(names_shop), [true, false]);
    with(&server, &ops, "namespace delete shop --force --yes").ok();
    assert!(restore("shop").fails(2).err.contains("web (in shop)"));
    restore("shop --without-tokens").ok();
    assert!(with(&server, &web, "queue list").fails(4).err.contains("token"));
    with(&server, &ops, "namespace delete shop --force --yes").ok();
    restore("shop --keep-tokens").ok();
    server.kill_and_restart();
    assert!(with(&server, &web, "queue list").ok().out.contains("orders"));
    assert!(with(&server, &web.replace(".shop", ".copy"), "queue list").fails(4).err.contains("token"));
    assert!(with(&server, &ops, "queue list --namespace copy").ok().out.contains("orders"));
    let all = with(&server, &ops, "--json namespace list").ok().json();
    let quotas: Vec<_> =
        all.as_array().unwrap().iter().map(|it| json!([it["name"], it["max_bytes"], it["error"]])).collect();
    let expected = json!([
        ["default", null, null],
        ["copy", 1 << 30, null],
        ["main", null, null],
        ["shop", 1 << 30, null]
    ]);
    assert_eq!(json!(quotas), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn incomplete_restore_is_removed_after_a_wrong_count_or_a_crash() {
    let mut server = Server::start();
    let folder = server.dir.path().join("data/namespaces");
    for (id, crashes) in [(NamespaceId([1; 16]), false), (NamespaceId([2; 16]), true)] {
        let client = Client::connect(&server.native()).await.unwrap();
        client
            .call(StartRestore { name: "shop".parse().unwrap(), id, ..StartRestore::default() })
            .await
            .unwrap();
        assert!(server.run(&["namespace", "list"]).ok().out.contains("creating"));
        assert_eq!(folder.read_dir().unwrap().count(), 1);
        if crashes {
            server.kill_and_restart();
        } else {
            let error = client.call(ops::EndRestore { id, records: Some(1) }).await.unwrap_err();
            assert!(error.to_string().contains("0 of 1 records"), "{error}");
        }
        let is_gone = async || !server.run(&["namespace", "list"]).ok().out.contains("shop");
        until("the copy is removed", windlass_tests::api::TIMEOUT, is_gone).await.unwrap();
        assert_eq!(folder.read_dir().unwrap().count(), 0);
    }
}

#[test]
fn listed_jobs_are_enqueued_once_with_their_options() {
    let server = server_with_shop();
    with(&server, "", r#"job enqueue late --namespace shop --queue later --delay 1h --priority 3 --payload {"n":12345678901234567890}"#).ok();
    let cancelled = with(&server, "", "job enqueue k --namespace shop --queue ended --retention 1d").ok().out;
    with(&server, "", &format!("job cancel {} --namespace shop", cancelled.trim())).ok();
    let listed = with(&server, "", "job list --namespace shop --json").ok().out;
    for expected in [json!({"enqueued": 2, "duplicates": 0}), json!({"enqueued": 0, "duplicates": 2})] {
        let enqueue = server.command(&["--json", "job", "enqueue", "--batch", "-"]);
        let output = run_with_input(enqueue, listed.as_bytes()).ok();
        assert_eq!((output.json(), output.err.contains("it has ended as cancelled")), (expected, true));
    }
    let enqueue = server.command(&["--json", "job", "enqueue", "--batch", "-", "--namespace", "shop"]);
    let output = run_with_input(enqueue, listed.as_bytes()).ok();
    assert_eq!(
        (&output.json()["enqueued"], output.err.contains("it is here as scheduled")),
        (&json!(0), true)
    );
    assert_eq!(queues(&server, &[]), ["later", "orders"]);
    let copy = with(&server, "", "job list --queue later --json").ok();
    assert!(copy.out.contains("12345678901234567890"));
    assert_eq!(
        json!([copy.json()["jobs"][0]["state"], copy.json()["jobs"][0]["priority"]]),
        json!(["scheduled", 3])
    );
}

#[test]
fn copy_can_be_restored_with_paused_queues_and_schedules() {
    let server = server_with_shop();
    let backup = server.dir.path().join("all").display().to_string();
    with(&server, "", "schedule add daily --kind report --every 1d --namespace shop").ok();
    with(&server, "", &format!("backup {backup}")).ok();
    for (name, flag) in [("active", ""), ("inert", " --paused")] {
        with(&server, "", &format!("namespace restore {name} {backup} --from shop{flag}")).ok();
        for noun in ["queue", "schedule"] {
            let list = with(&server, "", &format!("--json {noun} list --namespace {name}")).ok().json();
            assert_eq!(list[0]["paused"], !flag.is_empty(), "{list}");
        }
    }
}

#[test]
fn paused_copy_keeps_its_settings_and_its_jobs_are_copied_back_unchanged() {
    let server = server_with_shop();
    let backup = server.dir.path().join("all").display().to_string();
    let payloads = [r#"{"content_type":"image/tiff","base64":"AP8B"}"#, r#"["text/plain","AP8B"]"#];
    for payload in payloads {
        with(&server, "", &format!("job enqueue k --payload {payload} -q scans --namespace shop")).ok();
    }
    with(&server, "", "queue retention scans --dead 1h --namespace shop").ok();
    with(&server, "", &format!("backup {backup}")).ok();
    with(&server, "", &format!("namespace restore copy {backup} --from shop --paused")).ok();
    let retention = with(&server, "", "--json queue retention scans --namespace copy").ok().json();
    assert_eq!(retention["dead_ms"], 3_600_000);
    let listed = with(&server, "", "--json job list queue:scans --namespace copy").ok().out;
    run_with_input(server.command(&["job", "enqueue", "--batch", "-"]), listed.as_bytes()).ok();
    let copies = with(&server, "", "--json job list queue:scans").ok();
    assert!(payloads.iter().all(|payload| copies.out.contains(payload)), "{}", copies.out);
    let jobs = copies.json()["jobs"].as_array().unwrap().clone();
    assert_eq!(jobs.iter().filter(|job| job["payload_base64"].is_string()).count(), 1, "the object is JSON");
}

#[test]
#[ignore = "long"]
fn paused_copy_suspends_its_time_limits_under_any_name() {
    let server = server_with_shop();
    let backup = server.dir.path().join("all").display().to_string();
    with(&server, "", &format!("backup {backup}")).ok();
    with(&server, "", "namespace delete shop --force --yes").ok();
    for (name, flag, is_held) in [
        ("active", "", false),
        ("shop", " --paused", true),
        ("copy", " --paused", true),
        ("shop", " --paused --hold", true),
    ] {
        with(&server, "", &format!("namespace restore {name} {backup} --from shop{flag}")).ok();
        let held = with(&server, "", &format!("--json clock accept --yes --namespace {name}")).ok().json();
        assert_eq!(held["since"].is_number(), is_held, "{name}: {held}");
        with(&server, "", &format!("namespace delete {name} --force --yes")).ok();
    }
}
