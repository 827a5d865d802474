//! Refuses the second of two payload types that get the same kind from their names, such as `user::Delete`
//! and `draft::Delete`. The handler of one would run the jobs of the other.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use crate::job::{Job, JobKind};
use crate::mutex::Mutex;

/// Makes a job of type `J` invalid if another type has used its kind first. `owner` caches that type's name.
#[doc(hidden)]
pub fn check_derived_kind<J: JobKind>(mut job: Job, owner: &OnceLock<Option<&'static str>>) -> Job {
    static TYPES: Mutex<BTreeMap<&str, &str>> = Mutex::new(BTreeMap::new());
    let this = std::any::type_name::<J>();
    let first = || *TYPES.lock().entry(J::KIND).or_insert(this);
    if let Some(other) = owner.get_or_init(|| Some(first()).filter(|first| *first != this)) {
        job.set_problem(format!(
            "{other} and {this} have the same job kind, so one handler would get the jobs of both; give one \
             of them a kind with #[job(kind = \"…\")]"
        ));
    }
    job
}
