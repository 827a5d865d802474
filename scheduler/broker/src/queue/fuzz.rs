//! The entry point to the parsers of page cursors for fuzz tests.

use super::query::Cursor;
use super::tally::JobRef;

/// Parses the cursors of job lists and of searches.
///
/// # Panics
/// If an accepted cursor does not survive a round trip.
pub fn cursors(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Some(cursor) = Cursor::from_text(text) {
        assert_eq!(Cursor::from_text(&cursor.to_text()), Some(cursor));
    }
    if let Some(job) = JobRef::from_cursor(text) {
        assert_eq!(JobRef::from_cursor(&job.to_cursor()), Some(job));
    }
}
