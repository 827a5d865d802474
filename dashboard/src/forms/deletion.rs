//! Puts the numbers that the server has counted into the question before a deletion.

use std::collections::BTreeMap;

use windlass_core::requests::{ApiError, Deletion, DeletionCount, Request};

use crate::Dashboard;
use crate::i18n::Lang;

/// Counts what the requests would delete. Returns `None` if they are not deletions of jobs.
pub(super) async fn count(
    dashboard: &Dashboard,
    requests: &[Request],
) -> Result<Option<DeletionCount>, ApiError> {
    let mut deletions = BTreeMap::new();
    for (queue, deletion) in requests.iter().filter_map(Deletion::of) {
        match (deletions.get_mut(queue), deletion) {
            (Some(Deletion::Jobs(ids)), Deletion::Jobs(more)) => ids.extend(more),
            (_, deletion) => _ = deletions.insert(queue, deletion),
        }
    }
    let mut total = None::<DeletionCount>;
    for (queue, deletion) in deletions {
        total.get_or_insert_default().include(dashboard.ask(deletion.count_in(queue)).await?);
    }
    Ok(total)
}

/// Returns the sentences that follow the question. With `has_number`, that already has the number of jobs.
pub(super) fn details(lang: Lang, counted: &DeletionCount, has_number: bool) -> String {
    let sentences = [
        (!has_number).then(|| lang.count("loss.jobs", counted.jobs())),
        (counted.workflows > 0).then(|| lang.count("loss.workflows", counted.workflows)),
        counted.is_partial.then(|| lang.t("loss.partial").to_owned()),
    ];
    sentences.into_iter().flatten().flat_map(|sentence| [" ".to_owned(), sentence]).collect()
}
