//! Makes a store that is over its namespace's size limit behave like one whose disk is almost full.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::mutex::lock;

/// Whether a namespace has reached its size limit.
#[derive(Debug, Default)]
pub struct Quota {
    /// Read for every enqueue, so it is kept apart from the message.
    is_reached: AtomicBool,
    /// Set while the namespace must stay empty because it is about to be deleted.
    is_closing: AtomicBool,
    message: Mutex<Option<String>>,
}

impl Quota {
    /// Refuses new work with this message, or accepts it again if there is none.
    pub fn set(&self, message: Option<String>) {
        let mut current = lock(&self.message);
        self.is_reached.store(message.is_some(), Ordering::Relaxed);
        *current = message;
    }

    /// Refuses new work whatever the size is, or stops doing so.
    pub fn set_closing(&self, is_closing: bool) {
        self.is_closing.store(is_closing, Ordering::Relaxed);
    }

    pub(super) fn is_reached(&self) -> bool {
        self.is_reached.load(Ordering::Relaxed) || self.is_closing.load(Ordering::Relaxed)
    }

    pub(super) fn message(&self) -> Option<String> {
        let closing = self.is_closing.load(Ordering::Relaxed);
        closing.then(|| "the namespace is being deleted".to_owned()).or_else(|| lock(&self.message).clone())
    }
}
