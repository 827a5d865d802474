//! Executes each submission of a form once, so that a double click, a reload or a resent request is harmless.
//!
//! Every form that posts gets a random key when its page is finished, so no template can omit it. A
//! submission with the same caller, URL and fields as an earlier one gets the response of that one. Scripts
//! replace the key, because they submit the forms of one page many times.
//!
//! Responses are only kept in memory. A key therefore begins with its origin, which tells the next owner of
//! the namespace that the previous one may have executed it.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use actix_web::body::{MessageBody, to_bytes};
use actix_web::http::StatusCode;
use actix_web::http::header::HeaderMap;
use actix_web::{HttpRequest, HttpResponse, Route, rt, web};
use bytes::Bytes;
use sha2::{Digest, Sha256};
use windlass_protocol::access::Principal;

use super::Fields;
use crate::problem::{HttpResult, Problem};
use crate::{Dashboard, pages, ui};

/// The name of the field with the key.
pub(super) const FIELD: &str = "once";
/// The origin of a key that a script has just made, and sends for the first time.
const NEW: &str = "new";
/// How long a response is kept.
const LIFETIME: Duration = Duration::from_secs(600);
/// The maximum number of submissions that a namespace remembers.
const SUBMISSIONS_MAX: usize = 1_000;
/// The maximum size of a response that is kept. Only a question can be larger, and it changes nothing.
const RESPONSE_BYTES_MAX: usize = 32 * 1024;

/// Adds the key to each form of a finished page that posts.
pub(crate) fn with_keys(dashboard: &Dashboard, html: &str) -> String {
    let key = format!("{}.{:032x}", dashboard.inner.submissions.origin, rand::random::<u128>());
    let key = ui::hidden(FIELD, &key);
    let with_key = |piece: &str| {
        let tag = piece.rsplit_once("<form ").and_then(|(_, form)| form.split('>').next());
        match piece.strip_suffix("</form>") {
            // The key comes last, so that a live update without it still finds the other fields in place.
            Some(form) if tag.is_some_and(|tag| tag.contains("method=\"post\"")) => {
                format!("{form}{key}</form>")
            }
            _ => piece.to_owned(),
        }
    };
    html.split_inclusive("</form>").map(with_key).collect()
}

/// Refuses a submission that an earlier owner may have executed. A handler calls this if its action would
/// have a further effect the second time.
pub(super) fn check_origin(dashboard: &Dashboard, fields: &Fields) -> Result<(), Problem> {
    match fields.get(FIELD).split_once('.') {
        Some((origin, _)) if origin != NEW && origin != dashboard.inner.submissions.origin => {
            Err(Problem::conflict(
                "the server cannot tell whether this has already been done; look at the current page before you repeat it",
            ))
        }
        _ => Ok(()),
    }
}

#[derive(Clone)]
struct KeptResponse {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl From<KeptResponse> for HttpResponse {
    fn from(kept: KeptResponse) -> HttpResponse {
        let mut response = HttpResponse::with_body(kept.status, kept.body.boxed());
        *response.headers_mut() = kept.headers;
        response
    }
}

/// The response to a submission, once it has succeeded. The lock is held while the submission is executed.
type Outcome = Arc<tokio::sync::Mutex<Option<KeptResponse>>>;

struct Submission {
    principal: Principal,
    /// The hash of the caller's name, the URL and the fields.
    digest: [u8; 32],
    at: Instant,
    outcome: Outcome,
}

/// The recent submissions to one namespace.
pub(crate) struct Submissions {
    /// Begins the keys of the pages that were sent since the namespace was mounted.
    origin: String,
    /// Oldest first.
    recent: Mutex<VecDeque<Submission>>,
}

impl Default for Submissions {
    fn default() -> Submissions {
        Submissions { origin: format!("{:x}", rand::random::<u64>()), recent: Mutex::default() }
    }
}

impl Submissions {
    fn outcome_of(&self, principal: &Principal, digest: [u8; 32]) -> Outcome {
        // Poisoning can be ignored, because the list is consistent after every statement.
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        recent.retain(|known| known.at.elapsed() < LIFETIME);
        if let Some(known) = recent.iter().find(|it| it.digest == digest && it.principal == *principal) {
            return Arc::clone(&known.outcome);
        }
        if recent.len() >= SUBMISSIONS_MAX {
            recent.pop_front();
        }
        let (principal, outcome) = (principal.clone(), Outcome::default());
        recent.push_back(Submission { principal, digest, at: Instant::now(), outcome: Arc::clone(&outcome) });
        outcome
    }
}

/// Creates the route for the handler of a form.
pub(crate) fn to<F: Future<Output = HttpResult> + 'static>(
    handler: impl Fn(Dashboard, HttpRequest, Fields) -> F + Copy + 'static,
) -> Route {
    pages::to(move |dashboard: Dashboard, req: HttpRequest, payload: web::Payload| async move {
        let fields = Fields::read(&req, payload).await?;
        // Programs that post a form themselves send no key.
        let Some(caller) = dashboard.caller.as_ref().filter(|_| fields.given(FIELD).is_some()) else {
            return handler(dashboard, req, fields).await;
        };
        let digest = digest(&caller.name, &req, &fields);
        let outcome = dashboard.inner.submissions.outcome_of(&caller.principal, digest);
        // A browser drops its first request at the second click, which must not interrupt the action.
        let executed = rt::spawn(execute(outcome, handler(dashboard, req, fields))).await;
        executed.map_err(|_| Problem::no_response("the form"))?
    })
}

/// Hashes a submission without the origin of its key, which a script changes when it resends it.
fn digest(caller: &str, req: &HttpRequest, fields: &Fields) -> [u8; 32] {
    let (url, key) = (req.uri().to_string(), fields.get(FIELD).rsplit('.').next().unwrap_or_default());
    let others = fields.0.iter().filter(|(name, _)| name != FIELD).flat_map(|(name, value)| [&**name, value]);
    let texts = [caller, &url, key].into_iter().chain(others);
    texts.fold(Sha256::new(), |hash, text| hash.chain_update(Sha256::digest(text))).finalize().into()
}

/// Returns the kept response, or else executes the submission. One that has failed may be repeated.
async fn execute(outcome: Outcome, submission: impl Future<Output = HttpResult>) -> HttpResult {
    let mut outcome = outcome.lock().await;
    if let Some(kept) = outcome.clone() {
        return Ok(kept.into());
    }
    let (head, body) = submission.await?.into_parts();
    let body = to_bytes(body).await.map_err(|_| Problem::no_response("the form"))?;
    let kept = KeptResponse { status: head.status(), headers: head.headers().clone(), body };
    if kept.status < StatusCode::BAD_REQUEST && kept.body.len() <= RESPONSE_BYTES_MAX {
        *outcome = Some(kept.clone());
    }
    Ok(kept.into())
}
