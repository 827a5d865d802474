//! Checks that no outbox of another namespace reads the same table, because each would take rows of the
//! other. URLs cannot show that: they may differ in an option, the user or the spelling of the host.
//!
//! If two namespaces share a table under the same database name, neither reads it, and an alert says so. A
//! row whose header `windlass-namespace` names another namespace is refused; the libraries set the header if
//! their URL or token names one. The rows for a namespace that does not exist stay in the table.

use std::time::Duration;

use futures_util::future::join_all;

use super::namespace_of;
use crate::store::postgres::database::{Database, DbConnection};

/// How long a relay waits for the answer of a database before it assumes that the tables differ.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Identifies the table. Unlike the system identifier, the start time differs between copies of a server.
const IDENTIFY: &str = "\
    SELECT concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()), current_database(), \
        'windlass_outbox'::regclass::oid)";

/// The outboxes of other namespaces whose databases have the same name.
pub(super) struct Neighbours(Vec<(String, Database)>);

impl Neighbours {
    pub(super) fn of(name: &str, database: &Database, all: &[(String, Database)]) -> Neighbours {
        let name_of = |database: &Database| database.place().rsplit('/').next().map(str::to_owned);
        let is_neighbour = |(other, its): &&(String, Database)| {
            namespace_of(other) != namespace_of(name) && name_of(its) == name_of(database)
        };
        Neighbours(all.iter().filter(is_neighbour).cloned().collect())
    }

    /// Fails if a neighbour has the table of `database`. Does nothing once it has passed.
    pub(super) async fn check(&mut self, database: &Database) -> Result<(), String> {
        if self.0.is_empty() {
            return Ok(());
        }
        let own = identify(database).await.ok_or("the database did not say which table the outbox has")?;
        let others = join_all(self.0.iter().map(|(_, other)| identify(other))).await;
        if let Some(((name, _), _)) = self.0.iter().zip(others).find(|(_, it)| it.as_ref() == Some(&own)) {
            return Err(format!(
                "the outbox {name} has the same table but feeds another namespace, so neither is read; give \
                 each namespace a table of its own, and restart the servers"
            ));
        }
        self.0.clear();
        Ok(())
    }
}

async fn identify(database: &Database) -> Option<String> {
    let mut connection = DbConnection::new(database.clone());
    let asking = database.run(async move { connection.query(IDENTIFY, &[]).await });
    tokio::time::timeout(ANSWER_TIMEOUT, asking).await.ok()?.ok()?.first()?.try_get(0).ok()
}
