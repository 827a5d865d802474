//! Keeps browser sessions in memory, limited in number and lifetime. Restarting the node ends all sessions.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use sha2::{Digest, Sha256};
use tokio::sync::Semaphore;
use windlass_core::access::{Caller, Principal};
use windlass_core::namespace::NamespaceName;
use windlass_core::requests::{ApiError, ErrorCode};

use crate::problem::Problem;

/// Cookie with the id of a session.
pub(crate) const COOKIE: &str = "windlass_session";
/// How long a session lasts.
pub(crate) const LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// The maximum number of sessions. Beyond it, the token with the most sessions loses its oldest, so that one
/// token cannot sign out the users of another.
const SESSIONS_MAX: usize = 1_000;
/// Delay of the response to a wrong token.
const WRONG_WAIT: Duration = Duration::from_millis(500);
/// The maximum number of responses to wrong tokens that are delayed at the same time. With the delay, this
/// limits guesses to 32 per second, regardless of the number of connections.
const WRONG_MAX: usize = 16;

/// A browser session.
#[derive(Clone)]
pub(super) struct Session {
    pub(super) caller: Arc<Caller>,
    /// The namespace in which the session is valid, or `None` if it is valid in all.
    pub(super) namespace: Option<NamespaceName>,
}

/// Each session and its expiry. The key is a hash of the session id, so that the memory contains no usable
/// id.
type Open = BTreeMap<[u8; 32], (Session, Instant)>;

/// All sessions of a node.
pub(crate) struct BrowserSessions {
    open: Mutex<Open>,
    wrong: Semaphore,
}

impl Default for BrowserSessions {
    fn default() -> BrowserSessions {
        BrowserSessions { open: Mutex::default(), wrong: Semaphore::new(WRONG_MAX) }
    }
}

impl BrowserSessions {
    /// Starts a session and returns its id, which tells other nodes the namespace in which it began.
    pub(super) fn begin(&self, session: Session, began_in: &NamespaceName) -> String {
        let secret: String = rand::random::<[u8; 32]>().iter().map(|byte| format!("{byte:02x}")).collect();
        let id = if began_in.is_default() { secret } else { format!("{secret}.{began_in}") };
        let now = Instant::now();
        let mut open = self.lock();
        open.retain(|_, (_, ends)| *ends > now);
        if open.len() >= SESSIONS_MAX
            && let Some(oldest) = session_to_evict(&open)
        {
            open.remove(&oldest);
        }
        open.insert(key(&id), (session, now + LIFETIME));
        id
    }

    pub(super) fn find(&self, id: &str) -> Option<Session> {
        let open = self.lock();
        open.get(&key(id)).filter(|(_, ends)| *ends > Instant::now()).map(|(session, _)| session.clone())
    }

    pub(super) fn end(&self, id: &str) {
        self.lock().remove(&key(id));
    }

    /// Delays the response to a wrong token; valid ones are not delayed.
    ///
    /// # Errors
    /// `Busy` when too many responses are being delayed.
    pub(super) async fn slow_down(&self) -> Result<(), Problem> {
        let Ok(_turn) = self.wrong.try_acquire() else {
            return Err(ApiError::new(
                ErrorCode::Busy,
                "too many sign-in attempts with invalid tokens; try again later",
            )
            .into());
        };
        tokio::time::sleep(WRONG_WAIT).await;
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Open> {
        // Poisoning can be ignored, because the map is consistent after every statement.
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the key of the session to evict, which is the oldest session of the token that has the most
/// sessions.
fn session_to_evict(open: &Open) -> Option<[u8; 32]> {
    let mut held: BTreeMap<&Principal, Vec<(Instant, [u8; 32])>> = BTreeMap::new();
    for (key, (session, ends)) in open {
        held.entry(&session.caller.principal).or_default().push((*ends, *key));
    }
    held.into_values().max_by_key(Vec::len)?.into_iter().min().map(|(_, key)| key)
}

fn key(id: &str) -> [u8; 32] {
    Sha256::digest(id).into()
}

#[cfg(test)]
mod tests {
    use windlass_core::access::AccessTokenId;

    use super::*;

    fn begin(sessions: &BrowserSessions, caller: Arc<Caller>) -> String {
        sessions.begin(Session { caller, namespace: None }, &NamespaceName::default())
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
