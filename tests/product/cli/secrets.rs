//! Tests that the server's secrets appear neither in the process list nor in the environment of shell jobs.

use crate::cli::support::{Process, Server, run, run_in, windlass};

const URL: &str = "postgres://app:hunter2@127.0.0.1:1/jobs";

#[test]
fn secret_on_the_command_line_is_refused_with_a_remedy() {
    let dir = tempfile::tempdir().expect("a directory");
    for (line, remedy) in [
        ("server --store URL", "--store-file or WINDLASS_STORE"),
        ("dev --outbox=URL", "--outbox-file"),
        ("check --database eu=URL", "--database-file"),
        ("check --store postgresql://app@127.0.0.1:1/jobs?password=hunter2", "--store-file"),
        ("check --alert-url https://localhost/hunter2", "--alert-url-file"),
        ("check --ping-url https://localhost/hunter2", "WINDLASS_PING_URL"),
        ("store migrate URL", "@FILE"),
        ("store copy backup data --replaces URL", "@FILE"),
        ("store copy data URL", "@FILE"),
        ("store pause URL", "@FILE"),
        ("store orphans --store URL", "--store-file"),
        ("bench nodes --store URL", "@FILE"),
    ] {
        let error = run_in(dir.path(), &Vec::from_iter(line.replace("URL", URL).split(' '))).fails(2).err;
        assert!(error.contains("process list") && error.contains(remedy), "{line}: {error}");
        assert!(!error.contains("hunter2"), "{error}");
    }
    let mut check = windlass(&["check", "--outbox", "postgres://app@127.0.0.1:1/shop"]);
    check.env("WINDLASS_STORE", URL).current_dir(dir.path());
    run(check).ok();
}

fn environment_of_a_job(native: &str) -> String {
    run(windlass(&["job", "enqueue", "shell", "--payload", "\"env\"", "--wait=60s", "--server", native]))
        .ok()
        .out
}

#[test]
fn shell_job_inherits_no_setting_of_a_server() {
    let server = Server::start();
    let mut worker = server.command(&["worker", "run", "--shell", "--json"]);
    worker.envs(["WINDLASS_STORE", "WINDLASS_OUTBOX", "WINDLASS_DATABASE"].map(|name| (name, URL)));
    worker.env("AWS_SECRET_ACCESS_KEY", "the job's own");
    let _worker = Process::start(worker);
    let variables = environment_of_a_job(&server.native());
    assert!(!variables.contains("hunter2") && variables.contains("the job's own"), "{variables}");
}

#[test]
fn shell_job_does_not_inherit_the_keys_of_the_backups_bucket() {
    let dir = tempfile::tempdir().expect("a directory");
    // With a store, the server starts although the bucket does not respond.
    run_in(dir.path(), &["store", "create"]).ok();
    let bucket = windlass_tests::process::ReservedPort::loopback().expect("a port");
    let mut dev =
        windlass(&["dev", "--json", "--backup-to", "s3://acme/windlass", "--native", "127.0.0.1:0"]);
    dev.args(["--http", "off", "--gossip", "off", "--faktory", "off"]).current_dir(dir.path());
    dev.env("AWS_ENDPOINT_URL", format!("http://{}", bucket.address)).env("AWS_ALLOW_HTTP", "true");
    dev.envs(
        ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"].map(|name| (name, "hunter2")),
    );
    let dev = Process::start(dev);
    let variables = environment_of_a_job(&dev.address("native"));
    assert!(!variables.contains("hunter2") && variables.contains("WINDLASS_JOB_ID"), "{variables}");
}

#[test]
fn shell_job_cannot_read_the_environment_of_its_worker_in_proc() {
    let server = Server::start();
    let dev = "dev --ephemeral --native 127.0.0.1:0 --http off --gossip off --faktory off".to_owned();
    for line in [format!("worker run --shell --server {}", server.native()), dev] {
        let mut worker = std::process::Command::new("setpriv");
        if rustix::process::geteuid().is_root() {
            // Root can read every process unless it drops its capabilities.
            worker.args(["--bounding-set", "-all"]);
        }
        worker.arg(windlass_tests::process::binary()).args(line.split(' ')).arg("--json");
        worker.env("MARK", "hunter2");
        let worker = Process::start(worker);
        let native = if line.starts_with("dev") { worker.address("native") } else { server.native() };
        let count = r#""for pid in $$ $PPID; do cat /proc/$pid/environ | grep -c hunter2; done; true""#;
        let job = ["job", "enqueue", "shell", "--payload", count, "--wait=60s", "--server", &native];
        let counts = run(windlass(&job)).ok().out;
        assert_eq!(Vec::from_iter(counts.split_whitespace()), ["1", "0"], "{line}");
    }
}
