//! Hashes the files of a folder with one job per file and two worker processes. One worker is killed halfway
//! with SIGKILL, and the results still match those of `sha256sum`.
//!
//! `cargo run -p windlass-examples --example checksums [FOLDER]` (default: this repository)

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use sha2::{Digest, Sha256};
use tokio::process::{Child, Command};
use windlass_core::job::AttemptOutcome;
use windlass_examples::{Server, TIMEOUT, fresh_queue};
use windlass_worker::{Client, Job, JobId, Worker};

/// Maximum number of files, so that a large folder does not take minutes.
const FILES_MAX: usize = 2_000;
/// An artificial delay in each job, so that some jobs are running when the worker is killed.
const PACE: Duration = Duration::from_millis(20);

/// Hashes one file. It is registered as a blocking handler, because it does synchronous file I/O.
fn checksum(path: PathBuf) -> Result<String, std::io::Error> {
    std::thread::sleep(PACE);
    hash(&path)
}

fn hash(path: &Path) -> Result<String, std::io::Error> {
    let digest = Sha256::digest(std::fs::read(path)?);
    Ok(digest.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Runs a worker. This is the entry point of the child process, which the example starts with the arguments
/// `work ADDRESS QUEUE`.
async fn work(server: String, queue: String) -> anyhow::Result<()> {
    let worker =
        Worker::builder(server).queues([queue]).concurrency(4).handle_blocking("checksum", checksum).build();
    worker.run().await?;
    Ok(())
}

fn start_worker(server: &str, queue: &str) -> anyhow::Result<Child> {
    let program = std::env::current_exe()?;
    Ok(Command::new(program).args(["work", server, queue]).stdin(Stdio::null()).kill_on_drop(true).spawn()?)
}

/// Lists the regular files below `folder`, except hidden files and build output.
fn files(folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let (mut found, mut folders) = (Vec::new(), vec![folder.canonicalize()?]);
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder)? {
            let (entry, name) = entry.map(|entry| (entry.path(), entry.file_name()))?;
            if name.to_string_lossy().starts_with('.') || name == "target" || entry.is_symlink() {
                continue;
            }
            if entry.is_dir() {
                folders.push(entry);
            } else if entry.is_file() && entry.to_str().is_some_and(|text| !text.contains(['\\', '\n'])) {
                found.push(entry);
            }
        }
    }
    found.sort();
    found.truncate(FILES_MAX);
    Ok(found)
}

/// Computes the expected hashes with `sha256sum`, or with `hash` if that command is not installed.
async fn expected(files: &[PathBuf]) -> anyhow::Result<BTreeMap<PathBuf, String>> {
    let Ok(output) = Command::new("sha256sum").arg("--").args(files).output().await else {
        return files.iter().map(|path| Ok((path.clone(), hash(path)?))).collect();
    };
    assert!(output.status.success(), "sha256sum failed");
    let text = String::from_utf8(output.stdout)?;
    Ok(text
        .lines()
        .filter_map(|line| line.split_once("  "))
        .map(|(sum, path)| (path.into(), sum.into()))
        .collect())
}

async fn show(server: String, queue: String, folder: PathBuf) -> anyhow::Result<()> {
    let files = files(&folder)?;
    anyhow::ensure!(files.len() >= 2, "{} has fewer than two files", folder.display());
    let before = expected(&files).await?;
    let client = Client::connect(server.clone()).await?;
    let mut ids: BTreeMap<u64, JobId> = BTreeMap::new();
    // With a retention period, the results stay even if the queue exceeds its default size limit.
    let jobs = files.iter().map(|path| Ok(Job::new("checksum", path)?.queue(&queue).retention(TIMEOUT * 10)));
    let done = client
        .enqueue_many(jobs)
        .on_result(|index, result| ids.extend(result.as_ref().ok().map(|enqueued| (index, enqueued.id))))
        .await?;
    println!("enqueued {} jobs, one per file", done.enqueued);

    let begin = Instant::now();
    let (mut victim, mut survivor) = (start_worker(&server, &queue)?, start_worker(&server, &queue)?);
    let mut sums = BTreeMap::new();
    let mut lost = 0;
    for (n, (path, id)) in files.iter().zip(ids.values()).enumerate() {
        if n == files.len() / 2 {
            victim.kill().await?;
            println!("killed one of the two workers at the halfway point, after {:?}", begin.elapsed());
        }
        let sum: String = client.wait(*id, TIMEOUT).await?;
        let attempts = client.wait_end(*id, TIMEOUT).await?.attempts;
        lost += usize::from(attempts.iter().any(|attempt| attempt.outcome == Some(AttemptOutcome::Lost)));
        let succeeded = attempts.iter().filter(|attempt| attempt.outcome == Some(AttemptOutcome::Succeeded));
        assert_eq!(succeeded.count(), 1, "{} was counted as done more than once", path.display());
        sums.insert(path.clone(), sum);
    }
    println!(
        "hashed all {} files in {:?}; {lost} jobs were running in the worker when it was killed",
        sums.len(),
        begin.elapsed()
    );
    survivor.kill().await?;
    compare(&sums, &before, &expected(&files).await?)
}

/// Compares the results with the expected hashes from before and after the run. Files that changed in between
/// are reported and skipped.
fn compare(
    sums: &BTreeMap<PathBuf, String>,
    before: &BTreeMap<PathBuf, String>,
    after: &BTreeMap<PathBuf, String>,
) -> anyhow::Result<()> {
    let mut compared = 0;
    for (path, sum) in sums {
        match (before.get(path), after.get(path)) {
            (Some(one), Some(two)) if one == two => {
                anyhow::ensure!(
                    sum == one,
                    "{}: the worker computed {sum}, but sha256sum computed {one}",
                    path.display()
                );
                compared += 1;
            }
            _ => println!("{} changed during the run and is skipped", path.display()),
        }
    }
    anyhow::ensure!(
        compared > sums.len() / 2,
        "most files changed during the run: try a folder that is not being modified"
    );
    println!("{compared} results match the output of sha256sum");
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().collect();
    if let [_, role, server, queue] = &arguments[..]
        && role == "work"
    {
        return work(server.clone(), queue.clone()).await;
    }
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let folder = arguments.get(1).map_or(repository, PathBuf::from);
    let server = Server::start()?;
    show(server.address(), fresh_queue("checksums"), folder).await
}
