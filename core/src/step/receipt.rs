//! Recognises a repeated signal after its job has ended.
//!
//! A *receipt* is an id that the queue remembers like that of an ended job, for a day by default. It is a
//! hash, and is stored in the commit of its signal.

use crate::id::JobId;
use crate::requests::ops::{Recipient, SendSignal, SignalMode, is_chosen_key};

/// The id under which a queue remembers a signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt {
    pub(crate) id: JobId,
    /// Whether the receipt identifies the signal by its value. It then counts only if the job can no longer
    /// take the signal, because a later turn of a loop may need the same value again.
    pub(crate) is_by_value: bool,
}

impl Receipt {
    /// Returns the receipt of a signal for the job `id`, or `None` if its repetition cannot be recognised.
    pub fn of(SendSignal { to, name, mode, value, key, turn }: &SendSignal, id: JobId) -> Option<Receipt> {
        let is_chosen = is_chosen_key(key.as_deref());
        // A unique key may have passed to another job, which must get its own signal with the same value.
        let is_by_value = *mode == SignalMode::Single && !is_chosen && !matches!(to, Recipient::Unique(..));
        let recipient = match to {
            _ if *mode == SignalMode::Replace => return None,
            Recipient::Job(..) | Recipient::Node(_) => format!("job {id}"),
            Recipient::Unique(_, key) => format!("unique {:x}", u128::from_be_bytes(key.0)),
        };
        let identity = match is_by_value {
            true => [format!("value {turn:?} ").as_bytes(), &value.data].concat(),
            false => format!("key {}", key.as_ref()?).into_bytes(),
        };
        let series = if *mode == SignalMode::Append { "series" } else { "signal" };
        let id = JobId::derived([format!("{series} {recipient} {name:?} ").as_bytes(), &identity].concat());
        Some(Receipt { id, is_by_value })
    }
}
