//! Restricts which workers can run a job, in the runs that enable this. Some jobs require labels, and some
//! have a kind that only some workers handle. One kind gets concurrency or rate limits after some of its jobs
//! were enqueued.

use std::sync::LazyLock;

use windlass_core::job::JobSpec;
use windlass_core::queue::{Command, Kinds};
use windlass_core::store::keys;

use crate::history::Event;
use crate::node::Then;
use crate::world::{Setup, World};

/// The job kind that gets concurrency or rate limits during a run.
pub const LIMITED: &str = "import";
/// The number of jobs that are created before the limits are set.
const JOBS_BEFORE: u64 = 7;

/// The labels of the workers. The first worker has all labels, so that every job can run.
static LABELS: LazyLock<[Vec<String>; 3]> =
    LazyLock::new(|| [vec!["x".to_owned(), "y".to_owned()], vec!["x".to_owned()], vec![]]);

/// Returns the labels of a worker.
pub fn labels_of(setup: &Setup, worker: usize) -> &'static [String] {
    if setup.needs.is_none() { &[] } else { &LABELS[worker % LABELS.len()] }
}

/// The job kinds that only some workers have a handler for. The names of all other kinds contain no dot.
pub const RARE: [&str; 2] = ["orders.eu", "audit.user.login"];

/// Returns the kinds that a worker handles. The first worker handles all kinds, so that every job can run.
pub fn kinds_of(setup: &Setup, worker: usize) -> Kinds {
    let kinds: [&[&str]; 3] = [&[], &["*", "orders.*"], &["*", "audit.#"]];
    if setup.needs.is_none() { Kinds::default() } else { Kinds::new(kinds[worker % kinds.len()]) }
}

/// Sets the required labels and the kind of a job, depending on its number.
pub fn set_restrictions(spec: &mut JobSpec, number: u64) {
    match number % 7 {
        0 => spec.set_needs(&["x"]),
        1 => spec.set_needs(&["y", "x"]),
        2 | 3 => LIMITED.clone_into(&mut spec.kind),
        4 => RARE[0].clone_into(&mut spec.kind),
        _ => {}
    }
    if matches!(number % 14, 5 | 7 | 12) {
        RARE[1].clone_into(&mut spec.kind);
    }
}

impl World {
    /// Sets the limits of the [`LIMITED`] kind in a queue, unless they are already stored.
    pub(crate) fn limit_kind(&mut self, queue: usize) {
        let Some(limits) = self.setup.needs.filter(|_| self.last_id >= JOBS_BEFORE && self.node.up) else {
            return;
        };
        if self.disk.get(&keys::kind_limits_key(queue as u32 + 1, LIMITED)).is_some() {
            return self.emit(Event::KindLimited { queue });
        }
        let kind = LIMITED.to_owned();
        self.node.ask(queue, Then::Nobody, |reply| Command::SetKindLimits { reply, kind, limits });
    }
}
