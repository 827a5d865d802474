//! Sends requests to a configured URL. Its path is a secret, so no message shows more than its host.

use std::error::Error;
use std::fmt;
use std::iter::successors;
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::header::{CONTENT_TYPE, RETRY_AFTER, USER_AGENT};
use hyper::http::response::Parts;
use hyper::{Request, StatusCode, Uri};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use tokio::time::timeout;
use windlass_core::alert::{Message, Service};
use windlass_core::shown::steers;
use windlass_store::support::trust;

const TIMEOUT: Duration = Duration::from_secs(8);
/// The body of a refusal is read until it has this size, or has paused for [`BODY_TIMEOUT`].
const BODY_BYTES_MAX: usize = 4_096;
const BODY_TIMEOUT: Duration = Duration::from_secs(1);
const REASON_CHARS_MAX: usize = 200;
/// Shorter parts of a URL are too common in other texts to be hidden.
const SECRET_BYTES_MIN: usize = 4;

type AnyError = Box<dyn Error + Send + Sync>;

/// A URL from the configuration.
#[derive(Clone)]
pub struct Webhook {
    url: Uri,
    authority: String,
    client: Client<HttpsConnector<HttpConnector>, String>,
}

/// Why a request has failed.
pub(crate) struct Refusal {
    pub(crate) text: String,
    /// 0 unless the receiver has asked for a pause.
    pub(crate) retry_after_ms: u64,
    /// Whether the status blames the request, so that repeating it will probably fail too.
    pub(crate) is_rejection: bool,
}

impl fmt::Debug for Webhook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}/…", self.url.scheme_str().unwrap_or_default(), self.authority)
    }
}

impl Webhook {
    /// Parses a URL. The error does not quote it.
    pub fn parse(text: &str) -> Result<Webhook, String> {
        let url = windlass_core::text::value(text).parse::<Uri>().ok();
        let url = url
            .filter(|url| matches!(url.scheme_str(), Some("http" | "https")))
            .ok_or("not one http or https URL")?;
        let (authority, host) =
            (url.authority().map(ToString::to_string).unwrap_or_default(), url.host().unwrap_or_default());
        if authority.contains('@') {
            return Err("a URL with a user name; put a token into its path or query".to_owned());
        }
        if host.is_empty() || url.port().is_none() && authority != host {
            return Err("a URL with an invalid host or port".to_owned());
        }
        let tls = HttpsConnectorBuilder::new().with_tls_config(trust::https_config());
        let connector = tls.https_or_http().enable_http1().build();
        // Requests are rare, and an idle connection may be closed just when it is used again.
        let client = Client::builder(TokioExecutor::new()).pool_max_idle_per_host(0).build(connector);
        Ok(Webhook { url, authority, client })
    }

    /// Posts a message in the form that the URL's service expects.
    pub(crate) async fn post(&self, message: &Message) -> Result<(), Refusal> {
        let service = Service::of(self.url.host().unwrap_or_default(), self.url.path());
        self.send(Some(message.to_json(service).to_string())).await
    }

    /// Posts JSON, or sends `GET` without any. A redirect counts as a failure.
    pub(crate) async fn send(&self, json: Option<String>) -> Result<(), Refusal> {
        let refusal = |why| Refusal {
            text: format!("{} {why}", self.authority),
            retry_after_ms: 0,
            is_rejection: false,
        };
        let (Parts { status, headers, .. }, body) = match timeout(TIMEOUT, self.request(json)).await {
            Ok(Ok((head, _))) if head.status.is_success() => return Ok(()),
            Ok(Ok(response)) => response,
            Ok(Err(error)) => {
                // The outer errors only say which step has failed.
                let cause = successors(error.source(), |it| (*it).source()).last().unwrap_or(&*error);
                return Err(refusal(format!("cannot be reached: {cause}")));
            }
            Err(_) => return Err(refusal(format!("has not responded within {} s", TIMEOUT.as_secs()))),
        };
        let seconds = headers.get(RETRY_AFTER).and_then(|it| it.to_str().ok()?.parse::<u32>().ok());
        let is_temporary = [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS].contains(&status);
        Err(Refusal {
            retry_after_ms: u64::from(seconds.unwrap_or(0)) * 1_000,
            is_rejection: status.is_client_error() && !is_temporary,
            ..refusal(format!("has responded with {status}{}", self.reason_in(&body)))
        })
    }

    /// Returns the start of a refusal's body. Error pages often repeat the URL, so its parts are removed.
    fn reason_in(&self, body: &[u8]) -> String {
        let is_separator = |c: char| !c.is_ascii_alphanumeric();
        let path = self.url.path_and_query().map_or("", |it| it.as_str());
        let mut secrets = Vec::from_iter(path.split(is_separator).filter(|it| it.len() >= SECRET_BYTES_MIN));
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        let text = String::from_utf8_lossy(body).replace(steers, " ");
        let text = secrets.into_iter().fold(text, |text, secret| text.replace(secret, "…"));
        let text = Vec::from_iter(text.split_whitespace()).join(" ");
        if text.is_empty() { text } else { format!(": {text:.REASON_CHARS_MAX$}") }
    }

    /// Returns the head of the response, and the start of its body unless it has succeeded.
    async fn request(&self, json: Option<String>) -> Result<(Parts, Vec<u8>), AnyError> {
        let request = match json {
            Some(_) => Request::post(&self.url).header(CONTENT_TYPE, "application/json"),
            None => Request::get(&self.url),
        };
        let request = request.header(USER_AGENT, "windlass").body(json.unwrap_or_default())?;
        let (head, mut body) = self.client.request(request).await?.into_parts();
        let mut start = Vec::new();
        // The status decides, so a body that is slow or broken is no error.
        while !head.status.is_success()
            && start.len() < BODY_BYTES_MAX
            && let Ok(Some(Ok(frame))) = timeout(BODY_TIMEOUT, body.frame()).await
        {
            start.extend(frame.into_data().unwrap_or_default());
        }
        Ok((head, start))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_is_in_no_message() {
        assert_eq!(
            format!("{:?}", Webhook::parse("http://[::1]:81/secret?secret\r\n").unwrap()),
            "http://[::1]:81/…"
        );
        let webhook = Webhook::parse("http://a/hooks/T01-secret?token=another").unwrap();
        assert_eq!(
            webhook.reason_in(b"Cannot POST\n%2Fhooks%2FT01-secret another"),
            ": Cannot POST %2F…%2FT01-… …"
        );
        for wrong in
            ["secret", "ftp://a/secret", "http://u:secret@a/", "http://a:99999/secret", "http://a/secret\nb"]
        {
            assert!(!Webhook::parse(wrong).expect_err(wrong).contains("secret"));
        }
    }
}
