//! Tests the continuous backup with two S3 servers on loopback, always with explicit keys and an endpoint.

use std::process::Command;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use windlass_tests::process::{Process, ReservedPort, Setting};
use windlass_tests::wait::until_blocking;
use windlass_tests::{http, probe};

use super::TIMEOUT;
use super::continuous::{BackedUp, enqueue};

/// Garage accepts only keys of this form.
const KEY_ID: &str = "GK000000000000000000000000";
const SECRET: &str = "0000000000000000000000000000000000000000000000000000000000000000";

fn setting(port: &ReservedPort, secret: &str) -> Setting {
    let endpoint = format!("http://127.0.0.1:{}", port.number());
    let env = [
        ("AWS_ENDPOINT_URL", &*endpoint),
        ("AWS_ENDPOINT_URL_S3", &endpoint),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_REGION", "us-east-1"),
        ("AWS_SESSION_TOKEN", ""),
        ("AWS_ACCESS_KEY_ID", KEY_ID),
        ("AWS_SECRET_ACCESS_KEY", secret),
    ];
    Setting {
        env: env.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec(),
        ..Setting::default()
    }
}

fn survives_an_outage_and_a_lost_disk(service: &Process, port: &ReservedPort, bucket: &str) -> Result<()> {
    ensure!(BackedUp::start(Some(bucket), setting(port, "wrong")).is_err());
    let mut node = BackedUp::start(Some(bucket), setting(port, &format!("{SECRET}\r\n")))?;
    node.run("store check s3://missing/jobs", 5, "NoSuchBucket")?;
    service.signal(Signal::STOP)?;
    enqueue(&node.api, 100);
    node.until_uploads_fail();
    enqueue(&node.api, 100);
    service.signal(Signal::CONT)?;
    node.lose_the_disk()?;
    ensure!(node.api.jobs("default", "ready").len() == 200);
    Ok(())
}

fn is_missing(program: &str) -> bool {
    let is_missing = !probe::has(program);
    if is_missing {
        windlass_tests::skip(format!("{program} is missing; `.ci/tool {program}` installs it"));
    }
    is_missing
}

#[test]
#[ignore = "long"]
fn minio_serves_as_a_target() -> Result<()> {
    if is_missing("minio") {
        return Ok(());
    }
    let (dir, port) = (tempfile::tempdir()?, ReservedPort::loopback()?);
    std::fs::create_dir_all(dir.path().join("data/backups"))?;
    let address = format!("127.0.0.1:{}", port.number());
    let mut minio = Command::new("minio");
    minio
        .args(["server", "data", "--quiet", "--address", &address])
        .current_dir(&dir)
        .env("HOME", dir.path());
    minio.envs([
        ("MINIO_ROOT_USER", KEY_ID),
        ("MINIO_ROOT_PASSWORD", SECRET),
        ("MINIO_UPDATE", "off"),
        ("MINIO_BROWSER", "off"),
    ]);
    let (minio, address) = (Process::spawn(&mut minio)?, address.parse()?);
    until_blocking("MinIO is ready", TIMEOUT, || {
        http::get(address, "/minio/health/cluster").ok().filter(|it| it.0 == 200)
    });
    survives_an_outage_and_a_lost_disk(&minio, &port, "s3://backups/jobs/生产/")
}

#[test]
#[ignore = "long"]
fn garage_serves_as_a_target() -> Result<()> {
    if is_missing("garage") {
        return Ok(());
    }
    let (dir, port, rpc) = (tempfile::tempdir()?, ReservedPort::loopback()?, ReservedPort::loopback()?);
    let [api, rpc_address] = [&port, &rpc].map(|port| format!("127.0.0.1:{}", port.number()));
    let config = format!(
        "metadata_dir = 'meta'\ndata_dir = 'data'\nreplication_factor = 1\nrpc_secret = '{SECRET}'\n\
         rpc_bind_addr = '{rpc_address}'\nrpc_public_addr = '{rpc_address}'\n\
         [s3_api]\ns3_region = 'us-east-1'\napi_bind_addr = '{api}'\n"
    );
    std::fs::write(dir.path().join("garage.toml"), config)?;
    let garage = |line: &str| {
        let mut command = Command::new("garage");
        command.args(["-c", "garage.toml"]).args(line.split(' ')).current_dir(&dir);
        command
    };
    let service = Process::spawn(&mut garage("server"))?;
    let run = |line: &str| {
        until_blocking(line, TIMEOUT, || garage(line).output().ok().filter(|it| it.status.success()))
    };
    run(&format!("layout assign -z here -c 1G {:.16}", String::from_utf8(run("node id -q").stdout)?));
    run("layout apply --version 1");
    run("bucket create backups");
    run(&format!("key import --yes {KEY_ID} {SECRET}"));
    run(&format!("bucket allow --read --write backups --key {KEY_ID}"));
    survives_an_outage_and_a_lost_disk(&service, &port, "s3://backups")
}
