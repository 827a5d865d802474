//! Saves the browser sessions of a namespace, so that its next owner accepts them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use windlass_core::access::{AccessTokenId, Caller, Principal};
use windlass_core::store::keys::meta_key;
use windlass_core::store::{ReadError, Write};
use windlass_core::time::Timestamp;
use windlass_dashboard::{SavedSessions, Session};

use super::{Access, AdminToken, caller};
use crate::store::writer::StoreWriter;

const KEY: &str = "browser_sessions";

/// A session as it is stored. It has no rights of its own, but gets those of its token.
#[derive(Serialize, Deserialize)]
pub(super) struct StoredSession {
    key: [u8; 32],
    /// The id of the token, or `None` for the admin token from the configuration.
    token: Option<u64>,
    from: String,
    ends_at: Timestamp,
}

/// Reads the stored sessions. If they are lost, their users only have to sign in again.
pub(super) fn load(writer: &StoreWriter) -> Result<Vec<StoredSession>, ReadError> {
    let json = writer.store().get(&meta_key(KEY))?;
    Ok(json.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default())
}

impl Access {
    /// Returns the sessions that were stored when the namespace was opened, and whose tokens still exist.
    pub(crate) fn saved_sessions(&self) -> SavedSessions {
        let (admin, catalog, state) =
            (self.inner.configured.admin.as_ref(), self.scope().catalog.get(), self.state());
        let session = |stored: &StoredSession| {
            let caller = match stored.token.map(AccessTokenId) {
                Some(id) => {
                    caller(state.tokens.get(&id).map(|own| &own.record).or_else(|| catalog.token(id))?)
                }
                None => admin.map(|_| Caller::unlimited(Principal::Root, "root"))?,
            };
            Some(Session {
                key: stored.key,
                caller: Arc::new(caller.at(&stored.from)),
                ends_at: stored.ends_at,
            })
        };
        // Replacing the admin token is the only way to revoke it, so that must end its sessions.
        let secret = admin.map(AdminToken::hash).unwrap_or_default();
        SavedSessions { secret, sessions: self.inner.sessions.iter().filter_map(session).collect() }
    }

    /// Replaces the stored sessions. After a failure it returns `false`, and only this node has the change.
    pub(crate) async fn save_sessions(&self, sessions: &[Session]) -> bool {
        let stored = |Session { key, caller, ends_at }: &Session| {
            let token = match caller.principal {
                Principal::Token(id) => Some(id.0),
                Principal::Root => None,
                Principal::Process | Principal::Anyone | Principal::Password => return None,
            };
            Some(StoredSession { key: *key, token, from: caller.from.clone(), ends_at: *ends_at })
        };
        let json =
            serde_json::to_vec(&Vec::from_iter(sessions.iter().filter_map(stored))).unwrap_or_default();
        let writes = vec![Write::Put { key: meta_key(KEY), value: json.into() }];
        let saved = self.inner.writer.write(writes, true).await;
        saved.inspect_err(|error| tracing::warn!(%error, "the browser sessions could not be saved")).is_ok()
    }
}
