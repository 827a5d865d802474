//! These tests check that files, variables and values are accepted in the forms that people, shells and
//! editors produce, or are refused with a reason.

use std::fs;

use serde_json::json;

use crate::cli::support::{Process, Server, run, run_in, run_with_input, windlass};

fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// After an invalid line, the user can resume without losing or duplicating a job.
#[test]
fn invalid_line_in_a_batch_file_reports_how_many_jobs_were_already_enqueued() {
    let server = Server::start();
    let ready = || -> u64 {
        let queues = server.run(&["queue", "list", "--json"]).ok().json();
        queues.as_array().expect("a list").iter().filter_map(|queue| queue["counts"]["ready"].as_u64()).sum()
    };
    let lines = |count: u64| -> String {
        let good =
            (1..=count).map(|n| format!("{{\"kind\":\"k\",\"queue\":\"q{}\",\"payload\":{n}}}\n", n % 3));
        good.chain(["{\"kind\":\"k\",\"payload\":oops}\n".to_owned()]).collect()
    };
    let enqueue = |count| {
        let command = server.command(&["job", "enqueue", "--batch", "-"]);
        run_with_input(command, lines(count).as_bytes()).fails(2).err
    };
    let output = enqueue(2_000);
    assert!(output.contains("line 2001: not JSON") && output.contains("nothing was enqueued"), "{output}");
    assert_eq!(ready(), 0);
    let output = enqueue(20_000);
    assert!(
        output.contains("the 20,000 jobs before this line were enqueued")
            && output.contains("tail -n +20001"),
        "{output}"
    );
    assert_eq!(ready(), 20_000);
}

#[test]
fn batch_enqueue_accepts_common_file_formats_and_explains_invalid_files() {
    let server = Server::start();
    let enqueue = |bytes: &[u8]| {
        fs::write(server.dir.path().join("b"), bytes).expect("written");
        server.run(&["job", "enqueue", "--batch", "b", "--payload", "{\"a\":1}", "--json"])
    };
    let two = "{\"kind\":\"a\",\"payload\":null}\n{\"kind\":\"b\"}";
    for file in
        [two.to_owned(), format!("\u{feff}{two}\n"), two.replace('\n', "\r\n\r\n"), format!("\n{two}\n\n\n")]
    {
        assert_eq!(enqueue(file.as_bytes()).ok().json(), json!({ "enqueued": 2, "duplicates": 0 }));
    }
    let jobs = server.run(&["job", "list", "kind:a", "--json"]).ok().json();
    assert!(jobs["jobs"].as_array().expect("jobs").iter().all(|job| job["payload"].is_null()), "{jobs}");
    for (file, expected) in [
        (utf16(two), "line 1: not UTF-8 in column 1; save the file as UTF-8"),
        (
            b"{\"kind\":\"a\"}\n{\"kind\":\"M\xfcller\"}".to_vec(),
            "line 2: not UTF-8 in column 11; save the file as UTF-8",
        ),
        (b"[{\"kind\":\"a\"},{\"kind\":\"b\"}]".to_vec(), "jq -c '.[]' FILE"),
        (b"{\n  \"kind\": \"a\"\n}".to_vec(), "jq -c . FILE"),
        (
            b"{\"kind\":\"a\"}\n{\"kind\":\"b\",\"priority\":\"5\"}".to_vec(),
            "line 2: priority must be a whole number",
        ),
    ] {
        let error = enqueue(&file).fails(2).err;
        assert!(error.contains(&expected.replace('"', "\\\"")), "{error}");
    }
}

#[test]
fn kinds_tags_and_queue_names_are_trimmed() {
    let server = Server::start();
    let args =
        ["job", "enqueue", "send_email\u{a0}", "--tag", "", "--tag", " vip ", "--queue", " mail", "--json"];
    let id = server.run(&args).ok().json()["id"].as_str().expect("an id").to_owned();
    let job = server.run(&["job", "get", &id, "--json"]).ok().json();
    assert_eq!(
        (&job["kind"], &job["tags"], &job["queue"]),
        (&json!("send_email"), &json!(["vip"]), &json!("mail"))
    );
    let output = server.run(&["job", "enqueue", "send\u{200b}_email"]);
    assert!(output.code == 2 && output.err.contains("U+200B"), "{}", output.err);
}

/// Docker keeps the quotes around values, Compose passes empty variables, and editors add newlines.
#[test]
fn environment_variables_are_trimmed_and_ignored_if_empty() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = windlass(&["check", "--json"]);
    command.current_dir(dir.path());
    for (name, value) in [
        ("CLUSTER", "\"prod\""),
        ("HTTP", ""),
        ("LOG", "'warn'"),
        ("MEMORY", "512M\n"),
        ("SEED", "\"a:7422, b:7422\""),
        ("LEASE", "10"),
        ("INSECURE_BIND", "True"),
    ] {
        command.env(format!("WINDLASS_{name}"), value);
    }
    let got = run(command).ok().json();
    for (key, value) in [
        ("cluster", "prod"),
        ("http", "127.0.0.1:7420"),
        ("log", "warn"),
        ("memory", "512MiB"),
        ("seed", "a:7422,b:7422"),
        ("lease", "10s"),
        ("insecure_bind", "true"),
    ] {
        assert_eq!(got[key]["value"], value, "{key}");
    }
    let server = Server::start();
    let mut command = windlass(&["queue", "list"]);
    command.env("WINDLASS_SERVER", format!("\"{}\"\n", server.native()));
    for name in ["TLS_CA", "ACCESS_TOKEN_FILE", "ACCESS_TOKEN", "RETRY_FOR", "CONFIG"] {
        command.env(format!("WINDLASS_{name}"), "");
    }
    run(command).ok();
}

#[test]
fn ambiguous_or_invalid_settings_are_refused_with_advice() {
    let dir = tempfile::tempdir().expect("a directory");
    for (file, expected) in [
        (&b"data_dir = \"~/windlass\""[..], "write the full path"),
        (b"data_dir = \"$HOME/windlass\"", "write the full path"),
        (b"log = \"warning\"", "not a log level; write warn"),
        (b"lease = \"10M\"", "write 10m for minutes"),
        (b"memory = \"99999999GiB\"", "is too large"),
        (b"memory = \"lots\"", "memory = \"lots\" is not a size"),
        (b"advertise = \"http://10.0.0.5\"", "not a host such as"),
        (b"advertise = \"10.0.0.5:7421\"", "not a host such as"),
        (b"advertise = \"$(POD_IP)\"", "not a host such as"),
        (b"hosts = \"*.example.com\"", "is not a host name"),
        (b"hosts = \"a.example.com;b.example.com\"", "is not a host name"),
        (b"backup_to = \"~/backup\"", "write the full path"),
        (
            b"log = \"info\"\ndata_dir = \"/srv/z\xfcrich\"",
            "is not UTF-8 in line 2, column 19; save it as UTF-8",
        ),
    ] {
        fs::write(dir.path().join("windlass.toml"), file).expect("written");
        let error = run_in(dir.path(), &["check"]).fails(2).err;
        assert!(error.contains(expected), "{error}");
    }
    fs::write(dir.path().join("windlass.toml"), utf16("log = \"info\"")).expect("written");
    assert!(run_in(dir.path(), &["check"]).fails(2).err.contains("save it as UTF-8"));
}

/// The server strips quotes from the data directory setting. If a directory's name really contains those
/// quotes, the server must not silently ignore that directory and create an empty store.
#[test]
fn data_dir_setting_in_quotes_is_refused_if_a_directory_name_contains_those_quotes() {
    let dir = tempfile::tempdir().expect("a directory");
    let check = || {
        let mut command = windlass(&["check", "--json"]);
        command.current_dir(dir.path()).env("WINDLASS_DATA_DIR", "\"data\"");
        run(command)
    };
    assert_eq!(check().ok().json()["data_dir"]["value"], "data");
    fs::create_dir(dir.path().join("\"data\"")).expect("a directory");
    assert!(check().fails(2).err.contains("rename that directory"));
}

#[test]
fn secret_passed_as_a_file_name_is_not_printed() {
    let secret = "wl_0000000000001234_5678";
    let dir = tempfile::tempdir().expect("a directory");
    for args in [
        &["check", "--admin-token-file", secret][..],
        &["check", "--faktory-password-file", secret],
        &["check", "--store-file", secret],
        &["queue", "list", "--token-file", secret],
    ] {
        let error = run_in(dir.path(), args).fails(2).err;
        assert!(error.contains("not shown") && !error.contains(secret), "{error}");
    }
}

/// The output of `windlass token create … --faktory > token` can be used as a token file.
#[test]
fn token_file_may_have_a_faktory_password_on_its_second_line() {
    let server = Server::start();
    let made = server.run(&["token", "create", "me", "--role", "admin", "--faktory"]).ok().out;
    assert_eq!(made.lines().count(), 2);
    for file in [made.clone(), format!("\u{feff}{}", made.replace('\n', "\r\n"))] {
        fs::write(server.dir.path().join("token"), file).expect("written");
        server.run(&["token", "list", "--token-file", "token"]).ok();
    }
}

#[test]
fn usage_error_is_not_truncated_in_json_output() {
    let output = run(windlass(&["queue", "pause", &"two\nwords".repeat(30), "--json"])).fails(2).err;
    assert!(output.contains("a queue name must be 1 to 128 bytes long, or up to 255 over AMQP"), "{output}");
    let output = run(windlass(&["job", "enqueue", "k", "--max-attempts", "-1", "--json"])).fails(2).err;
    assert!(output.contains("1..=10000"), "{output}");
}

/// An unknown environment variable only causes a warning, because it may belong to another program. An
/// unknown key in the configuration file is an error.
#[test]
fn server_warns_about_a_misspelt_environment_variable() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command =
        windlass(&["server", "--store", "memory", "--http", "off", "--gossip", "off", "--faktory", "off"]);
    command.args(["--native", "127.0.0.1:0", "--json"]).current_dir(dir.path());
    command.env("WINDLASS_MEMRY", "1GiB").env("WINDLASS_PORT_7420_TCP_PROTO", "tcp");
    let (code, err) = Process::start(command).stop();
    assert!(code == 0 && err.contains("WINDLASS_MEMORY") && !err.contains("TCP_PROTO"), "{err}");
}

#[test]
fn startup_message_names_the_store() {
    let server = Server::start();
    let store = server.process.ready["store"].as_str().expect("a path").to_owned();
    assert!(store.starts_with('/') && store.ends_with("/data"), "{store}");
}
