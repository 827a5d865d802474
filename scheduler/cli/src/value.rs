//! This module parses the values of flags: durations, times, backoff policies, headers and payloads.

use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

use windlass_protocol::job::{JSON, Payload};
use windlass_protocol::requests::json::syntax;
use windlass_protocol::retry::Backoff;
use windlass_protocol::time::{Timestamp, millis};
use windlass_protocol::{limits, text};
// Re-exported so that all value parsers are available from this module.
pub use windlass_protocol::quantity::{duration, instant};

use super::error::CliError;

/// Returns the current wall-clock time.
pub fn now() -> Timestamp {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Timestamp(millis(since))
}

/// Parses a backoff policy: `fixed:5s`, `exp:1s:2:1h` (first delay, factor, maximum delay) or
/// `list:1s,5s,1m`. The suffix `~20` adds up to 20 % of jitter.
///
/// # Errors
/// Returns an error message with examples of valid policies, which clap prints.
pub(crate) fn backoff(text: &str) -> Result<Backoff, String> {
    text.parse()
}

/// Formats a backoff policy in the syntax that `backoff` parses.
pub fn backoff_text(backoff: &Backoff) -> String {
    let wait = |ms: &u64| humantime::format_duration(Duration::from_millis(*ms)).to_string().replace(' ', "");
    let (text, jitter) = match backoff {
        Backoff::Fixed { delay_ms, jitter_percent } => (format!("fixed:{}", wait(delay_ms)), jitter_percent),
        Backoff::Exponential { base_ms, factor_tenths, max_ms, jitter_percent } => {
            let factor = f64::from(*factor_tenths) / 10.0;
            (format!("exp:{}:{factor}:{}", wait(base_ms), wait(max_ms)), jitter_percent)
        }
        Backoff::List { delays_ms, jitter_percent } => {
            let delays: Vec<_> = delays_ms.iter().map(wait).collect();
            (format!("list:{}", delays.join(",")), jitter_percent)
        }
    };
    if *jitter == 0 { text } else { format!("{text}~{jitter}") }
}

/// Parses a header of the form `name=value`.
///
/// # Errors
/// Fails if the `=` is missing, or if the name is empty or invalid.
pub(crate) fn header(text: &str) -> Result<(String, String), String> {
    match text.split_once('=').map(|(key, value)| (name(key), value)) {
        Some((Ok(name), value)) if !name.is_empty() => Ok((name, value.to_owned())),
        Some((Err(why), _)) => Err(why),
        _ => Err("write a header as name=value".to_owned()),
    }
}

/// Parses a kind, a tag or a header name.
///
/// # Errors
/// Fails if the text contains an invisible character.
pub fn name(text: &str) -> Result<String, String> {
    text::name("name", text).map(str::to_owned)
}

/// Returns the value of a flag or variable without surrounding quotes and whitespace.
///
/// # Errors
/// Never fails, but clap expects a `Result`.
pub fn bare(text: &str) -> Result<String, std::convert::Infallible> {
    Ok(text::value(text).to_owned())
}

/// Returns the path without surrounding quotes and whitespace, like [`bare`].
pub fn bare_path(path: PathBuf) -> PathBuf {
    path.to_str().map(|path| PathBuf::from(text::value(path))).unwrap_or(path)
}

/// Reads a job's payload, which is given inline, as `@file`, or as `-` for stdin.
///
/// # Errors
/// Returns a usage error if the file cannot be read or is too large, or if a JSON payload is invalid.
pub(crate) fn payload(argument: &str, content_type: Option<&str>) -> Result<Payload, CliError> {
    let data = payload_bytes(argument)?;
    let content_type = content_type.filter(|t| *t != JSON).unwrap_or_default();
    if !content_type.is_empty() {
        return Ok(Payload { content_type: content_type.to_owned(), data: data.into() });
    }
    checked_json(&data, ", or pass --content-type", "; pass --content-type for other data")
}

/// Like `payload`, for a command that accepts only JSON.
pub fn json_payload(argument: &str) -> Result<Payload, CliError> {
    checked_json(&payload_bytes(argument)?, "", "")
}

fn payload_bytes(argument: &str) -> Result<Vec<u8>, CliError> {
    Ok(match argument {
        "-" => read_limited(std::io::stdin().lock(), "stdin")?,
        file if file.starts_with('@') => {
            let path = &file[1..];
            let opened = std::fs::File::open(path).map_err(|e| {
                CliError::usage(format!("--payload @{path}: {e}; check that the file exists and is readable"))
            })?;
            read_limited(opened, path)?
        }
        text => text.as_bytes().to_vec(),
    })
}

/// Checks that `data` is JSON. The two hints end the errors for another encoding and for invalid syntax.
fn checked_json(data: &[u8], encoding_hint: &str, syntax_hint: &str) -> Result<Payload, CliError> {
    let json = text::utf8(data)
        .map_err(|error| CliError::usage(format!("--payload: the text {error}{encoding_hint}")))?;
    if json.trim().is_empty() {
        return Err(CliError::usage(
            "--payload: the payload is empty; write null for a job without a payload",
        ));
    }
    serde_json::from_str::<serde::de::IgnoredAny>(json).map_err(|why| {
        let why = syntax(json, &why);
        CliError::usage(format!(
            "--payload: not JSON: {why}; JSON needs double quotes, as in '\"text\"' or '{{\"a\":1}}'\
             {syntax_hint}"
        ))
    })?;
    Ok(Payload::json(json.to_owned()))
}

/// Reads a payload, and stops one byte past the size limit, so that a huge file is not loaded into memory.
fn read_limited(source: impl Read, name: &str) -> Result<Vec<u8>, CliError> {
    let mut data = Vec::new();
    let most = limits::PAYLOAD_BYTES_MAX as u64 + 1;
    source
        .take(most)
        .read_to_end(&mut data)
        .map_err(|e| CliError::usage(format!("--payload {name}: {e}; check that it is a readable file")))?;
    if data.len() as u64 == most {
        let max = super::output::bytes(limits::PAYLOAD_BYTES_MAX as u64);
        return Err(CliError::usage(format!(
            "--payload {name}: larger than {max}; store large data elsewhere and put a reference to it in \
             the payload"
        )));
    }
    Ok(data)
}

/// The value of a flag that sets a number, or `None` if the flag removes the setting.
#[derive(Debug, Clone, Copy)]
pub(super) struct Setting(pub(super) Option<u64>);

impl Setting {
    /// Parses a number with `parse`, or the word `unset`, which removes the setting.
    pub(super) fn parse(
        typed: &str,
        unset: &str,
        parse: fn(&str) -> Result<u64, String>,
    ) -> Result<Setting, String> {
        match windlass_protocol::text::value(typed) {
            word if word.eq_ignore_ascii_case(unset) => Ok(Setting(None)),
            value => parse(value).map(|number| Setting(Some(number))),
        }
    }
}

/// Returns a store's directory or URL. `@FILE` stands for the content of that file.
pub fn read_place(text: &str) -> Result<String, CliError> {
    let Some(file) = text.strip_prefix('@') else { return Ok(text.to_owned()) };
    let read = crate::text_file::read(file.as_ref())
        .map_err(|why| CliError::usage(format!("store: {file} {why}")))?;
    Ok(windlass_protocol::text::value(&read).trim_start_matches('@').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_flag_accepts_only_fixed_exponential_and_list_policies() {
        assert_eq!(backoff("fixed:5s"), Ok(Backoff::Fixed { delay_ms: 5_000, jitter_percent: 0 }));
        let doubling =
            Backoff::Exponential { base_ms: 1_000, factor_tenths: 20, max_ms: 3_600_000, jitter_percent: 20 };
        assert_eq!(backoff("exp:1s:2:1h~20"), Ok(doubling));
        let list = Backoff::List { delays_ms: vec![1_000, 5_000, 60_000], jitter_percent: 0 };
        assert_eq!(backoff("list:1s,5s,1m"), Ok(list));
        for bad in [
            "",
            "5s",
            "exp:1s:2",
            "exp:1s:0.5:1h",
            "exp:1h:2:1s",
            "list:",
            "fixed:x",
            "fixed:5M",
            "fixed:1s~200",
            "other:1s",
        ] {
            assert!(backoff(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn formatted_backoff_policy_parses_back_to_the_same_value() {
        for text in ["fixed:5s", "exp:1s:2:1h~20", "exp:250ms:1.5:2days", "list:1s,5s,1m"] {
            let read = backoff(text).expect("good");
            assert_eq!(backoff(&backoff_text(&read)), Ok(read), "{text}");
        }
    }

    #[test]
    fn payload_must_be_json_unless_a_content_type_is_given() {
        assert!(payload("{\"a\":1}", None).is_ok());
        // PowerShell writes a byte-order mark.
        assert_eq!(payload("\u{feff}{\"a\":1}", None).expect("marked").data, "{\"a\":1}");
        let dir = tempfile::tempdir().expect("a directory");
        let file = |bytes: &[u8]| {
            let path = dir.path().join("payload");
            std::fs::write(&path, bytes).expect("written");
            payload(&format!("@{}", path.display()), None)
        };
        assert_eq!(file(b"\xef\xbb\xbf{}\r\n").expect("marked").data, "{}\r\n");
        let text = file(b"{\"name\":\n\"M\xfcller\"}").expect_err("Windows-1252").text;
        assert!(text.contains("line 2, column 3; save it as UTF-8"), "{text}");
        let utf16: Vec<u8> = "\u{feff}{\"a\":1}".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert!(file(&utf16).expect_err("PowerShell").text.contains("save it as UTF-8"));
        let text = payload("echo hi", None).expect_err("not JSON").text;
        assert!(text.contains("double quotes"), "{text}");
        assert_eq!(payload("echo hi", Some("text/plain")).expect("text").mime(), "text/plain");
        assert_eq!(payload("@/nowhere", None).expect_err("absent").exit, super::super::error::Exit::Usage);
    }
}
