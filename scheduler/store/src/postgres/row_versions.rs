//! Deals with the old versions of the leader rows. Each commit leaves one, and PostgreSQL keeps them for as
//! long as any older snapshot is open. A statement that finds the row by its key then visits all of them.
//!
//! Commits avoid that with a [`RowAddress`]. The reads of the standbys cannot, and neither can the check of
//! the primary key when a version begins a new page, so [`find_slowdown`] names the holder of the snapshot.

use std::fmt;

use tokio_postgres::types::Type;

use super::database::{DbConnection, DbError};

/// A table with fewer pages is searched as quickly as an address is looked up. The planner would also scan
/// such a table, and a prepared statement would keep that plan when the table grows.
const PAGES_MIN: u32 = 16;
/// The number of old versions that raises an alert. Reading a leader row then takes about 5 ms.
const VERSIONS_MAX: i32 = 250_000;

/// The `ctid` of a version of the leader row. It is only a hint: a commit checks the fence in any case, and
/// searches for the row if it is elsewhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RowAddress {
    page: u32,
    slot: u16,
}

impl RowAddress {
    /// Reads a `ctid` such as `(20,3)`. Returns `None` unless it shows that the table has many pages.
    pub(super) fn in_large_table(ctid: &str) -> Option<RowAddress> {
        let (page, slot) = ctid.strip_prefix('(')?.strip_suffix(')')?.split_once(',')?;
        Some(RowAddress { page: page.parse().ok()?, slot: slot.parse().ok()? })
            .filter(|address| address.page >= PAGES_MIN)
    }

    /// Predicts the address after further commits. While no version is removed, each takes the next slot.
    pub(super) fn after(self, commits: usize) -> Option<RowAddress> {
        Some(RowAddress { slot: self.slot.checked_add(commits.try_into().ok()?)?, ..self })
    }
}

impl fmt::Display for RowAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({},{})", self.page, self.slot)
    }
}

/// Returns a message with the cause and the repair if a snapshot keeps too many versions.
pub(super) async fn find_slowdown(session: &mut DbConnection) -> Result<Option<String>, DbError> {
    // Every role may read these columns. A transaction that has written is part of all later snapshots, in
    // any database, so it precedes holders of the same age. The snapshot of a vacuum keeps nothing.
    const SQL: &str = "\
        WITH process AS (SELECT pid::text, concat_ws(', ', usename, nullif(application_name, '')) AS who, \
            datname, backend_xid, backend_xmin FROM pg_stat_activity \
            WHERE pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)) \
        SELECT kind, name, who FROM (\
            SELECT age(backend_xid), 1 AS rank, 'session' AS kind, pid AS name, who FROM process \
            UNION ALL SELECT age(transaction), 1, 'prepared', quote_literal(gid), database::text \
                FROM pg_prepared_xacts \
            UNION ALL SELECT age(backend_xmin), 2, 'session', pid, who FROM process \
                WHERE datname = current_database() \
            UNION ALL SELECT age(backend_xmin), 3, 'replica', pid, who FROM process WHERE datname IS NULL \
            UNION ALL SELECT age(xmin), 3, 'slot', slot_name::text, '' FROM pg_replication_slots) AS holder \
        WHERE age >= $1 AND pg_stat_get_dead_tuples(to_regclass('windlass.shard')) >= $1 \
        ORDER BY age DESC, rank LIMIT 1";
    const REPLICA: &str = "end the long query on that replica, or turn off its hot_standby_feedback";
    let Some(row) = session.query(SQL, &[(&VERSIONS_MAX, Type::INT4)]).await?.pop() else { return Ok(None) };
    let (name, who): (&str, &str) = (row.get(1), row.get(2));
    let (holder, repair) = match row.get::<_, &str>(0) {
        "session" => (
            format!("the long transaction of process {name} ({who})"),
            format!("let it finish, or end it with SELECT pg_terminate_backend({name})"),
        ),
        "prepared" => (
            format!("the prepared transaction {name} in the database {who}"),
            "end it with COMMIT PREPARED or ROLLBACK PREPARED".to_owned(),
        ),
        "replica" => (format!("the replica of process {name} ({who})"), REPLICA.to_owned()),
        _ => (
            format!("the replication slot {name}"),
            format!("drop the slot if it is unused; otherwise {REPLICA}"),
        ),
    };
    Ok(Some(format!(
        "PostgreSQL cannot remove old row versions because of {holder}, so commits and fail-overs become \
         slower; {repair}"
    )))
}
