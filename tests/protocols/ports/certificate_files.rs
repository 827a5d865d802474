//! Tests that a server with an unusable certificate or key does not start, and that the error names the file
//! and the problem.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use windlass_tests::certs::{Authority, Signed, flags};
use windlass_tests::process::binary;

/// Asserts that `windlass check` and `windlass server` both fail with these flags, and returns the server's
/// error output.
fn refusal(args: &[String]) -> Result<String> {
    let data = tempfile::tempdir()?;
    let mut message = String::new();
    for verb in ["check", "server"] {
        let ports = ["--http", "off", "--native", "127.0.0.1:0", "--faktory", "off", "--gossip", "off"];
        let output = Command::new(binary())
            .arg(verb)
            .args(ports)
            .arg("--data-dir")
            .arg(data.path())
            .args(args)
            .output()?;
        message = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(output.status.code() == Some(2), "{verb}: {} {message}", output.status);
    }
    Ok(message)
}

fn names(message: &str, path: &Path, why: &str) {
    assert!(
        message.contains(&path.display().to_string()) && message.contains(why),
        "{why:?} is not in: {message}"
    );
}

#[test]
fn certificate_errors_name_the_file_and_the_problem() -> Result<()> {
    let (ours, other) = (Authority::new(), Authority::new());
    ours.sign(&Signed::default());
    other.sign(&Signed::default());
    let missing = ours.cert().with_file_name("nothing.pem");
    names(&refusal(&flags(&missing, &ours.key()))?, &missing, "cannot be read");
    names(&refusal(&flags(&ours.key(), &ours.key()))?, &ours.key(), "contains no certificate");
    names(&refusal(&flags(&ours.cert(), &ours.cert()))?, &ours.cert(), "contains no private key");
    names(&refusal(&flags(&ours.cert(), &other.key()))?, &other.key(), "is not the key of the certificate");
    let half = std::fs::read_to_string(ours.cert())?;
    std::fs::write(&missing, &half[..half.len() / 2])?;
    names(&refusal(&flags(&missing, &ours.key()))?, &missing, "-----END line is missing");
    let encrypted = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMAA=\n-----END ENCRYPTED PRIVATE KEY-----\n";
    std::fs::write(&missing, encrypted)?;
    names(&refusal(&flags(&ours.cert(), &missing))?, &missing, "the key is encrypted");
    let alone = &flags(&ours.cert(), &ours.key())[..2];
    let message = refusal(alone)?;
    ensure!(message.contains("tls_cert") && message.contains("tls_key"), "{message}");
    Ok(())
}

/// `echo $KEY > server.key` and folded YAML text both put a PEM key on a single line, and the server must
/// accept that. The error for an invalid key must not include the key.
#[test]
fn tls_key_without_line_breaks_is_accepted_and_errors_never_include_the_key() -> Result<()> {
    let ours = Authority::new();
    ours.sign(&Signed::default());
    let (cert, key) = (std::fs::read_to_string(ours.cert())?, std::fs::read_to_string(ours.key())?);
    let check = || {
        Command::new(binary())
            .arg("check")
            .args(ours.flags())
            .current_dir(ours.cert().with_file_name("."))
            .output()
    };
    for between in [" ", "\r\n", "\n\n"] {
        std::fs::write(ours.key(), key.replace('\n', between))?;
        std::fs::write(ours.cert(), format!("\u{feff}{}", cert.replace('\n', between)))?;
        let message = check()?;
        ensure!(message.status.success(), "{}", String::from_utf8_lossy(&message.stderr));
    }
    let body = key.lines().nth(1).expect("a line of the key");
    for broken in [
        key.replace("-----END", "----END"),
        key.replace('\n', "\\n"),
        key.replacen(body, &format!("{body}?"), 1),
        key[..key.len() / 2].to_owned(),
    ] {
        std::fs::write(ours.key(), broken)?;
        let message = refusal(&ours.flags())?;
        let bytes = format!("{}, {}", body.as_bytes()[0], body.as_bytes()[1]);
        ensure!(!message.contains(&body[..8]) && !message.contains(&bytes), "{message}");
    }
    Ok(())
}

#[test]
fn dev_command_refuses_tls_and_suggests_the_server_command() -> Result<()> {
    let ours = Authority::new();
    ours.sign(&Signed::default());
    let output = Command::new(binary()).args(["dev", "--ephemeral"]).args(ours.flags()).output()?;
    let message = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(2) && message.contains("windlass server"), "{message}");
    Ok(())
}
