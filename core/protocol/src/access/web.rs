//! Defines the token of a web application: a producer with a further grant.
//!
//! Released clients decode tokens with a fixed layout and five roles, so the grant is a suffix of the stored
//! name. No earlier token can have it, because names have never had spaces. An older server refuses to create
//! such a token, and gives a stored one the rights of a producer.

use std::fmt;
use std::str::FromStr;

use serde::Deserialize;

use super::{Caller, Flag, Grant, Operation, Principal, Role, proxy};
use crate::id::InvalidName;

const SUFFIX: &str = " (web)";

/// The role that a person chooses for a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
#[non_exhaustive]
pub enum TokenRole {
    /// A role without a further grant.
    Plain(Role),
    /// A producer that may also list, cancel and retry single jobs and workflows.
    Web,
    /// A proxy that signs people in, and may give them at most this role.
    Proxy(Role),
}

impl TokenRole {
    /// Returns the role of a token with this stored name and role.
    pub fn of(name: &str, role: Role) -> TokenRole {
        match role {
            Role::Producer if name.ends_with(SUFFIX) => TokenRole::Web,
            Role::Viewer => proxy::ROLES
                .iter()
                .find(|(_, suffix)| name.ends_with(suffix))
                .map_or(TokenRole::Plain(role), |(highest, _)| TokenRole::Proxy(*highest)),
            _ => TokenRole::Plain(role),
        }
    }

    /// Returns the role of a proxy that may give people this role, if `is_proxy` is set.
    #[must_use]
    pub fn for_proxy(self, is_proxy: bool) -> TokenRole {
        match self {
            _ if !is_proxy => self,
            TokenRole::Plain(role) | TokenRole::Proxy(role) => TokenRole::Proxy(role),
            TokenRole::Web => TokenRole::Proxy(Role::Producer),
        }
    }

    /// Returns the name and the role for an [`AccessTokenSpec`](crate::requests::AccessTokenSpec).
    ///
    /// # Errors
    /// [`InvalidName`] if `name` is not a valid name of a token, or the role is not one for a proxy.
    pub fn to_stored(self, name: String) -> Result<(String, Role), InvalidName> {
        super::check_name(&name)?;
        Ok(match self {
            TokenRole::Plain(role) => (name, role),
            TokenRole::Web => (name + SUFFIX, Role::Producer),
            TokenRole::Proxy(highest) => {
                let invalid = || InvalidName("the role of a proxy is viewer, operator or admin".to_owned());
                let (_, suffix) =
                    proxy::ROLES.iter().find(|(role, _)| *role == highest).ok_or_else(invalid)?;
                (name + suffix, Role::Viewer)
            }
        })
    }
}

/// Returns the name of a token as it was chosen.
pub fn plain_name(stored: &str) -> &str {
    let mut suffixes = proxy::ROLES.iter().map(|(_, suffix)| *suffix).chain([SUFFIX]);
    suffixes.find_map(|suffix| stored.strip_suffix(suffix)).unwrap_or(stored)
}

impl fmt::Display for TokenRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TokenRole::Plain(role) => role.fmt(f),
            TokenRole::Web => f.write_str("web"),
            TokenRole::Proxy(role) => write!(f, "{role} (proxy)"),
        }
    }
}

impl FromStr for TokenRole {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<TokenRole, InvalidName> {
        if text.trim().eq_ignore_ascii_case("web") {
            return Ok(TokenRole::Web);
        }
        text.parse().map(TokenRole::Plain).map_err(|InvalidName(list)| InvalidName(format!("{list}, web")))
    }
}

impl TryFrom<String> for TokenRole {
    type Error = InvalidName;

    fn try_from(text: String) -> Result<TokenRole, InvalidName> {
        text.parse()
    }
}

impl Caller {
    /// Returns the caller's role with its further grant.
    pub fn token_role(&self) -> TokenRole {
        let name = if matches!(self.principal, Principal::Token(_)) { &self.name } else { "" };
        TokenRole::of(name, self.grant.role)
    }

    /// Returns the caller with the rights that it has for one operation, if they exceed those of its role.
    pub fn granted(&self, operation: Operation) -> Option<Caller> {
        let grant = || Grant { role: Role::Operator, ..self.grant.clone() };
        (operation.has(Flag::Web) && self.token_role() == TokenRole::Web)
            .then(|| Caller { grant: grant(), ..self.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::AccessTokenId;

    fn further_rights(principal: Principal, name: &str, role: Role) -> String {
        let caller = Caller { grant: Grant { role, ..Grant::ALL }, ..Caller::unlimited(principal, name) };
        let granted = Operation::ALL.iter().filter(|operation| caller.granted(**operation).is_some());
        Vec::from_iter(granted.map(|operation| operation.name())).join(" ")
    }

    #[test]
    fn only_a_stored_web_token_has_further_rights() {
        let token = || Principal::Token(AccessTokenId(1));
        assert_eq!(
            further_rights(token(), "site (web)", Role::Producer),
            "job.search job.summary job.cancel job.retry \
             workflow.list workflow.cancel workflow.retry"
        );
        assert_eq!(further_rights(token(), "web", Role::Producer), "");
        assert_eq!(further_rights(token(), "site (web)", Role::Viewer), "");
        assert_eq!(further_rights(Principal::Password, "site (web)", Role::Producer), "");
    }
}
