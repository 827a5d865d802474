//! Turns each row of a table into a JSON object, with the header's names as keys and the values as strings.

use std::collections::BTreeSet;
use std::io::Read;

use serde::Serializer;
use windlass_protocol::text::is_blank;

use super::Row;
use super::layout::{describe, is_padded, is_totals, is_units};
use super::lines::Lines;
use super::records::{Record, Records};
use crate::output;

/// The key of a first column without a name, in which pandas and R write the names of the rows.
const INDEX: &str = "index";

/// Returns the keys for `count` unnamed columns, which are those that `reset_index` of pandas would choose.
fn index_keys(count: usize, taken: &BTreeSet<&str>) -> Vec<String> {
    if count == 1 && !taken.contains(INDEX) {
        return vec![INDEX.to_owned()];
    }
    (0..count).map(|level| format!("level_{level}")).take_while(|key| !taken.contains(key.as_str())).collect()
}

/// The rows below the header of a table.
pub(super) struct Table<R> {
    records: Records<R>,
    /// The current row. It is reused to avoid allocations.
    record: Record,
    delimiter: u8,
    header_line: u64,
    /// The names of the columns. A column with an empty name must have no values.
    names: Vec<String>,
    /// The keys for the first columns, which have no names.
    index_keys: Vec<String>,
    /// Whether the header has a space after each delimiter. The values are then trimmed too.
    is_padded: bool,
    selected: Lines,
    /// Whether a row has been returned.
    has_begun: bool,
    /// The line of the last returned row, if that row looks like totals.
    totals_line: Option<u64>,
}

impl<R: Read> Table<R> {
    /// # Errors
    /// Fails if two columns have the same name.
    pub(super) fn new(
        source: R,
        delimiter: u8,
        header: &Record,
        selected: Lines,
    ) -> Result<Table<R>, String> {
        let mut seen = BTreeSet::new();
        if let Some(name) = header.values().find(|name| !seen.insert(*name)) {
            let name = output::cell(name);
            return Err(format!("line {}: two columns are named \"{name}\"; rename one", header.line));
        }
        let mut names: Vec<_> =
            header.cells.iter().map(|name| name.trim_matches(is_blank).to_owned()).collect();
        while names.pop_if(|name| name.is_empty()).is_some() {}
        let table = Table {
            records: Records::new(source, delimiter),
            record: header.clone(),
            delimiter,
            header_line: header.line,
            index_keys: index_keys(names.iter().take_while(|name| name.is_empty()).count(), &seen),
            names,
            is_padded: is_padded(header),
            selected,
            has_begun: false,
            totals_line: None,
        };
        table.check_row()?;
        Ok(table)
    }

    /// Returns the next row, or `None` at the end of the table.
    ///
    /// # Errors
    /// Returns a message that begins with the line number.
    pub(super) fn next_row(&mut self) -> Result<Option<Row>, String> {
        while self.records.read(&mut self.record)? && !self.selected.ends_before(self.record.line) {
            let line = self.record.line;
            let named = || self.names.iter().filter(|name| !name.is_empty());
            // Files that were joined with `cat` repeat the header. With one column, it may be a value.
            let is_header = self.names.len() > 1 && self.record.values().eq(named());
            if line <= self.header_line || is_header || self.selected.begins_after(line) {
                continue;
            }
            self.check_row()?;
            if !self.has_begun && self.selected.from_line.is_none() && is_units(&self.record) {
                return Err(format!(
                    "line {line} seems to give the units of the columns; pass --from-line {} to skip it, or \
                     --from-line {line} to enqueue it",
                    line + 1
                ));
            }
            (self.has_begun, self.totals_line) = (true, is_totals(&self.record).then_some(line));
            let values = self.record.cells.iter().map(|cell| if self.is_padded { cell.trim() } else { cell });
            let index = self.index_keys.iter().map(String::as_str).zip(values.clone());
            let members =
                self.names.iter().map(String::as_str).zip(values).filter(|(name, _)| !name.is_empty());
            let members = index.filter(|(_, cell)| !cell.chars().all(is_blank)).chain(members);
            let mut payload = Vec::new();
            let written = serde_json::Serializer::new(&mut payload).collect_map(members);
            written.expect("strings can be written as JSON");
            return Ok(Some(Row { line, payload }));
        }
        match self.totals_line.filter(|_| self.selected.to_line.is_none()) {
            Some(line) => Err(format!(
                "line {line} seems to be a row of totals; pass --to-line {} to skip it, or --to-line {line} to \
                 enqueue it",
                line - 1
            )),
            None => Ok(None),
        }
    }

    /// Checks that the current row has a cell for each name, and a name for each value.
    fn check_row(&self) -> Result<(), String> {
        let Record { line, cells, .. } = &self.record;
        let (header, columns) = (self.header_line, self.names.len());
        if self.is_padded && cells.iter().any(|cell| cell.starts_with(' ') && cell.trim().starts_with('"')) {
            return Err(format!("line {line}: a space precedes a quoted value; remove such spaces"));
        }
        if cells.len() < columns {
            let other = match self.has_begun {
                true => format!("pass --to-line {} if the table ends above it", line - 1),
                false => format!("pass --from-line {} if the rows begin below it", line + 1),
            };
            return Err(format!(
                "line {line} has {} of the {columns} columns that line {header} names; complete the row, or {other}",
                cells.len()
            ));
        }
        let is_unnamed =
            |index| self.names.get(index).is_none_or(String::is_empty) && index >= self.index_keys.len();
        let mut values = cells.iter().enumerate().filter(|(_, cell)| !cell.chars().all(is_blank));
        let Some((index, value)) = values.find(|(index, _)| is_unnamed(*index)) else { return Ok(()) };
        let row_names = match !self.has_begun && cells.len() == columns + 1 {
            true => "; if the rows begin with R's row names, write the table with col.names = NA instead",
            false => "",
        };
        Err(format!(
            "line {line} has \"{}\" in column {}, which has no name in line {header}; name the column, put \
             quotes around values that contain {}, or pass --header-line if line {header} is a title{row_names}",
            output::cell(value),
            index + 1,
            describe(self.delimiter)
        ))
    }
}
