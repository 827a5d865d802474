//! Carries the views that have gained fields since their binary layout was released. In that layout, a client
//! reads these fields as 0 or empty.

use bincode::{Decode, Encode};

use super::{NamespaceView, Response};

/// A response about namespaces or streams with all its fields. Read it with [`Response::unwrap_full_view`].
#[derive(Debug, Clone, PartialEq, Encode, Decode, serde::Serialize)]
pub struct FullView(#[serde(serialize_with = "nothing")] Views);

fn nothing<S: serde::Serializer>(_: &Views, out: S) -> Result<S::Ok, S::Error> {
    out.serialize_unit()
}

#[derive(Debug, Clone, PartialEq, Encode, Decode)]
enum Views {
    Namespace(Box<FullNamespace>),
    Namespaces(Vec<FullNamespace>),
}

#[derive(Debug, Clone, PartialEq, Encode, Decode)]
struct FullNamespace {
    view: NamespaceView,
    stored_jobs: u64,
    stream_messages: u64,
    outbox_rows: u64,
}

impl FullNamespace {
    fn new(view: NamespaceView) -> FullNamespace {
        FullNamespace {
            stored_jobs: *view.figures.stored_jobs,
            stream_messages: *view.figures.stream_messages,
            outbox_rows: *view.figures.outbox_rows,
            view,
        }
    }

    fn into_view(mut self) -> NamespaceView {
        self.view.figures.set_stored_jobs(self.stored_jobs);
        self.view.figures.set_stream_messages(self.stream_messages);
        self.view.figures.set_outbox_rows(self.outbox_rows);
        self.view
    }
}

impl Response {
    /// Wraps the response in a [`FullView`] if it would lose fields otherwise. The client needs protocol 5.
    #[must_use]
    pub fn wrap_full_view(self) -> Response {
        Response::FullView(FullView(match self {
            Response::Namespace(one) => Views::Namespace(Box::new(FullNamespace::new(*one))),
            Response::Namespaces(all) => Views::Namespaces(all.into_iter().map(FullNamespace::new).collect()),
            other => return other,
        }))
    }

    /// Reverses [`wrap_full_view`](Response::wrap_full_view).
    #[must_use]
    pub fn unwrap_full_view(self) -> Response {
        let Response::FullView(FullView(views)) = self else { return self };
        match views {
            Views::Namespace(one) => Response::Namespace(Box::new(one.into_view())),
            Views::Namespaces(all) => {
                Response::Namespaces(all.into_iter().map(FullNamespace::into_view).collect())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode_exact, encode_into};

    fn transmit(response: &Response) -> Response {
        let mut bytes = Vec::new();
        encode_into(&mut bytes, response);
        decode_exact::<Response>(&bytes).unwrap().unwrap_full_view()
    }

    #[test]
    fn full_view_keeps_the_fields_that_the_released_layout_drops() {
        let mut namespace = NamespaceView::default();
        namespace.figures.set_stored_jobs(1);
        namespace.figures.set_stream_messages(2);
        namespace.figures.set_outbox_rows(3);
        for response in
            [Response::Namespaces(vec![namespace.clone()]), Response::Namespace(Box::new(namespace))]
        {
            assert_ne!(transmit(&response), response);
            assert_eq!(transmit(&response.clone().wrap_full_view()), response);
        }
    }
}
