//! Reports two payload types that get the same kind from their names, such as `user::Delete` and
//! `draft::Delete`. The handler of one would run the jobs of the other.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use crate::job::{Job, JobKind};
use crate::log;

/// Records the kind of a type that is registered with a worker.
pub(crate) fn note_kind<J: JobKind>() {
    // The derived `with_defaults` calls `note_derived_kind`.
    drop(Job::of_type::<J>());
}

/// Records that a type uses a kind, and warns if another type has done so. `#[derive(Job)]` calls this once.
#[doc(hidden)]
pub fn note_derived_kind(kind: &'static str, type_name: &'static str) {
    static TYPES: Mutex<BTreeMap<&str, &str>> = Mutex::new(BTreeMap::new());
    let other = *TYPES.lock().unwrap_or_else(PoisonError::into_inner).entry(kind).or_insert(type_name);
    if other != type_name {
        log::warning!(
            kind,
            "{other} and {type_name} have the same job kind, so one handler would get the jobs of both; \
             rename one with #[job(kind = \"…\")]"
        );
    }
}
