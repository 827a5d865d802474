//! Reads JSON Lines, in which each line is one payload.

use std::io::{BufRead, BufReader, Read};

use serde::de::IgnoredAny;
use windlass_protocol::text::is_blank;

use super::lines::Lines;
use super::{ROW_BYTES_MAX, Row};
use crate::output;

/// The lines of a file that are not blank.
pub(super) struct JsonLines<R> {
    reader: BufReader<R>,
    line: u64,
    selected: Lines,
}

impl<R: Read> JsonLines<R> {
    /// `source` must return UTF-8.
    pub(super) fn new(source: R, selected: Lines) -> JsonLines<R> {
        JsonLines { reader: BufReader::new(source), line: 0, selected }
    }

    /// Returns the next row, or `None` at the end of the file.
    ///
    /// # Errors
    /// Returns a message that begins with the line number.
    pub(super) fn next_row(&mut self) -> Result<Option<Row>, String> {
        let mut bytes = Vec::new();
        loop {
            bytes.clear();
            self.line += 1;
            let line = self.line;
            if self.selected.ends_before(line) {
                return Ok(None);
            }
            let read = self.reader.by_ref().take(ROW_BYTES_MAX as u64 + 1).read_until(b'\n', &mut bytes);
            match read.map_err(|error| format!("line {line}: {error}"))? {
                0 => return Ok(None),
                1..=ROW_BYTES_MAX => {}
                _ => {
                    return Err(format!(
                        "line {line} is longer than {}",
                        output::bytes(ROW_BYTES_MAX as u64)
                    ));
                }
            }
            let text = String::from_utf8_lossy(&bytes);
            let json = text.trim_matches(is_blank);
            if !json.is_empty() && !self.selected.begins_after(line) {
                serde_json::from_str::<IgnoredAny>(json).map_err(|error| explain(line, &error))?;
                return Ok(Some(Row { line, payload: json.into() }));
            }
        }
    }
}

fn explain(line: u64, error: &serde_json::Error) -> String {
    let why = error.to_string().replace("line 1 column", "column");
    let advice = if error.is_eof() || why.starts_with("trailing characters") {
        "; put each value on a line of its own, for example with `jq -c . FILE`"
    } else {
        ""
    };
    format!("line {line}: not JSON: {why}{advice}")
}
