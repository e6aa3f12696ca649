// SPDX-License-Identifier: Apache-2.0
//! The HTTP layer below `object_store`, which sees every request that the store bills.
//!
//! Owns: timeouts, the added latency, and the counters.
//! Invariant: every response other than 2xx becomes a [`Rejection`]. The library would merge 409 with 412, and a
//! missing bucket with a missing key.

use crate::xml::{Rejection, is_whole_list, printable};
use bytes::Bytes;
use futures_util::StreamExt;
use http::Method;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
    ReqwestConnector,
};
use ops::metrics::bucket::{BucketMetrics, RequestKind};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// A store that sends nothing for this long has lost the request.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// An upload's progress is invisible, so an upload gets the time that this speed needs.
const UPLOAD_BYTES_PER_S_MIN: u64 = 256 * 1024;

/// One pool of connections to the store. Clones share the pool.
#[derive(Clone, Debug)]
pub struct Transport {
    metrics: Arc<BucketMetrics>,
    added_latency: Duration,
    /// Set while the S3 client is built, because only the builder knows the options from the environment.
    pool: Arc<OnceLock<HttpClient>>,
    server: Arc<OnceLock<String>>,
}

impl Transport {
    pub fn new(metrics: Arc<BucketMetrics>, added_latency: Duration) -> Transport {
        Transport { metrics, added_latency, pool: Arc::default(), server: Arc::default() }
    }

    /// The store's `Server` header, if a response had one.
    pub fn server(&self) -> Option<&str> {
        self.server.get().map(String::as_str)
    }

    /// Sends a signed request, and reads the whole response.
    pub async fn exchange(&self, request: HttpRequest) -> Result<http::Response<Bytes>, HttpError> {
        let kind = kind(&request);
        let sent_bytes = request.body().content_length() as u64;
        let began = Instant::now();
        if !self.added_latency.is_zero() {
            tokio::time::sleep(self.added_latency).await;
        }
        let pool = self.pool.get().expect("the builder connects before the first request");
        let timeout = SILENCE_MAX + Duration::from_secs(sent_bytes / UPLOAD_BYTES_PER_S_MIN);
        let (head, body) = within(timeout, pool.execute(request)).await??.into_parts();
        self.metrics.count(kind, sent_bytes, Instant::now());
        if let Some(server) = head.headers.get(http::header::SERVER) {
            self.server.get_or_init(|| printable(&String::from_utf8_lossy(server.as_bytes())));
        }
        let body = self.read(body).await?;
        self.metrics.of(kind).duration.add_us(began.elapsed().as_micros() as u64);
        if !head.status.is_success() {
            return Err(HttpError::new(HttpErrorKind::Unknown, Rejection::read(head.status.as_u16(), &body)));
        }
        // The library would read any other document as an empty list.
        if kind == RequestKind::List && !is_whole_list(&body) {
            return Err(HttpError::new(HttpErrorKind::Decode, io::Error::other("the response is no complete list")));
        }
        Ok(http::Response::from_parts(head, body))
    }

    /// Memory follows the bytes that arrive, never the announced length.
    async fn read(&self, body: HttpResponseBody) -> Result<Bytes, HttpError> {
        let mut stream = body.bytes_stream();
        let mut chunks = Vec::new();
        while let Some(chunk) = within(SILENCE_MAX, stream.next()).await?.transpose()? {
            self.metrics.received.add(chunk.len() as u64);
            chunks.push(chunk);
        }
        Ok(chunks.concat().into())
    }
}

impl HttpConnector for Transport {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        // S3 closes a connection after about 20 idle seconds, and a request that meets the close fails.
        let options = options.clone().with_timeout_disabled().with_pool_idle_timeout(Duration::from_secs(15));
        let pool = ReqwestConnector::default().connect(&options)?;
        self.pool.get_or_init(|| pool);
        Ok(HttpClient::new(self.clone()))
    }
}

type Call<'a> = Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'a>>;

impl HttpService for Transport {
    fn call<'this, 'call>(&'this self, request: HttpRequest) -> Call<'call>
    where
        'this: 'call,
    {
        Box::pin(async move { Ok(self.exchange(request).await?.map(HttpResponseBody::from)) })
    }
}

async fn within<T>(timeout: Duration, work: impl Future<Output = T>) -> Result<T, HttpError> {
    let silent = |_| io::Error::other(format!("no answer within {} s", timeout.as_secs()));
    let outcome = tokio::time::timeout(timeout, work).await.map_err(silent);
    outcome.map_err(|error| HttpError::new(HttpErrorKind::Timeout, error))
}

fn kind(request: &HttpRequest) -> RequestKind {
    let query = request.uri().query().unwrap_or_default();
    match *request.method() {
        Method::GET if query.contains("list-type=") => RequestKind::List,
        Method::GET | Method::HEAD => RequestKind::Get,
        Method::POST if query == "delete" => RequestKind::Delete,
        Method::DELETE => RequestKind::Delete,
        _ => RequestKind::Put,
    }
}
