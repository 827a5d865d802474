//! Captures the output of a command, and turns it into the job's result or error.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio_util::sync::CancellationToken;
use windlass_protocol::failure::cause_line;
use windlass_protocol::job::Payload;
use windlass_protocol::limits;
use windlass_protocol::shown::without_colours;
use windlass_worker::JobCtx;

use super::lines::Lines;

/// Maximum number of stdout bytes in the result. Further output is counted and discarded.
pub(super) const STDOUT_BYTES_MAX: usize = limits::RESULT_BYTES_MAX - 1024;
/// An error includes this many bytes from the end of stderr, and as many from the end of stdout, because
/// tools write their errors to either stream.
pub(super) const END_BYTES_MAX: usize = 4 * 1024;
/// The summary line is looked for in this many bytes, because a long stack trace follows its message.
const TAIL_BYTES_MAX: usize = 64 * 1024;
/// Maximum length of an error's summary line, in characters.
const HEADLINE_CHARS_MAX: usize = 300;

/// The captured output of one of a command's pipes.
#[derive(Debug, Clone, Default)]
pub(super) struct Captured {
    /// The beginning of the output, up to the requested length.
    head: Vec<u8>,
    /// Number of bytes that did not fit into `head`.
    left_out: u64,
    /// The end of the output, which may overlap with `head`.
    tail: Vec<u8>,
}

impl Captured {
    pub(super) fn end(&self) -> &[u8] {
        &self.tail[self.tail.len().saturating_sub(END_BYTES_MAX)..]
    }
}

type Reading = tokio::task::JoinHandle<Captured>;

pub(super) async fn join(reading: Option<Reading>) -> Captured {
    match reading {
        Some(task) => task.await.unwrap_or_default(),
        None => Captured::default(),
    }
}

/// Reads from a pipe into `buffer`. Returns 0 at the end of the pipe, on an error, or when `stop_reading` is
/// cancelled.
async fn more(
    pipe: &mut (impl AsyncRead + Unpin),
    buffer: &mut [u8],
    stop_reading: &CancellationToken,
) -> usize {
    tokio::select! {
        read = pipe.read(buffer) => read.unwrap_or(0),
        () = stop_reading.cancelled() => 0,
    }
}

/// Reads a pipe to its end, so that the command never blocks on it. Keeps the first `head_max` bytes and the
/// last `TAIL_BYTES_MAX` bytes.
pub(super) async fn read(
    mut pipe: impl AsyncRead + Unpin,
    head_max: usize,
    stop_reading: CancellationToken,
    live: Option<JobCtx>,
) -> Captured {
    let mut captured = Captured::default();
    let mut lines = live.map(|job| Lines::new(move |line| job.emit_log(line)));
    let mut buffer = vec![0; 16 * 1024];
    while let count @ 1.. = more(&mut pipe, &mut buffer, &stop_reading).await {
        lines.iter_mut().for_each(|lines| lines.push(&buffer[..count]));
        let take = count.min(head_max - captured.head.len());
        captured.head.extend_from_slice(&buffer[..take]);
        captured.left_out += (count - take) as u64;
        captured.tail.extend_from_slice(&buffer[..count]);
        let surplus = captured.tail.len().saturating_sub(TAIL_BYTES_MAX);
        captured.tail.drain(..surplus);
    }
    captured
}

/// Converts stdout into the job's result. UTF-8 text becomes a JSON string, so that the dashboard and other
/// tools can display it. Text that is too long is truncated. Other output is returned as binary data.
pub(super) fn result(stdout: Captured) -> Payload {
    let mut left_out = stdout.left_out;
    let mut head = stdout.head;
    if left_out > 0 {
        // The truncation may have split a multi-byte character.
        let whole = std::str::from_utf8(&head).map_or_else(|e| e.valid_up_to(), str::len);
        if head.len() - whole < 4 {
            left_out += (head.len() - whole) as u64;
            head.truncate(whole);
        }
    }
    let mut text = match String::from_utf8(head) {
        Ok(text) => text,
        // A part of a file would pass for the whole.
        Err(other) if left_out > 0 => {
            let bytes = other.as_bytes().len() as u64 + left_out;
            return Payload::note(format!(
                "the command wrote {bytes} bytes that are not text, but a result holds {STDOUT_BYTES_MAX}; write \
                 them to a file"
            ));
        }
        Err(other) => {
            return Payload {
                content_type: "application/octet-stream".to_owned(),
                data: other.into_bytes().into(),
            };
        }
    };
    loop {
        let note =
            if left_out == 0 { String::new() } else { format!("\n… ({left_out} more bytes left out)") };
        let json = serde_json::to_vec(&format!("{text}{note}")).expect("a string can always be serialised");
        if json.len() <= limits::RESULT_BYTES_MAX {
            return Payload::json(json);
        }
        // JSON escapes made the result too long. Shorten the text proportionally and try again.
        let mut keep = text.len() * limits::RESULT_BYTES_MAX / (json.len() + 1);
        while !text.is_char_boundary(keep) {
            keep -= 1;
        }
        left_out += (text.len() - keep) as u64;
        text.truncate(keep);
    }
}

/// Builds the error of a failed command. The first line has the exit status and the line that names the
/// cause, because job lists show only that line. The captured stderr and stdout follow.
pub(super) fn failure(status: ExitStatus, stderr: &Captured, stdout: &Captured) -> String {
    let how = match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some(signal)) => format!("ended by signal {signal}"),
        (None, None) => "ended without an exit status".to_owned(),
    };
    let plain = |bytes: &[u8]| without_colours(&String::from_utf8_lossy(bytes)).into_owned();
    let tails = [plain(&stderr.tail), plain(&stdout.tail)];
    let short: String = cause_line(&tails[0], &tails[1]).chars().take(HEADLINE_CHARS_MAX).collect();
    let [stderr, stdout] = [stderr, stdout].map(|captured| plain(captured.end()).trim().to_owned());
    let mut text = if short.is_empty() { how } else { format!("{how}: {short}") };
    for (name, output) in [("stderr", stderr), ("stdout", stdout)] {
        if !output.is_empty() && output != short {
            text.push_str(&format!("\n\n{name}:\n{output}"));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_output_that_does_not_fit_is_replaced_with_a_note() {
        let cut = result(Captured { head: vec![0xff; 9], left_out: 1, tail: Vec::new() });
        assert!(cut.as_note().unwrap().contains("wrote 10 bytes"));
    }
}
