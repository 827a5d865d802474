//! Lists, creates and revokes access tokens. `default` also manages the cluster tokens, which share their
//! names and limits with its own.

use tokio_util::sync::CancellationToken;
use windlass_core::access::{
    AccessTokenId, AccessTokenRecord, AccessTokenText, Caller, Role, TokenRole, check_name, encode_token,
    plain_name, without_secrets,
};
use windlass_core::catalog::CatalogWrite;
use windlass_core::limits;
use windlass_core::requests::{AccessTokenSpec, AccessTokenView, ApiError, CreatedAccessToken, ErrorCode};
use windlass_core::routing::TopicSet;
use windlass_core::store::Write;
use windlass_core::store::features::Feature;
use windlass_core::store::keys::token_key;

use super::secret::{faktory_password, hash};
use super::{Access, LiveToken};
use crate::queue::unwritten;

impl Access {
    /// Returns the tokens of this namespace, sorted by name.
    pub fn list(&self) -> Vec<AccessTokenView> {
        sorted(self.state().tokens.values().map(|entry| &entry.record))
    }

    /// Returns the cluster tokens, sorted by name.
    pub(crate) fn list_for_cluster(&self) -> Vec<AccessTokenView> {
        sorted(self.scope().catalog.get().tokens())
    }

    /// Creates a token of this namespace. The response is the only place that ever contains its secret.
    ///
    /// # Errors
    /// Returns `Invalid` if `spec` is not acceptable, `Conflict` if the name is taken, or the store's error.
    pub async fn create(&self, spec: AccessTokenSpec) -> Result<CreatedAccessToken, ApiError> {
        let _change_lock = self.inner.change_lock.lock().await;
        let scope = self.scope();
        if !scope.name().is_default() {
            self.check_outside_default(&spec)?;
        }
        let (record, made) = self.generate(spec)?;
        let put = Write::Put { key: token_key(record.id), value: encode_token(&record) };
        self.commit(marker(&record).into_iter().chain([put]).collect()).await?;
        {
            let mut state = self.state();
            state.tokens.insert(record.id, LiveToken { record, ended: CancellationToken::new() });
            // Close all sessions that began without a token.
            state.open.cancel();
        }
        // Every edit of the catalog turns authentication on in the other namespaces if that is due. The edit
        // is repeated until it succeeds, so an error must not withhold the secret of the only admin token.
        if let Some(editor) = &scope.editor
            && let Err(error) = editor.edit(|_| Ok(Vec::new())).await
        {
            tracing::warn!(%error, "authentication is not yet on in all namespaces; retrying");
        }
        Ok(made)
    }

    /// Creates a token that is valid in all namespaces.
    ///
    /// # Errors
    /// The same as for [`create`](Access::create), and `Invalid` in a namespace other than `default`.
    pub(crate) async fn create_for_cluster(
        &self,
        spec: AccessTokenSpec,
    ) -> Result<CreatedAccessToken, ApiError> {
        let editor = self.scope().editor()?;
        let _change_lock = self.inner.change_lock.lock().await;
        refuse_faktory(&spec)?;
        let (record, made) = self.generate(spec)?;
        if let Some(marker) = marker(&record) {
            self.commit(vec![marker]).await?;
        }
        editor
            .edit(move |_| Ok(vec![CatalogWrite::RequireAuthentication, CatalogWrite::Token(record.clone())]))
            .await?;
        Ok(made)
    }

    /// Checks `spec`, and generates the token's id and secret.
    fn generate(&self, spec: AccessTokenSpec) -> Result<(AccessTokenRecord, CreatedAccessToken), ApiError> {
        self.check(&spec)?;
        let rng = &self.inner.rng;
        let mut secret = [0; 32];
        secret[..16].copy_from_slice(&rng.u128().to_be_bytes());
        secret[16..].copy_from_slice(&rng.u128().to_be_bytes());
        let text = AccessTokenText::new(rng.u64(), secret);
        let now = self.inner.clock.now().wall;
        let record = AccessTokenRecord {
            id: text.id,
            name: spec.name,
            role: spec.role,
            queues: spec.queues,
            topics: spec.topics,
            created_at: now,
            expires_at: spec.expires_in_ms.map(|ms| now.plus_ms(ms)),
            hash: hash(text.secret()),
            faktory: spec.faktory.then(|| faktory_password(&text)),
        };
        let made = CreatedAccessToken {
            view: record.view(),
            secret: text.to_text_in(self.scope().name()),
            faktory_password: record.faktory.clone(),
        };
        Ok((record, made))
    }

    /// Returns the tokens that this namespace manages.
    fn managed(&self) -> Vec<AccessTokenRecord> {
        let mut records: Vec<_> = self.state().tokens.values().map(|entry| entry.record.clone()).collect();
        if self.scope().name().is_default() {
            records.extend(self.scope().catalog.get().tokens().cloned());
        }
        records
    }

    /// Returns whether one of the managed tokens must be an admin token that does not expire. Other
    /// namespaces need none, because the admins of `default` can create a cluster token.
    fn needs_permanent_admin(&self) -> bool {
        self.scope().name().is_default() && self.inner.configured.admin.is_none()
    }

    fn check_outside_default(&self, spec: &AccessTokenSpec) -> Result<(), ApiError> {
        if !self.scope().catalog.closed().is_cancelled() {
            let text = "the first token turns authentication on in all namespaces, so it must be able to manage \
                        them; run `windlass token create NAME --role admin --all-namespaces` first";
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        refuse_faktory(spec)
    }

    fn check(&self, spec: &AccessTokenSpec) -> Result<(), ApiError> {
        let invalid = |text: String| Err(ApiError::new(ErrorCode::Invalid, text));
        let role = TokenRole::of(&spec.name, spec.role);
        check_name(if role == TokenRole::Plain(spec.role) { &spec.name } else { plain_name(&spec.name) })
            .map_err(|e| ApiError::new(ErrorCode::Invalid, e.0))?;
        if spec.queues.len() > limits::TOKEN_QUEUES_MAX {
            return invalid(format!("a token can be limited to at most {} queues", limits::TOKEN_QUEUES_MAX));
        }
        check_topics(spec)?;
        if spec.role == Role::Support && spec.faktory {
            return invalid(
                "the role support is only for the dashboard, HTTP and the command line".to_owned(),
            );
        }
        if matches!(role, TokenRole::Plain(Role::Admin) | TokenRole::Proxy(Role::Admin))
            && !spec.queues.is_empty()
        {
            return invalid("an admin token cannot be limited to queues; use the operator role".to_owned());
        }
        if spec.expires_in_ms.is_some_and(|ms| ms == 0 || ms > limits::DELAY_MS_MAX) {
            return invalid("a token's lifetime must be between 1 ms and ten years".to_owned());
        }
        let tokens = self.managed();
        let is_first = self.needs_permanent_admin() && !tokens.iter().any(is_permanent_admin);
        if is_first && (spec.role != Role::Admin || spec.expires_in_ms.is_some()) {
            return invalid(
                "the first token turns authentication on, so it must be an admin token that \
                 does not expire; run `windlass token create NAME --role admin`"
                    .to_owned(),
            );
        }
        if tokens.len() >= limits::TOKENS_MAX {
            return invalid(format!(
                "the limit of {} tokens is reached; revoke one first",
                limits::TOKENS_MAX
            ));
        }
        let max = limits::FAKTORY_TOKENS_MAX;
        if spec.faktory && tokens.iter().filter(|record| record.faktory.is_some()).count() >= max {
            return invalid(format!(
                "the limit of {max} tokens for the Faktory port is reached; revoke one first"
            ));
        }
        if tokens.iter().any(|record| plain_name(&record.name) == plain_name(&spec.name)) {
            let text = format!(
                "token {:?} already exists; revoke it or choose another name",
                plain_name(&spec.name)
            );
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        Ok(())
    }

    /// Revokes the token with the given name, id or secret, among those that the caller may manage. This
    /// takes effect immediately on every port.
    ///
    /// # Errors
    /// Returns `NotFound` for an unknown token, `Conflict` for the last admin token that does not expire, or
    /// the store's error.
    pub(crate) async fn revoke_for(&self, caller: &Caller, text: &str) -> Result<AccessTokenView, ApiError> {
        let _change_lock = self.inner.change_lock.lock().await;
        // Accept the secret too, because a person who finds a leaked token knows neither its name nor its id.
        let id = AccessTokenId::parse(text).or_else(|| AccessTokenText::parse(text).map(|token| token.id));
        let tokens = self.managed();
        let is_hidden = |id| self.is_confined(caller) && self.scope().catalog.get().token(id).is_some();
        let Some(found) = tokens.iter().find(|record| {
            (Some(record.id) == id || plain_name(&record.name) == plain_name(text)) && !is_hidden(record.id)
        }) else {
            let text = match AccessTokenText::namespace_of(text).filter(|it| it != self.scope().name()) {
                Some(other) => {
                    format!("this token is of namespace {other}; revoke it with --namespace {other}")
                }
                None => format!("there is no token {:?}", without_secrets(text)),
            };
            return Err(ApiError::new(ErrorCode::NotFound, text));
        };
        let id = found.id;
        let is_last_admin = is_permanent_admin(found)
            && !tokens.iter().any(|other| other.id != id && is_permanent_admin(other));
        if is_last_admin && self.needs_permanent_admin() {
            let text = "cannot revoke the last admin token that does not expire, because it is needed \
                        to create tokens; create another admin token first. Authentication cannot be \
                        turned off again";
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        if self.is_last_manager(id) {
            let text = "cannot revoke the last admin token for all namespaces, because only such a token may \
                        manage them; create another with --all-namespaces first";
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        if self.scope().catalog.get().token(id).is_some() {
            self.scope().editor()?.edit(move |_| Ok(vec![CatalogWrite::RevokeToken(id)])).await?;
        } else {
            self.commit(vec![Write::Delete { key: token_key(id) }]).await?;
            if let Some(entry) = self.state().tokens.remove(&id) {
                entry.ended.cancel();
            }
        }
        Ok(found.view())
    }

    /// Commits a small write. It may use the store's reserved space, so that a token can be revoked even when
    /// the disk is full.
    async fn commit(&self, writes: Vec<Write>) -> Result<(), ApiError> {
        self.inner.writer.write(writes, true).await.map_err(unwritten)
    }
}

fn sorted<'a>(records: impl Iterator<Item = &'a AccessTokenRecord>) -> Vec<AccessTokenView> {
    let mut views: Vec<AccessTokenView> = records.map(AccessTokenRecord::view).collect();
    views.sort_by(|a, b| a.name.cmp(&b.name));
    views
}

/// Whether the token has all rights and never expires.
fn is_permanent_admin(record: &AccessTokenRecord) -> bool {
    record.role == Role::Admin && record.expires_at.is_none()
}

/// Returns the write that keeps older versions from opening a store with this token, if they would misread
/// it.
fn marker(record: &AccessTokenRecord) -> Option<Write> {
    // A version that knows the role knows the topics too.
    let of_role = (record.role == Role::Support).then_some(Feature::SupportRole);
    of_role.or(record.limits_topics().then_some(Feature::TokenTopics)).map(Feature::marker)
}

fn check_topics(spec: &AccessTokenSpec) -> Result<(), ApiError> {
    let text = if spec.topics.len() > limits::TOKEN_QUEUES_MAX {
        format!("a token can have at most {} topics", limits::TOKEN_QUEUES_MAX)
    } else if spec.queues.is_empty() && !spec.topics.is_empty() {
        "topics cannot limit a token that may use every queue; also give its queues".to_owned()
    } else {
        return Ok(TopicSet::check(&spec.topics)?);
    };
    Err(ApiError::new(ErrorCode::Invalid, text))
}

fn refuse_faktory(spec: &AccessTokenSpec) -> Result<(), ApiError> {
    if spec.faktory {
        let text =
            "the Faktory port serves only the namespace default; create a token of that namespace for it";
        return Err(ApiError::new(ErrorCode::Invalid, text));
    }
    Ok(())
}
