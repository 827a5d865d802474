//! Keeps the browser sessions that have begun in one namespace, limited in number and lifetime. The backend
//! saves them, so that they survive a restart and a change of owner.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sha2::{Digest, Sha256};
use windlass_protocol::access::{Caller, Principal};
use windlass_protocol::namespace::NamespaceName;
use windlass_protocol::time::{Timestamp, millis};

use crate::MountedNamespace;
use crate::format::now;

/// How long a session lasts.
pub(super) const LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// The maximum number of sessions. Beyond it, the token with the most sessions loses its oldest, so that one
/// token cannot sign out the users of another.
const SESSIONS_MAX: usize = 1_000;
/// How long signing in or out waits for the store. Operators must be able to sign in while it is down.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// A browser session.
#[derive(Debug, Clone)]
pub struct Session {
    /// The hash of the session's id, so that neither the memory nor the store contains a usable id.
    pub key: [u8; 32],
    /// The caller who has signed in.
    pub caller: Arc<Caller>,
    /// When the session ends.
    pub ends_at: Timestamp,
}

/// The sessions that a namespace had when it was opened.
#[derive(Debug, Clone, Default)]
pub struct SavedSessions {
    /// A secret that is hashed into every key, so that all sessions end when it changes.
    pub secret: [u8; 32],
    /// The sessions, oldest first.
    pub sessions: Vec<Session>,
}

/// The sessions of a namespace.
#[derive(Default)]
pub(crate) struct BrowserSessions {
    secret: [u8; 32],
    /// Oldest first.
    open: Mutex<Vec<Session>>,
    /// The number of sessions that have begun or were ended. It changes only while `open` is locked.
    changes: AtomicU64,
    /// How many of the changes are saved. Held while saving, so that an older list cannot overwrite a newer
    /// one.
    saved: tokio::sync::Mutex<u64>,
}

impl From<SavedSessions> for BrowserSessions {
    fn from(SavedSessions { secret, sessions }: SavedSessions) -> BrowserSessions {
        BrowserSessions { secret, open: Mutex::new(sessions), ..BrowserSessions::default() }
    }
}

impl BrowserSessions {
    /// Starts a session and returns its id, which tells other nodes the namespace in which it began.
    pub(super) fn begin(&self, caller: Arc<Caller>, began_in: &NamespaceName) -> String {
        let secret = hex::encode(rand::random::<[u8; 32]>());
        let id = if began_in.is_default() { secret } else { format!("{secret}.{began_in}") };
        let mut open = self.lock();
        open.retain(|session| session.ends_at > now());
        if open.len() >= SESSIONS_MAX
            && let Some(oldest) = session_to_evict(&open)
        {
            open.remove(oldest);
        }
        open.push(Session { key: self.key(&id), caller, ends_at: now().plus_ms(millis(LIFETIME)) });
        self.changes.fetch_add(1, Ordering::Relaxed);
        id
    }

    pub(super) fn find(&self, id: &str) -> Option<Arc<Caller>> {
        let (key, open) = (self.key(id), self.lock());
        let found = open.iter().find(|session| session.key == key && session.ends_at > now());
        found.map(|session| Arc::clone(&session.caller))
    }

    pub(super) fn end(&self, id: &str) {
        let (key, mut open) = (self.key(id), self.lock());
        let ended = open.extract_if(.., |session| session.key == key).count();
        self.changes.fetch_add(ended as u64, Ordering::Relaxed);
    }

    fn key(&self, id: &str) -> [u8; 32] {
        Sha256::new().chain_update(self.secret).chain_update(id).finalize().into()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Session>> {
        // Poisoning can be ignored, because the list is consistent after every statement.
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Saves the sessions of a namespace if they have changed, and returns whether the store is up to date.
pub(super) async fn save(namespace: &MountedNamespace) -> bool {
    let sessions = &namespace.sessions;
    let saving = async {
        let mut saved = sessions.saved.lock().await;
        let (open, changes) = {
            let open = sessions.lock();
            (open.clone(), sessions.changes.load(Ordering::Relaxed))
        };
        if *saved != changes && namespace.backend.save_sessions(open).await {
            *saved = changes;
        }
        *saved == changes
    };
    tokio::time::timeout(SAVE_TIMEOUT, saving).await.unwrap_or(false)
}

/// Returns the namespace in which the session with this id began.
pub(super) fn began_in(id: &str) -> Option<NamespaceName> {
    id.split_once('.').map_or(Some(NamespaceName::default()), |(_, name)| NamespaceName::new(name).ok())
}

/// Returns the position of the oldest session of the token that has the most sessions.
fn session_to_evict(open: &[Session]) -> Option<usize> {
    let mut held: BTreeMap<&Principal, Vec<usize>> = BTreeMap::new();
    for (position, session) in open.iter().enumerate() {
        held.entry(&session.caller.principal).or_default().push(position);
    }
    held.into_values().max_by_key(Vec::len)?.first().copied()
}

#[cfg(test)]
mod tests {
    use windlass_protocol::access::AccessTokenId;

    use super::*;

    fn begin(sessions: &BrowserSessions, caller: Arc<Caller>) -> String {
        sessions.begin(caller, &NamespaceName::default())
    }

    #[test]
    fn sessions_are_limited_in_number_and_can_be_ended() {
        let sessions = BrowserSessions::default();
        let caller = Arc::new(Caller::process());
        let first = begin(&sessions, Arc::clone(&caller));
        assert!(sessions.find(&first).is_some() && sessions.find("other").is_none());
        let second = begin(&sessions, Arc::clone(&caller));
        for _ in 0..SESSIONS_MAX - 1 {
            begin(&sessions, Arc::clone(&caller));
        }
        assert_eq!(sessions.lock().len(), SESSIONS_MAX);
        assert!(sessions.find(&first).is_none(), "the oldest session was evicted");
        sessions.end(&second);
        assert!(sessions.find(&second).is_none());
    }

    #[test]
    fn token_with_too_many_sessions_evicts_only_its_own_sessions() {
        let sessions = BrowserSessions::default();
        let of = |id| Arc::new(Caller::unlimited(Principal::Token(AccessTokenId(id)), "somebody"));
        let (admin, first) = (begin(&sessions, of(1)), begin(&sessions, of(2)));
        for _ in 0..2 * SESSIONS_MAX {
            begin(&sessions, of(2));
        }
        assert!(sessions.find(&admin).is_some() && sessions.find(&first).is_none());
        assert_eq!(sessions.lock().len(), SESSIONS_MAX);
    }
}
