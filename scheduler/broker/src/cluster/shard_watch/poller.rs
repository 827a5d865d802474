//! Reads the leader rows of one database at a fixed interval, and turns the planner's decisions into orders.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use litemap::LiteMap;
use tokio::time::MissedTickBehavior;
use windlass_core::catalog::Catalog;
use windlass_core::cluster::{LeaderRow, RowReading, ShardNo};
use windlass_core::id::NodeName;
use windlass_core::limits;
use windlass_core::namespace::{DEFAULT_SHARD, NamespaceRecord};
use windlass_core::time::{Mono, millis};

use super::main_database::MainDatabase;
use super::{ShardOrder, Shared};
use crate::cluster::facts;
use crate::cluster::port_probe::PortProbes;
use crate::mutex::lock;
use crate::store::postgres::database::{Database, DbConnection, DbError};
use crate::store::postgres::leader_row::{self, ShardRow};

/// Delay before the next claim if no thread could be started for a shard.
const NO_THREAD_HOLD: Duration = Duration::from_secs(5);

const LOST: &str = "its database does not contain it; check the database's URL, or delete the namespace with \
                    --force and restore it from a backup";
const UNREADABLE: &str = "its database cannot be read; the log has the cause";

/// The leader rows of some shards.
pub(super) type Rows = BTreeMap<ShardNo, ShardRow>;

/// A connection whose statements run on the database's thread.
pub(super) struct Session {
    database: Database,
    connection: Arc<tokio::sync::Mutex<DbConnection>>,
}

impl Session {
    pub(super) async fn run<T: Send + 'static, F: Future<Output = Result<T, DbError>> + Send + 'static>(
        &self,
        work: impl FnOnce(tokio::sync::OwnedMutexGuard<DbConnection>) -> F,
    ) -> Result<T, DbError> {
        self.database.run(work(Arc::clone(&self.connection).lock_owned().await)).await
    }
}

/// What has been seen of one shard's heartbeats.
#[derive(Default)]
struct Beats {
    /// The last value. It never decreases, unless the database has lost commits.
    last: u64,
    /// The first value since this node became a standby for the shard.
    first: Option<u64>,
    warned_of_name: bool,
}

/// The task for one database.
pub(super) struct Poller {
    shared: Arc<Shared>,
    /// The database's name, or `None` for the main database.
    name: Option<String>,
    session: Session,
    readable: bool,
    beats: LiteMap<ShardNo, Beats>,
    /// The active shards whose leader row was missing in the last read.
    missing: BTreeSet<ShardNo>,
    /// One probe for each owner's address.
    probes: BTreeMap<String, PortProbes>,
}

impl Poller {
    pub(super) fn new(shared: Arc<Shared>, name: Option<&str>, database: Database) -> Poller {
        let connection = Arc::new(tokio::sync::Mutex::new(DbConnection::new(database.clone())));
        Poller {
            shared,
            name: name.map(str::to_owned),
            session: Session { database, connection },
            readable: true,
            beats: LiteMap::new(),
            missing: BTreeSet::new(),
            probes: BTreeMap::new(),
        }
    }

    pub(super) async fn run(mut self) {
        let mut tick = tokio::time::interval(Duration::from_millis(limits::LEADER_ROW_READ_MS));
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut main = self.name.is_none().then(|| MainDatabase::new(Arc::clone(&self.shared)));
        let mut last_read = None;
        loop {
            tick.tick().await;
            let (asked, asked_at) = (self.shared.now(), Instant::now());
            let read = match &mut main {
                Some(main) => main.read(&self.session).await,
                None => self.read_additional().await,
            };
            let (namespaces, mut rows) = match read {
                Ok(read) => read,
                Err(error) => {
                    self.unreadable(&error);
                    continue;
                }
            };
            self.keep_own(&namespaces, &mut rows);
            let live = self.check_heartbeats(&rows);
            let previous_read = last_read.replace(asked_at).unwrap_or(asked_at);
            // Publish before ordering a claim, so that the node finds the namespace in the view.
            self.shared.view.send_modify(|view| {
                let view = Arc::make_mut(view);
                if let Some(main) = &main {
                    main.publish(view);
                    (view.read_at, view.asked) = (Some(asked), Some(asked_at));
                }
                let active = Arc::clone(&view.namespaces);
                let elsewhere =
                    |shard: &ShardNo| active.active().any(|n| n.shard == *shard && n.database != self.name);
                for (shard, row) in &rows {
                    if view.rows.get(shard).is_none_or(|known| known.leader.beat != row.leader.beat) {
                        view.beat_at.insert(*shard, previous_read);
                    }
                }
                view.rows.retain(|shard, _| elsewhere(shard));
                view.rows.extend(rows.clone());
                view.beat_at.retain(|shard, _| view.rows.contains_key(shard));
                view.live.retain(elsewhere);
                view.live.extend(live);
                view.problems.retain(|shard, _| elsewhere(shard));
                view.problems.extend(self.missing.iter().map(|shard| (*shard, LOST)));
            });
            self.order_claims(asked, &rows).await;
            if let Some(main) = &mut main {
                main.order_releases().await;
                main.send_heartbeat(&self.session).await;
            }
        }
    }

    /// Returns the active namespaces that are stored in this database.
    fn own<'a>(&self, namespaces: &'a Catalog) -> Vec<&'a NamespaceRecord> {
        namespaces.active().filter(|record| record.database == self.name).collect()
    }

    /// Reads the rows of an additional database, unless no namespace uses it.
    async fn read_additional(&self) -> Result<(Arc<Catalog>, Rows), DbError> {
        let namespaces = Arc::clone(&self.shared.view().namespaces);
        let own = self.own(&namespaces);
        if own.is_empty() {
            return Ok((namespaces, Rows::new()));
        }
        let mut found =
            self.session.run(|mut db| async move { leader_row::read_identified(&mut db).await }).await?;
        let rows = own.into_iter().filter_map(|record| {
            let (id, row) = found.remove(&record.shard)?;
            (id == record.id).then_some((record.shard, row))
        });
        let rows = rows.collect();
        Ok((namespaces, rows))
    }

    fn unreadable(&mut self, error: &DbError) {
        let mut planner = lock(&self.shared.planner);
        self.beats.keys().for_each(|shard| planner.unreadable(*shard));
        drop(planner);
        if std::mem::replace(&mut self.readable, false) {
            let problems = self.beats.keys().chain(&self.missing).map(|shard| (*shard, UNREADABLE));
            self.shared.view.send_modify(|view| Arc::make_mut(view).problems.extend(problems));
            let database = self.name.as_deref();
            tracing::warn!(%error, database, "cannot read the current owner from the database; retrying");
        }
    }

    /// Keeps only the rows of this database's active namespaces, and reports namespaces that have no row.
    fn keep_own(&mut self, namespaces: &Catalog, rows: &mut Rows) {
        if !std::mem::replace(&mut self.readable, true) {
            let database = self.name.as_deref();
            tracing::info!(database, "the current owner can be read from the database again");
        }
        let own = self.own(namespaces);
        rows.retain(|shard, _| own.iter().any(|record| record.shard == *shard));
        let reported = std::mem::take(&mut self.missing);
        for record in own.into_iter().filter(|record| !rows.contains_key(&record.shard)) {
            lock(&self.shared.planner).unreadable(record.shard);
            self.missing.insert(record.shard);
            if !reported.contains(&record.shard) {
                let (namespace, database) = (record.name.to_string(), self.session.database.place());
                let text = "the database has no leader row for this namespace; unless the namespace is being \
                     deleted, check the database's URL";
                tracing::warn!(namespace, database, "{text}");
            }
        }
    }

    /// Logs lost commits and duplicate node names. Returns the shards that another live node owns.
    fn check_heartbeats(&mut self, rows: &Rows) -> Vec<ShardNo> {
        self.beats.retain(|shard, _| rows.contains_key(shard));
        let (planner, me) = (lock(&self.shared.planner), &self.shared.settings.me);
        let mut live = Vec::new();
        for (&shard, ShardRow { leader, .. }) in rows {
            let beats = self.beats.entry(shard).or_default();
            // The nodes continue with the remaining data, so this log line is the only sign of the loss.
            if std::mem::replace(&mut beats.last, leader.beat) > leader.beat {
                let advice = "check whether a backup was restored or a lagging replica was promoted";
                let text = "the database has gone back in time to an earlier state; changes that were \
                     confirmed after that state are lost";
                tracing::error!(shard, epoch = leader.epoch, advice, text);
            }
            if !planner.watches(shard) {
                (beats.first, beats.warned_of_name) = (None, false);
                continue;
            }
            let has_changed = *beats.first.get_or_insert(leader.beat) != leader.beat;
            let Some(owner) = leader.owner.as_ref().filter(|_| has_changed) else { continue };
            if owner != me {
                live.push(shard);
            } else if !std::mem::replace(&mut beats.warned_of_name, true) {
                let text = "the owner is another server with this node's name; give one of the two servers a \
                     different --name";
                tracing::error!(node = %me, shard, text);
            }
        }
        live
    }

    async fn order_claims(&mut self, asked: Mono, rows: &Rows) {
        let now = self.shared.now();
        let readings = self.probe_owners(now, rows).await;
        let alive = self.alive();
        let claims = lock(&self.shared.planner).observe((asked, now), &readings, &alive);
        for (shard, row) in claims.into_iter().filter_map(|shard| Some((shard, rows.get(&shard)?))) {
            let database = match shard {
                DEFAULT_SHARD => Ok(self.session.database.clone()),
                _ => self.session.database.with_own_thread(),
            };
            match database {
                Ok(database) => {
                    let why = self.reason(shard, &row.leader, now);
                    let claim = ShardOrder::Claim { shard, database, row: Box::new(row.clone()), why };
                    // The send fails only if the node is stopping.
                    let _ = self.shared.orders.send(claim).await;
                }
                Err(error) => {
                    tracing::error!(shard, error, "failed to claim ownership of the queues");
                    lock(&self.shared.planner).ended(shard, now.plus_ms(millis(NO_THREAD_HOLD)));
                }
            }
        }
    }

    fn reason(&self, shard: ShardNo, leader: &LeaderRow, now: Mono) -> String {
        match &leader.owner {
            None if leader.epoch == 0 => "there was no previous owner".to_owned(),
            None => "the previous owner released ownership".to_owned(),
            Some(owner) if *owner == self.shared.settings.me => {
                "this node was already the recorded owner".to_owned()
            }
            Some(owner) => {
                let silence_ms = lock(&self.shared.planner).silence_ms(shard, now);
                format!("{owner} sent no heartbeat for {silence_ms} ms")
            }
        }
    }

    /// Probes the ports of the owners that have missed heartbeats, and returns the planner's input.
    async fn probe_owners(&mut self, now: Mono, rows: &Rows) -> Vec<RowReading> {
        let me = &self.shared.settings.me;
        let doubted: BTreeMap<ShardNo, &str> = {
            let planner = lock(&self.shared.planner);
            let others =
                rows.iter().filter(|(_, row)| row.leader.owner.as_ref().is_some_and(|owner| owner != me));
            let doubted = others.filter(|(shard, _)| planner.doubts(**shard, now));
            doubted.filter_map(|(shard, row)| Some((*shard, row.addresses.any()?))).collect()
        };
        let addrs: BTreeSet<&str> = doubted.values().copied().collect();
        self.probes.retain(|addr, probes| {
            if !addrs.contains(addr.as_str()) {
                probes.reset();
            }
            rows.values().any(|row| row.addresses.any() == Some(addr.as_str()))
        });
        let mut closed = BTreeSet::new();
        for addr in addrs {
            if self.probes.entry(addr.to_owned()).or_default().find_closed(addr).await {
                closed.insert(addr);
            }
        }
        let reading = |(shard, row): (&ShardNo, &ShardRow)| RowReading {
            shard: *shard,
            row: row.leader.clone(),
            refused: doubted.get(shard).is_some_and(|addr| closed.contains(addr)),
        };
        rows.iter().map(reading).collect()
    }

    /// Returns the live servers in the gossip, including this node.
    fn alive(&self) -> BTreeSet<NodeName> {
        let settings = &self.shared.settings;
        let servers = settings.cluster.members().into_iter().filter(|member| member.role == facts::SERVER);
        servers.filter_map(|member| NodeName::new(&member.id).ok()).chain([settings.me.clone()]).collect()
    }
}
