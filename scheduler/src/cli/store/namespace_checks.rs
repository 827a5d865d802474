//! This module has the checks of `windlass store check` that apply only to a database with namespaces.

use tokio_postgres::Row;
use windlass_core::catalog::{Catalog, decode_catalog};
use windlass_core::cluster::ShardNo;
use windlass_core::namespace::DEFAULT_SHARD;

use super::findings::Finding;
use crate::store::postgres::database::{DbConnection, DbError};
use crate::store::postgres::leader_row::{self, ShardRow};
use crate::store::postgres::{catalog, migrations, nodes};

/// Connections of a busy namespace: for commits, for reading blocks and for writing them.
const CONNECTIONS_PER_NAMESPACE: usize = 3;
/// Connections of a node: for the leader rows, for the settings, and one for claims and catalog changes.
const CONNECTIONS_PER_NODE: usize = 3;

fn finding(name: &'static str, result: Result<String, String>) -> Finding {
    Finding { name, ok: result.is_ok(), detail: result.unwrap_or_else(|error| error), advice: "" }
}

/// Returns one finding for each namespace other than `default`, and one for the number of connections.
/// Returns none if the database has no such namespace.
pub(super) async fn run(session: &mut DbConnection) -> Vec<Finding> {
    check(session).await.unwrap_or_else(|error| vec![finding("namespaces", Err(error.to_string()))])
}

async fn check(session: &mut DbConnection) -> Result<Vec<Finding>, DbError> {
    let (rows, version) = leader_row::read_all(session).await?;
    let catalog = match decode_catalog(&catalog::read(session).await?.entries) {
        Ok(catalog) => catalog,
        Err(error) => return Ok(vec![finding("namespaces", Err(error))]),
    };
    let mut findings = Vec::new();
    for (&shard, row) in rows.range(DEFAULT_SHARD + 1..) {
        let name = label(&catalog, shard);
        let newer = migrations::newer_format(session, shard).await?;
        let result = newer
            .map_or_else(|| Ok(format!("{name}: {}", owner(row))), |newer| Err(format!("{name}: {newer}")));
        findings.push(finding("namespace", result));
    }
    for record in catalog.active().filter(|record| !rows.contains_key(&record.shard)) {
        let name = &record.name;
        let result = match &record.database {
            Some(database) => {
                Ok(format!("{name}: in the database {database}; check that one with its own URL"))
            }
            None => Err(format!("{name}: the row that records the owner is missing")),
        };
        findings.push(finding("namespace", result));
    }
    if rows.len() > 1 {
        // An additional database has no heartbeats, so its owners are counted. Its shard 0 is unused.
        let (nodes, namespaces) = match version {
            0 => (owners(rows.values()), rows.len() - 1),
            _ => (nodes::read(session).await?.len(), rows.len()),
        };
        findings.push(finding("capacity", connections(namespaces, nodes.max(1), limit(session).await?)));
    }
    Ok(findings)
}

/// Returns the namespace's name, which an additional database does not know.
fn label(catalog: &Catalog, shard: ShardNo) -> String {
    catalog.of_shard(shard).map_or_else(|| format!("shard {shard}"), |record| record.name.to_string())
}

fn owner(row: &ShardRow) -> String {
    match &row.leader.owner {
        Some(owner) => format!("owner {owner}, epoch {}", row.leader.epoch),
        None => format!("no owner, epoch {}", row.leader.epoch),
    }
}

fn owners<'a>(rows: impl Iterator<Item = &'a ShardRow>) -> usize {
    rows.filter_map(|row| row.leader.owner.as_ref()).collect::<std::collections::BTreeSet<_>>().len()
}

/// Returns the number of connections that the server, the database and the role allow.
async fn limit(session: &mut DbConnection) -> Result<usize, DbError> {
    // `least` ignores null values, and -1 means that there is no limit.
    const SQL: &str = "SELECT least(\
        current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int, \
        (SELECT nullif(datconnlimit, -1) FROM pg_database WHERE datname = current_database()), \
        (SELECT nullif(rolconnlimit, -1) FROM pg_roles WHERE rolname = session_user))";
    let limit = |row: &Row| usize::try_from(row.get::<_, i32>(0)).unwrap_or(0);
    Ok(session.query(SQL, &[]).await?.first().map_or(0, limit))
}

fn connections(namespaces: usize, nodes: usize, limit: usize) -> Result<String, String> {
    let needed = namespaces * CONNECTIONS_PER_NAMESPACE + nodes * CONNECTIONS_PER_NODE;
    let text = format!(
        "up to {needed} connections are needed when all namespaces are busy, and {limit} are allowed"
    );
    if needed <= limit {
        return Ok(text);
    }
    Err(format!("{text}; raise max_connections and the limits of the role and the database, or use a pooler"))
}
