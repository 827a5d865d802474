//! Opens the PostgreSQL store by claiming the leader row and then replaying the journal that earlier owners
//! wrote.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio_postgres::types::Type;
use windlass_core::cluster::{LeaderRow, Nonce, ShardNo};
use windlass_core::id::NodeName;
use windlass_core::limits;
use windlass_core::namespace::NamespaceRecord;
use windlass_core::store::keys::region;
use windlass_core::time::millis;

use super::block_store::PgBlockStore;
use super::commit_task::{opening_heartbeats, release_claim};
use super::database::{Database, DbConnection, DbError, Param};
use super::engine::PgEngine;
use super::journal;
use super::keys_in_use;
use super::leader_row::{self, Claimed, NodeAddresses, column, shard_column};
use super::{PgStore, migrations, shards};
use crate::cipher::{Cipher, Keys, MissingKey};
use crate::lsm::BlockStore;
use crate::lsm::{BlockIndex, GuardedRegions, MergedView, file_crc, newest_format};
use crate::support::rng::Rng;
use crate::{Damage, OpenError, StoreConfig};

/// Maximum number of journal rows that one query reads during replay.
const REPLAY_ROWS: u64 = 4_096;
/// Maximum number of journal bytes that one query reads during replay. The last row may exceed the limit.
const REPLAY_BYTES: i64 = 4 * 1024 * 1024;

/// The memory limits of the PostgreSQL engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PgMemoryLimits {
    /// Size of the memtable at which a checkpoint starts, in bytes. At twice this size, commits wait for the
    /// checkpoint.
    pub overlay_bytes: usize,
    /// Size of the block cache, in bytes.
    pub cache_bytes: usize,
    /// Target size of a block, in bytes.
    pub block_bytes: usize,
}

impl PgMemoryLimits {
    /// Default size of a block, which is the amount that a lookup reads in one round trip.
    pub const BLOCK_BYTES: usize = 32 * 1024;
}

/// The node that claims ownership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claimant {
    /// The node's name, which must be unique among live nodes.
    pub name: NodeName,
    /// The addresses at which clients and other nodes reach the node.
    pub addresses: NodeAddresses,
    /// The shard to claim.
    pub shard: ShardNo,
    /// The node's encryption keys.
    pub keys: Keys,
}

/// The error returned when a node fails to become the owner.
#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    /// The store was written by a newer version of Windlass. No data was changed.
    #[error("{0}")]
    Newer(String),
    /// The store is encrypted with a key that this node lacks. No data was changed.
    #[error(transparent)]
    Key(#[from] MissingKey),
    /// Another node claimed ownership first.
    #[error("another node claimed ownership first")]
    Raced,
    /// The database refused a statement or was unreachable.
    #[error(transparent)]
    Db(#[from] DbError),
    /// The stored data is damaged.
    #[error(
        "the store is damaged: {0}; it was not opened, to prevent further data loss; \
         restore the database from a backup"
    )]
    Damaged(#[from] Damage),
    /// The system could not start a thread.
    #[error("{0}")]
    Failed(String),
}

impl PgStore {
    /// Claims ownership if the leader row still matches `seen`, and replays the journal of earlier owners.
    /// Blocks the thread. Each claim needs a fresh `nonce`.
    ///
    /// # Errors
    /// Returns [`ClaimError`]. After an error, the leader row may name this node as the owner although it is
    /// not serving. It is safe to claim again.
    pub fn claim(
        database: &Database,
        who: &Claimant,
        seen: &LeaderRow,
        nonce: Nonce,
        bounds: PgMemoryLimits,
        why: &str,
    ) -> Result<PgStore, ClaimError> {
        let started = Instant::now();
        let (theirs, asked, reason) = (database.clone(), who.clone(), why.to_owned());
        let seen = seen.clone();
        let (claimed, unsafe_setting, in_use) = database.wait(async move {
            let mut session = DbConnection::new(theirs);
            if let Some(newer) = migrations::newer_format(&mut session, asked.shard).await? {
                return Ok(Err(ClaimError::Newer(newer)));
            }
            if let Err(missing) = asked.keys.check(keys_in_use::read(&mut session, Some(asked.shard)).await?)
            {
                return Ok(Err(missing.into()));
            }
            let unsafe_setting = migrations::unsafe_setting(&mut session).await?;
            let me = (&asked.name, &asked.addresses);
            let claimed = leader_row::claim(&mut session, asked.shard, &seen, nonce, me, &reason).await?;
            // The previous owner may have added a key until the claim.
            let in_use = keys_in_use::read(&mut session, Some(asked.shard)).await?;
            Ok(Ok((claimed, unsafe_setting, in_use)))
        })??;
        let claimed = claimed.ok_or(ClaimError::Raced)?;
        let heartbeats = opening_heartbeats(database, who.shard, claimed.epoch, nonce)?;
        let cipher = Cipher::new(&who.keys, &in_use, claimed.seq == 0)?;
        let index = read_index(database, who.shard, &claimed, &cipher)?;
        let block_store =
            PgBlockStore::new(database.clone(), who.shard, bounds.block_bytes, bounds.cache_bytes, cipher);
        let mut view = MergedView::new(index, block_store);
        let journal = replay(database, who.shard, &claimed, &mut view)?;
        if heartbeats.is_finished() {
            return Err(ClaimError::Raced);
        }
        let refusal = match view.incomplete_copy() {
            Ok(None) if journal.has_features() => view.unknown_feature(),
            other => other,
        };
        if let Some(refusal) = refusal.map_err(|error| ClaimError::Failed(error.to_string()))? {
            drop(heartbeats);
            release_claim(database, who.shard, nonce)?;
            return Err(ClaimError::Newer(refusal));
        }
        let engine =
            PgEngine::new(database.clone(), who.shard, claimed, bounds.overlay_bytes, view, &journal);
        engine.follow_key_file()?;
        if engine.cipher.is_converting() {
            engine.tree.start_rewrite();
        }
        // An unsafe setting only blocks new work. Existing jobs are still processed.
        engine.availability.set_unsafe_setting(unsafe_setting);
        let ms = millis(started.elapsed());
        let groups = claimed.seq - claimed.rested;
        tracing::info!(
            shard = who.shard,
            epoch = claimed.epoch,
            groups,
            ms,
            why,
            "became the owner of the queues"
        );
        // The heartbeats that ran during the replay stop when this function returns. By then the commit task
        // is sending its own.
        PgStore::start(engine).map_err(ClaimError::Failed)
    }
}

/// Opens the store for a command that runs without a server, such as `store copy`. If the leader row names an
/// owner, blocks for a few seconds to see whether that owner still sends heartbeats.
///
/// # Errors
/// Returns [`OpenError::Owned`] if a live node owns the store, or the database's error.
pub fn open_alone(config: &StoreConfig) -> Result<PgStore, OpenError> {
    open_shard_alone(config, &NamespaceRecord::default())
}

/// Like [`open_alone`], but opens the store of any namespace. `config` names the namespace's database.
///
/// # Errors
/// Also fails if the database does not contain this namespace.
pub fn open_shard_alone(config: &StoreConfig, namespace: &NamespaceRecord) -> Result<PgStore, OpenError> {
    let shard = namespace.shard;
    let url = config
        .database
        .clone()
        .ok_or_else(|| OpenError::Database("no database URL is configured".to_owned()))?;
    let database = Database::new(url).map_err(OpenError::Database)?;
    let place = database.place();
    let failed = |error: &dyn std::fmt::Display| OpenError::Database(format!("{place}: {error}"));
    let session = Arc::new(tokio::sync::Mutex::new(DbConnection::new(database.clone())));
    let theirs = Arc::clone(&session);
    database
        .wait(async move { Ok(super::prepare(&mut *theirs.lock().await).await) })
        .map_err(|e| failed(&e))?
        .map_err(|e| failed(&e))?;
    let (theirs, record) = (Arc::clone(&session), namespace.clone());
    let contained = async move { shards::contains(&mut *theirs.lock().await, &record).await };
    if !database.wait(contained).map_err(|e| failed(&e))? {
        return Err(failed(&format!("this database does not contain the namespace {}", namespace.name)));
    }
    let read = || {
        let theirs = Arc::clone(&session);
        let row = database.wait(async move { leader_row::read(&mut *theirs.lock().await, shard).await });
        row.map_err(|e| failed(&e))?.ok_or_else(|| failed(&"the leader row is missing from the database"))
    };
    let mut first = read()?;
    if let Some(holder) = &first.leader.owner {
        std::thread::sleep(Duration::from_millis(limits::SILENCE_MS));
        if read()?.leader != first.leader {
            return Err(OpenError::Owned { place: place.clone(), holder: holder.to_string() });
        }
    }
    if first.leader.epoch < config.epoch_min {
        let (theirs, seen, least) = (Arc::clone(&session), first.leader.clone(), config.epoch_min);
        let raised = async move { leader_row::raise(&mut *theirs.lock().await, shard, &seen, least).await };
        database.wait(raised).map_err(|e| failed(&e))?;
        first = read()?;
    }
    let name = NodeName::new("alone").map_err(|e| failed(&e))?;
    let who = Claimant { name, addresses: NodeAddresses::default(), shard, keys: config.keys.clone() };
    let nonce = Nonce(Rng::system().u128());
    PgStore::claim(
        &database,
        &who,
        &first.leader,
        nonce,
        config.bounds(),
        "a command-line tool opened the store",
    )
    .map_err(|error| match error {
        ClaimError::Key(missing) => missing.into(),
        other => failed(&other),
    })
}

fn damage(database: &Database, table: &str, what: String) -> ClaimError {
    let place = format!("{}: table windlass.{table}", database.place());
    Damage::new(place.as_ref(), 0, what).into()
}

fn read_index(
    database: &Database,
    shard: ShardNo,
    claimed: &Claimed,
    cipher: &Cipher,
) -> Result<BlockIndex, ClaimError> {
    const SQL: &str = "SELECT data FROM windlass.directory WHERE shard = $1 AND number = $2";
    if claimed.directory == 0 {
        return Ok(BlockIndex::default());
    }
    let (theirs, row, number) = (database.clone(), shard_column(shard), column(claimed.directory));
    let found: Option<Bytes> = database.wait(async move {
        let params: &[Param<'_>] = &[(&row, Type::INT2), (&number, Type::INT8)];
        let rows = DbConnection::new(theirs).query(SQL, params).await?;
        Ok(rows.first().map(|row| Bytes::copy_from_slice(row.get(0))))
    })?;
    let number = claimed.directory;
    let data =
        found.ok_or_else(|| damage(database, "directory", format!("block index {number} is missing")))?;
    let place = format!("{}: table windlass.directory, number {number}", database.place());
    if data.len() < 16 {
        return Err(damage(
            database,
            "directory",
            format!("block index {number} is shorter than its header"),
        ));
    }
    let (index, _) = BlockIndex::decode(place.as_ref(), &data, file_crc(&data), cipher)?;
    Ok(index)
}

/// Result of replaying the journal.
pub(super) struct Replayed {
    pub(super) bytes: u64,
    /// The newest format version of the replayed rows, combined with one bit for each key prefix of a newer
    /// feature (guarded region) in use.
    pub(super) format: u32,
}

impl Replayed {
    /// Whether the store lists features. Otherwise no block needs to be read to look for them.
    fn has_features(&self) -> bool {
        GuardedRegions::in_number(self.format).has(GuardedRegions::of_key(&[region::FEATURES]))
    }
}

/// Replays the journal rows that have not been checkpointed into blocks yet.
///
/// Each query specifies both ends of its range, because PostgreSQL may choose a bad plan without an upper
/// bound. Every checkpoint deletes nearly all rows, so the planner's statistics can show an almost empty
/// table. It would then read and sort all remaining rows for each query.
fn replay(
    database: &Database,
    shard: ShardNo,
    claimed: &Claimed,
    view: &mut MergedView<PgBlockStore>,
) -> Result<Replayed, ClaimError> {
    const SQL: &str = "\
        SELECT seq, data FROM (\
            SELECT seq, data, sum(octet_length(data)) OVER (ORDER BY seq) - octet_length(data) AS before \
            FROM windlass.journal WHERE shard = $1 AND seq > $2 AND seq <= $3) AS part \
        WHERE before < $4 ORDER BY seq";
    let session = Arc::new(tokio::sync::Mutex::new(DbConnection::new(database.clone())));
    let mut replayed = Replayed { bytes: 0, format: view.blocks.index.guarded.mark(journal::FORMAT_OLDEST) };
    let (mut at, cipher) = (claimed.rested, view.blocks.blocks.cipher().clone());
    while at < claimed.seq {
        let (session, row) = (Arc::clone(&session), shard_column(shard));
        let (after, last) = (column(at), column(claimed.seq.min(at + REPLAY_ROWS)));
        let rows: Vec<(i64, Bytes)> = database.wait(async move {
            let params: &[Param<'_>] =
                &[(&row, Type::INT2), (&after, Type::INT8), (&last, Type::INT8), (&REPLAY_BYTES, Type::INT8)];
            let rows = session.lock().await.query(SQL, params).await?;
            Ok(rows.iter().map(|row| (row.get(0), Bytes::copy_from_slice(row.get(1)))).collect())
        })?;
        if rows.is_empty() {
            return Err(damage(database, "journal", format!("journal row {} is missing", at + 1)));
        }
        for (seq, data) in rows {
            if seq != column(at + 1) {
                return Err(damage(database, "journal", format!("journal row {} is missing", at + 1)));
            }
            at += 1;
            let format = journal::decode(&data, &cipher, |write| view.apply(write))
                .map_err(|what| damage(database, "journal", format!("group {at}: {what}")))?;
            replayed.bytes += data.len() as u64;
            replayed.format = newest_format(replayed.format, format);
        }
    }
    Ok(replayed)
}
