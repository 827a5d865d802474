//! Stores the heartbeats of the nodes in `windlass.node`, once the cluster has a catalog.
//!
//! All times come from the database's clock, so every reader computes the same ages. They only affect which
//! node tries to claim a shard first, so neither a jump of that clock nor a lost heartbeat is harmful.

use std::collections::BTreeSet;

use bytes::Bytes;
use tokio_postgres::Row;
use tokio_postgres::types::Type;
use windlass_core::cluster::{NodeStatus, Nonce, ShardNo};
use windlass_core::id::NodeName;
use windlass_core::limits;
use windlass_core::time::Timestamp;

use super::database::{DbConnection, DbError, Param};
use super::leader_row::{NodeAddresses, column, number, shard_column};

/// Expands to SQL that lets the transaction commit without waiting for the disk or a standby.
macro_rules! without_waiting {
    () => {
        "pg_catalog.set_config('synchronous_commit', 'off', true)"
    };
}

/// Expands to the `drained_until` of a node in maintenance.
macro_rules! for_ever {
    () => {
        "timestamptz '9999-01-01 00:00:00+00'"
    };
}

/// Maximum size of [`Heartbeat::facts`].
pub const FACTS_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of nodes that are read. The nodes with the most recent heartbeats are preferred.
const NODES_MAX: i64 = 256;

/// The values that a node reports about itself.
#[derive(Debug, Clone)]
pub struct Heartbeat {
    /// The node's name.
    pub name: NodeName,
    /// See [`NodeRow::key`]. A new key means that the node has restarted, which ends its drain but not its
    /// maintenance.
    pub key: Nonce,
    /// The node's addresses.
    pub addresses: NodeAddresses,
    /// See [`NodeStatus::rebalance`].
    pub rebalance: bool,
    /// See [`NodeStatus::databases`].
    pub databases: Vec<String>,
    /// See [`NodeStatus::serves`].
    pub serves: BTreeSet<ShardNo>,
    /// See [`NodeRow::facts`].
    pub facts: Bytes,
}

/// A node's last heartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeRow {
    /// The fields that placement is based on.
    pub status: NodeStatus,
    /// The node's addresses.
    pub addresses: NodeAddresses,
    /// The random key of the node's process, which signs PROXY headers that are sent to it. It is secret and
    /// must never be logged.
    pub key: Nonce,
    /// Further data that the node publishes to the other nodes. The store does not interpret it.
    pub facts: Bytes,
}

/// Stores a heartbeat, and removes the rows of nodes that have been gone for a day.
///
/// # Errors
/// Returns [`DbError`] if the statement fails.
pub async fn beat(session: &mut DbConnection, heartbeat: &Heartbeat) -> Result<(), DbError> {
    const SQL: &str = concat!(
        "WITH gone AS (DELETE FROM windlass.node WHERE name <> $1 AND seen_at < now() - interval '1 day' \
            AND drained_until IS DISTINCT FROM ",
        for_ever!(),
        ") INSERT INTO windlass.node AS stored (name, key, rebalance, databases, serves, native, http, faktory, amqp, facts) \
        VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10) ON CONFLICT (name) DO UPDATE SET \
            key = $2, rebalance = $3, databases = $4, serves = $5, native = $6, http = $7, faktory = $8, amqp = $9, \
            facts = $10, seen_at = now(), \
            drained_until = CASE WHEN stored.key = $2 OR stored.drained_until = ",
        for_ever!(),
        " THEN stored.drained_until END, \
            steady_since = CASE WHEN stored.key = $2 AND abs(extract(epoch FROM now() - stored.seen_at)) * 1000 < $11 \
                THEN stored.steady_since ELSE now() END \
        RETURNING ",
        without_waiting!()
    );
    let Heartbeat { name, key, addresses, rebalance, databases, serves, facts } = heartbeat;
    let serves: Vec<i16> = serves.iter().copied().map(shard_column).collect();
    let (key, silence_ms) = (key.0.to_be_bytes(), column(limits::NODE_SILENCE_MS));
    let params: &[Param<'_>] = &[
        (&name.as_str(), Type::TEXT),
        (&key.as_slice(), Type::BYTEA),
        (rebalance, Type::BOOL),
        (databases, Type::TEXT_ARRAY),
        (&serves, Type::INT2_ARRAY),
        (&addresses.native, Type::TEXT),
        (&addresses.http, Type::TEXT),
        (&addresses.faktory, Type::TEXT),
        (&addresses.amqp, Type::TEXT),
        (&&facts[..], Type::BYTEA),
        (&silence_ms, Type::INT8),
    ];
    session.query(SQL, params).await.map(drop)
}

/// Returns the nodes that have sent a heartbeat within the last minute or are in maintenance, ordered by
/// name.
///
/// # Errors
/// Returns [`DbError`] if the query fails.
pub async fn read(session: &mut DbConnection) -> Result<Vec<NodeRow>, DbError> {
    // `greatest` ignores null values.
    const SQL: &str = concat!(
        "SELECT name, \
            (abs(extract(epoch FROM now() - seen_at)) * 1000)::int8 AS silent_ms, \
            greatest(extract(epoch FROM now() - greatest(steady_since, drained_until)) * 1000, 0)::int8, \
            greatest(extract(epoch FROM drained_until - now()) * 1000, 0)::int8, \
            rebalance, databases, serves, native, http, faktory, amqp, key, facts \
        FROM windlass.node WHERE seen_at > now() - interval '1 minute' OR drained_until = ",
        for_ever!(),
        " ORDER BY silent_ms LIMIT $1"
    );
    let rows = session.query(SQL, &[(&NODES_MAX, Type::INT8)]).await?;
    let mut nodes: Vec<NodeRow> = rows.iter().filter_map(decode).collect();
    nodes.sort_by(|a, b| a.status.name.cmp(&b.status.name));
    Ok(nodes)
}

/// Reads the database's clock.
///
/// # Errors
/// Returns [`DbError`] if the query fails.
pub async fn database_time(session: &mut DbConnection) -> Result<Timestamp, DbError> {
    let rows = session.query("SELECT (extract(epoch FROM now()) * 1000)::int8", &[]).await?;
    Ok(Timestamp(rows.first().map_or(0, |row| number(row, 0))))
}

/// Returns `None` for a row that no node can have written.
fn decode(row: &Row) -> Option<NodeRow> {
    let serves: Vec<i16> = row.try_get(6).ok()?;
    let status = NodeStatus {
        name: NodeName::new(row.get(0)).ok()?,
        silent_ms: number(row, 1),
        steady_ms: number(row, 2),
        drained_ms: number(row, 3),
        rebalance: row.get(4),
        databases: row.try_get::<_, Vec<String>>(5).ok()?.into_iter().collect(),
        serves: serves.into_iter().filter_map(|shard| ShardNo::try_from(shard).ok()).collect(),
    };
    Some(NodeRow {
        status,
        addresses: NodeAddresses {
            native: row.get(7),
            http: row.get(8),
            faktory: row.get(9),
            amqp: row.get(10),
        },
        key: Nonce(u128::from_be_bytes(row.get::<_, &[u8]>(11).try_into().ok()?)),
        facts: Bytes::copy_from_slice(row.get(12)),
    })
}

/// Orders a node to release its shards and to claim none for `hold_ms`. A maintenance continues. Returns
/// `false` if no live node has this name.
///
/// # Errors
/// Returns [`DbError`] if the statement fails.
pub async fn drain(session: &mut DbConnection, node: &NodeName, hold_ms: u64) -> Result<bool, DbError> {
    // Waiting for a standby would keep the row locked and block the node's heartbeats.
    const SQL: &str = concat!(
        "UPDATE windlass.node SET drained_until = CASE WHEN drained_until = ",
        for_ever!(),
        " THEN drained_until ELSE now() + $2::float8 * interval '1 millisecond' END \
        WHERE name = $1 AND extract(epoch FROM now() - seen_at) * 1000 < $3 RETURNING ",
        without_waiting!()
    );
    let (hold_ms, silence_ms) = (column(hold_ms), column(limits::NODE_SILENCE_MS));
    let params: &[Param<'_>] =
        &[(&node.as_str(), Type::TEXT), (&hold_ms, Type::INT8), (&silence_ms, Type::INT8)];
    Ok(!session.query(SQL, params).await?.is_empty())
}

/// Begins or ends the maintenance of a node. The end also ends a drain.
///
/// # Errors
/// Returns [`DbError`] if the statement fails.
pub async fn set_maintenance(
    session: &mut DbConnection,
    node: &NodeName,
    is_on: bool,
) -> Result<(), DbError> {
    const SQL: &str = concat!(
        "UPDATE windlass.node SET drained_until = CASE WHEN $2 THEN ",
        for_ever!(),
        " WHEN drained_until > now() THEN now() ELSE drained_until END WHERE name = $1 RETURNING ",
        durably!()
    );
    session.query(SQL, &[(&node.as_str(), Type::TEXT), (&is_on, Type::BOOL)]).await.map(drop)
}
