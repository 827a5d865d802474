//! This module formats the output of commands. Data goes to stdout, as tables or as JSON, and messages go to
//! stderr.

use std::io::{self, BufRead, IsTerminal, Write};

use comfy_table::{Attribute, Cell, CellAlignment, Color, ContentArrangement, Table, presets};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde::Serialize;
use windlass_protocol::job::{JobState, Payload};
pub use windlass_protocol::quantity::grouped as count;
use windlass_protocol::requests::Enqueued;
use windlass_protocol::shown::{shown, steers};
use windlass_protocol::time::Timestamp;

use super::error::CliError;

/// Maximum number of characters in a table cell. `--json` prints the whole text.
const CELL_CHARS_MAX: usize = 80;

/// The output settings of a command.
#[derive(Debug, Clone, Copy)]
pub struct Output {
    /// Whether data is printed as JSON.
    pub json: bool,
    /// Whether stdout may be coloured.
    pub(crate) colour: bool,
    /// Whether stderr is a terminal, so that progress bars and hints are useful.
    pub(crate) stderr_is_terminal: bool,
}

impl Output {
    /// Detects whether stdout and stderr are terminals, and whether `NO_COLOR` is set.
    pub fn new(json: bool) -> Output {
        let no_colour = std::env::var_os("NO_COLOR").is_some_and(|v| !v.is_empty());
        Output {
            json,
            colour: !json && !no_colour && io::stdout().is_terminal(),
            stderr_is_terminal: io::stderr().is_terminal(),
        }
    }

    /// Prints a line of data.
    ///
    /// # Errors
    /// Fails if stdout cannot be written, like all methods that print data. If the reader has closed the
    /// pipe, the returned error makes the command exit silently with code 0.
    pub fn line(&self, text: impl AsRef<str>) -> Result<(), CliError> {
        let mut out = io::stdout().lock();
        out.write_all(text.as_ref().as_bytes())?;
        out.write_all(b"\n")?;
        out.flush()?;
        Ok(())
    }

    /// Prints bytes unchanged, and adds a final newline if it is missing.
    pub fn bytes(&self, data: &[u8]) -> Result<(), CliError> {
        let mut out = io::stdout().lock();
        out.write_all(data)?;
        if !data.is_empty() && !data.ends_with(b"\n") {
            out.write_all(b"\n")?;
        }
        out.flush()?;
        Ok(())
    }

    /// Prints the result of a job. Control characters are escaped if stdout is a terminal, and unchanged
    /// otherwise.
    pub(crate) fn job_result(&self, data: &[u8]) -> Result<(), CliError> {
        if !io::stdout().is_terminal() {
            // A final newline would damage a binary file.
            return match str::from_utf8(data) {
                Ok(_) => self.bytes(data),
                Err(_) => Ok(io::stdout().write_all(data).and_then(|()| io::stdout().flush())?),
            };
        }
        self.bytes(shown(&String::from_utf8_lossy(data)).as_bytes())
    }

    /// Prints a JSON value on one line. Server responses are printed with the same keys as in the HTTP API.
    pub fn json_value(&self, value: &impl Serialize) -> Result<(), CliError> {
        let text = serde_json::to_string(value).map_err(|e| {
            CliError::failure(format!(
                "cannot serialise the response as JSON: {e}; this is a bug in Windlass"
            ))
        })?;
        // A payload is embedded as it was sent, and JSON has line breaks only between its tokens.
        self.line(text.replace(['\n', '\r'], " "))
    }

    /// Prints an enqueued job as JSON, in the format of the HTTP API. `duplicate_of` is only present if the
    /// job was a duplicate.
    pub fn enqueued(&self, entry: &Enqueued) -> Result<(), CliError> {
        let mut value = serde_json::json!({ "id": entry.id });
        if entry.duplicate {
            value["duplicate_of"] = serde_json::json!(entry.id);
        }
        self.json_value(&value)
    }

    /// Prints a hint if stderr is a terminal.
    pub fn hint(&self, text: impl AsRef<str>) {
        if self.stderr_is_terminal {
            note(text);
        }
    }

    /// Returns a progress bar, which is hidden unless stderr is a terminal. `template` is an indicatif
    /// template.
    pub fn bar(&self, length: Option<u64>, template: &str) -> ProgressBar {
        let target =
            if self.stderr_is_terminal { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() };
        let style = ProgressStyle::with_template(template).expect("the progress bar template is valid");
        ProgressBar::with_draw_target(length, target).with_style(style)
    }

    /// Returns `text` in the ANSI colour `code`, or unchanged if colours are disabled.
    pub fn paint(&self, code: u8, text: &str) -> String {
        if self.colour { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() }
    }

    /// Prints a table. On a terminal, the headers are bold. If the output goes to a pipe, the columns stay
    /// aligned and lines are not wrapped.
    pub fn table(&self, headers: &[&str], rows: Vec<Vec<TableCell>>) -> Result<(), CliError> {
        let mut table = Table::new();
        // Separate columns only with spaces, so that other tools can split them.
        table.load_style(presets::NOTHING);
        let arrangement = if io::stdout().is_terminal() {
            ContentArrangement::Dynamic
        } else {
            ContentArrangement::Disabled
        };
        table.set_content_arrangement(arrangement);
        if self.colour {
            table.enforce_styling()
        } else {
            table.force_no_tty()
        };
        table.set_header(
            headers.iter().map(|h| Cell::new(h).add_attribute(Attribute::Bold)).collect::<Vec<_>>(),
        );
        let numeric: Vec<_> = (0..headers.len()).map(|column| is_numeric(&rows, column)).collect();
        for row in rows {
            table.add_row(row.into_iter().map(TableCell::cell).collect::<Vec<_>>());
        }
        for (column, numeric) in table.column_iter_mut().zip(numeric) {
            column.set_padding((0, 2));
            if numeric {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        self.line(table.trim_fmt())
    }
}

/// Returns whether a column contains only numbers. Such columns are right-aligned.
fn is_numeric(rows: &[Vec<TableCell>], column: usize) -> bool {
    let is_number = |text: &str| text.chars().all(|c| c.is_ascii_digit() || ",.-".contains(c));
    rows.iter().all(|row| row.get(column).is_some_and(|word| is_number(&word.text)))
}

/// A table cell: text without control characters, optionally coloured.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableCell {
    /// The cell's text, which must be understandable without the colour.
    pub text: String,
    /// An ANSI colour code from 31 to 36 (red, green, yellow, blue, magenta, cyan); `None` for the default
    /// colour.
    pub(crate) colour: Option<u8>,
}

impl TableCell {
    /// Returns a coloured cell.
    pub fn coloured(colour: u8, text: impl Into<String>) -> TableCell {
        TableCell { colour: Some(colour), ..TableCell::from(text) }
    }

    fn cell(self) -> Cell {
        let cell = Cell::new(self.text);
        match self.colour {
            // The ANSI codes 31 to 36 correspond to the palette entries 1 to 6.
            Some(code) => cell.fg(Color::AnsiValue(code - 30)),
            None => cell,
        }
    }
}

impl<T: Into<String>> From<T> for TableCell {
    fn from(text: T) -> TableCell {
        let text = text.into();
        TableCell { text: if text.contains(steers) { shown(&text).into_owned() } else { text }, colour: None }
    }
}

/// Asks a yes/no question on the terminal. Returns `true` only for the answers `y` and `yes`.
///
/// # Errors
/// Fails if stdin cannot be read.
pub fn confirmed(question: impl AsRef<str>) -> Result<bool, CliError> {
    note(format!("{} [y/N]", question.as_ref()));
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    Ok(["y", "yes"].iter().any(|yes| yes.eq_ignore_ascii_case(answer.trim())))
}

/// Prints a line on stderr, and ignores write errors.
pub fn note(text: impl AsRef<str>) {
    let mut err = io::stderr().lock();
    let _ = writeln!(err, "{}", text.as_ref());
}

/// Returns the ANSI colour code in which the name of a state is shown.
pub(crate) fn state_colour(state: JobState) -> u8 {
    match state {
        JobState::Succeeded => 32,
        JobState::Running => 36,
        JobState::Retrying | JobState::Held | JobState::Expired => 33,
        JobState::Dead => 31,
        JobState::Cancelled => 35,
        JobState::Ready | JobState::Scheduled => 34,
    }
}

/// Formats a number of jobs, such as `1 job` or `2,000 jobs`.
pub fn jobs(number: u64) -> String {
    format!("{} job{}", count(number), if number == 1 { "" } else { "s" })
}

/// Formats a duration compactly, such as `632ms`, `4.6s`, `17m 42s`, `14h 1m` or `2d 14h`.
pub fn span(ms: u64) -> String {
    let (seconds, minutes, hours, days) = (ms / 1_000, ms / 60_000, ms / 3_600_000, ms / 86_400_000);
    let two = |large: u64, unit: char, small: u64, below: char| match small {
        0 => format!("{large}{unit}"),
        _ => format!("{large}{unit} {small}{below}"),
    };
    match ms {
        0..1_000 => format!("{ms}ms"),
        _ if ms < 10_000 && ms % 1_000 >= 100 => format!("{seconds}.{}s", ms % 1_000 / 100),
        _ if minutes == 0 => format!("{seconds}s"),
        _ if hours == 0 => two(minutes, 'm', seconds % 60, 's'),
        _ if days == 0 => two(hours, 'h', minutes % 60, 'm'),
        _ => two(days, 'd', hours % 24, 'h'),
    }
}

/// Formats `at` relative to `now`, such as `5m ago` or `in 5m`.
pub fn relative(at: Timestamp, now: Timestamp) -> String {
    if at > now {
        format!("in {}", span(at.since_ms(now)))
    } else {
        format!("{} ago", span(now.since_ms(at)))
    }
}

/// Formats a size with a binary unit, such as `1.5 MiB`.
pub fn bytes(count: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    if count < 1024 {
        return format!("{count} B");
    }
    let mut value = count as f64 / 1024.0;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    format!("{value:.1} {}", UNITS[unit])
}

/// Formats text for a table cell: on one line, truncated, and with control characters escaped.
pub fn cell(text: &str) -> String {
    one_line(text, CELL_CHARS_MAX)
}

/// Formats text as one line of at most `chars_max` characters, with control characters escaped.
pub fn one_line(text: &str, chars_max: usize) -> String {
    let line = text.chars().take(chars_max + 1).map(|c| if c.is_whitespace() { ' ' } else { c });
    let line = line.collect::<String>();
    let line = shown(&line);
    let mut out: String = line.chars().take(chars_max).collect();
    if line.chars().nth(chars_max).is_some() {
        out.pop();
        out.push('…');
    }
    out
}

/// Formats a payload for display. A JSON string is unquoted, other text is unchanged, and binary data is
/// replaced by its size and type.
pub fn payload_text(payload: &Payload) -> String {
    if payload.is_json()
        && let Ok(text) = serde_json::from_slice::<String>(&payload.data)
    {
        return text;
    }
    match std::str::from_utf8(&payload.data) {
        Ok(text) => text.to_owned(),
        Err(_) => format!("({} of {})", bytes(payload.data.len() as u64), payload.mime()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_sizes_and_durations_are_formatted_readably() {
        assert_eq!(count(0), "0");
        assert_eq!(count(999), "999");
        assert_eq!(count(1_234_567), "1,234,567");
        assert_eq!(bytes(1023), "1023 B");
        assert_eq!(bytes(3 * 1024 * 1024 / 2), "1.5 MiB");
        let spans =
            [(0, "0ms"), (632, "632ms"), (1_040, "1s"), (4_620, "4.6s"), (12_345, "12s"), (90_000, "1m 30s")];
        for (ms, text) in spans {
            assert_eq!(span(ms), text);
        }
        assert_eq!(
            (span(3_600_000), span(3_661_000), span(223_200_000)),
            ("1h".into(), "1h 1m".into(), "2d 14h".into())
        );
    }

    #[test]
    fn only_numeric_table_columns_are_right_aligned() {
        let rows = vec![
            vec![TableCell::from("a"), TableCell::from("1,234.5")],
            vec![TableCell::from("1"), TableCell::from("-")],
        ];
        assert!(is_numeric(&rows, 1) && !is_numeric(&rows, 0) && !is_numeric(&rows, 2));
    }

    #[test]
    fn table_cell_is_truncated_to_one_line_with_control_characters_escaped() {
        assert_eq!(cell("a\nb\x1b[2J"), "a b\\u{1b}[2J");
        assert_eq!(cell("gpj.\u{202e}exe"), "gpj.\\u{202e}exe");
        assert_eq!(TableCell::from("a\u{202e}b").text, "a\\u{202e}b");
        assert_eq!(cell(&"x".repeat(500)).chars().count(), CELL_CHARS_MAX);
    }

    #[test]
    fn json_string_payload_is_shown_unquoted() {
        assert_eq!(payload_text(&Payload::json("\"a\\nb\"")), "a\nb");
        assert_eq!(payload_text(&Payload::json("{\"a\":1}")), "{\"a\":1}");
    }
}
