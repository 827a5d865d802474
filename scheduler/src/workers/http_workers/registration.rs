//! Registers, finds and removes HTTP workers.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Semaphore;
use windlass_core::access::{Caller, Principal};
use windlass_core::id::{JobId, WorkerId};
use windlass_core::job::clip;
use windlass_core::limits;
use windlass_core::requests::{ApiError, Crash, ErrorCode, HttpWorkerInfo};
use windlass_core::wire::{PROTOCOL, Verdict, WorkerHello};

use super::table::{HttpWorker, KnownWorker};
use super::{HttpWorkers, HttpWorkersParts, OpenInbox, Sender, unknown_worker};
use crate::queue::{Op, stopping};
use crate::workers::inbox::OnEvent;
use crate::workers::keeper::report_without_waiting;
use crate::workers::outbound::Outbound;
use crate::workers::worker_registry::RegisterWorker;

/// Maximum number of HTTP workers per access token. A worker can hold its slot for an hour by requesting a
/// long lease, so without this limit one client could use up all slots.
const WORKERS_PER_TOKEN_MAX: usize = limits::HTTP_WORKERS_MAX / 4 * 3;
/// Maximum length of the reason for which a worker is reported as lost, in bytes.
const REASON_BYTES_MAX: usize = 1_024;

impl HttpWorkers {
    /// Unregisters a worker. After a `crash`, its jobs count as lost.
    pub(super) async fn leave(
        &self,
        caller: &Arc<Caller>,
        id: WorkerId,
        crash: Option<Crash>,
    ) -> Result<(), ApiError> {
        let worker = self.find(caller, &id).ok().flatten().ok_or_else(|| unknown_worker(id))?;
        self.fail_timed_out(id).await;
        if let Some(started) = crash.as_ref().and_then(|crash| crash.started.as_ref()) {
            self.release_except(&worker, &started.iter().collect());
        }
        self.remove_worker(id);
        match crash {
            Some(Crash { reason, .. }) => {
                self.parts().hub.lose(id, worker.link.session, clip(reason, REASON_BYTES_MAX));
            }
            None => self.unregister(&worker),
        }
        Ok(())
    }

    /// Releases the jobs that a crashed worker has not started. A proxy may keep its last fetch open, so it
    /// can get jobs even after its end.
    fn release_except(&self, worker: &HttpWorker, started: &BTreeSet<&JobId>) {
        // Otherwise that fetch could get the released jobs again.
        for queue in worker.link.touched() {
            queue.tell(vec![Op::Away { worker: worker.id, session: worker.link.session }]);
        }
        let others = self.table().leases.take_if(|it| it.holder == worker.id && !started.contains(&it.id));
        for (_, held) in others {
            report_without_waiting(&held.queue, vec![(held.id, held.token, Verdict::Released)]);
        }
    }

    /// Unregisters a worker and requeues its jobs without counting an attempt.
    pub(super) fn unregister(&self, worker: &HttpWorker) {
        self.parts().hub.release_and_remove(worker.inbox.link());
    }

    pub(super) fn remove_worker(&self, worker: WorkerId) {
        let mut table = self.table();
        table.workers.remove(&worker);
        table.leases.take_if(|held| held.holder == worker);
    }

    /// Looks up a worker. Fails if it belongs to another token.
    pub(super) fn find(
        &self,
        caller: &Arc<Caller>,
        id: &WorkerId,
    ) -> Result<Option<Arc<HttpWorker>>, ApiError> {
        let HttpWorkersParts { hub, access, .. } = self.parts();
        let mut table = self.table();
        let known = table.workers.get_mut(id).filter(|known| !known.worker.link.broken.is_cancelled());
        let Some(known) = known else { return Ok(None) };
        if caller.principal != known.caller.principal && hub.replace_token(id, caller, access) {
            known.caller = Arc::clone(caller);
        }
        if caller.speaks_for(&known.caller) {
            Ok(Some(Arc::clone(&known.worker)))
        } else {
            Err(ApiError::foreign_worker())
        }
    }

    /// Looks up a worker, and registers it if it is unknown. Only a fetch has its details, and after a
    /// restart or fail-over a heartbeat can come first.
    pub(super) async fn find_or_register(
        &self,
        Sender { caller, timeouts }: Sender<'_>,
        id: WorkerId,
        info: Option<HttpWorkerInfo>,
    ) -> Result<Arc<HttpWorker>, ApiError> {
        let _turn = self.inner.registration_lock.lock().await;
        if let Some(worker) = self.find(caller, &id)? {
            if let Some(info) = info.filter(|_| !worker.is_described.swap(true, Ordering::Relaxed)) {
                let (hello, client) = hello(id, info);
                self.parts().hub.describe(hello, client);
            }
            return Ok(worker);
        }
        // The worker may have been declared lost earlier. Remove any leases that remain from that session.
        self.remove_worker(id);
        let (count, own) = {
            let workers = &self.table().workers;
            let is_own = |known: &&KnownWorker| known.caller.principal == caller.principal;
            (workers.len(), workers.values().filter(is_own).count())
        };
        if let Some((holder, max)) = reached_limit(&caller.principal, count, own) {
            let text = format!("{holder} has reached its limit of {max} HTTP workers; try again later");
            return Err(ApiError::new(ErrorCode::Busy, text));
        }
        let last_active = self.parts().clock.now().mono;
        let link = Outbound::new(last_active, PROTOCOL, Arc::default(), &self.parts().memory.deliveries());
        let is_described = AtomicBool::new(info.is_some());
        let (hello, client) = hello(id, info.unwrap_or_default());
        // All of the project's own clients send heartbeats. Others show it with their first one.
        let lists_leases = client.starts_with("windlass");
        // An HTTP worker may use any connection, so it has no fixed address.
        let peer = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let arrival =
            RegisterWorker { hello, client, peer, link: Arc::clone(&link), caller: Arc::clone(caller) };
        self.parts().hub.register(arrival, &self.parts().access)?.iter().for_each(|queue| link.touch(queue));
        let owner = Arc::downgrade(&self.inner);
        let on_event: OnEvent = Box::new(move |queue, event| {
            if let Some(inner) = owner.upgrade() {
                HttpWorkers { inner }.note(id, queue, event);
            }
        });
        let open = OpenInbox(Arc::clone(&link), id, self.parts().rng.clone(), on_event);
        let inbox = self.inner.inboxes.send(open).await.map_err(|_| stopping())?;
        let fetches = Semaphore::new(limits::FETCHES_WAITING_MAX);
        let worker = Arc::new(HttpWorker {
            id,
            link,
            inbox,
            is_described,
            fetches,
            turn: tokio::sync::Mutex::default(),
        });
        let mut table = self.table();
        let expected = table.long.expected.get(&id);
        expected.iter().flat_map(|it| &it.queues).for_each(|queue| worker.link.touch(queue));
        let lease_ms = expected.map_or(self.parts().lease_ms, |it| it.lease_ms);
        let may_resume = last_active < self.inner.opened_at.plus_ms(2 * lease_ms);
        let known = KnownWorker {
            worker: Arc::clone(&worker),
            caller: Arc::clone(caller),
            last_active,
            lease_ms,
            last_request: last_active,
            lists_leases,
            timeouts,
            resumes_since: may_resume.then_some(last_active),
        };
        table.workers.insert(id, known);
        Ok(worker)
    }
}

/// Returns the limit that another worker would exceed, and what it applies to. There are `count` workers, of
/// which `own` use the same token.
fn reached_limit(whose: &Principal, count: usize, own: usize) -> Option<(&'static str, usize)> {
    // Clients without a named token all share one principal, so only the total limit applies.
    if matches!(whose, Principal::Token(_)) && own >= WORKERS_PER_TOKEN_MAX {
        return Some(("this token", WORKERS_PER_TOKEN_MAX));
    }
    (count >= limits::HTTP_WORKERS_MAX).then_some(("the namespace", limits::HTTP_WORKERS_MAX))
}

/// Builds the worker's details and client name for the worker registry.
fn hello(id: WorkerId, info: HttpWorkerInfo) -> (WorkerHello, String) {
    let HttpWorkerInfo { name, host, pid, client, kinds, .. } = info;
    let name = if name.is_empty() { format!("http-{id}") } else { name };
    let client = if client.is_empty() { "http".to_owned() } else { client };
    (WorkerHello { id, name, host, pid, kinds, gossip_id: String::new() }, client)
}

#[cfg(test)]
mod tests {
    use windlass_core::access::AccessTokenId;

    use super::*;

    #[test]
    fn one_access_token_cannot_use_all_http_worker_slots() {
        let (token, most) = (Principal::Token(AccessTokenId(1)), limits::HTTP_WORKERS_MAX);
        let share = WORKERS_PER_TOKEN_MAX;
        assert_eq!(reached_limit(&token, share - 1, share - 1), None);
        assert_eq!(reached_limit(&token, share, share), Some(("this token", share)));
        assert_eq!(reached_limit(&token, share, 0), None);
        assert_eq!(reached_limit(&Principal::Anyone, most - 1, most - 1), None);
        assert_eq!(reached_limit(&Principal::Anyone, most, 0), Some(("the namespace", most)));
    }
}
