//! Tests `windlass namespace`, and the commands that must cover all namespaces.

use serde_json::Value;

use crate::cli::support::{Server, run, run_in};

pub(super) fn queues(server: &Server, args: &[&str]) -> Vec<String> {
    let listed = server.run(&[&["--json", "queue", "list"], args].concat()).ok().json();
    listed
        .as_array()
        .expect("a list")
        .iter()
        .map(|queue| queue["name"].as_str().expect("a name").to_owned())
        .collect()
}

pub(super) fn server_with_shop() -> Server {
    let server = Server::start();
    assert_eq!(server.run(&["namespace", "create", " shop\n"]).ok().out, "namespace shop created\n");
    server.run(&["--namespace", "shop", "job", "enqueue", "k", "--queue", "orders"]).ok();
    server
}

#[test]
fn namespace_is_created_used_changed_and_deleted() {
    let server = server_with_shop();
    assert_eq!(
        (queues(&server, &["--namespace", "shop"]), queues(&server, &[])),
        (vec!["orders".to_owned()], vec![])
    );
    // The address may name a namespace, as it does in an application's environment.
    let address = format!("{}/shop", server.native());
    let set = ["--json", "namespace", "set", "shop", "--max-bytes", "2 GiB", "--server", &address];
    assert_eq!(server.run(&set).ok().json()["max_bytes"], 2_u64 << 30);
    assert!(server.run(&["namespace", "get", "shop"]).ok().out.contains("of at most 2"));
    let listed = server.run(&["namespace", "list"]).ok().out;
    assert!(
        listed.lines().nth(2).is_some_and(|row| row.starts_with("shop") && row.contains("active")),
        "{listed}"
    );
    assert!(server.run(&["namespace", "delete", "shop"]).fails(4).err.contains("--force"));
    server.run(&["namespace", "delete", "shop", "--force", "--yes"]).ok();
    assert!(server.run(&["queue", "list", "--namespace", "shop"]).fails(3).err.contains("no namespace shop"));
}

#[test]
fn namespace_flag_is_refused_where_it_would_be_ignored() {
    let dir = tempfile::tempdir().unwrap();
    for command in ["server", "doctor", "check"] {
        assert!(
            run_in(dir.path(), &[command, "--namespace", "shop"]).fails(2).err.contains("does not apply")
        );
    }
}

#[test]
#[ignore = "long"]
fn backup_and_copy_contain_all_namespaces() {
    let mut server = server_with_shop();
    let root = server.dir.path().to_owned();
    let path = |name: &str| root.join(name).to_str().unwrap().to_owned();
    assert!(server.run(&["backup", &path("all")]).ok().out.contains("contains all 2 namespaces"));
    let one = server.run(&["backup", &path("one"), "--namespace", "shop"]).ok().out;
    assert!(one.contains("windlass namespace restore shop"), "{one}");
    let target = tempfile::tempdir().unwrap();
    run_in(target.path(), &["store", "copy", &path("all"), "data"]).ok();
    server.process = Server::in_dir(target.path());
    assert_eq!(queues(&server, &["--namespace", "shop"]), ["orders"]);
}

#[test]
#[ignore = "long"]
fn deleted_namespace_is_restored_from_its_backup() {
    let server = server_with_shop();
    let backup = server.dir.path().join("shop").to_str().unwrap().to_owned();
    server.run(&["backup", &backup, "--namespace", "shop"]).ok();
    server.run(&["namespace", "delete", "shop", "--force", "--yes"]).ok();
    let Server { process, dir } = server;
    let restore = |name: &str| run_in(dir.path(), &["store", "restore", name, &backup, "data"]);
    restore("shop").fails(4);
    process.stop();
    restore("shop").ok();
    assert!(restore("shop").fails(4).err.contains("already exists"));
    restore("copy").ok();
    let server = Server { process: Server::in_dir(dir.path()), dir };
    for name in ["shop", "copy"] {
        assert_eq!(queues(&server, &["--namespace", name]), ["orders"]);
    }
}

#[test]
fn backup_that_cannot_read_every_namespace_leaves_nothing() {
    let server = server_with_shop();
    let with = |token: &str, args: &[&str]| {
        let mut command = server.command(args);
        command.env("WINDLASS_ACCESS_TOKEN", token);
        run(command)
    };
    let own = server.run(&["token", "create", "me", "--role", "admin"]).ok().out;
    let dir = server.dir.path().join("backup");
    assert!(with(&own, &["backup", dir.to_str().unwrap()]).fails(4).err.contains("--all-namespaces"));
    assert!(!dir.exists());
    let all = with(&own, &["token", "create", "ops", "--role", "admin", "--all-namespaces"]).ok().out;
    with(&all, &["backup", dir.to_str().unwrap()]).ok();
    let tokens = with(&all, &["--json", "token", "list"]).ok().json();
    assert_eq!(
        [&tokens[0]["all_namespaces"], &tokens[1]["all_namespaces"]],
        [&Value::Null, &Value::Bool(true)]
    );
}

#[test]
fn doctor_finds_damage_in_a_namespace() {
    let Server { process, dir } = server_with_shop();
    process.stop();
    let doctor = || run_in(dir.path(), &["doctor", "--data-dir", "data"]);
    assert!(doctor().ok().out.contains("namespace  shop-"));
    let shop = std::fs::read_dir(dir.path().join("data/namespaces")).unwrap().next().unwrap().unwrap().path();
    let foreign = shop.with_file_name("blog-0000000000000000");
    std::fs::rename(&shop, &foreign).unwrap();
    assert!(doctor().fails(6).out.contains("the store of another namespace"));
    std::fs::rename(&foreign, &shop).unwrap();
    std::fs::write(shop.join("MANIFEST"), "damaged").unwrap();
    assert!(doctor().fails(6).out.contains("FAIL  namespace  shop-"));
    std::fs::remove_dir_all(&shop).unwrap();
    assert!(doctor().fails(6).out.contains("the directory is missing"));
}

#[test]
fn namespace_at_its_connection_limit_can_be_managed_and_backed_up() {
    let server = server_with_shop();
    server.run(&["namespace", "set", "shop", "--max-connections", "1"]).ok();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = runtime
        .block_on(windlass_worker::Client::connect(format!("{}/shop", server.process.address("native"))))
        .unwrap();
    let refused = server.run(&["job", "enqueue", "k", "--namespace", "shop", "--retry-for", "0"]);
    assert!(refused.err.contains("limit of 1 connections"), "{}", refused.err);
    server.run(&["backup", server.dir.path().join("copy").to_str().unwrap()]).ok();
    assert_eq!(queues(&server, &["--namespace", "shop"]), ["orders"]);
    runtime.block_on(client.close());
}

#[test]
fn worker_connects_to_a_namespace_whose_producers_have_all_connections() {
    let server = server_with_shop();
    server.run(&["namespace", "set", "shop", "--max-connections", "1"]).ok();
    let ops = server.run(&["token", "create", "ops", "--role", "admin", "--all-namespaces"]).ok().out;
    let command = |token: &str, line: &str| {
        let mut command = server.command(&Vec::from_iter(line.split(' ')));
        command.env("WINDLASS_ACCESS_TOKEN", token.trim());
        command
    };
    let create =
        |role| run(command(&ops, &format!("token create {role} --role {role} --namespace shop"))).ok().out;
    let (producer, worker) = (create("producer"), create("worker"));
    let enqueue = |token: &str| run(command(token, "job enqueue k --retry-for 0"));
    let _waiting = windlass_tests::process::Process::spawn(&mut command(
        &producer,
        "job enqueue k --queue held --wait=600s",
    ))
    .unwrap();
    let is_refused = || {
        run(command(&ops, "queue list --namespace shop")).out.contains("held")
            && enqueue(&producer).err.contains("limit of 1")
    };
    windlass_tests::wait::until_blocking("producers are refused", crate::cli::support::TIMEOUT, || {
        is_refused().then_some(())
    });
    enqueue(&worker).ok();
    assert!(run(command(&ops, "alert list --namespace shop")).out.contains("limit of 1 connections"));
    let revoked = run(command(&ops, &format!("token revoke {}", worker.trim())));
    assert!(revoked.err.contains("--namespace shop"), "{}", revoked.err);
}

#[test]
fn copy_under_another_name_does_not_accept_the_tokens_of_the_original() {
    let server = server_with_shop();
    let with = |server: &Server, token: &str, args: &[&str]| {
        let mut command = server.command(args);
        command.env("WINDLASS_ACCESS_TOKEN", token.trim());
        run(command)
    };
    let ops = server.run(&["token", "create", "ops", "--role", "admin", "--all-namespaces"]).ok().out;
    let web =
        with(&server, &ops, &["token", "create", "web", "--role", "admin", "--namespace", "shop"]).ok().out;
    let backup = server.dir.path().join("shop").to_str().unwrap().to_owned();
    with(&server, &ops, &["backup", &backup, "--namespace", "shop"]).ok();
    let Server { process, dir } = server;
    process.stop();
    run_in(dir.path(), &["store", "restore", "copy", &backup, "data"]).ok();
    let server = Server { process: Server::in_dir(dir.path()), dir };
    with(&server, &web, &["queue", "list"]).ok();
    assert!(with(&server, &web.replace(".shop", ".copy"), &["queue", "list"]).err.contains("token"));
    assert!(with(&server, &ops, &["queue", "list", "--namespace", "copy"]).ok().out.contains("orders"));
}

#[test]
fn flag_reserves_the_management_before_there_is_a_second_namespace() {
    let api = crate::workflows::ApiServer::with(&["--reserve-management"]);
    let made = api.api.ok("POST /tokens", &serde_json::json!({"name": "team", "role": "admin"}));
    let team = api.api.with_token(made["secret"].as_str().expect("a secret"));
    team.refused("PUT /namespaces/payroll", &serde_json::json!({}), "denied");
}

#[test]
fn reserved_management_is_closed_to_the_admins_of_default() {
    let api = crate::workflows::ApiServer::with(&[]);
    let with = |token: &str, line: &str| {
        let mut command = std::process::Command::new(windlass_tests::process::binary());
        command.args(line.split(' ')).env("WINDLASS_SERVER", api.server.address());
        command.env("WINDLASS_ACCESS_TOKEN", token.trim());
        run(command)
    };
    let ops = with("", "token create ops --role admin --all-namespaces").ok().out;
    let team = with(&ops, "token create team --role admin").ok().out;
    with(&ops, "namespace create payroll").ok();
    for line in [
        "namespace list",
        "namespace delete payroll",
        "token create x --role admin --all-namespaces",
        "node drain",
    ] {
        assert!(with(&team, line).err.contains("affects all namespaces"), "{line}");
    }
    let dir = tempfile::tempdir().expect("a directory");
    let backup = format!("backup {} --namespace default", dir.path().join("copy").display());
    assert!(with(&team, &backup).err.contains("affects all namespaces"));
    for key in ["server", "server:backup"] {
        assert!(with(&team, &format!("alert silence {key} --for 1h")).err.contains("whole server"));
        with(&ops, &format!("alert silence {key} --for 1h")).ok();
    }
    with(&team, "alert silence failure --for 1h").ok();
    assert!(with(&team, "token revoke ops").err.contains("there is no token"));
    assert_eq!([&team, &ops].map(|token| with(token, "audit").ok().out.contains("payroll")), [false, true]);
}

#[tokio::test(flavor = "multi_thread")]
async fn list_counts_stored_jobs_and_the_messages_of_streams() {
    let server = Server::start();
    server.run(&["stream", "set", "sales", "--topics", "sold"]).ok();
    server.run(&["message", "publish", "sold"]).ok();
    let id = server.run(&["job", "enqueue", "k", "--retention", "1d"]).ok().out;
    server.run(&["job", "cancel", id.trim()]).ok();
    let are_counted = async || {
        let all = server.run(&["--json", "namespace", "list"]).ok().json();
        all[0]["stored_jobs"] == 1 && all[0]["stream_messages"] == 1
    };
    windlass_tests::wait::until("both are counted", windlass_tests::api::TIMEOUT, are_counted).await.unwrap();
}
