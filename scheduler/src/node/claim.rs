//! Claims one shard of a shared store, and serves its namespace until the node releases or loses it.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use windlass_broker::cluster::takeovers::Takeovers;
use windlass_broker::listener::ProxyHeaderKey;
use windlass_broker::namespaces::CatalogEditor;
use windlass_core::cluster::{Nonce, ShardNo};
use windlass_core::namespace::{DEFAULT_SHARD, NamespaceRecord};
use windlass_core::requests::NodeState;
use windlass_core::store::Store;

use super::keeper;
use super::leadership::SharedNode;
use super::pg_catalog::PgCatalog;
use super::run::NodeOrder;
use super::term::{Term, TermPlan, memory_of, store_config_of};
use crate::store::namespaces::adopt;
use crate::store::postgres::database::Database;
use crate::store::postgres::leader_row::ShardRow;
use crate::store::postgres::{ClaimError, Claimant, PgStore};
use crate::store::writer::StoreWriter;

/// Delay after the node failed to claim a shard or to start its namespace, or lost it. It gives another node
/// the opportunity to try.
const AFTER_FAILURE: Duration = Duration::from_secs(5);
/// The longest such delay. It doubles each time that a namespace other than `default` fails to start.
const AFTER_FAILURE_MAX: Duration = Duration::from_secs(60);
/// Interval at which the owner checks whether its store has failed.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Interval at which an owner without its database checks whether it has been replaced.
const GOSSIP_INTERVAL: Duration = Duration::from_millis(500);

/// An order to claim a shard.
pub(super) struct Claim {
    pub(super) shard: ShardNo,
    pub(super) database: Database,
    /// The leader row that the claim must compare.
    pub(super) row: ShardRow,
    pub(super) why: String,
    /// When this node last saw a sign of the previous owner.
    pub(super) unowned_since: Option<Instant>,
    /// Cancelled when the node should release the shard gracefully.
    pub(super) release: CancellationToken,
}

/// The reason why a term ended or did not begin.
enum TermEnd {
    /// The node released the shard, or another node claimed it first.
    Orderly,
    /// The node lost the shard, or the namespace panicked.
    Lost,
    /// The claim or the start failed.
    Failed(String),
}

impl SharedNode {
    /// Carries out a claim, and returns when this node no longer owns the shard.
    pub(super) async fn own(self: Rc<Self>, claim: Claim) {
        let (shard, is_default) = (claim.shard, claim.shard == DEFAULT_SHARD);
        if is_default {
            self.roles.close_relays().await;
        }
        let record = self.host.table.catalog.get().active().find(|record| record.shard == shard).cloned();
        let end = match record {
            Some(record) => self.claim_and_serve(record, claim).await.unwrap_or_else(TermEnd::Failed),
            None => TermEnd::Orderly,
        };
        if is_default {
            self.roles.open_relays();
        }
        self.releases.borrow_mut().remove(&shard);
        if self.host.table.all_local().is_empty() {
            self.show(NodeState::Standby, 0);
        }
        let previous = self.delays.borrow_mut().remove(&shard);
        let hold = match end {
            TermEnd::Orderly => Duration::ZERO,
            TermEnd::Lost => AFTER_FAILURE,
            TermEnd::Failed(error) => {
                self.host.table.set_error(shard, Some(error));
                let hold = previous.filter(|_| !is_default).map_or(AFTER_FAILURE, |hold| hold * 2);
                *self.delays.borrow_mut().entry(shard).or_insert(hold.min(AFTER_FAILURE_MAX))
            }
        };
        self.watch.ended(shard, hold);
    }

    async fn claim_and_serve(&self, record: NamespaceRecord, claim: Claim) -> Result<TermEnd, String> {
        let (host, name) = (&self.host, record.name.clone());
        let failed = |error: &dyn std::fmt::Display| {
            tracing::error!(namespace = %name, %error, "failed to start as owner");
            error.to_string()
        };
        let is_early = tokio::time::Instant::now() < self.first_claim_at;
        if is_early && tokio::time::timeout_at(self.first_claim_at, claim.release.cancelled()).await.is_ok() {
            return Ok(TermEnd::Orderly);
        }
        let nonce = Nonce(host.config.rng.u128());
        let Some(store) = self.claim(&record, &claim, nonce).await? else { return Ok(TermEnd::Orderly) };
        if claim.row.leader.owner.is_some() {
            self.takeovers.announce(&host.joined.cluster, claim.row.nonce);
        }
        let is_default = name.is_default();
        if is_default {
            self.peers.read(nonce);
            // Also accept the previous owner's nonce, because standbys sign PROXY headers with it until they
            // read the updated leader row.
            let keys =
                [Some(nonce), claim.row.introduced_with].into_iter().flatten().map(ProxyHeaderKey::from);
            host.proxy_headers.iter().for_each(|headers| headers.set_keys(keys.clone()));
        }
        let waiting_bytes = memory_of(&host.config, &record).waiting_bytes();
        let writer = StoreWriter::bounded(Arc::clone(&store) as _, waiting_bytes).map_err(|e| failed(&e))?;
        let (editor, edits) = CatalogEditor::new();
        let (clock, own_editor) = (host.config.clock.fork(), is_default.then(|| editor.clone()));
        let unowned_since = claim.unowned_since;
        let plan = TermPlan { record, writer: writer.clone(), clock, editor: own_editor, unowned_since };
        let (started, ()) =
            tokio::join!(Term::start(host, plan), self.owners.read(claim.shard, &claim.database));
        let (term, access) = started.map_err(|error| failed(&error))?;
        let _keeper = is_default.then(|| {
            let (watch, databases, table) = (self.watch.clone(), self.databases.clone(), host.table.clone());
            let storage = PgCatalog { store: Arc::clone(&store), writer, watch, databases, table };
            keeper::start(storage, host.table.clone(), access, editor, edits)
        });
        if let Err(error) = self.roles.open_front() {
            term.stop(NodeOrder::Kill, None).await;
            return Err(failed(&error));
        }
        self.watch.serving(claim.shard);
        self.show(NodeState::Owner, store.epoch());
        self.report_started();
        Ok(self.serve(term, &store, nonce, &claim).await)
    }

    /// Claims the shard and opens its store. Returns `None` if another node claimed it first.
    async fn claim(
        &self,
        record: &NamespaceRecord,
        claim: &Claim,
        nonce: Nonce,
    ) -> Result<Option<Arc<PgStore>>, String> {
        let (name, addresses, keys) =
            (self.name.clone(), self.addresses.clone(), self.host.config.store.keys.clone());
        let who = Claimant { name, addresses, shard: claim.shard, keys };
        let (database, seen, why) = (claim.database.clone(), claim.row.leader.clone(), claim.why.clone());
        let (bounds, theirs) = (store_config_of(&self.host.config, record).bounds(), record.clone());
        let claiming = spawn_blocking(move || {
            let store = PgStore::claim(&database, &who, &seen, nonce, bounds, &why)?;
            // The id is for backups and copies of the store, which are opened without this database.
            adopt(&store, &theirs).map_err(|error| ClaimError::Failed(error.to_string()))?;
            Ok(store)
        });
        match claiming.await.unwrap_or_else(|error| Err(ClaimError::Failed(error.to_string()))) {
            Ok(store) => Ok(Some(Arc::new(store))),
            Err(ClaimError::Raced) => Ok(None),
            Err(error) => {
                tracing::error!(namespace = %record.name, %error, "failed to claim ownership of the queues");
                Err(error.to_string())
            }
        }
    }

    /// Serves until the node is stopped, or releases or loses the shard.
    async fn serve(&self, term: Term, store: &PgStore, nonce: Nonce, claim: &Claim) -> TermEnd {
        let failed = async {
            while store.failure().is_none() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let replaced = async {
            while store.trouble().is_none() || !Takeovers::has_ended(&self.host.joined.cluster, nonce) {
                tokio::time::sleep(GOSSIP_INTERVAL).await;
            }
        };
        let lost = futures_util::future::select(Box::pin(failed), Box::pin(replaced));
        // Stop gracefully on request, but immediately if ownership was lost.
        let (order, end) = tokio::select! {
            biased;
            order = self.host.ordered() => (order, TermEnd::Orderly),
            () = term.ended() => (NodeOrder::Kill, TermEnd::Lost),
            () = claim.release.cancelled() => (NodeOrder::Stop, TermEnd::Orderly),
            () = term.outdated() => (NodeOrder::Stop, TermEnd::Orderly),
            _ = lost => {
                tracing::warn!(shard = claim.shard, "this node is no longer the owner and becomes a standby");
                (NodeOrder::Kill, TermEnd::Lost)
            }
        };
        term.stop(order, self.roles.take_front_of_default()).await;
        end
    }
}
