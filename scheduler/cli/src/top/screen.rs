//! This module implements the interactive screen of `windlass top`.

use std::time::{Duration, Instant};

use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use tokio::sync::mpsc;
use windlass_protocol::id::QueueName;
use windlass_protocol::requests::{Request, ops};

use super::{TopSnapshot, draw, fetch_snapshot};
use crate::connect::Server;
use crate::error::CliError;

/// Maximum number of key presses that are buffered while the screen is drawn.
const KEYS_MAX: usize = 64;
/// Interval at which the keyboard thread checks whether it should exit.
const POLL: Duration = Duration::from_millis(100);

/// State of the screen.
pub(super) struct Screen {
    /// The last data from the server.
    pub(super) snapshot: TopSnapshot,
    /// Address of the server.
    pub(super) server: String,
    /// The selected queue. It is stored by name, because rows move when queues are created or deleted.
    pub(super) selected: Option<QueueName>,
    /// Whether updates are paused.
    pub(super) frozen: bool,
    /// The status message in the footer, such as the result of the last action.
    pub(super) message: String,
    /// Enqueued jobs per second, one value per update, newest last.
    pub(super) rates: Vec<u64>,
}

/// The action that a key triggers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeyAction {
    Quit,
    Freeze,
    Refresh,
    Move(isize),
    TogglePause,
    Nothing,
}

/// Number of values kept for the sparkline.
const RATES_MAX: usize = 240;

/// Runs until `q` is pressed.
///
/// # Errors
/// Fails if the server cannot be reached at the start, or if the terminal fails.
pub(super) async fn run(server: &Server, address: &str, interval: Duration) -> Result<(), CliError> {
    let snapshot = fetch_snapshot(server).await?;
    let mut screen = Screen {
        snapshot,
        server: address.to_owned(),
        selected: None,
        frozen: false,
        message: String::new(),
        rates: Vec::new(),
    };
    let (keys, inbox) = mpsc::channel(KEYS_MAX);
    // `init` installs a panic hook that restores the terminal. On all other paths, `restore` is called below.
    let mut terminal = ratatui::init();
    let reader = std::thread::Builder::new().name("keys".to_owned()).spawn(move || read_keys(&keys));
    let result = match reader {
        Ok(_) => watch(server, &mut screen, &mut terminal, inbox, interval).await,
        Err(e) => Err(CliError::failure(format!("top: cannot start the keyboard thread: {e}"))),
    };
    ratatui::restore();
    result
}

/// Forwards key presses until the receiver is dropped.
fn read_keys(keys: &mpsc::Sender<Event>) {
    while !keys.is_closed() {
        match event::poll(POLL) {
            Ok(true) => match event::read() {
                // If the buffer is full, the key is dropped.
                Ok(event) => _ = keys.try_send(event),
                Err(_) => return,
            },
            Ok(false) => {}
            Err(_) => return,
        }
    }
}

async fn watch(
    server: &Server,
    screen: &mut Screen,
    terminal: &mut ratatui::DefaultTerminal,
    mut inbox: mpsc::Receiver<Event>,
    interval: Duration,
) -> Result<(), CliError> {
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        terminal.draw(|frame| draw::draw(frame, screen))?;
        tokio::select! {
            _ = ticks.tick() => {
                if !screen.frozen {
                    screen.refresh(server).await;
                }
            }
            event = inbox.recv() => {
                let Some(event) = event else { return Ok(()) };
                match key_action(&event) {
                    KeyAction::Quit => return Ok(()),
                    KeyAction::Freeze => screen.frozen = !screen.frozen,
                    KeyAction::Refresh => screen.refresh(server).await,
                    KeyAction::Move(step) => screen.select(step),
                    KeyAction::TogglePause => screen.toggle_pause(server).await,
                    KeyAction::Nothing => {}
                }
            }
        }
    }
}

fn key_action(event: &Event) -> KeyAction {
    let Event::Key(KeyEvent { code, modifiers, kind, .. }) = event else { return KeyAction::Nothing };
    if *kind == KeyEventKind::Release {
        return KeyAction::Nothing;
    }
    match code {
        KeyCode::Char('c') if modifiers.contains(KeyModifiers::CONTROL) => KeyAction::Quit,
        KeyCode::Char('q') | KeyCode::Esc => KeyAction::Quit,
        KeyCode::Char('p') => KeyAction::Freeze,
        KeyCode::Char('r') => KeyAction::Refresh,
        KeyCode::Char('P') => KeyAction::TogglePause,
        KeyCode::Up | KeyCode::Char('k') => KeyAction::Move(-1),
        KeyCode::Down | KeyCode::Char('j') => KeyAction::Move(1),
        KeyCode::PageUp => KeyAction::Move(-10),
        KeyCode::PageDown => KeyAction::Move(10),
        _ => KeyAction::Nothing,
    }
}

impl Screen {
    /// Returns the index of the selected queue.
    pub(super) fn index(&self) -> Option<usize> {
        let selected = self.selected.as_ref()?;
        self.snapshot.queues.iter().position(|queue| queue.name == *selected)
    }

    fn select(&mut self, step: isize) {
        let last = self.snapshot.queues.len().saturating_sub(1);
        let index = match self.index() {
            Some(index) => index.saturating_add_signed(step).min(last),
            None => 0,
        };
        self.selected = self.snapshot.queues.get(index).map(|queue| queue.name.clone());
    }

    /// Fetches new data. If the server is unreachable, keeps the last data and shows the error.
    async fn refresh(&mut self, server: &Server) {
        let begun = Instant::now();
        match fetch_snapshot(server).await {
            Ok(snapshot) => {
                // The cast is safe because rates are small positive numbers.
                self.rates.push(snapshot.overview.enqueue_rate.round() as u64);
                let surplus = self.rates.len().saturating_sub(RATES_MAX);
                self.rates.drain(..surplus);
                self.snapshot = snapshot;
                if begun.elapsed() > Duration::from_secs(1) {
                    self.message = format!("the server took {} ms to answer", begun.elapsed().as_millis());
                }
            }
            Err(error) => self.message = error.text,
        }
    }

    async fn toggle_pause(&mut self, server: &Server) {
        let Some(index) = self.index() else {
            "select a queue with ↑ ↓ first".clone_into(&mut self.message);
            return;
        };
        let queue = &self.snapshot.queues[index];
        let (name, paused) = (queue.name.clone(), queue.paused);
        let request = if paused {
            Request::from(ops::ResumeQueue { queue: name.clone() })
        } else {
            Request::from(ops::PauseQueue { queue: name.clone() })
        };
        self.message = match server.call(request).await {
            Ok(_) => format!("queue {name} {}", if paused { "resumed" } else { "paused" }),
            Err(error) => error.text,
        };
        self.refresh(server).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(code: KeyCode) -> Event {
        Event::Key(KeyEvent::new(code, KeyModifiers::NONE))
    }

    /// Only upper-case keys change anything on the server.
    #[test]
    fn lower_case_keys_do_not_pause_a_queue_in_windlass_top() {
        let steering: Vec<char> =
            ('a'..='z').filter(|c| key_action(&key(KeyCode::Char(*c))) == KeyAction::TogglePause).collect();
        assert!(steering.is_empty(), "{steering:?}");
        assert_eq!(key_action(&key(KeyCode::Char('P'))), KeyAction::TogglePause);
        assert_eq!(key_action(&key(KeyCode::Char('q'))), KeyAction::Quit);
    }
}
