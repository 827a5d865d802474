//! Defines what the table says about each route.

use windlass_protocol::access::{Need, Operation};

use crate::openapi::OperationDoc;

/// HTTP method of a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteMethod {
    /// Reads a resource. The route also answers HEAD.
    Get,
    /// Makes a change.
    Post,
    /// Creates or replaces a resource.
    Put,
    /// Deletes a resource.
    Delete,
    /// Changes some members of a resource.
    Patch,
}

impl RouteMethod {
    /// The method's name.
    pub fn name(self) -> &'static str {
        match self {
            RouteMethod::Get => "GET",
            RouteMethod::Post => "POST",
            RouteMethod::Put => "PUT",
            RouteMethod::Delete => "DELETE",
            RouteMethod::Patch => "PATCH",
        }
    }

    /// The methods for the `Allow` header.
    pub(super) fn names(self) -> &'static [&'static str] {
        match self {
            RouteMethod::Get => &["GET", "HEAD"],
            RouteMethod::Post => &["POST"],
            RouteMethod::Put => &["PUT"],
            RouteMethod::Delete => &["DELETE"],
            RouteMethod::Patch => &["PATCH"],
        }
    }
}

/// One route.
pub struct Route {
    /// The HTTP method.
    pub verb: RouteMethod,
    /// The right that a caller needs.
    pub gate: Gate,
    /// The path, with `{name}` for a variable segment.
    pub path: &'static str,
    /// The route's entry in the API reference. `None` for pages, files and the routes of RabbitMQ.
    pub(crate) doc: Option<OperationDoc>,
    /// The operation, if a caller's further grant may allow it although its role does not.
    pub(crate) operation: Option<Operation>,
    pub(super) to: fn() -> actix_web::Route,
}

/// The authorisation that a route needs, checked before the request is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gate {
    /// No authorisation is needed. This is for health checks, static files and signing in.
    Open,
    /// An access token with this right.
    Needs(Need),
}

impl Route {
    pub(super) const fn new(
        verb: RouteMethod,
        gate: Gate,
        path: &'static str,
        to: fn() -> actix_web::Route,
    ) -> Route {
        Route { verb, gate, path, doc: None, operation: None, to }
    }

    pub(super) const fn of(self, operation: Operation) -> Route {
        Route { operation: Some(operation), ..self }
    }

    pub(super) const fn doc(self, doc: OperationDoc) -> Route {
        Route { doc: Some(doc), ..self }
    }
}
