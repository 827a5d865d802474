//! The `tracing` layer that adds a handler's events to the log lines of its attempt.

use std::fmt::{Debug, Write};

use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

use super::{RUNNING, entry};

/// A `tracing` layer that keeps the events of a handler with its attempt, like
/// [`JobCtx::log`](crate::JobCtx::log). It needs the cargo feature `attempt-log`.
///
/// ```
/// use tracing_subscriber::filter::LevelFilter;
/// use tracing_subscriber::prelude::*;
/// use windlass_worker::AttemptLogLayer;
///
/// tracing_subscriber::registry()
///     .with(tracing_subscriber::fmt::layer().with_filter(LevelFilter::INFO))
///     .with(AttemptLogLayer::new().with_filter(LevelFilter::INFO))
///     .init();
/// ```
///
/// The layer sees the events of async and blocking handlers, but not those of tasks and threads that a
/// handler spawns. The events of a handler for many jobs are kept with every job of the call. Everyone who
/// may read a job can read these lines, so use a filter to leave out events that contain secrets.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct AttemptLogLayer;

impl AttemptLogLayer {
    /// Creates a layer that keeps the events of all levels and targets.
    pub fn new() -> AttemptLogLayer {
        AttemptLogLayer
    }
}

impl<S: Subscriber> Layer<S> for AttemptLogLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let Ok(Some(jobs)) = RUNNING.try_with(Option::clone) else { return };
        let mut text = EventText::default();
        event.record(&mut text);
        let entry = entry(*event.metadata().level(), (text.message + &text.fields).trim_start());
        jobs.iter().for_each(|job| job.add_log_entry(entry.clone()));
    }
}

#[derive(Default)]
struct EventText {
    message: String,
    fields: String,
}

impl Visit for EventText {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        // Writing fails only if the value's own formatting does, and then the rest is still useful.
        let _ = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            // These hold the source location of a record of the crate `log`.
            name if name.starts_with("log.") => Ok(()),
            name => write!(self.fields, " {name}={value:?}"),
        };
    }
}
