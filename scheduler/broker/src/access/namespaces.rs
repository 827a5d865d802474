//! Decides in which namespace a client may log in, and what it may learn about the others.

use windlass_core::access::{
    AccessTokenId, AccessTokenRecord, AccessTokenText, Caller, Operation, Principal, Role,
};
use windlass_core::namespace::NamespaceName;
use windlass_core::requests::{AccessTokenView, ApiError, ErrorCode};
use windlass_core::requests::{choose_namespace, no_namespace};
use windlass_core::text;

use super::secret::matches;
use super::{Access, ConfiguredTokens, invalid_token};
use crate::listener::PeerOrigin;
use crate::namespaces::{Scope, SharedCatalog};

impl Access {
    /// Returns the namespace whose tokens these are.
    pub fn scope(&self) -> &Scope {
        &self.inner.scope
    }

    /// Like [`identify`](Access::identify), but first checks that the client asks for this namespace. The
    /// node that accepted the connection may have routed it without reading it, or with an older catalog.
    ///
    /// # Errors
    /// Returns the errors of [`choose_namespace`], [`ConfiguredTokens::refuse_unknown`] and `identify`.
    pub fn admit(
        &self,
        address: Option<&NamespaceName>,
        token: Option<&str>,
        origin: &PeerOrigin,
    ) -> Result<Caller, ApiError> {
        let (name, scope) = (choose_namespace(address, token)?, self.scope());
        if name == *scope.name() {
            return self.identify(token, &origin.peer().to_string(), &|| origin.check_user());
        }
        if scope.catalog.get().active().any(|record| record.name == name) {
            let text = format!("namespace {name} was created after this connection was opened; try again");
            return Err(ApiError::new(ErrorCode::Unavailable, text));
        }
        Err(self.inner.configured.refuse_unknown(&scope.catalog, self.is_closed(), &name, token))
    }

    fn has_cluster_token(&self, caller: &Caller) -> bool {
        matches!(caller.principal, Principal::Token(id) if self.scope().catalog.get().token(id).is_some())
    }

    /// Returns whether the caller has the same rights in all namespaces.
    pub fn is_cluster_wide(&self, caller: &Caller) -> bool {
        match caller.principal {
            Principal::Process | Principal::Anyone | Principal::Root => true,
            Principal::Password => false,
            Principal::Token(_) => self.has_cluster_token(caller),
        }
    }

    /// Returns whether only cluster tokens may manage the installation. That begins as soon as there is
    /// another namespace to protect, and a cluster token that can take the management over. The expiry of
    /// that token does not end it.
    fn reserves_management(&self) -> bool {
        self.scope().reserves_management || self.has_other_namespaces() && self.has_manager(|_| true)
    }

    fn has_other_namespaces(&self) -> bool {
        self.scope().catalog.get().active().nth(1).is_some()
    }

    fn has_manager(&self, counts: impl Fn(&AccessTokenRecord) -> bool) -> bool {
        self.inner.configured.admin.is_some()
            || self.scope().catalog.get().tokens().any(|token| token.role == Role::Admin && counts(token))
    }

    fn has_valid_manager_besides(&self, id: Option<AccessTokenId>) -> bool {
        self.has_manager(|token| Some(token.id) != id && !self.has_expired(token.expires_at))
    }

    /// Returns whether revoking this token would pass the management back to `default`, or to nobody.
    pub(super) fn is_last_manager(&self, id: AccessTokenId) -> bool {
        self.reserves_management()
            && self.has_valid_manager_besides(None)
            && !self.has_valid_manager_besides(Some(id))
    }

    /// Returns whether the tokens of this namespace may manage the installation.
    fn manages_cluster(&self) -> bool {
        self.scope().name().is_default() && !self.reserves_management()
    }

    /// Returns whether the caller may learn which namespaces exist.
    pub(crate) fn sees_namespaces(&self, caller: &Caller) -> bool {
        self.is_cluster_wide(caller) || self.manages_cluster() && caller.grant.role == Role::Admin
    }

    /// Returns whether the management of the installation is hidden from the caller.
    pub(crate) fn is_confined(&self, caller: &Caller) -> bool {
        self.reserves_management() && !self.is_cluster_wide(caller)
    }

    /// Checks the operations that reach beyond the caller's namespace. Its role is checked separately.
    pub(crate) fn check_reach(&self, caller: &Caller, operation: Operation) -> Result<(), ApiError> {
        let name = self.scope().name();
        let is_allowed = match operation {
            Operation::DrainNode | Operation::SetMaintenance => {
                self.manages_cluster() || self.is_cluster_wide(caller)
            }
            // The store of `default` holds the catalog and the audit log of the installation.
            Operation::StartBackup => !name.is_default() || !self.is_confined(caller),
            Operation::ListNamespaces
            | Operation::CreateNamespace
            | Operation::ChangeNamespace
            | Operation::DeleteNamespace
            | Operation::StartRestore
            | Operation::WriteRestore
            | Operation::EndRestore
            | Operation::CreateClusterToken
            | Operation::ListClusterTokens => self.sees_namespaces(caller),
            _ => true,
        };
        if is_allowed {
            return Ok(());
        }
        let other = match self.reserves_management() {
            true if self.has_valid_manager_besides(None) => "",
            true => "the server's --admin-token-file, or ",
            false => "an admin token of the namespace default, or ",
        };
        let text = format!(
            "{} affects all namespaces, but this token is valid only in {name}; use {other}a token that was \
             created with --all-namespaces",
            operation.name()
        );
        Err(ApiError::new(ErrorCode::Denied, text))
    }

    /// Checks that the caller may silence an alert. The alerts about the whole server appear in `default`,
    /// and a team that is confined to that namespace must not hide them.
    pub(crate) fn check_silence(&self, caller: &Caller, key: &str) -> Result<(), ApiError> {
        if windlass_core::alert::is_of_whole_server(key)
            && self.scope().name().is_default()
            && self.is_confined(caller)
        {
            let text =
                "this alert is about the whole server; use a token that was created with --all-namespaces";
            return Err(ApiError::new(ErrorCode::Denied, text));
        }
        Ok(())
    }

    /// Lists the tokens that the caller may manage.
    pub(crate) fn list_for(&self, caller: &Caller) -> Vec<AccessTokenView> {
        let (mut tokens, catalog) = (self.list(), self.scope().catalog.get());
        tokens.retain(|token| !self.is_confined(caller) || catalog.token(token.id).is_none());
        tokens
    }

    /// Checks that this node would know if the caller's token had been revoked.
    ///
    /// # Errors
    /// Returns `Unavailable` for a cluster token while the catalog is outdated.
    pub(crate) fn check_current(&self, caller: &Caller) -> Result<(), ApiError> {
        let is_unsure = self.scope().catalog.is_outdated() && self.has_cluster_token(caller);
        if is_unsure { Err(outdated()) } else { Ok(()) }
    }

    /// Waits until the caller's connection must be closed, and returns the reason.
    pub async fn end_of_session(&self, caller: &Caller) -> ApiError {
        // A namespace in the main database can change nothing while the catalog is unreadable, so its
        // connections stay open and its workers keep their leases.
        let can_be_outdated = self.scope().record.database.is_some() && self.has_cluster_token(caller);
        tokio::select! {
            biased;
            () = self.leave(caller) => ApiError::token_ended(),
            () = self.scope().catalog.outdated(), if can_be_outdated => outdated(),
        }
    }
}

fn outdated() -> ApiError {
    let text = "the cluster token cannot be checked, because this node cannot read the main database; try \
                again, or use a token of the namespace";
    ApiError::new(ErrorCode::Unavailable, text)
}

impl ConfiguredTokens {
    /// Returns the error for a login to a namespace that does not exist. With authentication, only a token
    /// for all namespaces learns that; any other gets the same error as in a namespace that is not its own.
    pub fn refuse_unknown(
        &self,
        catalog: &SharedCatalog,
        is_closed: bool,
        name: &NamespaceName,
        token: Option<&str>,
    ) -> ApiError {
        let is_closed = is_closed || self.admin.is_some() || catalog.closed().is_cancelled();
        let is_cluster_wide = token.map(text::value).is_some_and(|token| {
            let is_stored = |given| catalog.get().tokens().any(|record| matches(record, &given));
            self.admin.as_ref().is_some_and(|admin| admin.is(token))
                || AccessTokenText::parse(token).is_some_and(is_stored)
        });
        if is_closed && !is_cluster_wide { invalid_token(name, token) } else { no_namespace(name) }
    }
}
