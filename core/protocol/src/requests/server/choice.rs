//! Chooses the namespace of a client.

use crate::access::AccessTokenText;
use crate::namespace::NamespaceName;
use crate::requests::{ApiError, ErrorCode};

/// Returns the error for a namespace that does not exist.
pub fn no_namespace(name: &NamespaceName) -> ApiError {
    let text = format!("there is no namespace {name}; create it with `windlass namespace create {name}`");
    ApiError::new(ErrorCode::NotFound, text)
}

/// Chooses the namespace of a connection or request: the one in its address, otherwise the one in its token,
/// otherwise `default`. The token is not verified, and the namespace may not exist.
///
/// # Errors
/// Returns `Denied` if the address and the token name different namespaces.
pub fn choose_namespace(
    address: Option<&NamespaceName>,
    token: Option<&str>,
) -> Result<NamespaceName, ApiError> {
    match (address, token.and_then(AccessTokenText::namespace_of)) {
        (Some(address), Some(token)) if *address != token => {
            let text = format!("the access token is for namespace {token}, but the address names {address}");
            Err(ApiError::new(ErrorCode::Denied, text))
        }
        (address, token) => Ok(address.cloned().or(token).unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> NamespaceName {
        text.parse().unwrap()
    }

    #[test]
    fn address_and_token_must_not_name_different_namespaces() {
        let token = AccessTokenText::new(1, [7; 32]);
        let (plain, of_shop) = (token.to_text(), token.to_text_in(&name("shop")));
        assert_eq!(choose_namespace(None, None), Ok(name("default")));
        assert_eq!(choose_namespace(None, Some(&plain)), Ok(name("default")));
        assert_eq!(choose_namespace(None, Some(&of_shop)), Ok(name("shop")));
        assert_eq!(choose_namespace(Some(&name("shop")), Some(&plain)), Ok(name("shop")));
        assert_eq!(choose_namespace(Some(&name("shop")), Some(&of_shop)), Ok(name("shop")));
        assert_eq!(
            choose_namespace(Some(&name("default")), Some(&of_shop)).unwrap_err().code,
            ErrorCode::Denied
        );
    }
}
