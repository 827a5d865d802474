//! Fuzzes the dashboard's HTTP routes against a fake server: bodies, forms, queries, path segments and
//! headers.

use std::cell::RefCell;
use std::future::Future;
use std::mem::ManuallyDrop;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use actix_web::body::{BoxBody, MessageBody, to_bytes};
use actix_web::dev::{Service, ServiceResponse};
use actix_web::http::{Method, StatusCode, Uri, header};
use actix_web::rt::{Runtime, time};
use actix_web::{App, test};
use windlass_core::job::JobState;
use windlass_dashboard::{Dashboard, Options, ROUTES};

#[path = "../../../dashboard/tests/http/fake.rs"]
#[expect(dead_code, reason = "the dashboard's own tests use all of it")]
mod fake;
#[path = "../../../dashboard/tests/http/insights.rs"]
#[expect(dead_code, reason = "the dashboard's own tests use all of it")]
mod insights;
#[path = "../../../dashboard/tests/http/made.rs"]
#[expect(dead_code, reason = "the dashboard's own tests use all of it")]
mod made;

/// The number of requests after which the fake server is recreated, to bound its memory.
const REQUESTS_PER_APP: u32 = 200;
/// A request that takes longer than this counts as hung.
const TIMEOUT: Duration = Duration::from_secs(30);

type Answer = (StatusCode, String, Vec<u8>);
type Ask = Box<dyn Fn(test::TestRequest) -> Pin<Box<dyn Future<Output = Answer>>>>;

/// The dashboard under test and the runtime that it runs on.
struct TestApp {
    runtime: Runtime,
    ask: Ask,
    asked: u32,
}

/// Sends a request given as `METHOD target`, header lines, an empty line and the body. Every request must get
/// a response that is not a 500 error, and that is valid JSON if its content type says so.
pub fn http(data: &[u8]) {
    status_of(data);
}

/// Like [`http`], but returns the status of the response, or `None` if the bytes are not a request.
pub fn status_of(data: &[u8]) -> Option<StatusCode> {
    thread_local! {
        // Leaked on purpose, because a runtime cannot be dropped while its thread is exiting.
        static APP: RefCell<Option<ManuallyDrop<TestApp>>> = const { RefCell::new(None) };
    }
    let request = read(data)?;
    let status = APP.with_borrow_mut(|slot| {
        if slot.as_ref().is_some_and(|test_app| test_app.asked >= REQUESTS_PER_APP) {
            slot.take().map(ManuallyDrop::into_inner);
        }
        let test_app = slot.get_or_insert_with(|| ManuallyDrop::new(TestApp::new()));
        test_app.asked += 1;
        let answer = (test_app.ask)(request);
        let answer = test_app.runtime.block_on(async { time::timeout(TIMEOUT, answer).await });
        let (status, kind, body) = answer.expect("the response arrives within 30 s");
        assert!(status != StatusCode::INTERNAL_SERVER_ERROR, "{}", String::from_utf8_lossy(&body));
        if kind.contains("json") {
            let parsed: Result<serde_json::Value, _> = serde_json::from_slice(&body);
            assert!(parsed.is_ok(), "the body is not JSON: {}", String::from_utf8_lossy(&body));
        }
        if kind.starts_with("text/html") {
            // User input may be displayed, but must be escaped.
            let text = String::from_utf8_lossy(&body);
            assert!(!text.contains("<fuzz"), "the page contains an unescaped tag from the request: {text}");
        }
        status
    });
    Some(status)
}

impl TestApp {
    fn new() -> TestApp {
        let runtime = Runtime::new().expect("the runtime starts");
        let ask = runtime.block_on(async {
            let node = fake::Fake::default();
            for state in JobState::ALL {
                let mut data = node.data.lock().expect("the lock is not poisoned");
                data.add("default", "k<fuzz>", "{\"a\":\"<fuzz>\"}", state, 1_000);
            }
            let dashboard = Dashboard::new(Arc::new(node), Options::default());
            let app = App::new().configure(|cfg| dashboard.configure(cfg));
            let service = std::rc::Rc::new(test::init_service(app).await);
            let ask: Ask = Box::new(move |request| {
                let service = std::rc::Rc::clone(&service);
                Box::pin(async move {
                    let answer = service.call(request.to_request()).await;
                    finish(answer.expect("errors are converted to responses").map_into_boxed_body()).await
                })
            });
            ask
        });
        TestApp { runtime, ask, asked: 0 }
    }
}

/// Returns the status, content type and body of a response. An event stream never ends, so its body is not
/// read.
async fn finish(answer: ServiceResponse<BoxBody>) -> Answer {
    /// The limit for reading a response body. It is far larger than any dashboard page.
    const BODY_BYTES_MAX: usize = 64 * 1024 * 1024;
    let kind = answer.headers().get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    let (status, kind) = (answer.status(), kind.unwrap_or_default().to_owned());
    let coded = answer.headers().contains_key(header::CONTENT_ENCODING);
    if kind.starts_with("text/event-stream") {
        return (status, kind, Vec::new());
    }
    let body = answer.into_body();
    assert!(!matches!(body.size(), actix_web::body::BodySize::Sized(size) if size > BODY_BYTES_MAX as u64));
    let body = to_bytes(body).await.map(|body| body.to_vec()).unwrap_or_default();
    // Compressed bodies are not checked.
    if coded { (status, String::new(), Vec::new()) } else { (status, kind, body) }
}

/// Parses the bytes as an HTTP request. Returns `None` if actix would reject it before routing. If the
/// request target is a number, it is used as an index into the list of routes.
fn read(data: &[u8]) -> Option<test::TestRequest> {
    let (line, rest) = split(data, b'\n')?;
    let line = String::from_utf8_lossy(line);
    let (method, target) = line.split_once(' ')?;
    let method = Method::from_bytes(method.as_bytes()).ok()?;
    let target = match target.parse::<usize>() {
        Ok(number) => ROUTES[number % ROUTES.len()].path.replace(['{', '}'], ""),
        Err(_) => target.to_owned(),
    };
    let target: String = target.bytes().map(escape).collect();
    let uri: Uri = target.parse().ok().filter(|uri: &Uri| uri.path().starts_with('/'))?;
    let mut request = test::TestRequest::with_uri(&uri.to_string()).method(method);
    let mut rest = rest;
    while let Some((line, tail)) = split(rest, b'\n') {
        rest = tail;
        let Some((name, value)) = split(line, b':') else { break };
        let name = header::HeaderName::from_bytes(name).ok()?;
        let value = header::HeaderValue::from_bytes(value.trim_ascii()).ok()?;
        request = request.append_header((name, value));
    }
    Some(request.set_payload(rest.to_vec()))
}

fn split(data: &[u8], at: u8) -> Option<(&[u8], &[u8])> {
    let end = data.iter().position(|byte| *byte == at)?;
    Some((&data[..end], &data[end + 1..]))
}

/// Percent-encodes a byte that is not allowed in a request target, as clients do.
fn escape(byte: u8) -> String {
    match byte {
        b'!'..=b'~' if !br#""<>\^`{|}#"#.contains(&byte) => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    }
}
