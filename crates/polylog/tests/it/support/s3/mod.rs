// SPDX-License-Identifier: Apache-2.0
//! Gives each test a fresh bucket on a real S3 server, and a proxy that makes the server misbehave.

pub mod memory;
mod server;
pub mod wire;

pub use server::{ACCESS_KEY, SECRET_KEY, Server};

use std::collections::HashSet;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use wire::Message;

/// Nodes use this prefix, and the keys of [`Bucket`] are relative to the prefix.
const PREFIX: &str = "polylog";

pub struct Bucket {
    server: &'static Server,
    name: String,
}

impl Bucket {
    /// Without a server, prints why the test is skipped and returns `None`.
    pub fn new() -> Option<Bucket> {
        Server::sound().map(Bucket::on)
    }

    pub fn on(server: &'static Server) -> Bucket {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let bucket = Bucket { server, name: format!("test-{}", NEXT.fetch_add(1, Ordering::Relaxed)) };
        bucket.call("PUT", "", &[], b"").unwrap();
        bucket
    }

    pub fn url(&self) -> String {
        format!("s3://{}/{PREFIX}", self.name)
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}", self.server.address)
    }

    /// The variables that point a node at this bucket. The caller chooses `storage`.
    pub fn env(&self) -> Vec<(&'static str, String)> {
        env(self.url(), self.endpoint())
    }

    /// The sorted keys that start with `prefix`.
    pub fn keys(&self, prefix: &str) -> Vec<String> {
        let mut keys: Vec<String> = Vec::new();
        loop {
            let after = keys.last().map(|last| format!("&start-after={PREFIX}/{last}")).unwrap_or_default();
            let query = format!("?list-type=2&prefix={PREFIX}/{prefix}{after}").replace('/', "%2F");
            let page = String::from_utf8(self.call("GET", &query, &[], b"").unwrap()).unwrap();
            let entries = page.split("<Key>").skip(1);
            keys.extend(entries.map(|entry| entry[PREFIX.len() + 1..entry.find('<').unwrap()].to_owned()));
            if !page.contains("<IsTruncated>true") {
                return keys;
            }
        }
    }

    pub fn get(&self, key: &str) -> Option<Vec<u8>> {
        self.call("GET", &format!("/{PREFIX}/{key}"), &[], b"")
    }

    pub fn put(&self, key: &str, body: &[u8]) {
        self.call("PUT", &format!("/{PREFIX}/{key}"), &[], body).unwrap();
    }

    pub fn delete(&self, key: &str) {
        self.call("DELETE", &format!("/{PREFIX}/{key}"), &[], b"").unwrap();
    }

    /// Sends a request whose target follows the bucket's name. Returns the body, or `None` for status 404.
    fn call(&self, method: &str, target: &str, headers: &[(&str, &str)], body: &[u8]) -> Option<Vec<u8>> {
        let response = self.server.call(method, &format!("/{}{target}", self.name), headers, body).unwrap();
        let status = response.status();
        assert!(status < 300 || status == 404, "{method} {target}: {}", String::from_utf8_lossy(&response.body));
        (status < 300).then_some(response.body)
    }

    /// Adds a lifecycle rule with the id `tidy`. Returns false if the server has no lifecycle rules.
    pub fn expire_after_a_week(&self) -> bool {
        let rules = "<LifecycleConfiguration><Rule><ID>tidy</ID><Status>Enabled</Status><Filter></Filter>\
                     <Expiration><Days>7</Days></Expiration></Rule></LifecycleConfiguration>";
        let target = format!("/{}?lifecycle=", self.name);
        let digest = [("content-md5", "wvFHFQqdwP+fUw1ow18N9Q==")];
        self.server.call("PUT", &target, &digest, rules.as_bytes()).unwrap().status() != 501
    }

    /// A second way to this bucket, at first without a fault.
    pub fn proxy(&self) -> Proxy {
        let state = Arc::new(ProxyState::default());
        let server = self.server;
        let shared = state.clone();
        let address = wire::serve(move |request| shared.relay(server, &request));
        Proxy { url: self.url(), endpoint: format!("http://{address}"), state }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fault {
    #[default]
    None,
    /// Connections close before the request reaches the store.
    Away,
    /// Every request gets `400 ExpiredToken`.
    Expired,
    /// Every second successful read of a key or a list, from the first read on, ends after half its body.
    HalfBodies,
    /// Every second put of a key, from the first put on, takes effect and loses its answer.
    LostAnswers,
    /// A put to a taken key reports success.
    IgnoredConditions,
}

pub struct Proxy {
    url: String,
    endpoint: String,
    state: Arc<ProxyState>,
}

impl Proxy {
    /// Like [`Bucket::env`], through this proxy.
    pub fn env(&self) -> Vec<(&'static str, String)> {
        env(self.url.clone(), self.endpoint.clone())
    }

    pub fn set(&self, fault: Fault) {
        *self.state.fault.lock().unwrap() = fault;
    }
}

#[derive(Default)]
struct ProxyState {
    fault: Mutex<Fault>,
    /// The first lines of the requests whose last attempt met a fault.
    spoiled: Mutex<HashSet<String>>,
}

impl ProxyState {
    fn relay(&self, server: &Server, request: &Message) -> Option<Message> {
        let fault = *self.fault.lock().unwrap();
        let mut response = match fault {
            Fault::Away => return None,
            Fault::Expired => return Some(Message::error(400, "ExpiredToken")),
            _ => request.send_to(server.address)?,
        };
        match (fault, &request.head[..3], response.status()) {
            (Fault::HalfBodies, "GET", 200 | 206) if self.is_due(request) => {
                response.body.truncate(response.body.len() / 2);
            }
            (Fault::LostAnswers, "PUT", _) if self.is_due(request) => return None,
            (Fault::IgnoredConditions, "PUT", 412) => response = Message::response(200, ""),
            _ => {}
        }
        Some(response)
    }

    fn is_due(&self, request: &Message) -> bool {
        let line = request.head.lines().next().unwrap();
        let mut spoiled = self.spoiled.lock().unwrap();
        !spoiled.remove(line) && spoiled.insert(line.to_owned())
    }
}

fn env(url: String, endpoint: String) -> Vec<(&'static str, String)> {
    let fixed = [
        ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
        ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
        ("AWS_SESSION_TOKEN", ""),
        ("AWS_REGION", "us-east-1"),
        ("AWS_ENDPOINT_URL_S3", ""),
        ("NO_PROXY", "127.0.0.1"),
    ];
    let own = [("POLYLOG_BUCKET_URL", url), ("AWS_ENDPOINT_URL", endpoint)];
    own.into_iter().chain(fixed.map(|(name, value)| (name, value.to_owned()))).collect()
}
