//! Implements a target in an S3-compatible bucket. The variables `AWS_*` have the address and the keys.

use std::error::Error;
use std::ops::Range;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, future, stream};
use http_body_util::BodyExt;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{self, connect};
use hyper_util::rt::TokioExecutor;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpService,
};
use object_store::path::Path;
use object_store::{ClientConfigKey, ClientOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use tokio::runtime::{Builder, Runtime};
use windlass_core::backup::{Target, TargetError};
use windlass_core::text;

use super::Packer;
use crate::support::trust;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for the beginning of a response. It grows with the size of the request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// The slowest upload that succeeds, in bytes per second.
const RATE_MIN: u64 = 64 * 1024;
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(600);
/// Brief errors are retried here, so that one does not end a base or a restore.
const RETRIES_MAX: usize = 3;

/// Runs the requests on the threads that wait for them. It is static, because a task must not drop a runtime.
static RUNTIME: LazyLock<std::io::Result<Runtime>> =
    LazyLock::new(|| Builder::new_current_thread().enable_all().build());

pub(super) struct Bucket {
    packer: Packer,
    client: AmazonS3,
    prefix: Path,
    runtime: &'static Runtime,
}

/// Describes an error by its deepest cause, since the others repeat it with the whole URL.
fn failed(error: object_store::Error) -> TargetError {
    let cause = std::iter::successors(Some(&error as &dyn Error), |it| (*it).source())
        .last()
        .unwrap_or(&error)
        .to_string();
    let element = |name| Some(cause.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    TargetError::Failed(match element("Code").zip(element("Message")) {
        Some((_, message)) if message.contains("Content-MD5") || message.contains("x-amz-checksum") => {
            format!("the service responds: {message}; set AWS_CHECKSUM_ALGORITHM=sha256")
        }
        Some((code, message)) => format!("the service responds with {code}: {message}"),
        None if cause.contains("UnknownIssuer") => format!("{cause}; name the service's CA in AWS_CA_BUNDLE"),
        None => format!("{cause:.300}; check the service, AWS_ENDPOINT_URL and AWS_REGION"),
    })
}

impl Bucket {
    pub(super) fn open(name: &str, prefix: &str, with_role: bool, packer: Packer) -> Result<Bucket, String> {
        let mut builder = AmazonS3Builder::new();
        for (name, value) in std::env::vars_os() {
            let key = name
                .to_str()
                .filter(|name| name.starts_with("AWS_"))
                .and_then(|name| name.to_lowercase().parse().ok());
            // A secret from a file often ends with a line break.
            if let Some((key, value)) = key.zip(value.to_str().map(text::value).filter(|it| !it.is_empty())) {
                if !value.chars().all(|it| it.is_ascii_graphic()) {
                    return Err(format!("{} contains a space or an unusual character", name.display()));
                }
                builder = builder.with_config(key, value);
            }
        }
        let value = |key| builder.get_config_value(&key);
        if !with_role
            && value(AmazonS3ConfigKey::AccessKeyId).and(value(AmazonS3ConfigKey::SecretAccessKey)).is_none()
        {
            return Err(
                "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass --backup-credentials role to use \
                        the role of the machine or pod"
                    .to_owned(),
            );
        }
        let allows_http = value(AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp))
            .is_some_and(|it| ["true", "1", "yes", "on"].contains(&&*it.to_lowercase()));
        let is_valid = |url: String| {
            url.parse::<hyper::Uri>().is_ok_and(|url| {
                url.scheme_str() == Some("https") || allows_http && url.scheme_str() == Some("http")
            })
        };
        if !value(AmazonS3ConfigKey::S3Endpoint).or(value(AmazonS3ConfigKey::Endpoint)).is_none_or(is_valid) {
            return Err(
                "AWS_ENDPOINT_URL must begin with https://, or with http:// if AWS_ALLOW_HTTP is true"
                    .to_owned(),
            );
        }
        let retry = RetryConfig {
            max_retries: RETRIES_MAX,
            retry_timeout: 2 * RESPONSE_TIMEOUT,
            ..RetryConfig::default()
        };
        let builder = builder.with_bucket_name(name).with_retry(retry).with_http_connector(Transport::new());
        Ok(Bucket {
            packer,
            client: builder.build().map_err(|error| failed(error).to_string())?,
            prefix: Path::parse(prefix).map_err(|error| error.to_string())?,
            runtime: RUNTIME.as_ref().map_err(ToString::to_string)?,
        })
    }

    fn path(&self, folder: &str, name: &str) -> Path {
        [folder, name].into_iter().filter(|part| !part.is_empty()).fold(self.prefix.clone(), Path::join)
    }
}

impl Target for Bucket {
    fn put(&self, folder: &str, name: &str, body: Bytes) -> Result<(), TargetError> {
        let object = self.packer.pack(name, body).into_iter().filter(|it| !it.is_empty()).collect();
        self.runtime.block_on(self.client.put(&self.path(folder, name), object)).map(drop).map_err(failed)
    }

    fn get(&self, folder: &str, names: &[String]) -> Vec<Result<Bytes, TargetError>> {
        let get = async |name: &String| match self.client.get(&self.path(folder, name)).await {
            Err(object_store::Error::NotFound { .. }) => self.packer.unpack(folder, name, None),
            found => {
                self.packer.unpack(folder, name, Some(found.map_err(failed)?.bytes().await.map_err(failed)?))
            }
        };
        self.runtime.block_on(future::join_all(names.iter().map(get)))
    }

    fn list(&self, folder: &str, range: Range<&str>) -> Result<Vec<String>, TargetError> {
        let parent = self.path(folder, "");
        let listed = self.client.list_with_offset(Some(&parent), &self.path(folder, range.start));
        let names = listed.map_ok(|object| {
            object
                .location
                .as_ref()
                .strip_prefix(parent.as_ref())
                .unwrap_or_default()
                .trim_start_matches('/')
                .to_owned()
        });
        let names = names.try_take_while(|name| future::ok(**name < *range.end));
        self.runtime.block_on(names.try_collect()).map_err(failed)
    }

    fn delete(&self, folder: &str, names: &[String]) -> Result<(), TargetError> {
        let paths = Vec::from_iter(names.iter().map(|name| Ok(self.path(folder, name))));
        let deleted = self.client.delete_stream(stream::iter(paths).boxed());
        self.runtime.block_on(deleted.try_for_each(|_| future::ok(()))).map_err(failed)
    }
}

/// Sends the requests of `object_store`, and trusts the system's certificates and `AWS_CA_BUNDLE`.
#[derive(Debug, Clone)]
struct Transport(legacy::Client<HttpsConnector<connect::HttpConnector>, HttpRequestBody>);

impl Transport {
    fn new() -> Transport {
        let mut tcp = connect::HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let mut roots = trust::system_roots();
        if let Some(path) = std::env::var_os("AWS_CA_BUNDLE").filter(|path| !path.is_empty()) {
            let found = rustls_native_certs::load_certs_from_paths(Some(path.as_ref()), None);
            // The variable may be meant for another program, and the system's certificates may be enough.
            if roots.add_parsable_certificates(found.certs).0 == 0 {
                tracing::warn!(path = %path.display(), errors = ?found.errors, "AWS_CA_BUNDLE has no certificate");
            }
        }
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(trust::https_config_with(roots))
            .https_or_http()
            .enable_http1()
            .wrap_connector(tcp);
        Transport(
            legacy::Client::builder(TokioExecutor::new()).pool_idle_timeout(CONNECT_TIMEOUT).build(connector),
        )
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

/// Every request may be repeated, so all errors get a kind that `object_store` retries.
async fn within<T, E: Error + Send + Sync + 'static>(
    limit: Duration,
    step: impl Future<Output = Result<T, E>>,
) -> Result<T, HttpError> {
    let late =
        |_| HttpError::new_boxed(HttpErrorKind::Request, "the service has not responded in time".into());
    tokio::time::timeout(limit, step)
        .await
        .map_err(late)?
        .map_err(|error| HttpError::new(HttpErrorKind::Request, error))
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let limit = RESPONSE_TIMEOUT + Duration::from_secs(request.body().content_length() as u64 / RATE_MIN);
        let (head, body) = within(limit, self.0.request(request)).await?.into_parts();
        Ok(HttpResponse::from_parts(head, within(DOWNLOAD_TIMEOUT, body.collect()).await?.to_bytes().into()))
    }
}
