//! Defines the description of a route for the OpenAPI document. The table of routes builds one for each route
//! of the API, starting with [`doc`].

use utoipa::ToSchema;

use super::query::QueryDoc;
use super::schema::SchemaOf;

/// The parameters, body and responses of a route.
#[derive(Clone, Copy)]
pub(crate) struct OperationDoc {
    /// The key of the route's summary in the translation files.
    pub(crate) key: &'static str,
    pub(super) tag: &'static str,
    pub(super) query: &'static [QueryDoc],
    pub(super) body: Option<BodyDoc>,
    pub(super) response: ResponseDoc,
    /// The statuses of a successful response.
    pub(super) statuses: &'static [u16],
    /// The error statuses that are specific to this route.
    errors: &'static [u16],
}

/// The body of a request.
#[derive(Clone, Copy)]
pub(super) enum BodyDoc {
    Json(SchemaOf),
    OptionalJson(SchemaOf),
    /// One CloudEvent or a batch of CloudEvents.
    Event,
    /// Data of any media type.
    Any,
}

/// The body of a successful response.
#[derive(Clone, Copy)]
pub(super) enum ResponseDoc {
    One(SchemaOf),
    List(SchemaOf),
    AnyObject,
    Text,
    /// The archive of a backup.
    Archive,
}

/// Starts the description of a route. By default the route has no query parameters and no body, and returns
/// status 200 with a JSON object.
pub(crate) const fn doc(tag: &'static str, key: &'static str) -> OperationDoc {
    OperationDoc {
        key,
        tag,
        query: &[],
        body: None,
        response: ResponseDoc::AnyObject,
        statuses: &[200],
        errors: &[],
    }
}

impl OperationDoc {
    pub(crate) const fn query(self, query: &'static [QueryDoc]) -> OperationDoc {
        OperationDoc { query, ..self }
    }

    pub(crate) const fn body<T: ToSchema>(self) -> OperationDoc {
        OperationDoc { body: Some(BodyDoc::Json(SchemaOf::new::<T>())), ..self }
    }

    pub(crate) const fn optional_body<T: ToSchema>(self) -> OperationDoc {
        OperationDoc { body: Some(BodyDoc::OptionalJson(SchemaOf::new::<T>())), ..self }
    }

    pub(crate) const fn event_body(self) -> OperationDoc {
        OperationDoc { body: Some(BodyDoc::Event), ..self }
    }

    pub(crate) const fn any_body(self) -> OperationDoc {
        OperationDoc { body: Some(BodyDoc::Any), ..self }
    }

    pub(crate) const fn returns<T: ToSchema>(self) -> OperationDoc {
        OperationDoc { response: ResponseDoc::One(SchemaOf::new::<T>()), ..self }
    }

    pub(crate) const fn returns_list<T: ToSchema>(self) -> OperationDoc {
        OperationDoc { response: ResponseDoc::List(SchemaOf::new::<T>()), ..self }
    }

    pub(crate) const fn returns_text(self) -> OperationDoc {
        OperationDoc { response: ResponseDoc::Text, ..self }
    }

    pub(crate) const fn returns_archive(self) -> OperationDoc {
        OperationDoc { response: ResponseDoc::Archive, ..self }
    }

    /// Replaces 200 as the status of a successful response.
    pub(crate) const fn status(self, statuses: &'static [u16]) -> OperationDoc {
        OperationDoc { statuses, ..self }
    }

    /// Sets the error statuses that this route may return in addition to those of every route.
    pub(crate) const fn errors(self, errors: &'static [u16]) -> OperationDoc {
        OperationDoc { errors, ..self }
    }

    /// Returns the names of the query parameters.
    pub(crate) fn parameters(&self) -> impl Iterator<Item = &'static str> {
        self.query.iter().map(|parameter| parameter.name)
    }

    pub(crate) fn has_body(&self) -> bool {
        self.body.is_some()
    }

    /// Returns all error statuses of the route.
    pub(super) fn error_statuses(&self, needs_token: bool) -> Vec<u16> {
        let mut all = vec![400, 421, 429, 500, 503];
        if needs_token {
            all.extend([401, 403]);
        }
        if self.body.is_some() {
            all.extend([408, 413, 422]);
        }
        all.extend(self.errors);
        all.sort_unstable();
        all.dedup();
        all
    }
}

/// Returns the description of an error status.
pub(super) fn meaning(status: u16) -> &'static str {
    match status {
        400 => "the request is malformed",
        401 => "the access token is missing or invalid",
        403 => "the token does not allow this, the node is read-only, or the request came from another site",
        404 => "the resource does not exist",
        408 => "the request body did not arrive in time",
        409 => "the current state does not allow this, or the lease has ended",
        410 => "the job has succeeded, but its result was not stored or is no longer kept",
        413 => "the request is too large",
        415 => "the media type is not supported",
        421 => "the node does not serve this host name",
        422 => "the request contains an invalid value",
        429 => "the server is overloaded, or a queue is full; retry later",
        500 => "the store has failed, or the server has a bug",
        503 => "the server is starting or stopping, its disk is full, or its database is down; retry later",
        504 => "the wait timed out",
        _ => "the request was refused",
    }
}
