//! A backup that is interrupted on either side must fail clearly, leave no files, and free the server.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use windlass_core::limits::BACKUPS_MAX;
use windlass_core::requests::ErrorCode;
use windlass_tests::disk::Disk;
use windlass_tests::wait::{until, until_blocking};

use super::{TIMEOUT, backup, expect, read_body, ready_jobs, server_with, start_download};

/// More than the socket buffers of a connection hold, so that a download that is not read stalls.
const STALLING_MEBIBYTES: u64 = 24;

fn is_empty(dir: &Path) -> bool {
    std::fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_none())
}

/// Forwards `connections` connections to `server` one after the other, and cuts each after 2.5 MiB of
/// responses. Further connections are refused.
fn cutting_proxy(server: SocketAddr, connections: usize) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    std::thread::spawn(move || -> std::io::Result<()> {
        for client in listener.incoming().take(connections) {
            let (client, server) = (client?, TcpStream::connect(server)?);
            std::thread::scope(|scope| {
                scope.spawn(|| std::io::copy(&mut &client, &mut &server));
                let _ = std::io::copy(&mut (&server).take(5 << 19), &mut &client);
                let _ = client.shutdown(Shutdown::Both);
            });
        }
        Ok(())
    });
    Ok(address)
}

#[tokio::test]
async fn backup_continues_after_a_lost_connection_and_fails_if_the_server_stays_unreachable() -> Result<()> {
    let (data, dir) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let (server, _client) = server_with(data.path(), 4).await?;
    let copy = dir.path().join("copy");
    let proxy = cutting_proxy(server.native, 1)?;
    let output = backup(&copy, &["--server", &proxy, "--no-follow", "--retry-for", "1s"]).output()?;
    expect(&output, 5, "no server at")?;
    ensure!(is_empty(dir.path()));
    let proxy = cutting_proxy(server.native, 10)?;
    expect(&backup(&copy, &["--server", &proxy, "--no-follow"]).output()?, 0, "copied and verified")?;
    ensure!(ready_jobs(&copy).await? == 4);
    Ok(())
}

/// Forwards one connection to `server`, and drops all responses after the first 2.5 MiB without closing it.
fn stalling_proxy(server: SocketAddr) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    std::thread::spawn(move || -> std::io::Result<()> {
        let (client, server) = (listener.accept()?.0, TcpStream::connect(server)?);
        std::thread::scope(|scope| {
            scope.spawn(|| std::io::copy(&mut (&server).take(5 << 19), &mut &client));
            let _ = std::io::copy(&mut &client, &mut &server);
            server.shutdown(Shutdown::Both)
        })
    });
    Ok(address)
}

#[tokio::test]
async fn backup_fails_if_the_server_sends_nothing_for_the_stall_timeout() -> Result<()> {
    let (data, dir) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let (server, _client) = server_with(data.path(), 4).await?;
    let proxy = stalling_proxy(server.native)?;
    let flags = ["--server", &proxy, "--no-follow", "--stall-timeout", "1s"];
    expect(
        &backup(&dir.path().join("copy"), &flags).output()?,
        5,
        "default: the server has sent nothing for 1s",
    )?;
    ensure!(is_empty(dir.path()));
    Ok(())
}

#[tokio::test]
#[ignore = "long"]
async fn restart_of_the_server_fails_the_backups_in_progress() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (mut server, client) = server_with(dir.path(), STALLING_MEBIBYTES).await?;
    let mut backup = client.backup().await?;
    backup.next_part().await?;
    let (_, download) = start_download(server.http)?;
    server.kill()?;
    server.restart()?;
    let error = backup.next_part().await.err().context("the backup must not continue")?;
    ensure!(error.to_string().contains("start a new backup"), "{error}");
    ensure!(read_body(download).is_err(), "the body must be incomplete");
    Ok(())
}

#[tokio::test]
#[ignore = "long"]
async fn stalled_downloads_do_not_block_jobs_and_are_released_when_their_clients_disconnect() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (server, client) = server_with(dir.path(), STALLING_MEBIBYTES).await?;
    let downloads = (0..BACKUPS_MAX).map(|_| start_download(server.http)).collect::<Result<Vec<_>>>()?;
    client.enqueue(windlass_worker::Job::new("small", &1)?).await?;
    ensure!(client.backup().await.err().and_then(|error| error.code()) == Some(ErrorCode::Busy));
    drop(downloads);
    // The timeout is shorter than the time after which the server ends an unread backup by itself.
    until("the downloads end", TIMEOUT / 3, async || client.backup().await.is_ok()).await.map(drop)
}

#[test]
fn ctrl_c_removes_the_incomplete_copy() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut command = backup(&dir.path().join("copy"), &["--from", "-"]);
    let mut child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut stdin = child.stdin.take().context("stdin is piped")?;
    // The first 45 bytes of an archive are its header, after which the command creates the store.
    stdin.write_all(&include_bytes!("../../checks/fuzz/seeds/archive/000")[..50])?;
    until_blocking("the store is created", TIMEOUT, || {
        let staging = std::fs::read_dir(dir.path()).ok()?.next()?.ok()?.path();
        staging.join("MANIFEST").exists().then_some(())
    });
    ensure!(!dir.path().join("copy").exists());
    kill_process(Pid::from_child(&child), Signal::INT)?;
    expect(&child.wait_with_output()?, 1, "interrupted")?;
    ensure!(is_empty(dir.path()));
    Ok(())
}

#[tokio::test]
#[ignore = "long"]
async fn full_destination_fails_the_backup_and_frees_its_space() -> Result<()> {
    let Ok(disk) =
        Disk::mount(32).inspect_err(|why| windlass_tests::skip(format_args!("no small disk: {why}")))
    else {
        return Ok(());
    };
    let dir = tempfile::tempdir()?;
    let (server, _client) = server_with(dir.path(), 32).await?;
    // Repeat the backup, to check that each failed one was ended on the server.
    for _ in 0..=BACKUPS_MAX {
        let output = backup(disk.path(), &["--server", &server.address()]).output()?;
        expect(&output, 4, "the disk of the destination is full")?;
        ensure!(is_empty(disk.path()));
    }
    Ok(())
}

#[tokio::test]
async fn backup_on_a_full_disk_can_be_restored() -> Result<()> {
    let Ok(disk) =
        Disk::mount(64).inspect_err(|why| windlass_tests::skip(format_args!("no small disk: {why}")))
    else {
        return Ok(());
    };
    let (dir, source) = (tempfile::tempdir()?, disk.path().join("monday"));
    let (server, _client) = server_with(&dir.path().join("data"), 1).await?;
    ensure!(backup(&source, &["--server", &server.address()]).output()?.status.success());
    disk.fill()?;
    let mut copy = std::process::Command::new(windlass_tests::process::binary());
    let output = copy.args(["store", "copy"]).arg(source).arg(dir.path().join("restored")).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
