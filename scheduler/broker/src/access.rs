//! Authenticates clients by access token. Tokens are kept in the store, and one more can be set in the
//! configuration. If no token exists, the server's own user and root have full access, and nobody else.
//!
//! Every port calls [`Access::identify`] once per connection or request, and [`Access::is_live`] before each
//! operation, so that revoking a token also ends open connections. What a caller may do is defined in
//! [`windlass_core::access`].
//!
//! All tokens are loaded at the start and held in memory; there are few. A change takes effect when it is
//! durable.
//!
//! Each namespace has its own [`Access`] with its own tokens. Cluster tokens are in the catalog, and are
//! valid in all namespaces. Authentication is on for all namespaces or for none.

mod audit;
mod connections;
mod namespaces;
mod refusals;
pub mod rights;
mod secret;
mod sessions;
mod tokens;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use litemap::LiteMap;
use tokio_util::sync::CancellationToken;
use windlass_core::access::{
    AccessTokenId, AccessTokenRecord, AccessTokenText, Caller, Principal, decode_token,
};
use windlass_core::namespace::NamespaceName;
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::store::keys::{region, region_range};
use windlass_core::time::Timestamp;
use windlass_dashboard::UserCheck;

pub use audit::Audit;
pub use connections::{ConnectionListGuard, TakesJobs};
pub use secret::AdminToken;

use self::refusals::Refusals;
use self::secret::matches;
use crate::clock::Clock;
use crate::namespaces::Scope;
use crate::rng::Rng;
use crate::store::writer::StoreWriter;

/// A cheap handle for authentication, usable from any thread.
#[derive(Clone)]
pub struct Access {
    inner: Arc<AccessState>,
}

struct AccessState {
    writer: StoreWriter,
    clock: Clock,
    rng: Rng,
    configured: ConfiguredTokens,
    scope: Scope,
    state: Mutex<TokenTable>,
    refusals: Refusals,
    /// The browser sessions at the time when the namespace was opened.
    sessions: Vec<sessions::StoredSession>,
    connections: Arc<Mutex<connections::ConnectionList>>,
    /// Serialises token changes, so that each is durable before the next begins.
    change_lock: tokio::sync::Mutex<()>,
}

/// The access tokens that are set at startup instead of being saved in the store.
#[derive(Debug, Clone, Default)]
pub struct ConfiguredTokens {
    /// The admin token from the configuration, which has all rights.
    pub admin: Option<AdminToken>,
    /// The token that components of this process use to call the server.
    pub own: Option<AdminToken>,
    /// Whether clients of any user and machine are admitted while there are no tokens.
    pub admits_anyone: bool,
}

/// The error returned when the access tokens or the audit log cannot be read from the store.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct AccessLoadError(pub(crate) String);

struct TokenTable {
    tokens: LiteMap<AccessTokenId, LiveToken>,
    /// Cancelled when the first token of any namespace is created, which closes all unauthenticated sessions.
    open: CancellationToken,
}

struct LiveToken {
    record: AccessTokenRecord,
    /// Cancelled when the token is revoked, which closes the sessions that use it.
    ended: CancellationToken,
}

impl Access {
    /// Loads the tokens of the namespace `default` on a node without other namespaces.
    #[cfg(any(test, feature = "testing"))]
    pub fn recover(
        writer: StoreWriter,
        clock: Clock,
        rng: Rng,
        configured: ConfiguredTokens,
    ) -> Result<Access, AccessLoadError> {
        Access::recover_in(Scope::default(), writer, clock, rng, configured)
    }

    /// Loads the tokens of a namespace from the store.
    ///
    /// # Errors
    /// Fails if a token cannot be read, because ignoring that token could turn off authentication.
    pub fn recover_in(
        scope: Scope,
        writer: StoreWriter,
        clock: Clock,
        rng: Rng,
        configured: ConfiguredTokens,
    ) -> Result<Access, AccessLoadError> {
        let mut tokens = LiteMap::new();
        let mut broken = None;
        let (from, to) = region_range(region::TOKEN);
        let scanned = writer.store().scan(&from, &to, &mut |_, value| match decode_token(&value) {
            Ok(record) => {
                tokens.insert(record.id, LiveToken { record, ended: CancellationToken::new() });
                true
            }
            Err(error) => {
                broken = Some(error.to_string());
                false
            }
        });
        if let Some(error) = broken.or_else(|| scanned.err().map(|e| e.to_string())) {
            return Err(AccessLoadError(format!("the access tokens cannot be read: {error}")));
        }
        let state = Mutex::new(TokenTable { tokens, open: scope.catalog.closed().child_token() });
        let change_lock = tokio::sync::Mutex::default();
        let refusals = Refusals::default();
        let inner = AccessState {
            sessions: sessions::load(&writer).unwrap_or_default(),
            writer,
            connections: Arc::default(),
            clock,
            rng,
            configured,
            scope,
            state,
            refusals,
            change_lock,
        };
        Ok(Access { inner: Arc::new(inner) })
    }

    /// Returns the counters and rate-limited log of refused requests.
    pub fn refusals(&self) -> &Refusals {
        &self.inner.refusals
    }

    /// Returns a random number from the node's generator.
    pub(crate) fn random(&self) -> u128 {
        self.inner.rng.u128()
    }

    /// Returns whether authentication is required, which is the case if any namespace or the configuration
    /// has a token. Expired tokens count too, so that authentication stays on when the last token expires.
    pub fn is_closed(&self) -> bool {
        self.inner.configured.admin.is_some()
            || self.scope().catalog.closed().is_cancelled()
            || !self.state().tokens.is_empty()
    }

    /// Authenticates a client by the token that it sent, if any. `from` is the client's address.
    ///
    /// # Errors
    /// Returns `Denied` if a token is required and is missing, unknown, expired or revoked, and `Unavailable`
    /// for a cluster token while the catalog cannot be read. Without tokens, returns the error of
    /// `check_user`.
    pub fn identify(
        &self,
        text: Option<&str>,
        from: &str,
        check_user: &UserCheck<'_>,
    ) -> Result<Caller, ApiError> {
        let caller = self.identify_by_last_catalog(text, from, check_user)?;
        self.check_current(&caller).map(|()| caller)
    }

    /// Like [`identify`](Self::identify), for a port that checks each request that is not a read.
    pub(crate) fn identify_by_last_catalog(
        &self,
        text: Option<&str>,
        from: &str,
        check_user: &UserCheck<'_>,
    ) -> Result<Caller, ApiError> {
        if text.is_some_and(|text| self.inner.configured.own.as_ref().is_some_and(|own| own.is(text))) {
            return Ok(Caller::process().at(from));
        }
        if !self.is_closed() {
            if !self.inner.configured.admits_anyone {
                check_user()?;
            }
            return Ok(Caller::unlimited(Principal::Anyone, "anyone").at(from));
        }
        let caller = text.and_then(|text| self.known(windlass_core::text::value(text)));
        let caller = caller.ok_or_else(|| invalid_token(self.scope().name(), text))?;
        Ok(caller.at(from))
    }

    fn known(&self, text: &str) -> Option<Caller> {
        if self.inner.configured.admin.as_ref().is_some_and(|root| root.is(text)) {
            return Some(Caller::unlimited(Principal::Root, "root"));
        }
        let given = AccessTokenText::parse(text)?;
        let (catalog, state) = (self.scope().catalog.get(), self.state());
        let record =
            state.tokens.get(&given.id).map(|own| &own.record).or_else(|| catalog.token(given.id))?;
        (matches(record, &given) && !self.has_expired(record.expires_at)).then(|| caller(record))
    }

    fn has_expired(&self, expires_at: Option<Timestamp>) -> bool {
        expires_at.is_some_and(|at| at <= self.inner.clock.now().wall)
    }

    /// Returns whether a caller that authenticated earlier still has access.
    pub fn is_live(&self, caller: &Caller) -> bool {
        let is_valid = match &caller.principal {
            Principal::Process | Principal::Root | Principal::Password => true,
            Principal::Anyone => !self.state().open.is_cancelled(),
            Principal::Token(id) => {
                let is_own = self.state().tokens.contains_key(id);
                is_own || self.scope().catalog.get().token(*id).is_some()
            }
        };
        is_valid && !self.has_expired(caller.expires_at)
    }

    /// Returns a signal that is cancelled when the caller loses access. It does not cover token expiry.
    fn ended(&self, caller: &Caller) -> CancellationToken {
        let gone = || {
            let gone = CancellationToken::new();
            gone.cancel();
            gone
        };
        match &caller.principal {
            Principal::Process | Principal::Root | Principal::Password => CancellationToken::new(),
            Principal::Anyone => self.state().open.clone(),
            Principal::Token(id) => {
                let own = self.state().tokens.get(id).map(|entry| entry.ended.clone());
                own.or_else(|| self.scope().catalog.revoked(*id)).unwrap_or_else(gone)
            }
        }
    }

    /// Waits until the caller loses access, for example because its token expires or is revoked.
    pub async fn leave(&self, caller: &Caller) {
        let ended = self.ended(caller);
        let Some(at) = caller.expires_at else { return ended.cancelled().await };
        loop {
            let left = at.since_ms(self.inner.clock.now().wall);
            if left == 0 {
                return;
            }
            // Sleep in short steps, because the wall clock may be adjusted in the meantime.
            let step = std::time::Duration::from_millis(left.min(EXPIRY_STEP_MS));
            tokio::select! {
                () = ended.cancelled() => return,
                () = tokio::time::sleep(step) => {}
            }
        }
    }

    /// Awaits a response, but fails as soon as the caller loses access.
    ///
    /// # Errors
    /// Returns `Denied` if the caller loses access, or else the error of the response.
    pub(crate) async fn hold<T>(
        &self,
        caller: &Caller,
        answer: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        tokio::select! {
            biased;
            () = self.leave(caller) => Err(ApiError::token_ended()),
            answer = answer => answer,
        }
    }

    /// Returns the valid passwords for the Faktory port, each with the caller that it authenticates.
    pub fn faktory_words(&self) -> Vec<(Caller, String)> {
        let state = self.state();
        let live = state.tokens.values().filter(|entry| !self.has_expired(entry.record.expires_at));
        live.filter_map(|entry| Some((caller(&entry.record), entry.record.faktory.clone()?))).collect()
    }

    /// Locks the token table. The lock is held for a few map operations and never across an await.
    fn state(&self) -> MutexGuard<'_, TokenTable> {
        self.inner.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How often a session checks whether its token has expired.
const EXPIRY_STEP_MS: u64 = 1_000;

fn caller(record: &AccessTokenRecord) -> Caller {
    Caller {
        principal: Principal::Token(record.id),
        name: record.name.clone(),
        from: String::new(),
        grant: record.grant(),
        expires_at: record.expires_at,
    }
}

/// The error for a token that is missing, or is not valid in `namespace`. It does not reveal whether the
/// namespace exists.
fn invalid_token(namespace: &NamespaceName, token: Option<&str>) -> ApiError {
    let text = match token {
        None => "an access token is needed; set WINDLASS_ACCESS_TOKEN, or send the HTTP header \
                 `Authorization: Bearer TOKEN` (`windlass token create` makes tokens)"
            .to_owned(),
        Some("") => "the access token is empty; over HTTP, the header must be `Authorization: Bearer TOKEN`"
            .to_owned(),
        Some(_) if namespace.is_default() => {
            "the access token is unknown to this server, has expired or was revoked".to_owned()
        }
        Some(_) => format!(
            "the access token is unknown in namespace {namespace}, has expired or was revoked, or there is no \
             such namespace"
        ),
    };
    ApiError::new(ErrorCode::Denied, text)
}
