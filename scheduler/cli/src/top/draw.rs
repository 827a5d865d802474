//! This module draws the screen of `windlass top`.

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Borders, Paragraph, Row, Sparkline, Table, TableState};

use super::columns::{Priorities, fit, join_fitting, shorten};
use super::screen::Screen;
use super::{failure_line, summary};
use crate::output::{TableCell, bytes, span};
use crate::{queue, value, worker};

const DIM: Style = Style::new().add_modifier(Modifier::DIM);
const HEAD: Style = Style::new().add_modifier(Modifier::BOLD);

const QUEUE_COLUMNS: Priorities = Priorities {
    text: &["QUEUE"],
    droppable: &[
        "HELD",
        "IN/S",
        "SCHEDULED",
        "DONE/S",
        "RETRYING",
        "WORKERS",
        "RUNNING",
        "DEAD",
        "OLDEST",
        "READY",
    ],
};
const WORKER_COLUMNS: Priorities = Priorities {
    text: &["WORKER", "QUEUES", "NOW"],
    droppable: &["GOSSIP", "NOW", "QUEUES", "FREE", "HEARTBEAT", "STATUS", "RUNNING"],
};
/// Number of lines above a table's rows, for the title and the headings.
const TABLE_HEAD_LINES: u16 = 2;
/// The chart is only shown if the terminal has at least this many lines.
const CHART_SCREEN_LINES_MIN: u16 = 30;

/// Draws the whole screen.
pub(super) fn draw(frame: &mut Frame<'_>, screen: &Screen) {
    let chart_lines = if frame.area().height < CHART_SCREEN_LINES_MIN { 0 } else { 4 };
    let [head, rates, tables, foot] = Layout::vertical([
        Constraint::Length(3 + u16::try_from(screen.snapshot.failures.len()).unwrap_or(0)),
        Constraint::Length(chart_lines),
        Constraint::Fill(1),
        Constraint::Length(1),
    ])
    .areas(frame.area());
    let lines = |rows: usize| u16::try_from(rows).unwrap_or(u16::MAX).saturating_add(TABLE_HEAD_LINES);
    // The worker table gets a third of the height, or more if the queue table leaves space unused.
    let room = tables.height.saturating_sub(lines(screen.snapshot.queues.len() + 1)).max(tables.height / 3);
    let worker_lines = lines(screen.snapshot.workers.len()).min(room.max(lines(1)));
    let [queues, workers] =
        Layout::vertical([Constraint::Fill(1), Constraint::Length(worker_lines)]).areas(tables);
    draw_head(frame, head, screen);
    let bars = Sparkline::default().data(&screen.rates).style(Style::new().fg(Color::Cyan));
    frame.render_widget(bars.block(titled(" enqueued per second ".to_owned())), rates);
    draw_queues(frame, queues, screen);
    draw_workers(frame, workers, screen);
    frame.render_widget(foot_line(screen), foot);
}

fn titled(title: String) -> Block<'static> {
    Block::default().borders(Borders::TOP).border_style(DIM).title(title)
}

fn draw_head(frame: &mut Frame<'_>, area: Rect, screen: &Screen) {
    let (overview, room) = (&screen.snapshot.overview, usize::from(area.width));
    let mut node = vec![
        format!("windlass {} at {}", overview.node.version, screen.server),
        format!("up {}", span(value::now().since_ms(overview.node.started_at))),
    ];
    // A token for some queues gets no figures of the whole server.
    if overview.node.rss_bytes > 0 {
        node.push(format!("store {} {}", overview.store.engine, bytes(overview.store.disk_bytes)));
        node.push(format!("memory {}", bytes(overview.node.rss_bytes)));
    }
    let totals = join_fitting(summary(overview), room);
    let mut lines = vec![Line::styled(join_fitting(node, room), DIM), Line::styled(totals, HEAD)];
    if let Some(problem) = overview.problems.first() {
        lines.push(Line::styled(shorten(&format!("! {problem}"), room), Style::new().fg(Color::Red)));
    }
    let failures = screen.snapshot.failures.iter().map(failure_line);
    lines.extend(failures.map(|line| Line::styled(shorten(&line, room), Style::new().fg(Color::Yellow))));
    frame.render_widget(Paragraph::new(lines), area);
}

/// Builds a table that fits into `area`. If not all rows fit, the title shows how many are visible.
fn table(
    name: &str,
    headings: &[&str],
    rules: &Priorities,
    rows: Vec<(Vec<TableCell>, Style)>,
    area: Rect,
) -> Table<'static> {
    let texts = |words: Vec<TableCell>| words.into_iter().map(|word| word.text).collect::<Vec<_>>();
    let (cells, styles): (Vec<_>, Vec<_>) =
        rows.into_iter().map(|(words, style)| (texts(words), style)).unzip();
    let columns = fit(headings, &cells, rules, usize::from(area.width));
    let row = |(cells, style): (&Vec<String>, Style)| {
        Row::new(columns.iter().map(|column| shorten(&cells[column.index], column.width))).style(style)
    };
    let widths =
        columns.iter().map(|column| Constraint::Length(u16::try_from(column.width).unwrap_or(u16::MAX)));
    let title = match usize::from(area.height.saturating_sub(TABLE_HEAD_LINES)) {
        visible if visible < cells.len() => format!(" {name}: {visible} of {} ", cells.len()),
        _ => format!(" {name} "),
    };
    Table::new(cells.iter().zip(styles).map(row), widths)
        .header(Row::new(columns.iter().map(|column| headings[column.index].to_owned())).style(HEAD))
        .block(titled(title))
}

fn draw_queues(frame: &mut Frame<'_>, area: Rect, screen: &Screen) {
    let style = |paused| if paused { Style::new().fg(Color::Yellow) } else { Style::new() };
    let rows = screen.snapshot.queues.iter().map(|view| (queue::row(view), style(view.paused))).collect();
    let table = table("queues", &queue::HEADERS, &QUEUE_COLUMNS, rows, area)
        .row_highlight_style(Style::new().add_modifier(Modifier::REVERSED));
    let mut state = TableState::default().with_selected(screen.index());
    frame.render_stateful_widget(table, area, &mut state);
}

fn draw_workers(frame: &mut Frame<'_>, area: Rect, screen: &Screen) {
    let rows = screen.snapshot.workers.iter().map(|view| (worker::row(view), Style::new())).collect();
    frame.render_widget(table("workers", &worker::HEADERS, &WORKER_COLUMNS, rows, area), area);
}

fn foot_line(screen: &Screen) -> Paragraph<'_> {
    let mut spans = vec![Span::styled(" ↑↓ select  P pause/resume queue  p freeze  r refresh  q quit ", DIM)];
    if screen.frozen {
        spans.push(Span::styled(" FROZEN ", Style::new().add_modifier(Modifier::REVERSED)));
    }
    spans.push(Span::raw(format!(" {}", screen.message)));
    Paragraph::new(Line::from(spans))
}
