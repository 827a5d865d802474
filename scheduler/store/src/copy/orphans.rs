//! Lists, adopts and deletes the shards that a database has but the catalog does not know. They remain when
//! only the main database is restored, or a backup is restored beside its original.
//!
//! An adopted shard keeps its tokens, unless it is known to have had another name. Adopting and deleting are
//! refused while a node of another cluster owns the shard. Each database records its namespaces, so a node
//! whose setting leads to the wrong database neither opens nor deletes anything there.

use std::collections::BTreeMap;

use windlass_core::catalog::{Catalog, decode_catalog, read_own_record};
use windlass_core::cluster::ShardNo;
use windlass_core::namespace::{MAIN_DATABASE, NamespaceName, NamespaceRecord, NamespaceState};
use windlass_core::requests::{ApiError, ErrorCode, NamespaceChange};
use windlass_core::store::Store;

use super::editor::{Editor, failed};
use super::incoming::last_shard;
use super::opened::OpenStore;
use super::relocate::{DatabaseUrls, MoveError};
use super::{Copied, CopyError, close, copy_namespace};
use crate::postgres::database::{Database, DbConnection, DbError};
use crate::postgres::{PgStore, catalog, open_shard_alone, shards};

/// Returns a record for each shard that the catalog does not know. Only its number, id and database are real.
/// Blocks the thread.
///
/// # Errors
/// Fails if a database cannot be read.
pub fn list(databases: &DatabaseUrls) -> Result<Vec<NamespaceRecord>, MoveError> {
    let (mut found, mut identities) = (Vec::new(), BTreeMap::new());
    let named = databases.named.iter().map(|(name, url)| (Some(name.clone()), url));
    for (name, url) in [(None, &databases.main)].into_iter().chain(named) {
        let database = Database::new(url.clone()).map_err(failed)?;
        let mut session = DbConnection::new(database.clone());
        let read = async move { Ok((identify(&mut session).await?, shards::list(&mut session).await?)) };
        let (identity, rows) = database.wait(read).map_err(failed)?;
        identities.insert(name.clone(), identity);
        for row in rows.into_iter().filter(|row| !row.is_deleted) {
            let label = format!("shard-{}", row.shard).parse().map_err(failed)?;
            let mut record = NamespaceRecord::new(row.shard, label, row.id);
            record.database.clone_from(&name);
            found.push(record);
        }
    }
    // A shard is created after its record, so the catalog must be read last.
    let known = read_catalog(databases)?;
    // A database that is not configured here could be any of the others.
    let is_same_database = |known: &NamespaceRecord, found: &NamespaceRecord| {
        identities.get(&known.database).is_none_or(|it| Some(it) == identities.get(&found.database))
    };
    found.retain(|shard| {
        !known
            .namespaces()
            .any(|it| (it.shard, it.id) == (shard.shard, shard.id) && is_same_database(it, shard))
    });
    Ok(found)
}

/// Returns a text that is the same for all names and URLs of one database, and differs for a copy of it.
async fn identify(session: &mut DbConnection) -> Result<String, DbError> {
    const SQL: &str =
        "SELECT extract(epoch FROM pg_postmaster_start_time())::text || '/' || current_database()";
    Ok(session.query(SQL, &[]).await?.first().map(|row| row.get(0)).unwrap_or_default())
}

fn read_catalog(databases: &DatabaseUrls) -> Result<Catalog, CopyError> {
    let database = Database::new(databases.main.clone()).map_err(failed)?;
    let mut session = DbConnection::new(database.clone());
    let stored = database.wait(async move { catalog::read(&mut session).await }).map_err(failed)?;
    decode_catalog(&stored.entries).map_err(failed)
}

/// Opens an unknown shard. That fails if a node of another cluster owns it.
fn open(
    databases: &DatabaseUrls,
    database: &str,
    shard: ShardNo,
) -> Result<(NamespaceRecord, PgStore), MoveError> {
    let is_wanted = |it: &NamespaceRecord| {
        it.shard == shard && it.database.as_deref().unwrap_or(MAIN_DATABASE) == database
    };
    let record = list(databases)?.into_iter().find(is_wanted).ok_or_else(|| {
        let text =
            format!("the database {database} has no unknown shard {shard}; see `windlass store orphans`");
        MoveError::Refused(ApiError::new(ErrorCode::NotFound, text))
    })?;
    let store = open_shard_alone(&databases.config_of(&record)?, &record).map_err(CopyError::from)?;
    Ok((record, store))
}

fn remove(store: &PgStore, record: NamespaceRecord) -> Result<(), CopyError> {
    let database = store.database().clone();
    let deleted = store.database().wait(async move { Ok(shards::delete(&database, &record).await) });
    deleted.map_err(failed)?.map_err(failed)
}

/// Deletes an unknown shard if `is_confirmed` agrees, which gets its number of records. Blocks the thread.
///
/// # Errors
/// Returns [`MoveError`], also if the catalog knows the shard or a node owns it.
pub fn delete(
    databases: &DatabaseUrls,
    (database, shard): (&str, ShardNo),
    is_confirmed: impl FnOnce(u64) -> bool,
) -> Result<bool, MoveError> {
    let (record, store) = open(databases, database, shard)?;
    let counted = super::count(&store).map(|pairs| Copied { pairs, ..Copied::default() });
    let is_confirmed = is_confirmed(close(&store, counted.map_err(CopyError::from))?.pairs);
    if is_confirmed {
        remove(&store, record)?;
    }
    Ok(is_confirmed)
}

/// Makes an unknown shard the namespace `name`, in the same database. No node may run. Blocks the thread.
///
/// # Errors
/// Returns [`MoveError`], also if the name is taken.
pub fn adopt(
    databases: &DatabaseUrls,
    (database, shard): (&str, ShardNo),
    name: &NamespaceName,
    progress: &mut dyn FnMut(Copied),
) -> Result<Copied, MoveError> {
    let default = NamespaceRecord::default();
    let default = OpenStore::new(&databases.config_of(&default)?, &default).map_err(CopyError::from)?;
    let adopted = open(databases, database, shard).and_then(|(old, source)| {
        let copied = add(&default, databases, &old, &source, name, progress);
        // The data is only read, so an error while closing loses nothing.
        let _ = source.close();
        let copied = copied?;
        remove(&source, old)?;
        Ok(copied)
    });
    // If the shard cannot be released, a node claims it after a timeout.
    let _ = default.store().close();
    adopted
}

/// Copies the shard to a new number, because the catalog may have used its own.
fn add(
    default: &OpenStore,
    databases: &DatabaseUrls,
    old: &NamespaceRecord,
    source: &PgStore,
    name: &NamespaceName,
    progress: &mut dyn FnMut(Copied),
) -> Result<Copied, MoveError> {
    let ((mut editor, catalog), to) = (Editor::open(default)?, databases.config_of(old)?);
    let original = read_own_record(source).or_else(|| catalog.with_id(old.id).cloned());
    let mut settings = original.as_ref().map(NamespaceChange::with_quotas_of).unwrap_or_default();
    settings.database.clone_from(&old.database);
    let mut new = catalog.create(name, old.id, &settings).map_err(MoveError::Refused)?;
    new.shard = catalog.shard_after(last_shard(&to)?).map_err(MoveError::Refused)?;
    editor.write(&[new.in_state(NamespaceState::Deleting)])?;
    let done = Copied { epoch: source.epoch(), ..Copied::default() };
    let is_renamed = original.is_some_and(|original| original.name != *name);
    let done = copy_namespace(source, &to, &new, done, progress, |copy, done, _| {
        if is_renamed { super::restore::delete_tokens(copy.store()).map(|()| done) } else { Ok(done) }
    })?;
    editor.write(&[new.in_state(NamespaceState::Active)])?;
    Ok(done)
}
