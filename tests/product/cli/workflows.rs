//! These tests check `windlass workflow`, and the steps and signals of `windlass job`.

use std::time::Duration;

use serde_json::{Value, json};
use windlass_tests::wait::until_blocking;
use windlass_worker::{Error, JobCtx, Verdict, Worker};

use crate::cli::support::{CommandOutput, Server, TIMEOUT, run_with_input};

/// A server, and a worker with the handlers `echo`, `die` and `approve`.
struct ServerWithWorker {
    server: Server,
    _worker: windlass_worker::RunningWorker,
    _runtime: tokio::runtime::Runtime,
}

async fn approve(job: JobCtx) -> Result<Value, Error> {
    job.save("account", &json!({"id": 7})).await?;
    job.wait_for("approved/1", Duration::from_secs(3_600)).await.map(Option::unwrap_or_default)
}

impl ServerWithWorker {
    fn start() -> ServerWithWorker {
        let (server, runtime) = (Server::start(), tokio::runtime::Runtime::new().expect("a runtime"));
        let worker = Worker::builder(server.native())
            .gossip(false)
            .handle("echo", async |value: Value| Ok::<_, Error>(value))
            .handle("die", async |_: Value| Verdict::dead("the printer is out of paper"))
            .handle("approve", approve);
        let worker = runtime.block_on(async { worker.build().start() }).expect("the worker starts");
        ServerWithWorker { server, _worker: worker, _runtime: runtime }
    }

    fn run(&self, line: &str) -> CommandOutput {
        self.server.run(&line.split(' ').collect::<Vec<_>>())
    }

    /// Starts the workflow with these nodes from stdin.
    fn start_nodes(&self, nodes: &Value, flags: &str) -> CommandOutput {
        let args: Vec<_> = ["workflow", "start", "-"].into_iter().chain(flags.split_whitespace()).collect();
        run_with_input(self.server.command(&args), json!({ "nodes": nodes }).to_string().as_bytes())
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        std::fs::write(self.server.dir.path().join(name), bytes).expect("the file is written");
    }
}

#[track_caller]
fn assert_line(text: &str, words: &[&str]) {
    assert!(
        text.lines().any(|line| words.iter().all(|word| line.contains(word))),
        "no {words:?} in:\n{text}"
    );
}

#[test]
fn workflow_starts_once_from_a_file_saved_on_windows_and_prints_results() {
    let cli = ServerWithWorker::start();
    let text = "\u{feff}{\r\n \"name\": \"order-42\",\r\n \"nodes\": {\r\n  \"größe\": {\"kind\": \"echo\", \
                \"payload\": {\r\n\"to\": \"北京\"}},\r\n  \"ship\": {\"kind\": \"echo\", \"after\": [\"größe\"]}}}\r\n";
    cli.write("order.json", text);
    assert_eq!(cli.run("workflow start order.json --wait").ok().out, "order-42 succeeded\n");
    assert_eq!(cli.run("workflow results order-42 ship").ok().json_lines(), [json!({"to": "北京"})]);
    assert_eq!(
        cli.run("workflow results order-42 größe --json").ok().json()["results"],
        json!([{"to": "北京"}])
    );
    let again = cli.run("workflow start order.json").ok();
    assert!(again.out == "order-42\n" && again.err.contains("nothing was started"), "{again:?}");
    let renamed = cli.run("workflow start order.json --name order-43 --json").ok().json();
    assert_eq!((&renamed["name"], &renamed["duplicate"]), (&json!("order-43"), &json!(false)));
    assert_eq!(cli.run("workflow wait order-43 --json").ok().json()["state"], "succeeded");

    let page = cli.run("workflow list --limit 1").ok();
    assert!(page.out.contains("order-43") && !page.out.contains("order-42") && page.err.contains("--cursor"));
    assert_line(&cli.run("workflow list --limit 1 --all").ok().out, &["order-42", "2 succeeded"]);
    assert_eq!(cli.run("workflow list --state dead").ok().out, "");
    cli.run("workflow cancel order-42").fails(4);
}

#[test]
fn deleting_finished_workflows_frees_their_space_and_their_names() {
    let cli = ServerWithWorker::start();
    let nodes = json!({"a": {"kind": "echo", "payload": "x".repeat(300_000)}});
    for name in ["one", "two", "three"] {
        cli.start_nodes(&nodes, &format!("--name {name} --wait")).ok();
    }
    cli.start_nodes(&json!({"a": {"kind": "die"}}), "--name dead --wait").fails(1);
    assert_line(&cli.run("workflow get one").ok().out, &["stores 293.", "KiB"]);
    assert_line(&cli.run("workflow delete dead").fails(4).err, &["cancel it first"]);
    assert_eq!(cli.run("workflow delete one").ok().out, "one deleted\n");
    cli.run("workflow get one").fails(3);
    assert_line(&cli.run("workflow delete --finished").fails(2).err, &["2 workflows have", "--yes"]);
    assert_eq!(cli.run("workflow delete --finished --yes").ok().out, "2 workflows were deleted\n");
    assert_eq!(cli.run("workflow list --json").ok().json()["workflows"].as_array().map(Vec::len), Some(1));
    let again = cli.start_nodes(&nodes, "--name two --json").ok().json();
    assert_eq!(again["duplicate"], false);
}

#[test]
fn dead_workflow_names_its_node_and_can_be_retried_and_cancelled() {
    let cli = ServerWithWorker::start();
    let nodes =
        json!({"pack": {"kind": "die"}, "ship": {"kind": "echo", "queue": "depot", "after": ["pack"]}});
    let failed = cli.start_nodes(&nodes, "--name order --wait").fails(1);
    assert_line(&failed.err, &["dead", "node pack", "out of paper", "windlass workflow get order"]);
    let shown = cli.run("workflow get order").ok().out;
    assert!(shown.starts_with("order  dead for "), "{shown}");
    assert_line(&shown, &["pack", "dead", "default", "out of paper"]);
    assert_line(&shown, &["ship", "held", "depot", "waits for pack"]);
    assert_line(
        &cli.run("workflow list --state dead").ok().out,
        &["order", "1 dead, 1 held", "out of paper"],
    );
    let job = cli.run("workflow get order --json").ok().json()["nodes"][0]["job"].clone();
    let job = cli.run(&format!("job get {}", job.as_str().expect("an id"))).ok().out;
    assert_line(&job, &["workflow", "order, node pack"]);

    assert_eq!(cli.run("workflow retry order").ok().out, "order: 1 job retried\n");
    cli.run("workflow wait order").fails(1);
    assert_eq!(cli.run("workflow cancel unknown order").fails(3).out, "order cancelled\n");
    assert_line(&cli.run("workflow wait order").fails(1).err, &["cancelled"]);
    cli.run("workflow retry order").fails(4);
}

#[test]
fn wait_that_times_out_says_why_the_workflow_runs() {
    let cli = ServerWithWorker::start();
    let name = cli.start_nodes(&json!({"mails": {"batch": {}}}), "").ok().out;
    let waited = cli.run(&format!("workflow wait {} --timeout 20ms", name.trim())).fails(1);
    assert_line(&waited.err, &["did not finish within 20ms", "node mails", "the batch is open"]);
    let waited = cli.run(&format!("workflow wait {} --timeout 0 --json", name.trim())).fails(1);
    assert!(waited.err.contains(r#""code":"timeout""#), "{waited:?}");
    cli.run(&format!("workflow results {} mails", name.trim())).fails(4);
    for verb in ["get", "wait", "retry"] {
        cli.run(&format!("workflow {verb} unknown")).fails(3);
    }
}

#[test]
fn workflow_of_200_nodes_fits_a_screen_and_begins_with_the_dead_node() {
    let cli = ServerWithWorker::start();
    let node = |n| (format!("part-{n:03}"), json!({"kind": if n == 150 { "die" } else { "echo" }}));
    cli.start_nodes(&Value::Object((0..200).map(node).collect()), "--name wide --wait").fails(1);
    let shown = cli.run("workflow get wide").ok().out;
    let lines: Vec<_> = shown.lines().collect();
    assert_eq!(lines[1], "nodes: 1 dead, 199 succeeded");
    assert!(lines.len() < 24 && lines[4].starts_with("part-150") && shown.contains("191 more"), "{shown}");
    assert_eq!(cli.run("workflow get wide --all").ok().out.matches("part-").count(), 200);
}

#[test]
fn invalid_file_is_a_usage_error_that_starts_nothing() {
    let cli = ServerWithWorker::start();
    let cycle =
        json!({"nodes": {"egg": {"kind": "k", "after": ["hen"]}, "hen": {"kind": "k", "after": ["egg"]}}});
    let utf16: Vec<u8> = "\u{feff}{}".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (bytes, hint) in [
        (b" \n".to_vec(), "bad.json: the file is empty"),
        (utf16, "UTF-8"),
        (b"{\"nodes\": {\n\"a\": {\"kind\": \"k\"},\n}}".to_vec(), "line 3"),
        (br#"{"nodes": {"a": {"kind": "k", "afer": []}}}"#.to_vec(), "afer"),
        (cycle.to_string().into_bytes(), "egg"),
    ] {
        cli.write("bad.json", bytes);
        assert_line(&cli.run("workflow start bad.json").fails(2).err, &[hint]);
    }
    assert_line(&cli.run("workflow start missing.json").fails(2).err, &["missing.json"]);
    assert_eq!(cli.run("workflow list --json").ok().json()["workflows"], json!([]));
}

#[test]
fn steps_are_shown_and_a_signal_wakes_the_job() {
    let cli = ServerWithWorker::start();
    let id = cli.run("job enqueue approve").ok().out.trim().to_owned();
    let steps = until_blocking("the job is suspended", TIMEOUT, || {
        Some(cli.run(&format!("job steps {id}")).ok().out).filter(|steps| steps.contains("suspended"))
    });
    assert_line(&steps, &["account", "saved", r#"{"id":7}"#]);
    assert_line(&cli.run(&format!("job get {id}")).ok().out, &["approved/1", "suspended at the wait"]);
    assert_eq!(cli.run(&format!("job steps {id} --json")).ok().json()["steps"][0]["value"], json!({"id": 7}));

    let refused = cli.run(&format!("job signal {id} approved/1 --payload ada")).fails(2);
    assert!(refused.err.contains("not JSON") && !refused.err.contains("--content-type"), "{refused:?}");
    cli.run(&format!("job reset {id} --wait account")).fails(4);
    assert_line(&cli.run(&format!("job reset {id} --step account")).ok().out, &["account was deleted"]);
    assert_eq!(cli.run(&format!("job signal {id} other --json")).ok().json(), json!({"duplicate": false}));
    assert_line(&cli.run(&format!("job signal {id} other")).ok().out, &["first value stays"]);
    cli.run(&format!("job signal {id} approved/1 --payload \"ada\"")).ok();
    assert_eq!(cli.run(&format!("job wait {id}")).ok().out, "ada\n");
    cli.run(&format!("job get {id}")).ok();
    cli.run(&format!("job signal {id} late")).fails(4);
    cli.run("job signal 01890a5d-ac96-774b-bcce-b302099a8057 go").fails(3);
}
