//! Tests backups of running servers: under load, with both stores, and with failures on either side.

mod buckets;
mod continuous;
mod damage;
mod horizon;
mod interrupted;
mod load;
mod rollback;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use windlass_core::job::JobState;
use windlass_tests::http;
use windlass_tests::process::{Server, binary};
use windlass_worker::{Client, Job};

/// Timeout for expected events. Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the command `windlass backup DIR ARGS`.
fn backup(dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(binary());
    command.arg("backup").arg(dir).args(args);
    command
}

/// Runs a command line, which is split at its spaces, against a server and with that server's variables.
fn windlass(server: &Server, line: &str) -> Result<Output> {
    let mut command = Command::new(binary());
    command
        .args(line.split(' '))
        .envs(server.setting.env.iter().cloned())
        .env("WINDLASS_SERVER", server.address());
    Ok(command.output()?)
}

/// Checks the exit code of a command, and that its output contains `text`.
fn expect(output: &Output, code: i32, text: &str) -> Result<()> {
    let all = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(code) && all.contains(text), "{}: {all}", output.status);
    Ok(())
}

/// Starts a server with one job of 1 MiB for each of `mebibytes`.
async fn server_with(dir: &Path, mebibytes: u64) -> Result<(Server, Client)> {
    let server = Server::start(dir, &[])?;
    let client = Client::connect(server.address()).await?;
    for _ in 0..mebibytes {
        client.enqueue(Job::new("large", &"x".repeat(1 << 20))?).await?;
    }
    Ok((server, client))
}

/// Starts a server on `dir`, and returns the number of its ready jobs.
async fn ready_jobs(dir: &Path) -> Result<u64> {
    let server = Server::start(dir, &["--require-store"])?;
    let queues = Client::connect(server.address()).await?.list_queues().await?;
    Ok(queues.iter().filter_map(|queue| queue.counts.get(&JobState::Ready)).sum())
}

/// Requests a backup over HTTP, and returns the response's head and the connection with the unread body.
fn start_download(at: SocketAddr) -> Result<(String, TcpStream)> {
    let mut stream = TcpStream::connect(at)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let headers = "Host: localhost\r\nConnection: close\r\nAccept-Encoding: gzip";
    write!(stream, "GET /api/v1/backup HTTP/1.1\r\n{headers}\r\n\r\n")?;
    let (mut head, mut byte) = (String::new(), [0]);
    while !head.ends_with("\r\n\r\n") {
        stream.read_exact(&mut byte)?;
        head.push(byte[0].into());
    }
    Ok((head, stream))
}

/// Reads a chunked body. Fails if the connection ends before the last chunk.
fn read_body(mut stream: TcpStream) -> Result<Vec<u8>> {
    let (mut chunked, mut body) = (Vec::new(), Vec::new());
    stream.read_to_end(&mut chunked)?;
    let mut rest = &chunked[..];
    loop {
        let line = rest.iter().position(|byte| *byte == b'\r').context("the body is incomplete")?;
        let length = usize::from_str_radix(std::str::from_utf8(&rest[..line])?, 16)?;
        if length == 0 {
            return Ok(body);
        }
        let (chunk, next) = rest.split_at_checked(line + length + 4).context("the body is incomplete")?;
        body.extend_from_slice(&chunk[line + 2..][..length]);
        rest = next;
    }
}

fn last_backup_time(server: &Server) -> Result<f64> {
    let (_, metrics) = http::get(server.http, "/metrics")?;
    let value = metrics.lines().find_map(|line| line.strip_prefix("windlass_last_backup_time_seconds "));
    Ok(value.context("the metric is missing")?.parse()?)
}

#[tokio::test]
async fn downloaded_archive_becomes_a_data_directory_unless_it_is_damaged() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (server, _client) = server_with(&dir.path().join("data"), 3).await?;
    let (head, stream) = start_download(server.http)?;
    for header in ["application/octet-stream", "attachment; filename=\"windlass-2"] {
        ensure!(head.contains(header), "{head}");
    }
    let archive = read_body(stream)?;
    let (file, copy) = (dir.path().join("存档.backup"), dir.path().join("备份 1/"));
    let unpack = |bytes: &[u8]| {
        std::fs::write(&file, bytes)?;
        backup(&copy, &["--from"]).arg(&file).output()
    };
    let mut changed = archive.clone();
    changed[archive.len() / 2] ^= 1;
    expect(&unpack(&changed)?, 6, "the archive is damaged")?;
    expect(&unpack(&archive[..archive.len() - 1])?, 6, "the archive is incomplete")?;
    expect(&unpack(br#"{"code":"unauthenticated"}"#)?, 2, "not a Windlass archive")?;
    ensure!(std::fs::read_dir(dir.path())?.count() == 2, "a failed backup must leave no directory");
    expect(&unpack(&archive)?, 0, "copied and verified")?;
    expect(&unpack(&archive)?, 4, "is not empty")?;
    ensure!(ready_jobs(&copy).await? == 3);
    Ok(())
}

#[tokio::test]
async fn completed_backup_is_audited_and_its_time_survives_a_restart() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (mut server, client) = server_with(dir.path(), 2).await?;
    ensure!(http::send(server.http, "HEAD", "/api/v1/backup", &[], &[])?.status == 200);
    let mut cancelled = client.backup().await?;
    cancelled.next_part().await?;
    cancelled.cancel().await;
    ensure!(last_backup_time(&server)? == 0.0, "no backup was read to its end");
    let mut backup = client.backup().await?;
    while backup.next_part().await?.is_some() {}
    let time = last_backup_time(&server)?;
    ensure!(time >= (backup.taken_at().0 / 1_000) as f64, "{time}");
    server.stop()?;
    server.restart()?;
    ensure!(last_backup_time(&server)? == time);
    let (_, audit) = http::get(server.http, "/api/v1/audit")?;
    ensure!(audit.matches("\"backup.").count() == 2, "only the two starts are recorded: {audit}");
    Ok(())
}
