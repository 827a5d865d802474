//! Reads the rows of a table with the `csv` crate, and adds what it lacks: a limit on the size of a row,
//! errors for misplaced quotes, and line numbers that match those of an editor.

use std::collections::VecDeque;
use std::io::{self, Read};

use csv::{ReaderBuilder, StringRecord};
use windlass_protocol::text::is_blank;

use super::ROW_BYTES_MAX;
use crate::output;

/// A row that has at least one value.
#[derive(Debug, Clone, Default)]
pub(super) struct Record {
    /// The line in which the row begins, counted from 1.
    pub(super) line: u64,
    /// Whether an empty line or a row without values precedes the row.
    pub(super) follows_gap: bool,
    pub(super) cells: StringRecord,
}

impl Record {
    /// Returns the cells that are not blank, trimmed.
    pub(super) fn values(&self) -> impl Iterator<Item = &str> {
        self.cells.iter().map(|cell| cell.trim_matches(is_blank)).filter(|cell| !cell.is_empty())
    }
}

/// A reader that keeps a copy of the text that belongs to no complete row yet.
struct Recorder<R> {
    source: R,
    text: VecDeque<u8>,
    /// The number of lines that have ended before `text`.
    lines: u64,
    /// Whether the byte before `text` was a carriage return, with which a line feed forms one line break.
    after_return: bool,
    /// The offset of `text` in the source.
    offset: u64,
}

impl<R> Recorder<R> {
    fn discard(&mut self, count: usize) {
        for byte in self.text.drain(..count) {
            self.lines += u64::from(byte == b'\r' || (byte == b'\n' && !self.after_return));
            self.after_return = byte == b'\r';
        }
        self.offset += count as u64;
    }

    /// Discards the line breaks before a row, which `csv` skips too.
    fn skip_breaks(&mut self) {
        let count = self.text.iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
        self.discard(count);
    }
}

impl<R: Read> Read for Recorder<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        // `csv` reads only when it has used all earlier text, so `text` is the start of one row.
        self.skip_breaks();
        if self.text.len() > ROW_BYTES_MAX {
            let most = output::bytes(ROW_BYTES_MAX as u64);
            return Err(io::Error::other(format!("the row is longer than {most}; is a quote not closed?")));
        }
        let count = self.source.read(into)?;
        self.text.extend(&into[..count]);
        Ok(count)
    }
}

/// Reads the rows of a table, and skips those without a value.
pub(super) struct Records<R> {
    reader: csv::Reader<Recorder<R>>,
    /// The line after the previous row.
    next_line: u64,
}

impl<R: Read> Records<R> {
    /// `source` must return UTF-8.
    pub(super) fn new(source: R, delimiter: u8) -> Records<R> {
        let recorder = Recorder { source, text: VecDeque::new(), lines: 0, after_return: false, offset: 0 };
        let reader =
            ReaderBuilder::new().delimiter(delimiter).has_headers(false).flexible(true).from_reader(recorder);
        Records { reader, next_line: 1 }
    }

    /// Reads the next row into `record`. Returns `false` at the end of the table.
    ///
    /// # Errors
    /// Returns a message that begins with the line number.
    pub(super) fn read(&mut self, record: &mut Record) -> Result<bool, String> {
        loop {
            let read = self.reader.read_record(&mut record.cells);
            let end = self.reader.position().byte();
            let recorder = self.reader.get_mut();
            recorder.skip_breaks();
            let line = recorder.lines + 1;
            if !read.map_err(|error| format!("line {line}: {error}"))? {
                return Ok(false);
            }
            let length = usize::try_from(end.saturating_sub(recorder.offset)).unwrap_or(usize::MAX);
            if let Some(column) = misquoted(&record.cells, recorder.text.iter().copied().take(length)) {
                return Err(format!(
                    "line {line}: value {column} begins with a quote but does not end with one; enclose the \
                     whole value in quotes, and double the quotes within it (in R: qmethod = \"double\")"
                ));
            }
            recorder.discard(length);
            if record.values().next().is_some() {
                (record.line, record.follows_gap) = (line, line > self.next_line);
                self.next_line = recorder.lines + 1;
                return Ok(true);
            }
        }
    }
}

/// Returns the number of the first cell that begins with a quote and is not quoted correctly. `csv` accepts
/// such a cell, and silently includes the following rows in it.
fn misquoted(cells: &StringRecord, text: impl Iterator<Item = u8>) -> Option<usize> {
    let mut text = text.peekable();
    for (index, cell) in cells.iter().enumerate() {
        if text.peek() == Some(&b'"') {
            let quoted = format!("\"{}\"", cell.replace('"', "\"\""));
            if !text.by_ref().take(quoted.len()).eq(quoted.bytes()) {
                return Some(index + 1);
            }
            text.next();
        } else {
            text.nth(cell.len());
        }
    }
    None
}
