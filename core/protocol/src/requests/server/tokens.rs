//! Defines the requests and responses for access tokens and the audit log.

use serde::{Deserialize, Serialize};

use crate::access::{AccessTokenId, AccessTokenRecord, QueuePattern, Role, TokenRole, plain_name};
use crate::time::Timestamp;

/// An access token to create.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = NewAccessToken))]
pub struct AccessTokenSpec {
    /// A human-readable name, which must be unique among tokens.
    #[cfg_attr(
        feature = "openapi",
        schema(min_length = 1, max_length = 64, pattern = "^[A-Za-z0-9_.@/-]+$")
    )]
    pub name: String,
    /// The token's role.
    pub role: Role,
    /// The queues that the token is limited to, as names or as prefixes followed by `*`. Defaults to all
    /// queues.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(max_items = 64))]
    pub queues: Vec<QueuePattern>,
    /// The topic patterns that a token with `queues` may subscribe to. Defaults to none.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(max_items = 64))]
    pub topics: Vec<String>,
    /// The lifetime of the token in milliseconds. By default it never expires.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub expires_in_ms: Option<u64>,
    /// Whether the token is also valid on the Faktory port. It then gets a separate password, which the
    /// server has to store. Defaults to `false`.
    #[serde(default)]
    pub faktory: bool,
}

/// An access token without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = AccessToken))]
pub struct AccessTokenView {
    /// The token's id, which is the middle part of its text.
    pub id: AccessTokenId,
    /// The token's stored name. See [`plain_name`].
    #[serde(flatten, serialize_with = "name_and_grant", deserialize_with = "stored_name")]
    #[cfg_attr(feature = "openapi", schema(value_type = TokenName))]
    pub name: String,
    /// The token's role.
    pub role: Role,
    /// The queues that the token is limited to. Empty means all queues.
    pub queues: Vec<QueuePattern>,
    /// The topic patterns that a token with `queues` may subscribe to.
    pub topics: Vec<String>,
    /// When the token was created.
    pub created_at: Timestamp,
    /// When the token expires. `None` means never.
    pub expires_at: Option<Timestamp>,
    /// Whether the token is also valid on the Faktory port.
    pub faktory: bool,
}

/// The name of a token, and its further grant.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
struct TokenName {
    name: String,
    /// Present if the token was created with the role `web`. Its `role` is then `producer`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    web: bool,
    /// For the token of a proxy, the highest role that it may give. Its own `role` is then `viewer`.
    #[serde(skip_serializing_if = "Option::is_none")]
    proxy: Option<Role>,
}

fn name_and_grant<S: serde::Serializer>(stored: &str, out: S) -> Result<S::Ok, S::Error> {
    let web = TokenRole::of(stored, Role::Producer) == TokenRole::Web;
    let proxy =
        if let TokenRole::Proxy(role) = TokenRole::of(stored, Role::Viewer) { Some(role) } else { None };
    TokenName { name: plain_name(stored).to_owned(), web, proxy }.serialize(out)
}

fn stored_name<'de, D: serde::Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let TokenName { name, web, proxy } = TokenName::deserialize(from)?;
    let Some(role) = proxy.map(TokenRole::Proxy).or(web.then_some(TokenRole::Web)) else { return Ok(name) };
    role.to_stored(name).map(|(name, _)| name).map_err(serde::de::Error::custom)
}

impl AccessTokenView {
    /// Returns the milliseconds until the token expires, if it is in the last fifth of its life and in its
    /// last week. Tokens that last less than a day are meant to expire, and are left out.
    pub fn expires_soon_in_ms(&self, now: Timestamp) -> Option<u64> {
        const DAY_MS: u64 = 24 * 60 * 60 * 1000;
        let at = self.expires_at?;
        let (life_ms, left_ms) = (at.since_ms(self.created_at), at.since_ms(now));
        (life_ms >= DAY_MS && (1..=(life_ms / 5).min(7 * DAY_MS)).contains(&left_ms)).then_some(left_ms)
    }
}

/// A new token with its secrets, which are never shown again.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = AccessTokenMade))]
pub struct CreatedAccessToken {
    /// The token without its secrets.
    #[serde(flatten)]
    pub view: AccessTokenView,
    /// The complete token, which clients send to authenticate.
    pub secret: String,
    /// The password for the Faktory port, or `None` if the token is not valid there.
    pub faktory_password: Option<String>,
}

impl std::fmt::Debug for CreatedAccessToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "NewToken({} {} …)", self.view.id, self.view.name)
    }
}

/// An entry of the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuditEntry {
    /// The sequence number of the entry. Later entries have larger numbers.
    pub seq: u64,
    /// The time of the operation.
    pub at: Timestamp,
    /// The name of the caller's token. It is `root` for the configured token, and `anyone` if authentication
    /// was off.
    pub who: String,
    /// The id of the caller's token, if the caller used a stored token.
    pub token: Option<AccessTokenId>,
    /// The caller's network address. Empty for calls from within the server process.
    pub from: String,
    /// The operation, such as `queue.pause`.
    pub operation: String,
    /// The target of the operation, such as `queue mail`.
    pub target: String,
    /// Number of changed objects.
    pub count: u64,
    /// The error message, if the operation failed.
    pub error: Option<String>,
}

/// One page of the audit log, newest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuditPage {
    /// The entries.
    pub entries: Vec<AuditEntry>,
    /// The value of `before` for the next page, or `None` if this is the last page.
    pub next: Option<u64>,
}

impl AccessTokenRecord {
    /// Returns the token as it is shown to users.
    pub fn view(&self) -> AccessTokenView {
        AccessTokenView {
            id: self.id,
            name: self.name.clone(),
            role: self.role,
            queues: self.queues.clone(),
            topics: self.topics.clone(),
            created_at: self.created_at,
            expires_at: self.expires_at,
            faktory: self.faktory.is_some(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_keeps_its_role_in_json() {
        for role in [TokenRole::Plain(Role::Worker), TokenRole::Web, TokenRole::Proxy(Role::Operator)] {
            let (name, role) = role.to_stored("shop".to_owned()).unwrap();
            let view = AccessTokenView {
                id: AccessTokenId(u64::MAX),
                name,
                role,
                queues: vec!["mail*".parse().unwrap()],
                topics: vec!["orders.#".to_owned()],
                created_at: Timestamp(1),
                expires_at: None,
                faktory: false,
            };
            let made = CreatedAccessToken { view, secret: "secret".to_owned(), faktory_password: None };
            let json = serde_json::to_string(&made).unwrap();
            assert_eq!(serde_json::from_str::<CreatedAccessToken>(&json).unwrap(), made);
        }
    }
}
