//! Chooses among several hosts that accept writes. After a promotion, the old primary may start again as a
//! primary, and a node that used it would confirm jobs which the others never see. A promotion increases the
//! timeline, so the host with the highest one is the current primary. That holds only within one database
//! system: after `pg_upgrade` or a migration to another server, the timelines begin again at 1.

use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::connection::Connection;
use super::database::{Database, DbError};
use crate::support::mutex::lock;

/// How long the other hosts have to answer once one has. A dead host delays a fail-over by this much.
const COMPARISON_WAIT: Duration = Duration::from_secs(1);
/// The search for a new primary begins when the known one has been silent for this long.
const SILENCE: Duration = Duration::from_secs(1);
/// The pause between two rounds of that search.
const SEARCH_PAUSE: Duration = Duration::from_millis(400);
const TIMELINE: &str = "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)";
const SYSTEM: &str = "SELECT system_identifier FROM pg_control_system()";
/// Every role may call `pg_control_system` by default. Where that is revoked, this still reveals an upgrade.
const MAJOR_VERSION: &str = "SELECT current_setting('server_version_num')::int8 / 10000";

/// A timeline of one database system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Timeline {
    system: i64,
    number: u32,
}

/// A server that has accepted writes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Primary {
    /// Its index among the hosts of the URL.
    pub(super) host: usize,
    pub(super) addr: Option<IpAddr>,
    /// `None` if it does not tell, as some managed services do not.
    timeline: Option<Timeline>,
}

impl Primary {
    fn is_of_system(&self, other: &Primary) -> bool {
        self.timeline.zip(other.timeline).is_some_and(|(own, other)| own.system == other.system)
    }

    fn is_newer_than(&self, other: &Primary) -> bool {
        let number = |it: &Primary| it.timeline.map(|timeline| timeline.number);
        self.is_of_system(other) && number(self) > number(other)
    }
}

/// The server of the last successful connection, which is tried first on reconnecting.
#[derive(Default)]
pub(super) struct KnownPrimary {
    server: Mutex<Option<Primary>>,
    /// Lets one of the waiting statements search at a time.
    search: tokio::sync::Mutex<()>,
}

impl KnownPrimary {
    pub(super) fn get(&self) -> Option<Primary> {
        *lock(&self.server)
    }

    pub(super) fn set(&self, primary: Primary) {
        *lock(&self.server) = Some(primary);
    }

    pub(super) fn has_replaced(&self, old: Option<Primary>) -> bool {
        self.get().zip(old).is_some_and(|(known, old)| known.is_newer_than(&old))
    }
}

async fn timeline_of(connection: &Connection) -> Option<Timeline> {
    let rows = connection.query(TIMELINE, &[]).await.ok()?;
    let number = u32::from_str_radix(rows.first()?.try_get(0).ok()?, 16).ok()?;
    let system = match connection.query(SYSTEM, &[]).await {
        Err(DbError::Refused(_)) => connection.query(MAJOR_VERSION, &[]).await,
        other => other,
    };
    Some(Timeline { system: system.ok()?.first()?.try_get(0).ok()?, number })
}

impl Database {
    /// Resolves once a server has been promoted in place of `silent`, which was asked at `since`. A hung
    /// primary keeps its connections open, so nothing else would show that before the timeout.
    pub(super) async fn replaced(&self, silent: Option<Primary>, since: Instant) {
        let Some(old) = silent.filter(|it| it.timeline.is_some()) else {
            return std::future::pending().await;
        };
        sleep_until(since + SILENCE).await;
        let _turn = self.primary().search.lock().await;
        while !self.primary().has_replaced(silent) {
            match timeout(COMPARISON_WAIT, self.find_promoted(old).boxed()).await {
                Ok(Some(promoted)) => self.primary().set(promoted),
                _ => sleep(SEARCH_PAUSE).await,
            }
        }
    }

    /// Asks the silent host too, because its name may lead to another server by now.
    async fn find_promoted(&self, old: Primary) -> Option<Primary> {
        let mut probes: FuturesUnordered<_> =
            (0..self.url().hosts.len()).map(|host| self.probe(host)).collect();
        loop {
            if let Some((found, _)) = probes.next().await?.filter(|(it, _)| it.is_newer_than(&old)) {
                return Some(found);
            }
        }
    }

    /// Connects to an address of a host, or to another host that has been promoted since.
    pub(super) async fn connect_to_newest(
        &self,
        host: usize,
        addr: Option<IpAddr>,
        last: Option<Primary>,
    ) -> Result<(Primary, Connection), String> {
        let hosts = &self.url().hosts;
        let connection = self.connect_to(&hosts[host], addr).await?;
        let timeline = timeout(super::database::STATEMENT_WAIT, timeline_of(&connection));
        let timeline = timeline.await.map_err(|_| "it does not answer".to_owned())?;
        let found = Primary { host, addr, timeline };
        if let Some(last) = last.filter(|last| last.host == host) {
            // The name may now lead to a promoted standby, or to an upgraded server.
            let is_behind = timeline.is_none() || last.is_newer_than(&found);
            return Ok((if is_behind { Primary { addr, ..last } } else { found }, connection));
        }
        let mut newest = (found, connection);
        let Some(Timeline { number, .. }) = timeline else { return Ok(newest) };
        let is_of_known_system = |it: &Primary| last.is_some_and(|last| it.is_of_system(&last));
        let others = (0..hosts.len()).filter(|other| *other != host);
        let probes = others.map(|other| timeout(COMPARISON_WAIT, self.probe(other)));
        for other in futures_util::future::join_all(probes).await.into_iter().flatten().flatten() {
            let (first, second) = (hosts[newest.0.host].to_string(), hosts[other.0.host].to_string());
            if other.0.timeline != newest.0.timeline {
                tracing::warn!(first, second, "two database hosts accept writes; stop the old primary");
            }
            if other.0.is_newer_than(&newest.0)
                || is_of_known_system(&other.0) && !is_of_known_system(&newest.0)
            {
                newest = other;
            }
        }
        if last.is_some_and(|last| last.is_newer_than(&newest.0)) {
            return Err(format!(
                "it is an old primary, with timeline {number}; if the database was restored there, restart \
                 this node"
            ));
        }
        Ok(newest)
    }

    async fn probe(&self, host: usize) -> Option<(Primary, Connection)> {
        let endpoint = &self.url().hosts[host];
        for addr in endpoint.addrs(None).await.ok()? {
            if let Ok(connection) = self.connect_to(endpoint, addr).await {
                return Some((Primary { host, addr, timeline: timeline_of(&connection).await }, connection));
            }
        }
        None
    }
}
