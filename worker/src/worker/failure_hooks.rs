//! Declares a worker's failure hooks when it starts.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::RwLock;
use windlass_protocol::id::QueueName;
use windlass_protocol::requests::ops::DeclareQueue;
use windlass_protocol::wire::Subscription;

use crate::client::Client;
use crate::connection::call_until_final;
use crate::handler::JobService;
use crate::log;

/// The failure hooks of a worker.
#[derive(Debug)]
pub(crate) struct FailureHooks {
    /// The hook's kind for each job kind.
    kinds: BTreeMap<String, String>,
    /// For each namespace, a lock that is held while the hooks are declared there. A job that failed before
    /// that would get no hook.
    declaring: Vec<Arc<RwLock<()>>>,
}

impl FailureHooks {
    /// Makes the handlers of the jobs that have a hook wait for the declarations.
    pub(super) fn new(
        kinds: BTreeMap<String, String>,
        namespaces: usize,
        handlers: &mut HashMap<String, JobService>,
    ) -> FailureHooks {
        let declaring = Vec::from_iter((0..namespaces).map(|_| Arc::<RwLock<()>>::default()));
        for (_, handler) in handlers.iter_mut().filter(|(kind, _)| kinds.contains_key(*kind)) {
            let (inner, declaring) = (handler.clone(), declaring.clone());
            *handler = JobService::from_fn(move |job| {
                let (inner, declaring) = (inner.clone(), Arc::clone(&declaring[job.running().steps.member]));
                async move {
                    drop(declaring.read().await);
                    inner.call_once(job).await
                }
            });
        }
        FailureHooks { kinds, declaring }
    }

    /// Starts to declare the hooks in these queues of each namespace.
    pub(crate) fn declare(&self, subscription: &Subscription, namespaces: &[Client], runtime: &Handle) {
        for (client, lock) in namespaces.iter().zip(&self.declaring).filter(|_| !self.kinds.is_empty()) {
            let queues = subscription.queues.iter().map(|(queue, _)| queue.clone()).collect();
            let declaration = declare_in(client.clone(), queues, self.kinds.clone());
            let declaring = Arc::clone(lock).try_write_owned();
            runtime.spawn(async move {
                declaration.await;
                drop(declaring);
            });
        }
    }
}

async fn declare_in(client: Client, queues: Vec<QueueName>, on_failure: BTreeMap<String, String>) {
    for queue in queues {
        let call = DeclareQueue { on_failure: on_failure.clone(), ..DeclareQueue::new(queue.clone()) };
        match call_until_final(&client, call).await {
            Some(Ok(declared)) => {
                for warning in declared.declarations.into_iter().filter_map(|it| it.warning) {
                    log::warning!(%queue, "{warning}");
                }
            }
            Some(Err(error)) => log::error!(%queue, %error, "the failure hooks could not be declared"),
            None => return,
        }
    }
}
