//! Reads and updates the leader row, which records the node that owns a shard, and maintains the history of
//! owners.

use std::collections::BTreeMap;

use tokio_postgres::Row;
use tokio_postgres::types::Type;
use windlass_core::cluster::{LeaderRow, Nonce, ShardNo};
use windlass_core::id::NodeName;
use windlass_core::namespace::NamespaceId;
use windlass_core::store::Epoch;
use windlass_core::time::Timestamp;

use super::catalog::VERSION_ROW;
use super::database::{DbConnection, DbError, Param};

/// Expands to the columns that a [`ShardRow`] is decoded from.
macro_rules! columns {
    () => {
        "epoch, beat, owner, native, http, faktory, moves, nonce"
    };
}

/// Number of entries kept in the history of owners.
const MOVES_KEPT: i64 = 1_000;
/// Maximum number of history entries that are read at once.
const MOVES_READ: i64 = 100;

/// Addresses at which a node is reachable.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeAddresses {
    /// Address of the native port, as `host:port`.
    pub native: Option<String>,
    /// Address of the HTTP port.
    pub http: Option<String>,
    /// Address of the Faktory port.
    pub faktory: Option<String>,
    /// Address of the AMQP port.
    pub amqp: Option<String>,
}

impl NodeAddresses {
    /// Returns any one of the addresses, for probing whether the node is listening.
    pub fn any(&self) -> Option<&str> {
        [&self.native, &self.http, &self.faktory, &self.amqp].into_iter().find_map(Option::as_deref)
    }
}

/// The contents of the leader row, which every node can read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardRow {
    /// The fields that leader election is based on.
    pub leader: LeaderRow,
    /// Addresses of the owner.
    pub addresses: NodeAddresses,
    /// The key for signing PROXY headers, which is the owner's nonce. `None` if the owner does not accept
    /// such headers. It is secret and must never be logged.
    pub introduced_with: Option<Nonce>,
    /// Number of entries in the history of owners.
    pub moves: u64,
    /// The nonce of the last ownership claim. Nodes use it to prove to each other that they have access to
    /// the database, so it must stay secret.
    pub nonce: Nonce,
}

/// The values read from the leader row when a node successfully claims ownership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Claimed {
    /// The new epoch.
    pub epoch: Epoch,
    /// The random value that the owner includes in every later statement to prove that it still owns the
    /// store.
    pub nonce: Nonce,
    /// Sequence number of the last journal row.
    pub seq: u64,
    /// Sequence number of the last journal row that has been checkpointed into blocks.
    pub rested: u64,
    /// The first unused block id.
    pub next_block: u64,
    /// Number of the current block index, or 0 if there are no blocks.
    pub directory: u64,
}

/// An entry in the history of owners.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnerChange {
    /// The time of the change, by the database's clock.
    pub at: Timestamp,
    /// The epoch that began with the change.
    pub epoch: Epoch,
    /// The previous owner, or `None` if there was none.
    pub from: Option<String>,
    /// New owner.
    pub to: Option<String>,
    /// The reason for the change, as shown to operators.
    pub why: String,
}

/// The capability byte that is stored after the nonce. The value 1 means that the owner accepts signed PROXY
/// headers.
const CAPABILITIES: u8 = 1;
const NONCE_BYTES: usize = 16;

/// Returns the bytes that prove ownership, which are the nonce followed by the capability byte.
///
/// In the `nonce` column these bytes are followed by the owner's AMQP address, so statements compare only the
/// first 17 bytes. Older Windlass versions write fewer bytes. Separate columns would not work, because an
/// older version that takes over would not update them and would leave the previous owner's values there.
pub(super) fn proof(nonce: Nonce) -> [u8; NONCE_BYTES + 1] {
    let mut proof = [CAPABILITIES; NONCE_BYTES + 1];
    proof[..NONCE_BYTES].copy_from_slice(&nonce.0.to_be_bytes());
    proof
}

pub(super) fn introduced_with(proof: &[u8]) -> Option<Nonce> {
    let (nonce, capabilities) = proof.split_first_chunk()?;
    (*capabilities.first()? >= CAPABILITIES).then(|| Nonce(u128::from_be_bytes(*nonce)))
}

/// Extracts the address of the owner's AMQP port from the `nonce` column.
pub(super) fn amqp_of(stored: &[u8]) -> Option<String> {
    let addr = stored.get(NONCE_BYTES + 1..).filter(|addr| !addr.is_empty())?;
    String::from_utf8(addr.to_vec()).ok()
}

pub(super) fn number(row: &Row, at: usize) -> u64 {
    u64::try_from(row.get::<_, i64>(at)).unwrap_or(0)
}

/// Converts a counter to a `bigint` value. Counters start at one and never come near the limit.
pub(super) fn column(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

pub(super) fn shard_column(shard: ShardNo) -> i16 {
    i16::try_from(shard).unwrap_or(i16::MAX)
}

/// Reads the leader row. Returns `None` if the database has no such shard.
///
/// # Errors
/// Returns [`DbError`] if the query fails.
pub async fn read(session: &mut DbConnection, shard: ShardNo) -> Result<Option<ShardRow>, DbError> {
    const SQL: &str = concat!("SELECT ", columns!(), " FROM windlass.shard WHERE id = $1");
    let rows = session.query(SQL, &[(&shard_column(shard), Type::INT2)]).await?;
    rows.first().map(decode).transpose()
}

/// Reads all leader rows and the version of the catalog in one statement. The statement needs none of the
/// tables for namespaces. The version is 0 if there is no catalog.
///
/// # Errors
/// Returns [`DbError`] if the query fails.
pub async fn read_all(session: &mut DbConnection) -> Result<(BTreeMap<ShardNo, ShardRow>, u64), DbError> {
    // The condition lets PostgreSQL use the index, and skip the empty pages that a long transaction has left.
    const SQL: &str = concat!("SELECT ", columns!(), ", id, seq FROM windlass.shard WHERE id >= $1");
    let (mut rows, mut version) = (BTreeMap::new(), 0);
    for row in session.query(SQL, &[(&VERSION_ROW, Type::INT2)]).await? {
        let id: i16 = row.get(8);
        if let Ok(shard) = ShardNo::try_from(id) {
            rows.insert(shard, decode(&row)?);
        } else if id == VERSION_ROW {
            version = number(&row, 9);
        }
    }
    Ok((rows, version))
}

/// Reads the leader rows of all shards other than 0, each with the id of its namespace. In an additional
/// database the shard number alone proves nothing, because the URL may lead to another cluster's database.
///
/// # Errors
/// Returns [`DbError`] if the query fails, also if no namespace was ever created in this database.
pub async fn read_identified(
    session: &mut DbConnection,
) -> Result<BTreeMap<ShardNo, (NamespaceId, ShardRow)>, DbError> {
    const SQL: &str = concat!(
        "SELECT ",
        columns!(),
        ", s.id, n.id FROM windlass.shard s JOIN windlass.namespace n ON n.shard = s.id WHERE NOT n.deleted"
    );
    let mut rows = BTreeMap::new();
    for row in session.query(SQL, &[]).await? {
        let id = <[u8; 16]>::try_from(row.get::<_, &[u8]>(9));
        if let (Ok(shard), Ok(id)) = (ShardNo::try_from(row.get::<_, i16>(8)), id) {
            rows.insert(shard, (NamespaceId(id), decode(&row)?));
        }
    }
    Ok(rows)
}

/// Decodes a row that begins with the columns of `columns!`.
fn decode(row: &Row) -> Result<ShardRow, DbError> {
    let owner: Option<String> = row.get(2);
    let owner = owner.map(|name| NodeName::new(&name));
    let owner = owner
        .transpose()
        .map_err(|error| DbError::Refused(format!("the stored owner name is invalid: {error}")))?;
    let leader = LeaderRow { epoch: number(row, 0), beat: number(row, 1), owner };
    let proof: &[u8] = row.get(7);
    let (native, http, faktory) = (row.get(3), row.get(4), row.get(5));
    let addresses = NodeAddresses { native, http, faktory, amqp: amqp_of(proof) };
    // The column starts with the 16-byte nonce, whichever version wrote it.
    let nonce = Nonce(proof.first_chunk().map_or(0, |nonce| u128::from_be_bytes(*nonce)));
    let introduced_with = introduced_with(proof);
    Ok(ShardRow { leader, addresses, introduced_with, moves: number(row, 6), nonce })
}

/// Claims ownership if the leader row still matches `seen`. Returns `None` if another node claimed it first
/// or the owner has sent a heartbeat since. If a commit is in flight, waits for it.
///
/// # Errors
/// Returns [`DbError`] if the statement fails. After [`DbError::Lost`], the node may have become the owner
/// without knowing it. That is harmless, because the next attempt uses a new nonce.
pub(crate) async fn claim(
    session: &mut DbConnection,
    shard: ShardNo,
    seen: &LeaderRow,
    nonce: Nonce,
    me: (&NodeName, &NodeAddresses),
    why: &str,
) -> Result<Option<Claimed>, DbError> {
    const SQL: &str = concat!(
        "WITH before AS (SELECT coalesce(owner, (SELECT to_node FROM windlass.move WHERE shard = $1 \
            ORDER BY epoch DESC LIMIT 1)) AS owner FROM windlass.shard WHERE id = $1), \
        own AS (UPDATE windlass.shard SET epoch = epoch + $9, nonce = $3, beat = beat + 1, moves = moves + 1, \
            owner = $4, native = $5, http = $6, faktory = $7 WHERE id = $1 AND epoch = $2 AND beat = $10 \
            RETURNING epoch, seq, rested, next_block, directory), \
        gone AS (DELETE FROM windlass.move USING own WHERE shard = $1 AND move.epoch <= (\
            SELECT epoch FROM windlass.move WHERE shard = $1 ORDER BY epoch DESC OFFSET $11 LIMIT 1)), \
        moved AS (INSERT INTO windlass.move (shard, epoch, from_node, to_node, why) \
            SELECT $1, own.epoch, before.owner, $4, $8 FROM own, before ON CONFLICT DO NOTHING) \
        SELECT epoch, seq, rested, next_block, directory, ",
        durably!(),
        " FROM own"
    );
    let (name, addresses) = me;
    let stored = [&proof(nonce), addresses.amqp.as_deref().unwrap_or_default().as_bytes()].concat();
    let rows = session
        .query(
            SQL,
            &[
                (&shard_column(shard), Type::INT2),
                (&column(seen.epoch), Type::INT8),
                (&stored.as_slice(), Type::BYTEA),
                (&name.as_str(), Type::TEXT),
                (&addresses.native, Type::TEXT),
                (&addresses.http, Type::TEXT),
                (&addresses.faktory, Type::TEXT),
                (&why, Type::TEXT),
                (&column(crate::support::epoch::leap_from(seen.epoch, nonce) - seen.epoch), Type::INT8),
                (&column(seen.beat), Type::INT8),
                (&MOVES_KEPT, Type::INT8),
            ],
        )
        .await?;
    Ok(rows.first().map(|row| Claimed {
        epoch: number(row, 0),
        nonce,
        seq: number(row, 1),
        rested: number(row, 2),
        next_block: number(row, 3),
        directory: number(row, 4),
    }))
}

/// Raises the epoch to `least` if the leader row still matches `seen`.
///
/// # Errors
/// Returns [`DbError`] if the statement fails.
pub(super) async fn raise(
    session: &mut DbConnection,
    shard: ShardNo,
    seen: &LeaderRow,
    least: Epoch,
) -> Result<(), DbError> {
    const SQL: &str =
        "UPDATE windlass.shard SET epoch = $4, owner = NULL WHERE id = $1 AND epoch = $2 AND beat = $3";
    let (epoch, beat, least) = (column(seen.epoch), column(seen.beat), column(least));
    let params: &[Param<'_>] = &[
        (&shard_column(shard), Type::INT2),
        (&epoch, Type::INT8),
        (&beat, Type::INT8),
        (&least, Type::INT8),
    ];
    session.query(SQL, params).await.map(drop)
}

/// Returns the most recent changes of ownership, newest first.
///
/// # Errors
/// Returns [`DbError`] if the query fails.
pub async fn moves(session: &mut DbConnection, shard: ShardNo) -> Result<Vec<OwnerChange>, DbError> {
    const SQL: &str = "SELECT (extract(epoch FROM at) * 1000)::int8, epoch, from_node, to_node, why \
        FROM windlass.move WHERE shard = $1 ORDER BY epoch DESC LIMIT $2";
    let params: &[Param<'_>] = &[(&shard_column(shard), Type::INT2), (&MOVES_READ, Type::INT8)];
    let rows = session.query(SQL, params).await?;
    let each = |row: &Row| OwnerChange {
        at: Timestamp(number(row, 0)),
        epoch: number(row, 1),
        from: row.get(2),
        to: row.get(3),
        why: row.get(4),
    };
    Ok(rows.iter().map(each).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capabilities_and_amqp_address_are_read_from_the_nonce_column() {
        let nonce = Nonce(7 << 100);
        assert_eq!(introduced_with(&proof(nonce)), Some(nonce));
        assert_eq!(introduced_with(&nonce.0.to_be_bytes()), None, "an owner of an earlier version");
        assert_eq!((introduced_with(b""), introduced_with(&[0; 17])), (None, None));
        let stored = [&proof(nonce)[..], b"b:5672"].concat();
        assert_eq!((introduced_with(&stored), amqp_of(&stored)), (Some(nonce), Some("b:5672".to_owned())));
        assert_eq!((amqp_of(&proof(nonce)), amqp_of(b"")), (None, None));
    }
}
