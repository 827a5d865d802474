//! Tests the API and the pages against a fake node: status codes, headers, languages and security.

mod access;
mod api;
mod backup;
mod cluster;
mod fake;
mod forwarding;
mod guard;
mod insights;
mod limits;
mod made;
mod namespaces;
mod openapi;
mod pages;
mod sample;
mod tenants;
mod workflows;

use std::sync::Arc;

use actix_http::Request;
use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{Service, ServiceResponse};
use actix_web::http::StatusCode;
use actix_web::http::header::HeaderMap;
use actix_web::{App, Error, test};
use windlass_dashboard::{Dashboard, Gateway, Options};

/// An HTTP response with its body as text.
pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) text: String,
}

impl Reply {
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.text).unwrap_or_else(|e| panic!("{e}: {}", self.text))
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().expect("headers here are text"))
    }
}

/// A dashboard service to which tests can send requests.
pub(crate) struct DashboardApp<S> {
    service: S,
}

pub(crate) async fn app(
    backend: fake::Fake,
    options: Options,
) -> DashboardApp<impl Service<Request, Response = ServiceResponse<BoxBody>, Error = Error>> {
    app_of(Dashboard::new(Arc::new(backend), options).gateway()).await
}

pub(crate) async fn app_of(
    gateway: &Gateway,
) -> DashboardApp<impl Service<Request, Response = ServiceResponse<BoxBody>, Error = Error> + use<>> {
    let app = App::new().configure(|cfg| gateway.configure(cfg));
    let service = test::init_service(app).await;
    DashboardApp { service: Boxed(service) }
}

/// Boxes the body of every response, so that the type of the service can be named.
pub(crate) struct Boxed<S>(S);

impl<S, B> Service<Request> for Boxed<S>
where
    S: Service<Request, Response = ServiceResponse<B>, Error = Error>,
    S::Future: 'static,
    B: MessageBody + 'static,
{
    type Response = ServiceResponse<BoxBody>;
    type Error = Error;
    type Future = std::pin::Pin<Box<dyn std::future::Future<Output = Result<Self::Response, Error>>>>;

    fn poll_ready(&self, cx: &mut std::task::Context<'_>) -> std::task::Poll<Result<(), Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&self, request: Request) -> Self::Future {
        let answer = self.0.call(request);
        Box::pin(async move { Ok(answer.await?.map_into_boxed_body()) })
    }
}

impl<S> DashboardApp<S>
where
    S: Service<Request, Response = ServiceResponse<BoxBody>, Error = Error>,
{
    pub(crate) async fn ask(&self, request: test::TestRequest) -> Reply {
        let response =
            self.service.call(request.to_request()).await.expect("errors are converted to responses");
        let (status, headers) = (response.status(), response.headers().clone());
        let body = test::read_body(response).await;
        Reply { status, headers, text: String::from_utf8_lossy(&body).into_owned() }
    }

    /// Returns a response's status and headers without reading its body, which may be an endless stream.
    pub(crate) async fn head(&self, request: test::TestRequest) -> (StatusCode, HeaderMap) {
        let response =
            self.service.call(request.to_request()).await.expect("errors are converted to responses");
        (response.status(), response.headers().clone())
    }

    pub(crate) async fn get(&self, uri: &str) -> Reply {
        self.ask(test::TestRequest::get().uri(uri)).await
    }

    /// Requests a page as a browser does.
    pub(crate) async fn page(&self, uri: &str) -> Reply {
        self.ask(test::TestRequest::get().uri(uri).insert_header(("accept", "text/html"))).await
    }

    pub(crate) async fn post(&self, uri: &str, body: impl Into<String>) -> Reply {
        self.ask(test::TestRequest::post().uri(uri).set_payload(body.into())).await
    }

    /// Submits a form as a browser without scripts does.
    pub(crate) async fn form(&self, uri: &str, fields: &[(&str, &str)]) -> Reply {
        let request = test::TestRequest::post().uri(uri).set_form(fields);
        let request =
            request.insert_header(("accept", "text/html")).insert_header(("sec-fetch-site", "same-origin"));
        self.ask(request).await
    }
}
