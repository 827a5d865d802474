//! Finds the runs of a target, also if the objects that describe them have been deleted.

use std::collections::BTreeMap;

use super::contents::intact;
use super::objects::{Base, LogObject, Run};
use super::{ALL_NAMES, LOG, RUNS, Target, TargetError};

/// Returns the runs that have an object in [`RUNS`], oldest first.
pub(super) fn registered(target: &dyn Target) -> Result<Vec<Run>, TargetError> {
    Ok(target.list(RUNS, ALL_NAMES)?.iter().filter_map(|name| Run::parse(name)).collect())
}

/// Separates the newest run and its ancestors, newest first, from the runs that nothing continues.
pub(super) fn lineage(runs: Vec<Run>) -> (Vec<Run>, Vec<Run>) {
    let (mut line, mut others) = (Vec::<Run>::new(), Vec::new());
    for run in runs.into_iter().rev() {
        let is_ancestor = line.last().is_none_or(|child| child.parent == run.id);
        if is_ancestor { line.push(run) } else { others.push(run) }
    }
    (line, others)
}

/// Adds the runs that are known only from the names of their log objects and bases. It lists the whole log.
pub(super) fn recovered(target: &dyn Target, bases: &[Base]) -> Result<Vec<Run>, TargetError> {
    let (mut runs, log) = (registered(target)?, target.list(LOG, ALL_NAMES)?);
    // A base's `from` is never the first object of its run.
    let of_bases =
        bases.iter().flat_map(|it| [it.from.max(2) - 1, it.logged].map(|at| (at, it.run.as_str())));
    let mut spans = BTreeMap::<&str, (u64, u64)>::new();
    for (number, id) in log.iter().filter_map(|name| LogObject::parse_name(name)).chain(of_bases) {
        let (first, last) = spans.entry(id).or_insert((number, number));
        (*first, *last) = (number.min(*first), number.max(*last));
    }
    let is_registered = |id: &str| runs.binary_search_by(|run| run.id.as_str().cmp(id)).is_ok();
    let (mut found, mut doubtful) = (Vec::<Run>::new(), Vec::new());
    for (&id, &(first, last)) in spans.iter().filter(|(id, _)| !is_registered(id)) {
        let object = intact(LogObject::read(target, first, id))?;
        // Version 0.1.3 has not stored the origin, and the first object of the oldest run may be deleted.
        let parent =
            object.and_then(|object| object.origin).map(|origin| origin.parent).unwrap_or_else(|| {
                let earlier = runs.iter().chain(&found).filter(|run| *run.id < *id && run.first < first);
                earlier.map(|run| run.id.clone()).max().unwrap_or_default()
            });
        // A single object may be from a failed attempt, which must not supersede the run that has gone on.
        let is_harmless = !is_registered(&parent) && spans.get(&*parent).is_none_or(|span| span.1 < first);
        if last == first && !is_harmless {
            doubtful.push(id);
        }
        found.push(Run { id: id.to_owned(), parent, first });
    }
    runs.extend(found);
    runs.sort_by(|a, b| a.id.cmp(&b.id));
    while runs.pop_if(|newest| doubtful.contains(&newest.id.as_str())).is_some() {}
    Ok(runs)
}
