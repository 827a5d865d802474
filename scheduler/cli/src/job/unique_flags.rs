//! This module defines the flags for the unique key of a job.

use std::time::Duration;

use serde::Deserialize;
use serde::de::IntoDeserializer;
use windlass_protocol::requests::body;
use windlass_protocol::time::millis;
use windlass_protocol::unique::{OnConflict, Unique, UniqueOption, UniqueScope, UniqueUntil};

use crate::value;

/// The flags for a job's unique key. A job is unique if any of these flags has a value other than its
/// default.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct UniqueFlags {
    /// Allow at most one job with this key; without =KEY, the whole payload is the key
    #[arg(long, value_name = "KEY", num_args = 0..=1, require_equals = true, conflicts_with = "unique_by")]
    unique: Option<Option<String>>,
    /// Allow at most one job with the same values at these payload paths, such as customer.id
    #[arg(long, value_name = "PATH,…", value_delimiter = ',')]
    unique_by: Vec<String>,
    /// Whether the unique key applies per job kind or to the whole queue [default: kind]
    #[arg(long, value_name = "kind|queue", value_parser = word::<UniqueScope>)]
    unique_per: Option<UniqueScope>,
    /// When the job releases its unique key: on start, on end, on success, or after the time set with
    /// --unique-for [default: end]
    #[arg(long, value_name = "start|end|success|time", value_parser = word::<UniqueUntil>)]
    unique_until: Option<UniqueUntil>,
    /// Release the unique key after this time at the latest
    #[arg(long, value_name = "DURATION", value_parser = value::duration)]
    unique_for: Option<Duration>,
    /// Action to take if another job holds the unique key: skip or refuse the new job, or update the existing
    /// job's payload (replace), start time (reschedule) or both (debounce); a value other than skip implies
    /// --unique [default: skip]
    #[arg(long, value_name = "ACTION", value_parser = word::<OnConflict>)]
    on_conflict: Option<OnConflict>,
    /// Let at most one job with the key run and at most one wait; the waiting job starts when the running one
    /// has ended; implies --unique
    #[arg(long)]
    unique_rerun: bool,
}

/// Parses an enum value by the name that it has in the HTTP API.
pub(super) fn word<T: for<'de> Deserialize<'de>>(text: &str) -> Result<T, String> {
    let read: Result<T, serde::de::value::Error> = T::deserialize(text.into_deserializer());
    read.map_err(|error| body::explain(&error.to_string()))
}

impl UniqueFlags {
    /// Returns the job's uniqueness options, or `None` if the flags do not make the job unique.
    pub(crate) fn read(&self) -> Option<UniqueOption> {
        let until = if self.unique_rerun { UniqueUntil::Start } else { UniqueUntil::default() };
        let unique = Unique {
            key: self.unique.clone().flatten(),
            by: self.unique_by.clone(),
            per: self.unique_per.unwrap_or_default(),
            until: self.unique_until.unwrap_or(until),
            for_ms: self.unique_for.map(millis),
            on_conflict: self.on_conflict.unwrap_or_default(),
        };
        let is_unique = self.unique.is_some() || self.unique_rerun || unique != Unique::default();
        let mut option = UniqueOption::from(unique);
        option.rerun = self.unique_rerun;
        is_unique.then_some(option)
    }
}
