//! Jobs that not every worker may start at any time, in worlds that have such: some need labels, some have a kind that not every worker has, and those of one kind get limits after some
//! of them have come.

use std::sync::LazyLock;

use windlass_core::job::JobSpec;
use windlass_core::queue::{Command, Kinds};
use windlass_core::store::keys;

use crate::history::Event;
use crate::node::Then;
use crate::world::{Setup, World};

/// The kind that gets limits.
pub const LIMITED: &str = "import";
/// Jobs that have come before it does.
const JOBS_BEFORE: u64 = 7;

/// What workers have: the first all labels, so that every job ends.
static LABELS: LazyLock<[Vec<String>; 3]> =
    LazyLock::new(|| [vec!["x".to_owned(), "y".to_owned()], vec!["x".to_owned()], vec![]]);

/// The labels of a worker.
#[must_use]
pub fn labels_of(setup: &Setup, worker: usize) -> &'static [String] {
    if setup.needs.is_none() { &[] } else { &LABELS[worker % LABELS.len()] }
}

/// Kinds for which only some workers have a handler. All other kinds are a single word.
pub const RARE: [&str; 2] = ["orders.eu", "audit.user.login"];

/// The kinds of a worker. The first has all, so that every job ends.
#[must_use]
pub fn kinds_of(setup: &Setup, worker: usize) -> Kinds {
    let kinds: [&[&str]; 3] = [&[], &["*", "orders.*"], &["*", "audit.#"]];
    if setup.needs.is_none() { Kinds::default() } else { Kinds::new(kinds[worker % kinds.len()]) }
}

/// Gives a job needs by its number.
pub fn put_on(spec: &mut JobSpec, number: u64) {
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
    /// The kind gets its limits in this queue, unless it has them.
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
