//! Reads and writes the rows of the history in the store.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use windlass_core::series::{HOUR_MS, Row, SeriesBuilder, Tier, row_key};
use windlass_core::store::{CommitError, ReadError, Space, Store, Write};
use windlass_core::time::Timestamp;

use crate::store::writer::StoreWriter;
use crate::store::writer::write::Unwritten;

/// Adds the stored rows of a tier to `builder`. A row that cannot be decoded is a gap.
pub(super) async fn read(
    writer: &StoreWriter,
    mut builder: SeriesBuilder,
    tier: Tier,
    now: Timestamp,
) -> Result<SeriesBuilder, ReadError> {
    let (from, to) = (row_key(tier, builder.start()), row_key(tier, now.plus_ms(tier.step_ms)));
    let reading = writer.read(move |store| {
        store.scan(&from, &to, &mut |key, value| {
            if let (Some(at), Some(row)) = (Tier::time_of(key), Row::from_bytes(&value)) {
                builder.add(at, &row);
            }
            true
        })?;
        Ok(builder)
    });
    reading.await
}

/// Returns whether any minute of the hour before the minute of `at` is stored.
pub(super) async fn has_rows_before(writer: &StoreWriter, at: Timestamp) -> Result<bool, ReadError> {
    let [from, to] = [Timestamp(at.0.saturating_sub(HOUR_MS)), at].map(|at| row_key(Tier::STORED[0], at));
    let reading = writer.read(move |store| {
        let mut found = false;
        store.scan(&from, &to, &mut |_, _| {
            found = true;
            false
        })?;
        Ok(found)
    });
    reading.await
}

/// Adds these minutes to the rows of every tier, and deletes the rows that are too old. `other` is stored
/// with them.
pub(super) async fn add(
    writer: &StoreWriter,
    minutes: Vec<(Timestamp, Row)>,
    other: Option<Write>,
    now: Timestamp,
) -> Result<(), Unwritten> {
    // The remaining space is left to the jobs.
    if writer.space() == Space::Low {
        return Err(CommitError::Full("the store is low on space".to_owned()).into());
    }
    let writes = writer.read(move |store| writes_for(store, &minutes, now)).await;
    let writes = writes.map_err(|error| CommitError::Failed(error.to_string()))?;
    writer.write(writes.into_iter().chain(other).collect(), false).await
}

fn writes_for(
    store: &dyn Store,
    minutes: &[(Timestamp, Row)],
    now: Timestamp,
) -> Result<Vec<Write>, ReadError> {
    let (mut rows, mut writes) = (BTreeMap::new(), Vec::new());
    for tier in Tier::STORED {
        for (at, minute) in minutes.iter().filter(|(at, _)| *at >= tier.oldest(now)) {
            let row = match rows.entry(row_key(tier, *at)) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    let stored = store.get(entry.key())?.and_then(|bytes| Row::from_bytes(&bytes));
                    entry.insert(stored.unwrap_or_default())
                }
            };
            row.add(minute);
        }
        store.scan(&row_key(tier, Timestamp(0)), &row_key(tier, tier.oldest(now)), &mut |key, _| {
            writes.push(Write::Delete { key: key.to_vec().into() });
            true
        })?;
    }
    for (key, mut row) in rows {
        row.fit();
        writes.push(Write::Put { key, value: row.to_bytes() });
    }
    Ok(writes)
}
