//! These tests cover the precedence of flags, environment variables and the configuration file, and the
//! suggestions in errors.

use std::fs;

use windlass_tests::process::ReservedPort;

use crate::cli::support::{Process, Server, run, run_in, windlass};

#[test]
fn check_command_shows_the_effective_value_and_source_of_each_setting() {
    let dir = tempfile::tempdir().expect("a directory");
    let text = "cluster = \"from-file\"\nhttp = \"off\"\nlease = \"20s\"\n";
    fs::write(dir.path().join("windlass.toml"), text).expect("the file is written");
    let mut command = windlass(&["check", "--json", "--lease", "30s"]);
    command.current_dir(dir.path()).env("WINDLASS_CLUSTER", "from-env");
    let got = run(command).ok().json();
    assert_eq!(got["cluster"]["value"], "from-env");
    assert_eq!(got["cluster"]["origin"], "$WINDLASS_CLUSTER");
    assert_eq!(got["http"]["value"], "off");
    assert_eq!(got["http"]["origin"], "windlass.toml:2");
    assert_eq!(
        (got["lease"]["value"].as_str(), got["lease"]["origin"].as_str()),
        (Some("30s"), Some("--lease"))
    );
    assert_eq!(got["native"]["origin"], "default");
}

#[test]
fn unknown_config_key_is_refused_with_a_suggestion_and_line_number() {
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("windlass.toml"), "http = \"off\"\nhartbeat = \"1s\"\n")
        .expect("the file is written");
    for command in [&["check"][..], &["server"], &["dev"]] {
        let output = run_in(dir.path(), command).fails(2);
        assert!(
            output.err.contains("windlass.toml:2: there is no key hartbeat; did you mean heartbeat?"),
            "{}",
            output.err
        );
    }
    assert!(!dir.path().join("windlass-data").exists(), "nothing was started");
}

#[test]
fn server_refuses_invalid_settings_and_public_ports_without_a_token() {
    let dir = tempfile::tempdir().expect("a directory");
    let output = run_in(dir.path(), &["server", "--lease", "soon"]).fails(2);
    assert!(output.err.contains("--lease") && output.err.contains("not a duration"), "{}", output.err);
    // Use free ports, because the server binds them before it opens the store and finds that there are no
    // tokens.
    let open =
        ["server", "--http", "0.0.0.0:0", "--native", "127.0.0.1:0", "--faktory", "off", "--gossip", "off"];
    let output = run_in(dir.path(), &open).fails(2);
    assert!(output.err.contains("--insecure-bind"), "{}", output.err);
    let output = run_in(dir.path(), &["server", "--lease", "1s"]).fails(2);
    assert!(output.err.contains("three heartbeat intervals"), "{}", output.err);
    let output = run_in(dir.path(), &["check", "--config", "absent.toml"]).fails(2);
    assert!(output.err.contains("absent.toml"), "{}", output.err);
}

/// The manual uses `1` in its examples, but a boolean environment variable accepts all common spellings of
/// true and false.
#[test]
fn boolean_environment_variable_accepts_numbers_and_words() {
    let server = Server::start();
    for value in ["1", "true", "yes", "0", "false", ""] {
        let mut command = windlass(&["queue", "ls"]);
        command.env("WINDLASS_SERVER", server.process.address("native")).env("WINDLASS_NO_FOLLOW", value);
        run(command).ok();
    }
}

#[test]
fn command_does_not_connect_by_the_url_of_the_libraries_and_says_so() {
    let mut command = windlass(&["queue", "ls", "--server", "127.0.0.1:1"]);
    command.env("WINDLASS_URL", "http://127.0.0.1:2");
    let error = run(command).err;
    assert!(error.contains("does not use WINDLASS_URL, so set WINDLASS_SERVER"), "{error}");
}

#[test]
fn server_warns_of_a_misspelt_variable_but_not_of_those_of_the_libraries() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = windlass(&["server", "--json", "--store", "memory"]);
    command.args(["--http", "off", "--native", "127.0.0.1:0", "--faktory", "off", "--gossip", "off"]);
    command.current_dir(dir.path());
    command.envs(["WINDLASS_URL", "WINDLASS_BINARY", "WINDLASS_CLUSTR"].map(|name| (name, "x")));
    let (_, stderr) = Process::start(command).stop();
    let unknown: Vec<_> = stderr.lines().filter(|line| line.contains("there is no such setting")).collect();
    assert!(matches!(unknown[..], [line] if line.contains("WINDLASS_CLUSTR")), "{stderr}");
}

/// The server does not change the permissions of an existing directory, but logs how to restrict them.
#[test]
fn server_warns_if_other_users_can_read_the_data_directory() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    fs::create_dir(&data).expect("a directory");
    for (mode, warns) in [(0o755, true), (0o700, false)] {
        fs::set_permissions(&data, fs::Permissions::from_mode(mode)).expect("the permissions are set");
        let (code, err) = Server::in_dir(dir.path()).stop();
        assert_eq!((code, err.contains("chmod 700 data")), (0, warns), "{err}");
        assert_eq!(data.metadata().expect("the directory exists").permissions().mode() & 0o777, mode);
    }
}

/// `check` cannot see the tokens in the store, so it only warns that other machines could reach the server.
#[test]
fn check_command_warns_about_a_public_port_without_a_token() {
    let dir = tempfile::tempdir().expect("a directory");
    let output = run_in(dir.path(), &["check", "--http", "0.0.0.0:0"]).ok();
    assert!(output.err.contains("HTTP") && output.err.contains("access token"), "{}", output.err);
    let output = run_in(dir.path(), &["check", "--http", "0.0.0.0:0", "--insecure-bind"]).ok();
    assert!(!output.err.contains("access token"), "{}", output.err);
}

#[test]
fn usage_errors_exit_with_code_2() {
    for args in
        [&["job", "enqueu"][..], &["server", "--htpp", "off"], &["job", "get", "not-a-uuid"], &["frobnicate"]]
    {
        let output = run(windlass(args));
        assert_eq!(output.code, 2, "{args:?}: {}", output.err);
        assert!(output.out.is_empty(), "messages go to stderr");
    }
    let output = run(windlass(&["job", "get", "not-a-uuid", "--json"])).fails(2);
    assert!(output.err.starts_with("{\"error\":{\"code\":\"usage\""), "{}", output.err);
    assert!(
        run(windlass(&["job", "enqueu"])).err.contains("enqueue"),
        "the most similar subcommand is suggested"
    );
}

#[test]
fn help_version_and_shell_completions_print_the_expected_text() {
    let help = run(windlass(&["job", "enqueue", "--help"])).ok().out;
    let (examples, usage) = (help.find("Examples:"), help.find("Usage:"));
    assert!(examples.is_some() && examples < usage, "{help}");
    for shell in ["bash", "zsh", "fish"] {
        let script = run(windlass(&["completions", shell])).ok().out;
        assert!(script.contains("enqueue") && script.contains("read-only-dashboard"), "{shell}");
    }
    let version = run(windlass(&["version", "--json"])).ok().json();
    assert_eq!(version["version"], env!("CARGO_PKG_VERSION"));
    let expected = concat!("windlass ", env!("CARGO_PKG_VERSION"), " (time zones 2");
    for args in [["version"], ["--version"]] {
        assert!(run(windlass(&args)).ok().out.starts_with(expected));
    }
}

#[test]
fn test_server_refuses_any_store_but_memory() {
    let dir = tempfile::tempdir().expect("a directory");
    let ports = ["--native", "127.0.0.1:0", "--http", "off", "--faktory", "off", "--gossip", "off"];
    let refused = |args: &[&str], origin: &str| {
        let output = run_in(dir.path(), &[&["server", "--test"], &ports[..], args].concat()).fails(2);
        assert!(output.err.contains(&format!("only with the memory store, but {origin} ")), "{}", output.err);
    };
    refused(&["--store", "sled"], "--store");
    let port = ReservedPort::loopback().expect("a free port");
    fs::write(dir.path().join("url"), format!("postgres://{}/jobs", port.address))
        .expect("the file is written");
    refused(&["--store", "memory", "--store-file", "url"], "--store-file");
    fs::write(dir.path().join("windlass.toml"), "store = \"sled\"\n").expect("the file is written");
    refused(&[], "windlass.toml:1");
    assert!(!dir.path().join("windlass-data").exists(), "nothing was started");
}
