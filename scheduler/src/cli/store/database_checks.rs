//! The checks of `windlass store check` for a PostgreSQL database.

use super::findings::Finding;
use super::namespace_checks;
use crate::store::postgres::database::DbConnection;
use crate::store::postgres::migrations::{self, Schema};
use crate::store::postgres::{SHARD, keys_in_use, leader_row};

/// Runs the checks in order. Checks that depend on a failed check are skipped.
pub(super) async fn run(session: &mut DbConnection) -> Vec<Finding> {
    const VERSION: &str = "SELECT current_setting('server_version')";
    const COPIES: &str = "SELECT current_setting('synchronous_standby_names')";
    let mut checks = Vec::new();
    let mut note = |name, result: Result<String, String>| {
        let ok = result.is_ok();
        checks.push(Finding { name, ok, detail: result.unwrap_or_else(|error| error), advice: "" });
        ok
    };
    let text = |rows: Vec<tokio_postgres::Row>| rows.first().map_or_else(String::new, |row| row.get(0));
    let server = session.query(VERSION, &[]).await;
    if !note("server", server.map(|rows| format!("PostgreSQL {}", text(rows))).map_err(|e| e.to_string())) {
        return checks;
    }
    let known = migrations::VERSION;
    let tables = match migrations::look(session).await {
        Ok(Schema::Current) => Ok(format!("version {known}")),
        Ok(Schema::Absent) => Err("the tables do not exist; run `windlass store migrate`".to_owned()),
        Ok(Schema::Older(found)) => Err(format!(
            "the tables are at version {found}, but the current version is {known}; run `windlass \
                 store migrate`"
        )),
        Ok(Schema::Newer(found)) => Err(format!(
            "the tables are at version {found}, but this program supports only up to {known}; upgrade \
                 Windlass"
        )),
        Err(error) => Err(error.to_string()),
    };
    let durable = match migrations::unsafe_setting(session).await {
        Ok(None) => Ok("confirmed writes are flushed to disk".to_owned()),
        Ok(Some(text)) => Err(text),
        Err(error) => Err(error.to_string()),
    };
    note("durable", durable);
    let copies = session.query(COPIES, &[]).await.map_err(|e| e.to_string()).map(|rows| {
        let names = text(rows);
        if names.is_empty() {
            "no synchronous standby, so a fail-over of the database may lose the most recent confirmed writes"
                .to_owned()
        } else {
            format!("writes are confirmed once these standbys have them on disk: {names}")
        }
    });
    note("standby", copies);
    if note("tables", tables) {
        let format = match migrations::newer_format(session, SHARD).await {
            Ok(None) => Ok("this program can read the stored data".to_owned()),
            Ok(Some(newer)) => Err(newer),
            Err(error) => Err(error.to_string()),
        };
        note("format", format);
        let owner = match leader_row::read(session, SHARD).await {
            Ok(Some(row)) => Ok(match row.leader.owner {
                Some(owner) => format!("{owner}, epoch {}", row.leader.epoch),
                None => format!("none, epoch {}", row.leader.epoch),
            }),
            Ok(None) => Err("the row that records the owner is missing".to_owned()),
            Err(error) => Err(error.to_string()),
        };
        note("owner", owner);
        match keys_in_use::read(session, None).await {
            Ok(in_use) => checks.extend(Finding::of_keys(&in_use)),
            Err(error) => _ = note("encryption", Err(error.to_string())),
        }
        checks.extend(namespace_checks::run(session).await);
    }
    checks
}
