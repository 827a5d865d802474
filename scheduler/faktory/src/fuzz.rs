//! Entry points to the decoders for fuzz tests.

use bytes::BytesMut;
use windlass_core::time::Timestamp;

/// Splits `bytes` into lines and parses each as a command with its argument. Returns the number of lines.
pub fn conversation(bytes: &[u8]) -> usize {
    let mut buffer = BytesMut::from(bytes);
    let mut lines = super::line::Lines::new(super::LINE_BYTES_MAX);
    let mut seen = 0;
    while let Ok(Some(line)) = lines.next(&mut buffer) {
        seen += 1;
        if let Ok(text) = std::str::from_utf8(&line) {
            argument(super::parse::FaktoryCommand::read(text));
        }
    }
    seen
}

/// Parses a job as `PUSH` does and serialises it as `FETCH` does. Returns `None` if the job is rejected.
pub fn job(text: &str) -> Option<String> {
    let now = Timestamp(1_700_000_000_000);
    super::pushed_job::PushedJob::read(text, now).ok().map(|pushed| pushed.round_trip(now))
}

/// Matches the pattern in the first line against the rest, and reads the input as a stored error. A text
/// must match the pattern that escapes each of its bytes.
pub fn glob(bytes: &[u8]) {
    let _ = super::failure::from_error(&String::from_utf8_lossy(bytes));
    let mut parts = bytes[..bytes.len().min(512)].splitn(2, |byte| *byte == b'\n');
    let (pattern, text) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    if super::glob::matches(pattern, text) {
        assert!(super::glob::matches(&[b"*", pattern].concat(), &[b"x", text].concat()));
    }
    let escaped: Vec<u8> = text.iter().flat_map(|byte| [b'\\', *byte]).collect();
    assert!(super::glob::matches(&escaped, text));
}

fn argument(command: super::parse::FaktoryCommand<'_>) {
    use super::parse::FaktoryCommand;
    match command {
        FaktoryCommand::Push(text) => {
            let _ = job(text);
        }
        FaktoryCommand::PushMany(text) => {
            let _ = super::pushed_job::read_many(text, Timestamp(1_700_000_000_000));
        }
        FaktoryCommand::Ack(text) => {
            let _ = super::arguments::jid_of_ack(text);
        }
        FaktoryCommand::Fail(text) => {
            let _ = super::failure::FailArguments::read(text).map(|report| report.to_error());
        }
        FaktoryCommand::Beat(text) => {
            let _ = super::arguments::Beat::read(text);
        }
        FaktoryCommand::Mutate(text) => {
            let _ = super::mutate::Mutation::read(text);
        }
        FaktoryCommand::Hello(text) => {
            let _ = super::greeting::FaktoryHello::read(text);
        }
        _ => {}
    }
}
