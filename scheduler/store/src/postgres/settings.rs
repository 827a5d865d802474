//! Monitors the PostgreSQL settings `fsync` and `full_page_writes`. Durability depends on them, and they
//! cannot be set per transaction. They can change while the server runs, so they are checked for as long as
//! this node is the owner. The same task looks for long transactions that slow the store down.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio_postgres::Row;
use tokio_util::task::AbortOnDropHandle;

use super::database::{Database, DbConnection, DbError};
use super::engine::PgEngine;
use super::row_versions::find_slowdown;

/// Interval at which the settings are checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Long transactions are looked for in one of this many checks.
const POLLS_PER_SLOWDOWN: usize = 5;
/// Time after which a namespace closes a connection that it uses only to read or write blocks.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The PostgreSQL setting that lists the standbys that a commit waits for.
const STANDBYS: &str = "synchronous_standby_names";

/// The result of checking PostgreSQL's settings.
struct Settings {
    /// A description of the setting that could cause confirmed data to be lost, if there is one.
    unsafe_setting: Option<String>,
    /// Whether commits wait for a synchronous standby.
    standbys: bool,
}

impl Settings {
    async fn read(session: &mut DbConnection) -> Result<Settings, DbError> {
        const ASK: &str = "SELECT name, current_setting(name, true) \
            FROM unnest(ARRAY['fsync', 'full_page_writes', 'synchronous_standby_names']) AS name";
        let rows = session.query(ASK, &[]).await?;
        let value = |row: &Row| row.get::<_, Option<String>>(1).unwrap_or_default();
        // Identify `synchronous_standby_names` by its name, not by its value, because a standby could be
        // called `off`.
        let (standbys, switches): (Vec<_>, Vec<_>) = rows
            .iter()
            .map(|row| (row.get::<_, &str>(0), value(row)))
            .partition(|(name, _)| *name == STANDBYS);
        let off = switches.iter().find(|(name, value)| value == "off" && !session.accepts_off(name));
        let unsafe_setting = off.map(|(name, _)| {
            format!(
                "PostgreSQL has {name} = off, so confirmed jobs could be lost if the database \
                 machine fails; set {name} to on, or list it in store_accept_off if the underlying \
                 storage is durable without it"
            )
        });
        Ok(Settings { unsafe_setting, standbys: standbys.iter().any(|(_, names)| !names.is_empty()) })
    }
}

/// Returns a message if a setting of this database could cause confirmed data to be lost.
///
/// # Errors
/// Returns [`DbError`] if the query fails.
pub async fn unsafe_setting(session: &mut DbConnection) -> Result<Option<String>, DbError> {
    Ok(Settings::read(session).await?.unsafe_setting)
}

/// The messages about the problems that a check has found.
#[derive(Clone, Default)]
struct Problems {
    unsafe_setting: Option<String>,
    slowdown: Option<String>,
}

impl Problems {
    fn report_to(self, engine: &PgEngine) {
        engine.availability.set_unsafe_setting(self.unsafe_setting);
        engine.availability.set_slowdown(self.slowdown);
    }
}

/// Checks the database once a second, and passes each result to `report`.
async fn poll(session: Arc<tokio::sync::Mutex<DbConnection>>, report: impl Fn(Problems)) {
    let (mut had_standbys, mut slowdown) = (false, None);
    for round in (1..=POLLS_PER_SLOWDOWN).cycle() {
        // An unreachable database is handled by the commit task.
        if let Ok(found) = Settings::read(&mut *session.lock().await).await {
            report(Problems { unsafe_setting: found.unsafe_setting, slowdown: slowdown.clone() });
            // An operator or a fail-over tool may have turned off synchronous replication on purpose, so only
            // log a warning.
            if std::mem::replace(&mut had_standbys, found.standbys) && !found.standbys {
                let text = "commits no longer wait for a synchronous standby: a PostgreSQL fail-over may now lose confirmed jobs";
                tracing::warn!("{text}");
            }
        }
        if round == POLLS_PER_SLOWDOWN
            && let Ok(found) = find_slowdown(&mut *session.lock().await).await
        {
            slowdown = found;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// One check of the settings for the stores of many namespaces, so that they need no connection each for it.
pub(super) struct SharedCheck {
    found: watch::Receiver<Problems>,
    _task: AbortOnDropHandle<()>,
}

impl SharedCheck {
    pub(super) fn start(database: &Database) -> Result<SharedCheck, DbError> {
        let (sender, found) = watch::channel(Problems::default());
        let session = Arc::new(tokio::sync::Mutex::new(DbConnection::new(database.clone())));
        let task = database.spawn(poll(session, move |found| drop(sender.send_replace(found))))?;
        Ok(SharedCheck { found, _task: AbortOnDropHandle::new(task) })
    }
}

/// Copies each result of the shared check to the store, and closes the store's idle block connections.
async fn follow(engine: Arc<PgEngine>, check: Arc<SharedCheck>) {
    let mut found = check.found.clone();
    while found.changed().await.is_ok() {
        found.borrow_and_update().clone().report_to(&engine);
        let blocks = engine.tree.blocks();
        for session in [&blocks.reader, &blocks.writer] {
            if let Ok(mut session) = session.try_lock() {
                session.close_if_idle(IDLE_TIMEOUT);
            }
        }
    }
}

/// Starts a task that checks the settings until the returned handle is dropped. While a setting is unsafe,
/// the store refuses new work.
///
/// # Errors
/// Returns [`DbError::Away`] if the connection thread has exited.
pub(super) fn watch(engine: &Arc<PgEngine>) -> Result<AbortOnDropHandle<()>, DbError> {
    let theirs = Arc::clone(engine);
    let task = match engine.database.shared_check()? {
        Some(check) => engine.database.spawn(follow(theirs, check)),
        None => {
            let session = Arc::clone(&engine.tree.blocks().reader);
            engine.database.spawn(poll(session, move |found| found.report_to(&theirs)))
        }
    };
    task.map(AbortOnDropHandle::new)
}
