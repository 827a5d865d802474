//! Tests namespaces on one server: routing, tokens, quotas, and their creation and deletion.
//! `tests/failures/cluster/namespaces.rs` tests them on several nodes.

mod access;
mod copies;
mod lifecycle;
mod quotas;
mod routing;
pub(crate) mod support;
