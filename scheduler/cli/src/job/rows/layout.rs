//! Finds the delimiter and the header row of a table from its first rows. If they allow two readings, the
//! result is an error that names the flag to choose one.

use std::collections::BTreeSet;
use std::io::Read;

use windlass_protocol::text::is_blank;

use super::records::{Record, Records};
use crate::output;

/// The usual functions of an aggregation in pandas.
const AGGREGATES: [&str; 12] =
    ["sum", "count", "size", "mean", "median", "min", "max", "std", "var", "first", "last", "nunique"];

/// The delimiters that are recognised without `--delimiter`.
pub(super) const DELIMITERS: [u8; 4] = [b',', b';', b'\t', b'|'];
/// The delimiter of a table with one column. Decoded text never contains this byte.
pub(super) const NO_DELIMITER: u8 = 0;
/// The labels of a row of totals, in lower case.
const TOTALS: [&str; 10] =
    ["total", "totals", "grand total", "sum", "summe", "gesamt", "totale", "合计", "总计", "合計"];
/// The maximum number of rows that are examined.
const SAMPLE_ROWS_MAX: usize = 200;
/// No further rows are examined once they have reached this size in bytes.
const SAMPLE_BYTES_MAX: usize = 1024 * 1024;

/// The first rows of a table, as read with one delimiter.
pub(super) struct Sample {
    pub(super) delimiter: u8,
    rows: Vec<Record>,
    /// The error that ended the sample.
    error: Option<String>,
}

impl Sample {
    /// Reads the rows that begin in `first_line` or later.
    pub(super) fn read(source: impl Read, delimiter: u8, first_line: u64) -> Sample {
        let mut records = Records::new(source, delimiter);
        let mut sample = Sample { delimiter, rows: Vec::new(), error: None };
        let (mut record, mut bytes) = (Record::default(), 0);
        while sample.rows.len() < SAMPLE_ROWS_MAX && bytes < SAMPLE_BYTES_MAX {
            match records.read(&mut record) {
                Ok(true) if record.line < first_line => {}
                Ok(true) => {
                    bytes += record.cells.as_slice().len() + record.cells.len();
                    sample.rows.push(record.clone());
                }
                end => {
                    sample.error = end.err();
                    break;
                }
            }
        }
        sample
    }

    /// Returns the index of the first row with several values, because a title has only one. The header of an
    /// index and one column has only one too, but numbers or dates follow it.
    fn header_index(&self) -> usize {
        let index = self.rows.iter().position(|row| row.values().nth(1).is_some()).unwrap_or(0);
        match &self.rows[index.saturating_sub(1)..] {
            [above, row, ..] if index > 0 && may_name_index(above, row) && is_like_data(&row.cells[0]) => {
                index - 1
            }
            _ => index,
        }
    }

    /// Returns the header with an empty first cell, if the rows begin with names for which it has no column,
    /// as in R's `write.table`. The extra cell could also come from an unquoted delimiter, so the names must
    /// be in quotes like the header, or count the rows of a table with tabs.
    pub(super) fn header_with_row_names(&self, start: &str) -> Option<Record> {
        let (header, rows) =
            self.rows.split_first().filter(|(header, rows)| header.line == 1 && !rows.is_empty())?;
        let is_quoted = start.lines().take(2).all(|line| line.starts_with('"'));
        let is_counted = (1_u64..).zip(rows).all(|(number, row)| row.cells[0].parse() == Ok(number));
        let mut names = BTreeSet::new();
        let fits =
            rows.iter().all(|row| row.cells.len() == header.cells.len() + 1 && names.insert(&row.cells[0]));
        let has_last_values =
            rows.iter().any(|row| row.cells.iter().next_back().is_some_and(|it| !it.is_empty()));
        // One name above two columns is more often a title.
        let is_sure =
            is_quoted && (header.cells.len() > 1 || is_counted) || is_counted && self.delimiter == b'\t';
        let cells = [""].into_iter().chain(&header.cells).collect();
        // R puts no quotes around a date with a time.
        let has_time = self.delimiter == b' '
            && rows
                .iter()
                .flat_map(|row| &row.cells)
                .any(|it| it.contains(':') && !it.contains(' ') && is_like_data(it) && !it.contains('/'));
        (fits
            && (has_last_values || is_counted && is_quoted && self.delimiter == b'\t')
            && is_sure
            && !has_time)
            .then_some(Record { cells, line: 1, follows_gap: false })
    }

    /// Rates the delimiter by the number of rows that it splits like the header, and then by the number of
    /// columns. Returns `None` if it does not split the header.
    fn score(&self) -> Option<(usize, usize)> {
        let table = self.rows.get(self.header_index()..)?;
        let columns = table.first()?.cells.len();
        (columns > 1).then(|| (table.iter().filter(|row| row.cells.len() == columns).count(), columns))
    }

    /// Returns the sample whose delimiter fits best, or `None` if the table has only one column.
    ///
    /// # Errors
    /// Fails if two delimiters fit equally well.
    pub(super) fn best(mut samples: Vec<Sample>) -> Result<Option<Sample>, String> {
        samples.retain(|sample| sample.score().is_some());
        samples.sort_by_key(Sample::score);
        if let [.., second, best] = &samples[..]
            && second.score() == best.score()
        {
            let [one, other] = [second, best].map(|sample| describe(sample.delimiter));
            return Err(format!("the values may be separated by {one} or by {other}; pass --delimiter"));
        }
        Ok(samples.pop())
    }

    /// Whether the next row has no index although later ones do, as for pandas' columns with several levels.
    fn has_second_header(&self, header: usize) -> bool {
        let [second, later @ ..] = &self.rows[header + 1..] else { return false };
        // After `reset_index()`, pandas names the first column, so only the functions show the second row.
        let is_aggregate = |value: &str| AGGREGATES.contains(&value);
        second.cells[0].is_empty()
            && (self.rows[header].cells[0].is_empty() || second.values().all(is_aggregate))
            && !second.values().any(is_like_data)
            && later.iter().any(|row| !row.cells[0].is_empty())
    }

    /// Returns the header row. With `is_chosen`, the user has named its line, and it is the first row.
    ///
    /// # Errors
    /// Fails if there is no row, or if it is uncertain which row is the header.
    pub(super) fn header(mut self, is_chosen: bool) -> Result<Record, String> {
        let index = if is_chosen { 0 } else { self.header_index() };
        let Some(header) = self.rows.get(index) else {
            return Err(self.error.unwrap_or_else(|| "there is no header row".to_owned()));
        };
        if is_chosen {
            return Ok(self.rows.swap_remove(0));
        }
        let (line, next) = (header.line, self.rows.get(index + 1));
        if let Some(above) = self.rows[..index].last()
            && (may_name_index(above, header) || may_lack_last_name(above, header, next))
        {
            return Err(format!(
                "line {0} may be a title, or a header with an unnamed column; pass --header-line {0} or \
                 --header-line {line} to name the header",
                above.line
            ));
        }
        if let Some(title) = self.rows[..index].last()
            && !is_title(title, header)
        {
            return Err(format!(
                "line {} has one value, but line {line} has several; if line {line} is the header, pass \
                 --header-line {line}, and if the file has one column, pass --delimiter none",
                title.line
            ));
        }
        if let Some(next) = next.filter(|next| next.follows_gap && is_like_header(next))
            && self.rows.get(index + 2).is_some_and(|row| !row.follows_gap)
        {
            return Err(format!(
                "line {line} may be a title, because an empty line follows it; pass --header-line {line} \
                 or --header-line {} to name the header",
                next.line
            ));
        }
        if self.has_second_header(index) {
            return Err(format!(
                "line {line} and the next one both seem to name the columns; write a single header row, or pass \
                 --header-line {line} and --from-line with the first line of the data"
            ));
        }
        if let Some(value) = header.values().find(|value| is_like_data(value)) {
            return Err(format!(
                "line {line} should name the columns, but contains \"{}\"; add a header row, or pass \
                 --header-line with the number of its line",
                output::cell(value)
            ));
        }
        if header.cells.len() == 1 && header.cells[0].bytes().any(|byte| DELIMITERS.contains(&byte)) {
            return Err(format!(
                "line {line} has only one column, \"{}\"; if that is right, pass --header-line {line}, and \
                 otherwise check --delimiter and the quotes around the line",
                output::cell(&header.cells[0])
            ));
        }
        if header.cells[0].starts_with("# ")
            || header.cells.len() == 1 && header.cells[0].starts_with(['#', '`'])
        {
            return Err(format!(
                "line {line}, \"{}\", seems to be a comment; pass --header-line with the line of the header",
                output::cell(&header.cells[0])
            ));
        }
        Ok(self.rows.swap_remove(index))
    }
}

/// Whether a row with one value can be the header that pandas and R write for an index and one column.
fn may_name_index(row: &Record, below: &Record) -> bool {
    let levels = row.cells.iter().take_while(|cell| cell.is_empty()).count();
    let filled = below.cells.iter().take_while(|cell| !cell.is_empty()).count();
    levels > 0 && filled == levels + 1 && below.values().count() == filled && !below.follows_gap
}

/// Whether a row with one value can be the header of two columns. A title is likely if only the later rows
/// have numbers or dates.
fn may_lack_last_name(row: &Record, below: &Record, next: Option<&Record>) -> bool {
    row.cells.len() == 2
        && below.cells.len() == 2
        && !below.follows_gap
        && !next.is_some_and(|it| it.values().any(is_like_data))
}

/// Whether a row with one value above `header` is certainly no header itself. Otherwise the table may have
/// one column with values such as `Lovelace, Ada`.
fn is_title(title: &Record, header: &Record) -> bool {
    title.cells.len() > 1
        || header.follows_gap
        || title.cells[0].starts_with('#')
        || (header.cells.len() > 2 && !is_padded(header))
}

/// Whether every delimiter of a row is followed by a space.
pub(super) fn is_padded(row: &Record) -> bool {
    row.cells.len() > 1 && row.cells.iter().skip(1).all(|cell| cell.starts_with(' '))
}

/// Whether every value of a row is a unit, such as `(kg)` or `$`.
pub(super) fn is_units(row: &Record) -> bool {
    let in_brackets = |value: &str| {
        let inner = value.strip_prefix(['(', '[']).and_then(|rest| rest.strip_suffix([')', ']']));
        inner.is_some_and(|inner| {
            !inner.is_empty() && !inner.contains(|c: char| c.is_ascii_digit() || c == '"')
        })
    };
    row.values().all(|value| in_brackets(value) || ["$", "€", "£", "¥", "%"].contains(&value))
}

/// Whether the first value of a row is a label such as `Total:`.
pub(super) fn is_totals(row: &Record) -> bool {
    let first = row.values().next().unwrap_or_default().trim_end_matches([':', '：']);
    TOTALS.iter().any(|label| first.eq_ignore_ascii_case(label))
}

fn is_like_header(row: &Record) -> bool {
    let mut names = BTreeSet::new();
    row.values().all(|name| names.insert(name) && !is_like_data(name))
}

/// Whether a value is a number, date, e-mail address or URL, which columns are rarely named after.
fn is_like_data(value: &str) -> bool {
    let is_number = value.contains(|c: char| c.is_ascii_digit()) && !value.contains(char::is_alphabetic);
    let is_address = value.split_once('@').is_some_and(|(_, host)| host.contains('.'));
    is_number || (!value.contains(is_blank) && (is_address || value.contains("://")))
}

/// Returns the name of a delimiter for a message.
pub(super) fn describe(delimiter: u8) -> String {
    if delimiter == b'\t' { "tabs".to_owned() } else { format!("\"{}\"", char::from(delimiter)) }
}
