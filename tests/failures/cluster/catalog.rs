//! Goal: only the owner of `default` changes the catalog in PostgreSQL, one version at a time, and the
//! `store` commands cover namespaces. Method: the tests call the store's functions and the commands directly.

use std::collections::BTreeMap;

use anyhow::Result;
use bytes::Bytes;
use windlass_core::catalog::{CatalogWrite, store_write};
use windlass_core::namespace::NamespaceRecord;
use windlass_core::store::Store;
use windlass_core::store::conformance::{delete, put};
use windlass_scheduler::store::postgres::catalog::{self, CatalogError, StoredCatalog};
use windlass_scheduler::store::postgres::database::{Database, DbConnection};
use windlass_scheduler::store::postgres::{PgStore, shards};
use windlass_tests::postgres::Postgres;

use crate::cluster::conformance::{TINY, claim, database};
use crate::cluster::copies::store;
use crate::cluster::shards::{block_on, record};

fn read(database: &Database) -> Result<StoredCatalog> {
    let mut session = DbConnection::new(database.clone());
    Ok(database.wait(async move { catalog::read(&mut session).await })?)
}

/// Writes a namespace's record as the owner of `default`.
pub(crate) fn write_record(default: &PgStore, record: &NamespaceRecord) -> Result<u64> {
    let writes = vec![store_write(&CatalogWrite::Namespace(record.clone()))];
    Ok(block_on(default.write_catalog(read(default.database())?.version, writes))?)
}

#[test]
#[ignore = "long"]
fn catalog_change_applies_completely_and_only_to_the_version_that_was_read() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let database = database(&server.url());
    let owner = claim(&database, "owner", TINY)?;
    assert_eq!(read(&database)?, StoredCatalog::default());
    assert_eq!(block_on(owner.write_catalog(0, vec![put("a", "1"), put("b", "1"), put("b", "2")])), Ok(1));
    for stale in [0, 2] {
        let refused = block_on(owner.write_catalog(stale, vec![delete("b"), put("x", "1")]));
        assert_eq!(refused, Err(CatalogError::Changed));
    }
    assert_eq!(block_on(owner.write_catalog(1, vec![delete("a"), put("c", "")])), Ok(2));
    let entries =
        BTreeMap::from([("b", "2"), ("c", "")].map(|(key, value)| (Bytes::from(key), Bytes::from(value))));
    assert_eq!(read(&database)?, StoredCatalog { version: 2, entries });
    assert_eq!(block_on(owner.write_catalog(2, vec![delete("b"), delete("c")])), Ok(3));
    assert_eq!(read(&database)?, StoredCatalog { version: 3, entries: BTreeMap::new() });
    Ok(())
}

#[test]
fn former_owner_of_default_cannot_change_the_catalog() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let database = database(&server.url());
    let (replaced, released) = (claim(&database, "old", TINY)?, claim(&database, "new", TINY)?);
    assert_eq!(block_on(replaced.write_catalog(0, vec![put("a", "1")])), Err(CatalogError::Fenced));
    released.close()?;
    assert_eq!(block_on(released.write_catalog(0, vec![put("a", "1")])), Err(CatalogError::Fenced));
    assert_eq!(read(&database)?, StoredCatalog::default());
    Ok(())
}

#[test]
fn role_that_cannot_create_tables_can_use_namespaces_after_store_migrate() -> Result<()> {
    const GRANT: &str = "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA windlass TO node";
    let Some(server) = Postgres::start()? else { return Ok(()) };
    drop(database(&server.url()));
    server.sql(&format!("CREATE ROLE node LOGIN; GRANT USAGE ON SCHEMA windlass TO node; {GRANT}"))?;
    let url = server.url().replace("//windlass@", "//node@");
    let owner = claim(&database(&url), "owner", TINY)?;
    let refused = write_record(&owner, &record(1)).unwrap_err().to_string();
    assert!(refused.contains("run `windlass store migrate`"), "{refused}");
    assert_eq!(store(&["migrate", &url])?.1, Some(0));
    assert_eq!(store(&["migrate", &server.url()])?.1, Some(0));
    // Without a namespace, the role needs no access to the new tables.
    let (text, code) = store(&["check", &url])?;
    assert!(code == Some(0) && !text.contains("namespace"), "{text}");
    server.sql(GRANT)?;
    assert_eq!(write_record(&owner, &record(1))?, 1);
    block_on(shards::create(owner.database(), &record(1)))?;
    Ok(block_on(shards::delete(owner.database(), &record(1)))?)
}

#[test]
fn store_check_lists_the_namespaces_and_compares_their_connections_with_the_limit() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let (url, mut elsewhere) = (server.url(), record(2));
    elsewhere.database = Some("eu".to_owned());
    let owner = claim(&database(&url), "owner", TINY)?;
    block_on(shards::create(owner.database(), &record(1)))?;
    write_record(&owner, &record(1))?;
    write_record(&owner, &elsewhere)?;
    let check = |expected: i32, parts: &[&str]| {
        let (text, code) = store(&["check", &url]).unwrap();
        assert!(code == Some(expected) && parts.iter().all(|part| text.contains(part)), "{code:?} {text}");
    };
    check(
        0,
        &["space1: no owner, epoch 0", "space2: in the database eu", "up to 9 connections", "97 are allowed"],
    );
    server.sql("ALTER DATABASE windlass CONNECTION LIMIT 8")?;
    check(6, &["FAIL  capacity", "8 are allowed; raise max_connections"]);
    server.sql("DELETE FROM windlass.shard WHERE id = 1")?;
    check(6, &["FAIL  namespace  space1: the row that records the owner is missing"]);
    Ok(())
}
