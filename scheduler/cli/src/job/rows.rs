//! `windlass job enqueue --rows` enqueues one job for each row of a CSV, TSV or JSON Lines file.
//!
//! The file is read twice: first to check every row, and then to send the jobs. An invalid file therefore
//! enqueues nothing, and memory use does not depend on the size of the file.
//!
//! - Input from a pipe (`--rows -`) is saved in a temporary file.
//! - Empty rows and columns, and repeated headers, are skipped. Values are trimmed if the header has a space
//!   after each delimiter.
//! - A first row of units such as `(kg)`, a last row labelled `Total`, and a row whose `--unique-by` columns
//!   are empty are errors. That flag cannot name a column with a dot.

mod decode;
mod json_lines;
mod layout;
mod lines;
mod reader;
mod records;
#[cfg(test)]
mod rows_test;
mod table;

use std::fs::File;
use std::io::{self, BufReader, Seek};
use std::path::{Path, PathBuf};

use futures_util::FutureExt;
use indicatif::ProgressBar;
use serde_json::Value;
use serde_json::value::RawValue;
use windlass_protocol::id::QueueName;
use windlass_protocol::job::{JobSpec, Payload};
use windlass_protocol::limits;
use windlass_protocol::requests::ErrorCode;
use windlass_protocol::shown::shown;

use self::reader::{Format, Rows};
use super::sender::Sender;
use crate::connect::{ClientArgs, Server, new_id};
use crate::error::CliError;
use crate::output::{self, Output};
use crate::process::Signals;
use crate::telemetry::StatusPrinter;
use crate::value;

/// The maximum size of a row in the file. It leaves room for the largest payload with doubled quotes.
const ROW_BYTES_MAX: usize = 2 * limits::PAYLOAD_BYTES_MAX;
/// The number of jobs that `--dry-run` shows.
const PREVIEW_JOBS: usize = 5;
/// The number of rows between two updates of the progress bar, and between two checks for a signal.
const PROGRESS_ROWS: u64 = 1_000;

/// The flags of `--rows`.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "One job for each row of a file")]
pub(super) struct RowsArgs {
    /// Enqueue a job for each row of a CSV, TSV or JSON Lines file, or of stdin with -; the row is the
    /// payload
    #[arg(long, value_name = "FILE|-", requires = "kind")]
    #[arg(conflicts_with_all = ["batch", "id", "count", "wait", "payload", "content_type"])]
    pub(super) rows: Option<PathBuf>,
    /// Check the file of --rows and show its first jobs, but enqueue nothing
    #[arg(long, requires = "rows")]
    dry_run: bool,
    #[command(flatten)]
    format: Format,
}

/// The payload that a row gives.
#[derive(Debug, PartialEq, Eq)]
struct Row {
    /// The line in which the row begins, counted from 1.
    line: u64,
    payload: Vec<u8>,
}

/// A file whose rows become copies of one job.
struct Input<'a> {
    file: File,
    path: &'a Path,
    args: &'a RowsArgs,
    template: &'a JobSpec,
}

impl<'a> Input<'a> {
    fn open(path: &'a Path, args: &'a RowsArgs, template: &'a JobSpec) -> Result<Input<'a>, String> {
        // A pipe can be read only once, so its contents are saved first.
        let save = |source: &mut dyn io::Read| {
            let mut file = tempfile::tempfile()?;
            io::copy(source, &mut file).map(|_| file)
        };
        let file = if path == Path::new("-") {
            save(&mut io::stdin())
        } else {
            File::open(path).and_then(|mut file| if path.is_file() { Ok(file) } else { save(&mut file) })
        };
        Ok(Input { file: file.map_err(|error| format!("cannot be read: {error}"))?, path, args, template })
    }

    /// Returns the jobs from the start of the file, each with its line number.
    fn jobs(&self) -> Result<impl Iterator<Item = Result<(u64, JobSpec), String>>, String> {
        let open = || {
            (&self.file).rewind().map_err(|error| format!("cannot be read: {error}"))?;
            Ok(BufReader::new(&self.file))
        };
        let extension = self.path.extension().unwrap_or_default().to_ascii_lowercase();
        let json_lines = self.args.format.json_lines || extension == "jsonl" || extension == "ndjson";
        let is_named_table = extension == "csv" || extension == "tsv";
        let mut rows = Rows::open(open, Format { json_lines, is_named_table, ..self.args.format })?;
        Ok(std::iter::from_fn(move || rows.next_row().transpose()).map(|row| {
            row.map(|row| {
                (row.line, JobSpec { payload: Payload::json(row.payload), ..self.template.clone() })
            })
        }))
    }

    /// Checks all rows. Returns their number and the first jobs.
    fn check(&self, out: Output) -> Result<(u64, Vec<(u64, JobSpec)>), String> {
        let size = self.file.metadata().ok().map(|file| file.len());
        let progress = out.bar(size, "checking   {bar:30} {bytes}/{total_bytes}  eta {eta}");
        let (mut count, mut first, now) = (0, Vec::new(), value::now());
        let key_paths = self.template.unique().map(|unique| unique.by.clone()).unwrap_or_default();
        let (mut missing_keys, mut unseen_paths) = (0, key_paths.clone());
        for job in self.jobs()? {
            let (line, job) = job?;
            job.validate(now).map_err(|error| format!("line {line}: {error}"))?;
            unseen_paths.retain(|path| !job.payload.has_value_at(path));
            let key = uniform_key(&job, &key_paths);
            missing_keys += u64::from(key.as_deref() == Some("NA"));
            if key.as_deref() == Some("") {
                return Err(format!(
                    "line {line} has no text in {}, so all such rows would share one unique key; fill in or \
                     remove these rows",
                    key_paths.join(", ")
                ));
            }
            if first.len() < PREVIEW_JOBS {
                first.push((line, job));
            }
            count += 1;
            if count % PROGRESS_ROWS == 0 {
                progress.set_position((&self.file).stream_position().unwrap_or_default());
            }
        }
        progress.finish_and_clear();
        if let Some(path) = unseen_paths.first().filter(|_| count > 0) {
            return Err(format!("no row has {path}, which --unique-by names; check its spelling and case"));
        }
        if count > 1 && self.template.unique().is_some_and(|unique| unique.key.is_some()) {
            output::note(
                "warning: all rows share the unique key of --unique; --unique-by takes it from a column",
            );
        }
        // This is R's missing value, but also the code of a country.
        if missing_keys > 1 {
            output::note(format!(
                "warning: {missing_keys} rows have NA in {}, and so share one unique key",
                key_paths.join(", ")
            ));
        }
        if count == 0 && self.args.format.lines.is_limited() {
            return Err("there is no row in the lines that --from-line and --to-line select".to_owned());
        }
        Ok((count, first))
    }

    /// Sends all jobs. An error says from which line to continue.
    async fn send(
        &self,
        queue: &QueueName,
        sender: &mut Sender,
        progress: &ProgressBar,
    ) -> Result<(), CliError> {
        let mut signals = Signals::listen(StatusPrinter::default())?;
        let (mut stopped, mut next_line) = (None, self.args.format.lines.from_line.unwrap_or(1));
        for (job, index) in self.jobs().map_err(CliError::usage)?.zip(0..) {
            if index % PROGRESS_ROWS == 0 {
                progress.set_position(sender.summary.enqueued + sender.summary.duplicates);
                stopped = signals.next().now_or_never().map(|_| CliError::failure("interrupted"));
            }
            match job {
                _ if stopped.is_some() || sender.failure.is_some() => break,
                Ok((line, job)) => {
                    sender.add(line, queue.clone(), JobSpec { id: Some(new_id()), ..job }, false).await;
                    next_line = line + 1;
                }
                Err(why) => {
                    stopped =
                        Some(CliError::usage(format!("the file has changed since it was checked: {why}")));
                    break;
                }
            }
        }
        sender.finish().await;
        let Some(mut error) = sender.failure.take().or(stopped) else { return Ok(()) };
        let line = sender.first_unconfirmed().unwrap_or(next_line);
        let done = output::count(sender.summary.enqueued + sender.summary.duplicates);
        // Repeating a row that is too large or whose unique key is held would fail again.
        let next = if [ErrorCode::TooLarge.name(), ErrorCode::Conflict.name()].contains(&error.code) {
            format!(
                "to continue after the refused line {line}, repeat the command with --from-line {}",
                line + 1
            )
        } else {
            format!("to continue, repeat the command with --from-line {line}")
        };
        error.text += &format!("; rows confirmed: {done}; {next}");
        Err(error)
    }
}

/// Returns the trimmed text of the members that `paths` names, if they all have the same.
fn uniform_key(job: &JobSpec, paths: &[String]) -> Option<String> {
    let first = paths.first()?;
    let row: Value = serde_json::from_slice(&job.payload.data).ok()?;
    let text = row[first].as_str()?.trim();
    paths.iter().all(|name| row[name].as_str().map(str::trim) == Some(text)).then(|| text.to_owned())
}

/// Enqueues a copy of `template` for each row of the file at `path`, or of stdin if `path` is `-`.
pub(super) async fn run(
    path: &Path,
    args: &RowsArgs,
    queue: &QueueName,
    template: &JobSpec,
    client: &ClientArgs,
    out: Output,
) -> Result<(), CliError> {
    let name = format!("--rows {}", path.display());
    let invalid = |why| CliError::usage(format!("{name}: {why} (nothing was enqueued)"));
    let input = Input::open(path, args, template).map_err(invalid)?;
    let (count, first) = input.check(out).map_err(invalid)?;
    if args.dry_run {
        return preview(count, &first, queue, out);
    }
    let mut sender = Sender::new(Server::connect(client).await?);
    let progress = out.bar(Some(count), "enqueueing {bar:30} {human_pos}/{human_len} jobs  eta {eta}");
    let sent = input.send(queue, &mut sender, &progress).await;
    progress.finish_and_clear();
    sent.map_err(|error| error.about(&name))?;
    sender.summary.print(out)
}

/// Prints the first jobs, and the number of all.
fn preview(count: u64, first: &[(u64, JobSpec)], queue: &QueueName, out: Output) -> Result<(), CliError> {
    #[derive(serde::Serialize)]
    struct Job<'a> {
        line: u64,
        queue: &'a QueueName,
        kind: &'a str,
        payload: &'a RawValue,
    }
    #[derive(serde::Serialize)]
    struct Preview<'a> {
        rows: u64,
        first: Vec<Job<'a>>,
    }
    let first = first.iter().map(|(line, job)| {
        let payload = serde_json::from_slice(&job.payload.data).expect("the payload of a row is JSON");
        Job { line: *line, queue, kind: &job.kind, payload }
    });
    if out.json {
        return out.json_value(&Preview { rows: count, first: first.collect() });
    }
    for job in first {
        out.line(format!("line {}: {} {}", job.line, job.kind, shown(job.payload.get())))?;
    }
    out.line(format!("{} would be enqueued in queue {queue}", output::jobs(count)))
}

/// Reads bytes as a file for `--rows`, and returns the payloads. This is the entry point for fuzzing.
///
/// # Errors
/// Returns the message that the command would print.
#[doc(hidden)]
pub fn payloads_of_rows(file: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let mut rows = Rows::open(|| Ok(file), Format::default())?;
    std::iter::from_fn(|| rows.next_row().transpose()).map(|row| Ok(row?.payload)).collect()
}
