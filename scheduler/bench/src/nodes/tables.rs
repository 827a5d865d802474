//! This module keeps the benchmark away from a database that is in use, and removes the benchmark's tables.

use tokio_postgres::Row;

use windlass_cli::error::{CliError, Exit};
use windlass_store::DatabaseUrl;
use windlass_store::postgres::database::{Database, DbConnection, DbError};

/// All tables of a store.
const TABLES: [&str; 9] =
    ["migration", "shard", "journal", "block", "directory", "move", "catalog", "namespace", "node"];

/// A database that had no tables of Windlass when the benchmark began.
pub(super) struct Tables {
    database: Database,
    /// Whether the schema existed before, in which case it is kept.
    had_schema: bool,
}

impl Tables {
    /// Checks that the schema `windlass` is missing or empty.
    pub(super) async fn reserve(url: &str) -> Result<Tables, CliError> {
        const SQL: &str = "SELECT to_regnamespace('windlass') IS NOT NULL, \
            EXISTS (SELECT 1 FROM pg_class WHERE relnamespace = to_regnamespace('windlass'))";
        let url = DatabaseUrl::parse(url).map_err(|error| CliError::usage(format!("--store: {error}")))?;
        let database = Database::new(url).map_err(|error| CliError::failure(format!("--store: {error}")))?;
        let mut tables = Tables { database, had_schema: true };
        match tables.query(SQL.to_owned()).await?.first().map(|row| (row.get(0), row.get(1))) {
            Some((had_schema, false)) => tables.had_schema = had_schema,
            _ => {
                let place = tables.database.place();
                let text =
                    format!("bench nodes: {place} already has tables of Windlass; use an empty database");
                return Err(CliError::new(Exit::Refused, text));
            }
        }
        Ok(tables)
    }

    /// Returns the database to the state that it had before the benchmark.
    pub(super) async fn drop_all(&self) -> Result<(), CliError> {
        let names = TABLES.map(|name| format!("windlass.{name}")).join(", ");
        self.query(format!("DROP TABLE IF EXISTS {names}")).await?;
        if !self.had_schema {
            self.query("DROP SCHEMA IF EXISTS windlass".to_owned()).await?;
        }
        Ok(())
    }

    /// Returns the ids of PostgreSQL's processes, or none if it does not run on this machine.
    pub(super) async fn local_processes(&self) -> Result<Vec<u32>, CliError> {
        const SQL: &str = "SELECT pid FROM pg_stat_activity WHERE inet_server_addr() IS NOT DISTINCT FROM inet_client_addr()";
        // A database in a container has its own process ids.
        let is_postgres = |pid: &u32| {
            std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.starts_with("post"))
        };
        let rows = self.query(SQL.to_owned()).await?;
        Ok(rows
            .iter()
            .filter_map(|row| u32::try_from(row.get::<_, i32>(0)).ok())
            .filter(is_postgres)
            .collect())
    }

    async fn query(&self, sql: String) -> Result<Vec<Row>, CliError> {
        let mut session = DbConnection::new(self.database.clone());
        let rows = self.database.run(async move { session.query(&sql, &[]).await }).await;
        rows.map_err(|error| {
            let is_away = matches!(error, DbError::Away(_) | DbError::Lost(_));
            let exit = if is_away { Exit::Unreachable } else { Exit::Failure };
            CliError::new(exit, format!("store: {}: {error}", self.database.place()))
        })
    }
}
