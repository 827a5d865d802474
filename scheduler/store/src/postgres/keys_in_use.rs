//! Records which encryption keys a shard may need, so that a node can check them before it claims the shard.
//!
//! Each key is an empty row of `windlass.block` with a negative id. A table of its own would need a new grant
//! for nodes that may not create tables.

use tokio_postgres::types::Type;
use windlass_core::cluster::{Nonce, ShardNo};

use super::database::{Database, DbConnection, DbError, Param};
use super::leader_row::{proof, shard_column};
use crate::cipher::{Fingerprint, Fingerprints};

/// Returns the keys of one shard, or of all shards of the database.
///
/// # Errors
/// Returns [`DbError`] if the query fails.
pub async fn read(session: &mut DbConnection, shard: Option<ShardNo>) -> Result<Fingerprints, DbError> {
    const SQL: &str = "SELECT unnest(ARRAY(SELECT -1 - id FROM windlass.block WHERE shard = s.id AND id < 0)) \
        FROM windlass.shard s WHERE s.id = coalesce($1, s.id)";
    let rows = session.query(SQL, &[(&shard.map(shard_column), Type::INT2)]).await?;
    Ok(rows.iter().filter_map(|row| row.get::<_, i64>(0).try_into().ok().map(Fingerprint)).collect())
}

/// Replaces the keys of a shard, provided that this node is still its owner. Blocks the thread.
pub(super) fn write(
    database: &Database,
    shard: ShardNo,
    nonce: Nonce,
    keys: &Fingerprints,
) -> Result<(), DbError> {
    // The lock on the leader row makes a concurrent claim wait until this statement has committed.
    const SQL: &str = concat!(
        "WITH own AS (SELECT 1 FROM windlass.shard WHERE id = $1 AND substr(nonce, 1, 17) = $2 FOR SHARE), \
         gone AS (DELETE FROM windlass.block USING own WHERE shard = $1 AND id < 0 AND id <> ALL($3)), \
         put AS (INSERT INTO windlass.block (shard, id, data) SELECT $1, id, '' FROM own, unnest($3) AS id \
         ON CONFLICT (shard, id) DO UPDATE SET data = '') SELECT ",
        durably!(),
        " FROM own"
    );
    let ids = Vec::from_iter(keys.iter().map(|key| -1 - i64::from(key.0)));
    let (mut session, shard, proof) =
        (DbConnection::new(database.clone()), shard_column(shard), proof(nonce));
    database.wait(async move {
        let params: &[Param<'_>] =
            &[(&shard, Type::INT2), (&proof.as_slice(), Type::BYTEA), (&ids, Type::INT8_ARRAY)];
        let is_owner = !session.query(SQL, params).await?.is_empty();
        is_owner.then_some(()).ok_or_else(|| DbError::Refused("another node has become the owner".to_owned()))
    })
}
