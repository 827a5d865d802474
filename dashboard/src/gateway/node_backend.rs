//! Implements the backend for probes and static files on a node that does not own `default`.

use std::future::{Future, ready};
use std::pin::Pin;
use std::sync::Arc;

use windlass_protocol::access::Caller;
use windlass_protocol::requests::{ApiError, ErrorCode, Request};

use super::{Directory, UserCheck};
use crate::{Backend, NodeFigures, ResponseFuture};

/// A backend that has the node's figures, and refuses every caller.
pub(super) struct NodeBackend {
    pub(super) directory: Option<Arc<dyn Directory>>,
}

fn not_owned() -> ApiError {
    ApiError::new(ErrorCode::Unavailable, "this node does not own the namespace default")
}

impl Backend for NodeBackend {
    fn call(&self, _: &Arc<Caller>, _: Request) -> ResponseFuture {
        Box::pin(ready(Err(not_owned())))
    }

    fn identify(&self, _: Option<&str>, _: &str, _: &UserCheck<'_>) -> Result<Caller, ApiError> {
        Err(not_owned())
    }

    fn is_live(&self, _: &Caller) -> bool {
        false
    }

    fn leave(&self, _: &Arc<Caller>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(ready(()))
    }

    fn ready(&self) -> Result<(), Vec<String>> {
        Err(vec![not_owned().message])
    }

    fn figures(&self) -> NodeFigures {
        self.directory.as_ref().map(|directory| directory.figures()).unwrap_or_default()
    }
}
