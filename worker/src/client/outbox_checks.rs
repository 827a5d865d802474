//! Keeps the outbox rows of a client from reaching another namespace, or no server at all.

use std::sync::{Once, OnceLock};

use windlass_protocol::access::AccessTokenText;
use windlass_protocol::job::JobSpec;
use windlass_protocol::namespace::NamespaceName;
use windlass_protocol::requests::ops;

use super::Client;
use crate::log;
use crate::namespaces::Target;

#[derive(Debug)]
pub(super) struct OutboxChecks {
    namespace: OnceLock<NamespaceName>,
    readers: Once,
}

impl OutboxChecks {
    pub(super) fn new() -> OutboxChecks {
        OutboxChecks { namespace: OnceLock::new(), readers: Once::new() }
    }

    /// Records the namespace that the address or the token of a client's only connection names.
    pub(super) fn set_target(&self, target: &Target) {
        let of_token = || AccessTokenText::namespace_of(&target.token.get()?);
        if let Some(name) = target.addresses.namespace().cloned().or_else(of_token) {
            self.namespace.get_or_init(|| name);
        }
    }
}

impl Client {
    /// Names the client's namespace in the job of a row. The first call also lists the server's outboxes.
    pub(crate) fn prepare_row(&self, job: &mut JobSpec) {
        let checks = &self.shared.outbox;
        if let Some(name) = checks.namespace.get() {
            job.meta_mut().envelope.namespace = Some(name.to_string());
        }
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            checks.readers.call_once(|| drop(runtime.spawn(self.clone().warn_without_outbox())));
        }
    }

    /// Errors are ignored, because rows are written without a server.
    async fn warn_without_outbox(self) {
        if self.call(ops::ListOutboxDatabases).await.is_ok_and(|all| all.is_empty()) {
            log::warning!(
                "the server reads no outbox, so its rows will not become jobs; start it with --outbox"
            );
        }
    }
}
