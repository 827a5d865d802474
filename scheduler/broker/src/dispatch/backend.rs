//! Serves the dashboard and the HTTP API from a [`Dispatcher`].

use std::pin::Pin;
use std::sync::Arc;

use windlass_core::access::{Attempt, Caller, Operation, allows};
use windlass_core::connection_memory::ConnectionMemory;
use windlass_core::id::QueueName;
use windlass_core::requests::{ApiError, NodeState, QueueView, Request, Response, WorkRequest};
use windlass_core::time::Timestamp;
use windlass_dashboard::{
    Backend, BackupFigures, ExchangeTraffic, MetricFigures, NodeFigures, SavedSessions, Session, UserCheck,
    WorkResponseFuture,
};

use super::Dispatcher;
use crate::clock::Clock;
use crate::queue::stopping;

impl Backend for Dispatcher {
    fn call(
        &self,
        caller: &Arc<Caller>,
        request: Request,
    ) -> Pin<Box<dyn Future<Output = Result<Response, ApiError>> + Send>> {
        Box::pin(self.on_behalf_of(Arc::clone(caller)).call(request))
    }

    fn work(&self, caller: &Arc<Caller>, request: WorkRequest) -> WorkResponseFuture {
        Box::pin(self.on_behalf_of(Arc::clone(caller)).work(request))
    }

    fn identify(
        &self,
        token: Option<&str>,
        from: &str,
        check_user: &UserCheck<'_>,
    ) -> Result<Caller, ApiError> {
        self.parts.upgrade().ok_or_else(stopping)?.access.identify_by_last_catalog(token, from, check_user)
    }

    fn is_live(&self, caller: &Caller) -> bool {
        self.parts.upgrade().is_some_and(|parts| parts.access.is_live(caller))
    }

    fn leave(&self, caller: &Arc<Caller>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let access = self.parts.upgrade().map(|parts| parts.access.clone());
        let caller = Arc::clone(caller);
        Box::pin(async move {
            if let Some(access) = access {
                access.leave(&caller).await;
            }
        })
    }

    fn is_cluster_wide(&self, caller: &Caller) -> bool {
        self.parts.upgrade().is_some_and(|parts| parts.access.is_cluster_wide(caller))
    }

    fn is_confined(&self, caller: &Caller) -> bool {
        self.parts.upgrade().is_none_or(|parts| parts.access.is_confined(caller))
    }

    fn allows(&self, caller: &Caller, operation: Operation) -> bool {
        allows(&caller.grant, operation, None).is_ok()
            && self.parts.upgrade().is_some_and(|parts| parts.access.check_reach(caller, operation).is_ok())
    }

    fn expire_searches(&self) {
        if let Some(parts) = self.parts.upgrade() {
            parts.registry.expire_scans();
        }
    }

    fn saved_sessions(&self) -> SavedSessions {
        self.parts.upgrade().map(|parts| parts.access.saved_sessions()).unwrap_or_default()
    }

    fn save_sessions(&self, sessions: Vec<Session>) -> Pin<Box<dyn Future<Output = bool> + Send>> {
        let access = self.parts.upgrade().map(|parts| parts.access.clone());
        Box::pin(async move {
            let Some(access) = access else { return false };
            access.save_sessions(&sessions).await
        })
    }

    fn list_reader(
        &self,
        caller: &Caller,
        (stream, consumer): (&QueueName, Option<String>),
        offset: u64,
    ) -> Option<Box<dyn Fn(u64)>> {
        let router = &self.parts.upgrade()?.router;
        let reader =
            router.connect_event_reader(router.stream_no(stream).ok()?, &caller.from, consumer, offset);
        // Its reads count the messages that it skips.
        Some(Box::new(move |offset| reader.moved(offset, 0)))
    }

    fn connection_memory(&self) -> ConnectionMemory {
        self.parts.upgrade().map(|parts| parts.budget.memory.clone()).unwrap_or_default()
    }

    fn hold_leases(&self) {
        if let Some(parts) = self.parts.upgrade() {
            parts.http_workers.hold_leases();
        }
    }

    fn lacks_page_memory(&self) -> bool {
        self.parts.upgrade().is_some_and(|parts| parts.router.lacks_page_memory())
    }

    fn refused(&self, attempt: &Attempt<'_>) {
        if let Some(parts) = self.parts.upgrade() {
            parts.access.refusals().note(attempt);
        }
    }

    fn ready(&self) -> Result<(), Vec<String>> {
        let obstacles = self.obstacles();
        if obstacles.is_empty() { Ok(()) } else { Err(obstacles) }
    }

    fn delivers(&self) -> Result<(), Vec<String>> {
        let obstacles =
            self.parts.upgrade().map_or_else(|| self.obstacles(), |parts| parts.obstacles_to_delivery());
        if obstacles.is_empty() { Ok(()) } else { Err(obstacles) }
    }

    fn metrics(&self, queues: &[QueueView]) -> MetricFigures {
        let Some(parts) = self.parts.upgrade() else { return MetricFigures::default() };
        let length = |QueueView { name, .. }: &QueueView| {
            let length = parts.registry.find(name)?.limited_length()?;
            Some((name.clone(), length))
        };
        MetricFigures {
            lengths: queues.iter().filter_map(length).collect(),
            acceptable_delays: super::alerts::acceptable_delays(&parts, queues),
            attempts: parts.history.series.totals(),
            dropped_messages: parts.router.dropped().totals(),
        }
    }

    fn temporary_queues(&self) -> Vec<QueueName> {
        self.parts.upgrade().map(|parts| parts.router.temporary_queues()).unwrap_or_default()
    }

    fn exchange_traffic(&self) -> Vec<ExchangeTraffic> {
        self.parts
            .upgrade()
            .map(|parts| parts.router.traffic().list(parts.clock.now().wall))
            .unwrap_or_default()
    }

    fn backups(&self) -> BackupFigures {
        let Some(parts) = self.parts.upgrade() else { return BackupFigures::default() };
        let scope = parts.access.scope();
        let backup = scope.backup.as_ref();
        BackupFigures {
            continuous: backup.map(|it| it.uploader().status(u128::from_be_bytes(scope.record.id.0))),
            // The error names the target, which belongs to the installation.
            error: backup.filter(|_| scope.name().is_default()).and_then(|it| it.uploader().last_error()),
            last_read_at: parts.writer.backups().last_completed_at(),
        }
    }

    fn now(&self) -> Timestamp {
        self.parts.upgrade().map_or_else(Clock::system, |parts| parts.clock.clone()).now().wall
    }

    fn has_test_clock(&self) -> bool {
        self.parts.upgrade().is_some_and(|parts| parts.clock.is_for_tests())
    }

    fn advance_clock(&self, ms: u64) -> Pin<Box<dyn Future<Output = Result<Timestamp, ApiError>> + Send>> {
        let parts = self.parts.upgrade();
        Box::pin(async move { parts.ok_or_else(stopping)?.advance_clock(ms).await })
    }

    fn figures(&self) -> NodeFigures {
        let Some(parts) = self.parts.upgrade() else { return NodeFigures::default() };
        NodeFigures {
            name: parts.node.clone(),
            state: NodeState::Owner,
            has_owner: true,
            rss_bytes: crate::system::resident_bytes(),
            relays: (parts.relays)(),
            refused: parts.access.refusals().all(),
            tls_ends_at: parts.tls.as_ref().and_then(|tls| tls.identity.ends_at()),
        }
    }
}
