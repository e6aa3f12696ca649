// SPDX-License-Identifier: Apache-2.0
//! Turns one [`Request`] into calls of the S3 API, and the response into an [`Outcome`].
//!
//! Must not know: the purpose of a key.
//! Invariants:
//! - The library repeats no request to the store.
//! - Only the code `NoSuchKey` means that an object is missing. A missing claim renews a lease, so the 404 of a load
//!   balancer or of a deleted bucket must not count.

use crate::location::Location;
use crate::log_address::LogAddress;
use crate::transport::Transport;
use crate::xml::{self, Rejection};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::client::HttpRequestBody;
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::signer::{SignedUrlOptions, Signer};
use object_store::{ClientConfigKey, GetOptions, GetRange, ObjectStore, PutMode, RetryConfig};
use std::error::Error;
use std::time::Duration;
use storage::bucket::store::{Answer, Outcome, Request, Span, StoreError, UploadStep};

/// Outside a cloud, the address of the instance metadata often swallows requests.
const CREDENTIALS_WAIT_MAX: Duration = Duration::from_secs(5);

/// The variables that begin with `prefix`, which is or ends in `AWS_`. An empty variable counts as unset.
pub fn environment(prefix: &str) -> AmazonS3Builder {
    let variables = std::env::vars_os().filter_map(|(name, value)| {
        let key: Key = format!("aws_{}", name.to_str()?.strip_prefix(prefix)?.to_ascii_lowercase()).parse().ok()?;
        Some((key, value.into_string().ok().filter(|value| !value.is_empty())?))
    });
    variables.fold(AmazonS3Builder::new(), |builder, (key, value)| builder.with_config(key, value))
}

/// The configuration and the credentials that a node's clients share.
pub struct Account {
    pub location: Location,
    builder: AmazonS3Builder,
}

impl Account {
    /// A non-empty `endpoint` or `region` overrides the `environment`. Sends no request.
    pub fn new(environment: AmazonS3Builder, url: &str, endpoint: &str, region: &str) -> Result<Account, String> {
        // The call fails only if a provider is installed already.
        #[expect(
            deprecated,
            reason = "the other provider has post-quantum keys, and takes three times as long to build"
        )]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let inherited = [Key::S3Endpoint, Key::Endpoint].iter().find_map(|key| environment.get_config_value(key));
        let location = Location::parse(url, if endpoint.is_empty() { inherited } else { Some(endpoint.to_owned()) })?;
        let mut builder = environment.with_bucket_name(&location.bucket).with_allow_http(location.is_plaintext());
        match &location.endpoint {
            Some(endpoint) => builder = builder.with_config(Key::S3Endpoint, endpoint),
            // The library derives the zone's endpoint from the name, and renews the sessions that S3 Express demands.
            None if location.is_directory_bucket() => builder = builder.with_s3_express(true),
            None => {}
        }
        if !region.is_empty() {
            builder = builder.with_region(region);
        }
        check_header_values(&builder)?;
        if location.is_plaintext() && builder.get_config_value(&Key::WebIdentityTokenFile).is_none() {
            // Nothing uses TLS then, so the machine needs no certificates.
            builder = builder.with_config(Key::Client(ClientConfigKey::NoSystemCertificates), "true");
        }
        let credentials = build(builder.clone(), 1)?.credentials().clone();
        Ok(Account { location, builder: builder.with_credentials(credentials) })
    }

    /// The account of a log store beside this account's bucket.
    ///
    /// A directory bucket has an endpoint of its own, so it inherits none.
    pub fn for_log(&self, address: &LogAddress) -> Result<Account, String> {
        let LogAddress { url, endpoint, region, credentials } = address;
        let inherits_endpoint = endpoint.is_empty() && !Location::parse(url, None)?.is_directory_bucket();
        let mut builder = match credentials.as_str() {
            "" => AmazonS3Builder::new().with_credentials(build(self.builder.clone(), 1)?.credentials().clone()),
            _ => own_keys(&address.variable_prefix())?,
        };
        if let Some(region) = self.builder.get_config_value(&Key::Region) {
            builder = builder.with_config(Key::DefaultRegion, region);
        }
        let endpoint = self.location.endpoint.as_ref().filter(|_| inherits_endpoint).unwrap_or(endpoint);
        Account::new(builder, url, endpoint, region).map_err(|why| address.reword(&why))
    }

    pub fn client(&self, transport: Transport) -> Result<Client, String> {
        let s3 = build(self.builder.clone().with_http_connector(transport.clone()), 0)?;
        let prefix = self.location.prefix.clone();
        let is_directory_bucket = self.location.is_directory_bucket();
        Ok(Client { s3, transport, prefix, is_directory_bucket })
    }
}

/// An S3 client with its own connections.
pub struct Client {
    pub transport: Transport,
    s3: AmazonS3,
    prefix: String,
    is_directory_bucket: bool,
}

impl Client {
    /// Sends the request once.
    pub async fn execute(&self, request: &Request) -> Outcome {
        self.have_credentials().await?;
        let path = self.path(request.key());
        let answer = match request {
            Request::Create { parts, .. } => self.put(&path, parts, PutMode::Create).await,
            Request::Overwrite { parts, .. } => self.put(&path, parts, PutMode::Overwrite).await,
            Request::Get { span, .. } => self.get(&path, *span).await,
            Request::List { after, .. } => self.list(&path, after.as_deref()).await,
            Request::Delete { keys } => self.delete(keys).await,
            Request::Upload { step, .. } => self.upload(&path, step).await,
        };
        answer.or_else(|error| interpret(request, &error))
    }

    /// The ids of the lifecycle rules that endanger the node's objects. `None` if the store shows no rules.
    pub async fn harmful_rules(&self) -> Option<Vec<String>> {
        let root = Path::default();
        let options = SignedUrlOptions::new().with_query([("lifecycle", "")]);
        let url = self.s3.signed_url_opts(http::Method::GET, &root, Duration::from_secs(900), &options).await.ok()?;
        let request = http::Request::get(url.as_str()).body(HttpRequestBody::empty()).ok()?;
        let response = self.transport.exchange(request).await.ok()?;
        xml::harmful_rules(&String::from_utf8_lossy(response.body()), &self.prefix)
    }

    /// The time of an object's last put by the store's clock, in Unix milliseconds. `None` without an answer.
    pub async fn modified_ms(&self, key: &str) -> Option<i64> {
        let found = self.s3.get_opts(&self.path(key), GetOptions { head: true, ..GetOptions::default() }).await.ok()?;
        Some(found.meta.last_modified.timestamp_millis())
    }

    /// Fills the library's cache, so that a lack of credentials gets its own message.
    async fn have_credentials(&self) -> Result<(), StoreError> {
        let why = match tokio::time::timeout(CREDENTIALS_WAIT_MAX, self.s3.credentials().get_credential()).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => root_cause(&error),
            Err(_) => "no answer".to_owned(),
        };
        Err(StoreError::Refused(format!(
            "the node has no credentials, and the request for a role failed ({why}). Set AWS_ACCESS_KEY_ID and \
             AWS_SECRET_ACCESS_KEY, or give the machine a role"
        )))
    }

    fn path(&self, key: &str) -> Path {
        Path::from(format!("{}{key}", self.prefix))
    }

    async fn put(&self, path: &Path, parts: &[Bytes], mode: PutMode) -> object_store::Result<Answer> {
        self.s3.put_opts(path, parts.iter().cloned().collect(), mode.into()).await?;
        Ok(Answer::Done)
    }

    async fn get(&self, path: &Path, span: Span) -> object_store::Result<Answer> {
        // HTTP has no empty range.
        let range = match span {
            Span::Whole => None,
            Span::Range { at, len } => Some(GetRange::Bounded(at..at.saturating_add(len.max(1).into()))),
            Span::End { len } => Some(GetRange::Suffix(len.max(1).into())),
        };
        let found = match self.s3.get_opts(path, GetOptions { range, ..GetOptions::default() }).await {
            Ok(found) => found,
            Err(error) if may_be_empty_span(&error) => {
                let head = self.s3.get_opts(path, GetOptions { head: true, ..GetOptions::default() }).await?;
                span.within(head.meta.size).is_empty().then_some(head).ok_or(error)?
            }
            Err(error) => return Err(error),
        };
        let object_len = found.meta.size;
        let bytes = if span.within(object_len).is_empty() { Bytes::new() } else { found.bytes().await? };
        Ok(Answer::Object { bytes, object_len })
    }

    async fn list(&self, prefix: &Path, after: Option<&str>) -> object_store::Result<Answer> {
        let mut objects = match after.filter(|_| !self.is_directory_bucket) {
            Some(after) => self.s3.list_with_offset(Some(prefix), &self.path(after)),
            None => self.s3.list(Some(prefix)),
        };
        let mut keys = Vec::new();
        while let Some(object) = objects.try_next().await? {
            keys.extend(object.location.as_ref().strip_prefix(&self.prefix).map(|key| (key.to_owned(), object.size)));
        }
        // Directory buckets list everything, in any order.
        keys.retain(|(key, _): &(String, u64)| Some(key.as_str()) > after);
        keys.sort();
        Ok(Answer::Listed(keys))
    }

    async fn delete(&self, keys: &[String]) -> object_store::Result<Answer> {
        let paths: Vec<_> = keys.iter().map(|key| Ok(self.path(key))).collect();
        let mut deleted = self.s3.delete_stream(stream::iter(paths).boxed());
        while deleted.try_next().await?.is_some() {}
        Ok(Answer::Done)
    }

    async fn upload(&self, path: &Path, step: &UploadStep) -> object_store::Result<Answer> {
        match step {
            UploadStep::Begin => self.s3.create_multipart(path).await.map(Answer::Receipt),
            UploadStep::Part { upload, index, parts } => {
                let part = self.s3.put_part(path, upload, *index as usize, parts.iter().cloned().collect()).await?;
                Ok(Answer::Receipt(part.content_id))
            }
            UploadStep::Finish { upload, receipts } => {
                let parts = receipts.iter().map(|receipt| PartId { content_id: receipt.clone() }).collect();
                self.s3.complete_multipart(path, upload, parts).await.map(|_| Answer::Done)
            }
            UploadStep::Abort { upload } => self.s3.abort_multipart(path, upload).await.map(|()| Answer::Done),
        }
    }
}

/// Without this check, a misspelled name would fall back on the machine's role, and fail much later.
fn own_keys(prefix: &str) -> Result<AmazonS3Builder, String> {
    let builder = environment(prefix);
    match builder.get_config_value(&Key::AccessKeyId).and(builder.get_config_value(&Key::SecretAccessKey)) {
        Some(_) => Ok(builder),
        None => Err(format!("set {prefix}ACCESS_KEY_ID and {prefix}SECRET_ACCESS_KEY, which bucket.log_url selects")),
    }
}

fn build(builder: AmazonS3Builder, max_retries: usize) -> Result<AmazonS3, String> {
    let built = builder.with_retry(RetryConfig { max_retries, ..RetryConfig::default() }).build();
    built.map_err(|error| {
        format!("cannot set up the S3 client: {}. Check the AWS_ variables and SSL_CERT_FILE", root_cause(&error))
    })
}

/// The library panics on a value that does not fit into a header, such as a key with a final line break.
fn check_header_values(builder: &AmazonS3Builder) -> Result<(), String> {
    let values =
        [(Key::AccessKeyId, "AWS_ACCESS_KEY_ID"), (Key::Token, "AWS_SESSION_TOKEN"), (Key::Region, "the region")];
    let is_wrong = |value: String| !value.bytes().all(|letter| letter.is_ascii_graphic());
    match values.iter().find(|(key, _)| builder.get_config_value(key).is_some_and(is_wrong)) {
        Some((_, name)) => Err(format!("{name} must not contain spaces or line breaks")),
        None => Ok(()),
    }
}

fn interpret(request: &Request, error: &object_store::Error) -> Outcome {
    let Some(rejection) = cause::<Rejection>(error) else {
        return Err(StoreError::Unavailable(format!("the request to the store failed: {}", root_cause(error))));
    };
    match (request, rejection.status, rejection.code.as_str()) {
        (Request::Create { .. }, 412, _) => Ok(Answer::Taken),
        (Request::Get { .. }, 404, "NoSuchKey") => Ok(Answer::Missing),
        (Request::Upload { step, .. }, 404, "NoSuchUpload") => match step {
            UploadStep::Begin => Err(rejection.to_error()),
            UploadStep::Part { .. } | UploadStep::Finish { .. } => Ok(Answer::Missing),
            UploadStep::Abort { .. } => Ok(Answer::Done),
        },
        _ => Err(rejection.to_error()),
    }
}

/// Stores answer a range without bytes with status 416, or with a success that the library rejects.
fn may_be_empty_span(error: &object_store::Error) -> bool {
    match cause::<Rejection>(error) {
        Some(rejection) => rejection.status == 416,
        None => cause::<reqwest::Error>(error).is_none() && cause::<std::io::Error>(error).is_none(),
    }
}

fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(Some(error as &(dyn Error + 'static)), |&error| error.source())
}

fn cause<E: Error + 'static>(error: &object_store::Error) -> Option<&E> {
    causes(error).find_map(|cause| cause.downcast_ref())
}

fn root_cause(error: &object_store::Error) -> String {
    xml::printable(&causes(error).last().unwrap_or(error).to_string())
}
