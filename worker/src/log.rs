//! Logs warnings and errors through `tracing`. A process that runs a worker and has no subscriber gets them
//! on standard error.
//!
//! The worker installs no subscriber of its own. That would keep the application from installing one later,
//! and would end the forwarding of events to the crate `log`.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use tracing::Dispatch;
use tracing::subscriber::NoSubscriber;

use crate::mutex::Mutex;

static HAS_WORKER: AtomicBool = AtomicBool::new(false);

/// The kind of a message is its topic, so there may be any number of kinds.
const WARNED_KINDS_MAX: usize = 1_000;

/// The kinds of jobs for which one warning has been logged.
pub(crate) struct WarnedKinds(Mutex<BTreeSet<String>>);

impl WarnedKinds {
    pub(crate) const fn new() -> WarnedKinds {
        WarnedKinds(Mutex::new(BTreeSet::new()))
    }

    /// Returns whether to log the warning for this kind now.
    pub(crate) fn is_first(&self, kind: &str) -> bool {
        let mut kinds = self.0.lock();
        kinds.len() < WARNED_KINDS_MAX && !kinds.contains(kind) && kinds.insert(kind.to_owned())
    }
}

/// Turns the output on. A client alone does not need it, because it returns its errors to its callers.
pub(crate) fn worker_starts() {
    HAS_WORKER.store(true, Ordering::Relaxed);
}

pub(crate) fn print(level: tracing::Level, text: impl FnOnce() -> String) {
    if HAS_WORKER.load(Ordering::Relaxed) && tracing::dispatcher::get_default(Dispatch::is::<NoSubscriber>) {
        let (time, text) = (crate::job::now().to_rfc3339(), text());
        // The test harness captures only this macro, which panics if the stream is closed.
        let _ = std::panic::catch_unwind(|| eprintln!("{time} {level} windlass: {text}"));
    }
}

/// Formats the arguments of a `tracing` macro: the message, and then the fields from last to first.
macro_rules! text {
    ($message:literal $(,)?) => { format!($message) };
    (% $name:ident, $($rest:tt)+) => { $crate::log::text!($name = %$name, $($rest)+) };
    ($(?)? $name:ident, $($rest:tt)+) => { $crate::log::text!($name = $name, $($rest)+) };
    ($name:ident = % $value:expr, $($rest:tt)+) => { $crate::log::text!($name = $value.to_string(), $($rest)+) };
    ($name:ident = $(?)? $value:expr, $($rest:tt)+) => {
        format!("{} {}={:?}", $crate::log::text!($($rest)+), stringify!($name), $value)
    };
}

/// Logs an event. `in JOB,` adds the fields to standard error that a subscriber gets from the job's span.
macro_rules! event {
    ($level:ident, $(in $job:ident,)? @ $($fields:tt)+) => {{
        tracing::event!(tracing::Level::$level, $($fields)+);
        $crate::log::print(tracing::Level::$level, || {
            $crate::log::text!($(id = %$job.id(), kind = $job.kind(),)? $($fields)+)
        });
    }};
}

macro_rules! warning {
    (in $job:ident, $($fields:tt)+) => { $crate::log::event!(WARN, in $job, @ $($fields)+) };
    ($($fields:tt)+) => { $crate::log::event!(WARN, @ $($fields)+) };
}

macro_rules! error {
    (in $job:ident, $($fields:tt)+) => { $crate::log::event!(ERROR, in $job, @ $($fields)+) };
    ($($fields:tt)+) => { $crate::log::event!(ERROR, @ $($fields)+) };
}

/// Implements `Debug` with only the name of a type, whose fields are closures or secrets.
macro_rules! opaque_debug {
    ($type:ident) => {
        impl std::fmt::Debug for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(stringify!($type))
            }
        }
    };
}

pub(crate) use {error, event, opaque_debug, text, warning};
