//! Stores the key that encrypts the cluster's gossip.
//!
//! Every node needs it before any node owns a shard, so it is a row of `windlass.block` with a number that no
//! shard has. A table of its own would need a new grant for nodes that may not create tables.

use tokio_postgres::types::Type;
use windlass_core::wire::GossipKey;

use super::database::{DbConnection, DbError};

/// Returns the cluster's key. If there is none yet, stores `new`, unless another node is faster.
///
/// # Errors
/// Returns [`DbError`] if a statement fails.
pub async fn read_or_create(session: &mut DbConnection, new: GossipKey) -> Result<GossipKey, DbError> {
    const READ: &str = "SELECT data FROM windlass.block WHERE shard = -1 AND id = 0";
    const CREATE: &str = concat!(
        "INSERT INTO windlass.block (shard, id, data) VALUES (-1, 0, $1) ON CONFLICT DO NOTHING RETURNING ",
        durably!()
    );
    let mut rows = session.query(READ, &[]).await?;
    if rows.is_empty() {
        session.query(CREATE, &[(&new.0.as_slice(), Type::BYTEA)]).await?;
        rows = session.query(READ, &[]).await?;
    }
    let key = rows.first().and_then(|row| row.get::<_, &[u8]>(0).try_into().ok());
    key.map(GossipKey).ok_or_else(|| {
        let text = "the gossip key is damaged; delete the row of shard -1 from windlass.block";
        DbError::Refused(text.to_owned())
    })
}
