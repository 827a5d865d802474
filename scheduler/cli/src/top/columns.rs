//! This module fits a table into the width of the terminal. It shortens names and drops the least important
//! columns, but never truncates numbers.

use ratatui::text::Span;

/// Text columns are shortened, down to this width, before any column is dropped.
const TEXT_WIDTH_MIN: usize = 16;

/// The rules for making a table narrower: which columns may be shortened or dropped. Columns are identified
/// by their headings.
pub(super) struct Priorities {
    /// Columns that may be shortened.
    pub(super) text: &'static [&'static str],
    /// Columns that may be dropped, the least important first.
    pub(super) droppable: &'static [&'static str],
}

/// A table column that fits on the screen.
pub(super) struct Column {
    /// The column's index in a full row, before any columns are dropped.
    pub(super) index: usize,
    /// The column's width in terminal cells.
    pub(super) width: usize,
    /// The width of the column's widest cell.
    wanted: usize,
}

/// Returns the width of `text` in terminal cells.
pub(super) fn width_of(text: &str) -> usize {
    Span::raw(text).width()
}

/// Chooses the columns to show and their widths. Adjacent columns are separated by one space.
pub(super) fn fit(headings: &[&str], rows: &[Vec<String>], rules: &Priorities, room: usize) -> Vec<Column> {
    let column = |(index, heading): (usize, &&str)| {
        let cells = rows.iter().filter_map(|row| row.get(index)).map(|cell| width_of(cell));
        let wanted = cells.fold(width_of(heading), usize::max);
        let width = if rules.text.contains(heading) { wanted.min(TEXT_WIDTH_MIN) } else { wanted };
        Column { index, width, wanted }
    };
    let mut columns: Vec<Column> = headings.iter().enumerate().map(column).collect();
    let used =
        |columns: &[Column]| columns.iter().map(|column| column.width + 1).sum::<usize>().saturating_sub(1);
    for heading in rules.droppable {
        if used(&columns) > room {
            columns.retain(|column| headings[column.index] != *heading);
        }
    }
    let mut spare = room.saturating_sub(used(&columns));
    // The spare width is shared evenly, so that one long name does not take all of it.
    while spare > 0 {
        let shortened = columns.iter_mut().filter(|column| column.width < column.wanted);
        let Some(narrowest) = shortened.min_by_key(|column| column.width) else { break };
        narrowest.width += 1;
        spare -= 1;
    }
    columns
}

/// Shortens a text to a width by omitting its middle, since similar names mostly differ at the end.
pub(super) fn shorten(text: &str, width: usize) -> String {
    fn take(chars: impl Iterator<Item = char>, room: usize) -> Vec<char> {
        let mut used = 0;
        let fits = |c: &char| {
            used += width_of(c.encode_utf8(&mut [0; 4]));
            used <= room
        };
        chars.take_while(fits).collect()
    }
    if width_of(text) <= width {
        return text.to_owned();
    }
    let head = take(text.chars(), width.saturating_sub(1) / 2);
    let tail = take(text.chars().rev(), width / 2);
    head.into_iter().chain(['…']).chain(tail.into_iter().rev()).collect()
}

/// Joins the parts into a line that is at most `room` terminal cells wide. Parts that do not fit are omitted.
pub(super) fn join_fitting(parts: Vec<String>, room: usize) -> String {
    let mut line = String::new();
    for part in parts {
        let longer = if line.is_empty() { part } else { format!("{line}  {part}") };
        if width_of(&longer) <= room {
            line = longer;
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_in_a_table_are_never_truncated_at_any_terminal_width() {
        let rules = Priorities { text: &["QUEUE"], droppable: &["DEAD", "READY"] };
        let rows = [["图片".repeat(30), "300,000".to_owned(), "12,345,678".to_owned()].to_vec()];
        for room in TEXT_WIDTH_MIN..200 {
            let columns = fit(&["QUEUE", "READY", "DEAD"], &rows, &rules, room);
            let cells: Vec<String> = columns.iter().map(|c| shorten(&rows[0][c.index], c.width)).collect();
            assert!(width_of(&cells.join(" ")) <= room, "{room}: {cells:?}");
            assert_eq!(cells[1..], rows[0][1..cells.len()], "{room}");
            assert_eq!(cells.len(), 1 + usize::from(room >= 24) + usize::from(room >= 35), "{room}");
        }
    }
}
