//! `windlass job enqueue --batch`: enqueues a file of any length with bounded memory.

use std::path::Path;

use indicatif::ProgressBar;
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use windlass_protocol::id::QueueName;
use windlass_protocol::job::JobSpec;
use windlass_protocol::limits;
use windlass_protocol::text;

use super::batch_line::{self, LineJob};
use super::sender::Sender;
use crate::connect::{ClientArgs, Server};
use crate::error::CliError;
use crate::output::{self, Output};

/// Maximum length of a line. It leaves room for the largest payload, with escapes and the job's options.
const LINE_BYTES_MAX: usize = 2 * limits::PAYLOAD_BYTES_MAX;

/// The default values for the keys that a line of the batch file omits.
pub(super) struct Defaults {
    /// The job kind from the command line.
    pub(super) kind: Option<String>,
    /// The queue from the command line.
    pub(super) queue: QueueName,
    /// The remaining job options from the command line.
    pub(super) spec: JobSpec,
}

/// Enqueues the jobs in a file, or from stdin if `path` is `-`.
pub(super) async fn run(
    path: &Path,
    defaults: &Defaults,
    client: &ClientArgs,
    out: Output,
) -> Result<(), CliError> {
    let (source, size): (Box<dyn AsyncRead + Unpin>, Option<u64>) = if path == Path::new("-") {
        (Box::new(tokio::io::stdin()), None)
    } else {
        let open = tokio::fs::File::open(path).await;
        let file = open.map_err(|e| {
            CliError::usage(format!(
                "--batch {}: {e}; check that the file exists and is readable",
                path.display()
            ))
        })?;
        let size = file.metadata().await.map(|m| m.len()).ok().filter(|n| *n > 0);
        (Box::new(file), size)
    };
    let server = Server::connect(client).await?;
    let progress = match size {
        Some(_) => out.bar(size, "{bar:30} {bytes}/{total_bytes}  {msg}  eta {eta}"),
        None => out.bar(None, "{spinner} {bytes}  {msg}"),
    };
    let mut sender = Sender::new(server);
    let read = stream(source, defaults, &mut sender, &progress).await;
    progress.finish_and_clear();
    let name = path.display();
    if let Some(error) = sender.failure.take() {
        let rest = read.unwrap_or_else(|bad| Some(bad.number));
        return Err(error.about(format!("--batch {name}: {}", sender.describe_unconfirmed(rest))));
    }
    if let Err(BadLine { number, why }) = read {
        let next = match output::count(sender.summary.enqueued + sender.summary.duplicates).as_str() {
            "0" => "nothing was enqueued, so correct the line and send the whole file again".to_owned(),
            done => format!(
                "the {done} jobs before this line were enqueued; correct the line and resume from \
                 there, for example with `tail -n +{number} FILE`"
            ),
        };
        let separator = if why.ends_with('?') { " –" } else { ";" };
        return Err(CliError::usage(format!("--batch {name}: line {number}: {why}{separator} {next}")));
    }
    sender.summary.print(out)
}

/// An invalid line of the batch file.
struct BadLine {
    number: u64,
    why: String,
}

/// Enqueues the job on each line. If a request fails, stops and returns the number of the first unread line.
///
/// # Errors
/// Fails on an invalid line. If at least one request has already been sent, the jobs of all earlier lines are
/// still enqueued. Otherwise no job is enqueued.
async fn stream(
    source: impl AsyncRead + Unpin,
    defaults: &Defaults,
    sender: &mut Sender,
    progress: &ProgressBar,
) -> Result<Option<u64>, BadLine> {
    let mut reader = BufReader::with_capacity(256 * 1024, source);
    let mut bytes = Vec::new();
    for number in 1u64.. {
        bytes.clear();
        let read = match read_line(&mut reader, &mut bytes).await {
            Ok(false) => break,
            Ok(true) => job(&bytes, number, defaults),
            Err(why) => Err(why),
        };
        progress.inc(bytes.len() as u64);
        match read {
            Ok(jobs) => {
                for LineJob { job: (queue, spec, named), copy_of } in jobs {
                    if sender.is_needed(number, copy_of).await {
                        sender.add(number, queue, spec, named).await;
                    }
                }
            }
            Err(why) => {
                if sender.has_begun {
                    sender.finish().await;
                }
                return Err(BadLine { number, why });
            }
        }
        if sender.failure.is_some() {
            sender.finish().await;
            return Ok(Some(number + 1));
        }
        progress.set_message(format!("{} jobs", output::count(sender.summary.enqueued)));
    }
    sender.finish().await;
    Ok(None)
}

/// Parses the jobs on a line. Only a page of `job list --json` has more than one.
fn job(bytes: &[u8], number: u64, defaults: &Defaults) -> Result<Vec<LineJob>, String> {
    let line = text::utf8(bytes)
        .map_err(|error| format!("not UTF-8 in column {}; save the file as UTF-8", error.column))?;
    let line = line.trim();
    if number == 1 && line.starts_with('[') {
        return Err(
            "this is a JSON array; write one job per line, for example with `jq -c '.[]' FILE`".to_owned()
        );
    }
    if line.is_empty() {
        return Ok(Vec::new());
    }
    batch_line::parse(line, defaults)
        .map(|job| vec![LineJob { job, copy_of: None }])
        .or_else(|why| batch_line::parse_listed(line, defaults).unwrap_or(Err(why)))
}

/// Reads a line of at most `LINE_BYTES_MAX` bytes. Returns `false` at the end of the input.
async fn read_line(
    reader: &mut BufReader<impl AsyncRead + Unpin>,
    line: &mut Vec<u8>,
) -> Result<bool, String> {
    loop {
        let buffered = reader.fill_buf().await.map_err(|e| e.to_string())?;
        if buffered.is_empty() {
            return Ok(!line.is_empty());
        }
        let end = buffered.iter().position(|byte| *byte == b'\n');
        let take = end.map_or(buffered.len(), |at| at + 1);
        line.extend_from_slice(&buffered[..take]);
        reader.consume(take);
        if line.len() > LINE_BYTES_MAX {
            return Err(format!(
                "the line is longer than {}; the file must have one JSON object per line",
                output::bytes(LINE_BYTES_MAX as u64)
            ));
        }
        if end.is_some() {
            return Ok(true);
        }
    }
}
