//! Chooses the format of a file, and reads its rows as payloads.

use std::io::{BufRead, BufReader, Read};

use encoding_rs::Encoding;
use serde::de::IgnoredAny;
use windlass_protocol::text::is_blank;

use super::Row;
use super::decode::Decoded;
use super::json_lines::JsonLines;
use super::layout::{DELIMITERS, NO_DELIMITER, Sample};
use super::lines::Lines;
use super::table::Table;

/// The number of bytes at the start of the text from which the format is recognised.
const START_BYTES: u64 = 4 * 1024;

/// The flags that say how a file is read. Whatever they leave open is detected.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub(crate) struct Format {
    /// The character between the values of --rows, or tab, or none for one column [default: detected]
    #[arg(long, value_name = "CHAR", requires = "rows", value_parser = delimiter)]
    pub(super) delimiter: Option<u8>,
    /// The line of --rows that names the columns; earlier lines are skipped [default: detected]
    #[arg(long, value_name = "N", requires = "rows", value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) header_line: Option<u64>,
    /// The encoding of --rows, such as windows-1252 or gbk [default: UTF-8, or UTF-16 with a BOM]
    #[arg(long, value_name = "NAME", requires = "rows", value_parser = encoding)]
    pub(super) encoding: Option<&'static Encoding>,
    /// Read --rows as JSON Lines [default: for .jsonl and .ndjson, and if the first line is an object]
    #[arg(long, requires = "rows", conflicts_with_all = ["delimiter", "header_line"])]
    pub(super) json_lines: bool,
    /// Whether the file's name says that it is a table.
    #[arg(skip)]
    pub(super) is_named_table: bool,
    #[command(flatten)]
    pub(super) lines: Lines,
}

fn delimiter(text: &str) -> Result<u8, String> {
    match text.to_ascii_lowercase().as_bytes() {
        b"tab" | b"\\t" | b"\t" => Ok(b'\t'),
        b"none" => Ok(NO_DELIMITER),
        &[byte] if byte == b' ' || (byte.is_ascii_punctuation() && byte != b'"') => Ok(byte),
        _ => Err("write one ASCII punctuation character such as ';', or tab, or none".to_owned()),
    }
}

fn encoding(name: &str) -> Result<&'static Encoding, String> {
    let find = |label: &str| Encoding::for_label_no_replacement(label.as_bytes());
    find(name)
        .or_else(|| find(&name.replace(['-', '_'], "")))
        .ok_or_else(|| "write the name of an encoding, such as windows-1252, gbk or shift_jis".to_owned())
}

/// The rows of a file.
pub(super) enum Rows<R> {
    Table(Box<Table<Decoded<R>>>),
    Json(Box<JsonLines<Decoded<R>>>),
}

impl<R: BufRead> Rows<R> {
    /// Detects the layout of a file. `open` is called several times, and returns the file from its start.
    ///
    /// # Errors
    /// Returns a message that names the cause, but not the file.
    pub(super) fn open(open: impl Fn() -> Result<R, String>, format: Format) -> Result<Rows<R>, String> {
        let text = || open().map(|file| Decoded::new(file, format.encoding));
        let mut start = Vec::new();
        // An invalid byte is reported later, together with its line.
        let _ = BufReader::new(text()?).take(START_BYTES).read_to_end(&mut start);
        let start = String::from_utf8_lossy(&start);
        let start = start.trim_matches(is_blank);
        let is_detected = format.delimiter.is_none() && format.header_line.is_none();
        if is_detected {
            let after_bracket = start.strip_prefix('[').map(str::trim_start);
            if after_bracket
                .is_some_and(|rest| rest.starts_with('{') || (!format.json_lines && rest.starts_with('"')))
            {
                return Err("this is a JSON array; write one value per line, for example with `jq -c '.[]' \
                            FILE`, and pass --json-lines"
                    .to_owned());
            }
            if format.json_lines || start.starts_with('{') {
                return Ok(Rows::Json(Box::new(JsonLines::new(text()?, format.lines))));
            }
        }
        let sample = |delimiter| -> Result<Sample, String> {
            Ok(Sample::read(text()?, delimiter, format.header_line.unwrap_or(first_line(start))))
        };
        let chosen = format.delimiter.or(declared_delimiter(start));
        let first = start.lines().next().unwrap_or_default();
        // R separates quoted values with spaces.
        let has_spaces = start.lines().take(2).any(|line| line.starts_with('"') && line.contains("\" "));
        let delimiters = DELIMITERS.into_iter().chain((has_spaces && first.starts_with('"')).then_some(b' '));
        let delimiters = chosen.into_iter().chain(delimiters.filter(|_| chosen.is_none()));
        let mut samples: Vec<_> = delimiters.map(sample).collect::<Result<_, _>>()?;
        if let Some((delimiter, header)) =
            samples.iter().find_map(|it| Some((it.delimiter, it.header_with_row_names(start)?)))
        {
            return Ok(Rows::Table(Box::new(Table::new(text()?, delimiter, &header, format.lines)?)));
        }
        if is_detected
            && !format.is_named_table
            && first.starts_with(['"', '['])
            && serde_json::from_str::<IgnoredAny>(first).is_ok()
        {
            return Err(
                "the first line may be a JSON value or the name of one column; pass --json-lines, or \
                        --header-line with the line of the header"
                    .to_owned(),
            );
        }
        let best = if chosen.is_some() { samples.pop() } else { Sample::best(samples)? };
        let best = best.map_or_else(|| sample(NO_DELIMITER), Ok)?;
        let delimiter = best.delimiter;
        let header = best.header(format.header_line.is_some())?;
        Ok(Rows::Table(Box::new(Table::new(text()?, delimiter, &header, format.lines)?)))
    }

    /// Returns the next row, or `None` at the end of the file.
    ///
    /// # Errors
    /// Returns a message that begins with the line number.
    pub(super) fn next_row(&mut self) -> Result<Option<Row>, String> {
        match self {
            Rows::Table(table) => table.next_row(),
            Rows::Json(lines) => lines.next_row(),
        }
    }
}

/// Returns the delimiter that a first line such as `sep=;` declares for Excel.
fn declared_delimiter(start: &str) -> Option<u8> {
    delimiter(start.lines().next()?.strip_prefix("sep=")?).ok()
}

fn first_line(start: &str) -> u64 {
    if declared_delimiter(start).is_some() { 2 } else { 1 }
}
