//! Decides which namespaces a client or worker connects to, and which access token it uses in each.
//!
//! With several namespaces, a request by id first asks the namespace of that id, and then the others. A
//! worker registers in each, and may keep retrying one that is deleted later. A job that arrives while all
//! slots are taken waits for up to a second, and then returns to its queue without using an attempt.

use std::sync::Arc;

use windlass_protocol::limits::NAMESPACES_MAX;
use windlass_protocol::namespace::NamespaceName;

use crate::access_token::{AccessToken, TokenOptions};
use crate::address::Addresses;
use crate::error::Error;

/// The options `namespace` and `spread` of a builder, as the application gave them.
#[derive(Debug, Default)]
pub(crate) struct NamespaceOptions {
    pub(crate) namespace: Option<String>,
    pub(crate) spread: Option<Vec<String>>,
}

/// The addresses and the access token of one connection.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) addresses: Arc<Addresses>,
    pub(crate) token: Arc<AccessToken>,
}

impl NamespaceOptions {
    /// Returns one target for each namespace, in the order given. The result is never empty.
    pub(crate) fn targets(&self, addresses: Addresses, token: &TokenOptions) -> Result<Vec<Target>, Error> {
        let Some(names) = self.names(addresses.namespace())? else {
            let token = Arc::new(AccessToken::new(token, None)?);
            return Ok(vec![Target { addresses: Arc::new(addresses), token }]);
        };
        let target = |name: NamespaceName| {
            let token = Arc::new(AccessToken::new(token, Some(name.clone()))?);
            Ok(Target { addresses: Arc::new(addresses.in_namespace(name)), token })
        };
        names.into_iter().map(target).collect()
    }

    fn names(&self, in_address: Option<&NamespaceName>) -> Result<Option<Vec<NamespaceName>>, Error> {
        let given = self.namespace.as_deref().map(str::parse::<NamespaceName>).transpose()?;
        if let (Some(given), Some(in_address)) = (&given, in_address)
            && given != in_address
        {
            return Err(Error::Invalid(format!(
                "the namespace is set to {given}, but the address names {in_address}; remove one of them"
            )));
        }
        match (given.or_else(|| in_address.cloned()), &self.spread) {
            (Some(name), Some(_)) => Err(Error::Invalid(format!(
                "spread cannot be combined with the single namespace {name}; list all namespaces in spread"
            ))),
            (None, Some(spread)) => spread_names(spread).map(Some),
            (name, None) => Ok(name.map(|name| vec![name])),
        }
    }
}

fn spread_names(given: &[String]) -> Result<Vec<NamespaceName>, Error> {
    let mut names = Vec::new();
    for text in given.iter().flat_map(|text| text.split(',')).filter(|text| !text.trim().is_empty()) {
        let name = text
            .parse::<NamespaceName>()
            .map_err(|error| Error::Invalid(format!("spread has {text:?}: {error}")))?;
        if names.contains(&name) {
            return Err(Error::Invalid(format!("spread names the namespace {name} twice")));
        }
        names.push(name);
        if names.len() > NAMESPACES_MAX {
            break;
        }
    }
    if !(1..=NAMESPACES_MAX).contains(&names.len()) {
        return Err(Error::Invalid(format!("spread must name 1 to {NAMESPACES_MAX} namespaces")));
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use windlass_protocol::access::AccessTokenText;

    use super::*;

    fn targets(
        address: &str,
        namespace: Option<&str>,
        spread: Option<&str>,
        token: Option<&str>,
    ) -> Result<Vec<Target>, Error> {
        let spread = spread.map(|names| vec![names.to_owned()]);
        let options = NamespaceOptions { namespace: namespace.map(str::to_owned), spread };
        options.targets(
            Addresses::parse(address, None)?,
            &TokenOptions { text: token.map(str::to_owned), file: None },
        )
    }

    #[test]
    fn namespaces_come_from_the_address_or_from_the_options() {
        let shown = |address, namespace, spread| {
            let targets = targets(address, namespace, spread, None).expect("good options");
            targets.iter().map(|target| target.addresses.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(shown("a:1", None, None), ["a:1"]);
        assert_eq!(shown("a:1", Some(" shop\n"), None), ["a:1/shop"]);
        assert_eq!(shown("a:1/shop", Some("shop"), None), ["a:1/shop"]);
        assert_eq!(shown("a:1,b:1", None, Some("y, x,")), ["a:1, b:1/y", "a:1, b:1/x"]);
    }

    #[test]
    fn contradictory_or_invalid_namespaces_are_refused() {
        let many = (0..=NAMESPACES_MAX).map(|n| format!("n{n}")).collect::<Vec<_>>().join(",");
        for (address, namespace, spread, cause) in [
            ("a:1/shop", Some("blog"), None, "the address names shop"),
            ("a:1/shop", None, Some("x,y"), "single namespace shop"),
            ("a:1", Some("shop"), Some("x,y"), "single namespace shop"),
            ("a:1", Some(""), None, "namespace name"),
            ("a:1", None, Some(" "), "1 to 64"),
            ("a:1", None, Some(many.as_str()), "1 to 64"),
            ("a:1", None, Some("x,y, x"), "x twice"),
            ("a:1", None, Some("x,商店"), "商店"),
        ] {
            let error = targets(address, namespace, spread, None).expect_err(cause).to_string();
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn each_namespace_gets_its_own_token_from_a_list() {
        let plain = AccessTokenText::new(1, [7; 32]).to_text();
        let (x, y) = (format!("{plain}.x"), format!("{plain}.y.x"));
        let tokens = |spread, token: &str| {
            let targets = targets("a:1", None, Some(spread), Some(token))?;
            Ok::<_, Error>(targets.into_iter().filter_map(|target| target.token.get()).collect::<Vec<_>>())
        };
        let all = tokens("x,y.x,default", &format!("{y}, {plain}, {x}")).expect("three tokens");
        assert_eq!(all, [x.as_str(), y.as_str(), plain.as_str()]);
        assert_eq!(tokens("x,y", "pass, word").expect("one token"), ["pass, word"; 2]);
        let error = tokens("x,z", &format!("{x},{y}")).expect_err("z has no token").to_string();
        assert_eq!(error, "none of the access tokens is for the namespace z");
    }
}
