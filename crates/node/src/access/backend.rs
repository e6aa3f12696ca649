// SPDX-License-Identifier: Apache-2.0
//! Asks the operator's HTTP service about a login whose name is no local user.
//!
//! The answer carries all rights of the login, so no publish ever waits for the service.
//!
//! Owns: the request, both forms of the answer, and the cache. Must not know: any client's protocol.
//! Invariant: everything but a whole and understood permission refuses the login.
//! Source: the manuals of EMQX 5.8 ("Use HTTP Service") and of RabbitMQ's `auth_backend_http` (`user_path`).

use super::attempt::{Attempt, Validity, Verified};
use super::cache::LoginCache;
use super::failures::LoginFailure;
use super::login_queue::LoginQueue;
use crate::egress::{self, Guard};
use crate::process::clock::Clock;
use crate::settings::Settings;
use contract::memory;
use contract::service::{HttpRequest, HttpResponse};
use kernel::auth::entitlements::{BACKEND_PREFIX, Entitlement};
use kernel::auth::registry::DEFAULT_NAMESPACE;
use ops::admin::dialect::KeyDialect;
use ops::text::query::encoded;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// Further logins wait, within their time limit. Addresses take turns.
const CONCURRENT_REQUESTS_MAX: usize = 32;
/// A longer answer refuses the login.
const ANSWER_BYTES_MAX: usize = 64 * 1024;

pub struct Backend {
    url: Arc<str>,
    sends_form: bool,
    timeout_ms: u64,
    cache_ms: u64,
    client: egress::Client,
    queue: LoginQueue,
    cache: LoginCache,
    last_failure: Mutex<Option<String>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Answer {
    result: String,
    is_superuser: bool,
    vhost: Option<String>,
    roles: Vec<String>,
    scopes: Vec<String>,
    acl: Vec<AclEntry>,
    /// In Unix seconds.
    expire_at: Option<u64>,
}

/// A condition such as `qos` or `retain` is refused, because a rule without its condition would allow more.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct AclEntry {
    permission: String,
    action: String,
    #[serde(default)]
    topic: String,
    #[serde(default)]
    topics: Vec<String>,
}

impl Backend {
    /// Returns `None` if the settings name no back end.
    ///
    /// # Errors
    /// The address is malformed.
    pub fn open(settings: &Settings) -> Result<Option<Backend>, String> {
        if settings.auth_http_url.is_empty() {
            return Ok(None);
        }
        egress::host_of(&settings.auth_http_url).map_err(|error| format!("cannot use auth.http_url: {error}"))?;
        // The operator has chosen this address, so it may lie in any private network.
        let everywhere = ["0.0.0.0/0", "::/0"].iter().filter_map(|network| network.parse().ok()).collect();
        Ok(Some(Backend {
            url: settings.auth_http_url.as_str().into(),
            sends_form: settings.auth_http_format == "form",
            timeout_ms: settings.auth_http_timeout_ms,
            cache_ms: settings.auth_http_cache_ms,
            client: egress::Client::new(Guard::new(everywhere, Arc::new(Vec::new)), &settings.egress_ca_file),
            queue: LoginQueue::new(CONCURRENT_REQUESTS_MAX),
            cache: LoginCache::default(),
            last_failure: Mutex::default(),
        }))
    }

    /// The reason why the last request got no usable answer.
    pub fn problem(&self) -> Option<String> {
        self.last_failure.lock().clone()
    }

    pub(super) fn cached(&self, attempt: &Attempt, now_ms: u64) -> Option<Verified> {
        self.cache.get(&self.cache.digest(&self.body(attempt)?), now_ms)
    }

    pub(super) async fn verify(
        &self,
        attempt: &Attempt,
        clock: &Clock,
        dialects: &[Box<dyn KeyDialect>],
    ) -> Result<Verified, LoginFailure> {
        let timed_out = || LoginFailure::BackendDown(format!("no answer within {} ms", self.timeout_ms));
        let asked =
            tokio::time::timeout(Duration::from_millis(self.timeout_ms), self.ask(attempt, clock, dialects)).await;
        let outcome = asked.unwrap_or_else(|_| Err(timed_out()));
        if let Err(LoginFailure::BackendDown(why)) = &outcome {
            *self.last_failure.lock() = Some(why.clone());
        }
        outcome
    }

    async fn ask(
        &self,
        attempt: &Attempt,
        clock: &Clock,
        dialects: &[Box<dyn KeyDialect>],
    ) -> Result<Verified, LoginFailure> {
        let body = self.body(attempt).ok_or(LoginFailure::Wrong)?;
        let digest = self.cache.digest(&body);
        let _member = self.queue.behind_equals(digest).await?;
        if let Some(login) = self.cache.get(&digest, clock.now().wall_ms) {
            return Ok(login);
        }
        let _turn = self.queue.turn(memory::network(attempt.address)).await?;
        let media_type = if self.sends_form { "application/x-www-form-urlencoded" } else { "application/json" };
        let request = HttpRequest {
            url: self.url.clone(),
            headers: vec![("content-type".to_owned(), media_type.to_owned())],
            body: body.into(),
            timeout_ms: self.timeout_ms,
            answer_bytes_max: ANSWER_BYTES_MAX,
        };
        let response = self.client.clone().post(request).await.map_err(|error| error.to_string());
        let answer = response.and_then(|response| Answer::read(&response)).map_err(LoginFailure::BackendDown)?;
        *self.last_failure.lock() = None;
        let now_ms = clock.now().wall_ms;
        // An open connection outlasts an outage of one cache period.
        let limit_ms = answer.expire_at.map_or(u64::MAX, |seconds| seconds.saturating_mul(1000));
        let [renew_at_ms, expires_at_ms] = [1, 2].map(|periods| limit_ms.min(now_ms + periods * self.cache_ms));
        if answer.result != "allow" || expires_at_ms <= now_ms {
            return Err(LoginFailure::BackendDenied);
        }
        let words = answer.entitlements(attempt.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE), dialects);
        let validity = Validity::Renewable { renew_at_ms, expires_at_ms };
        let login = words.and_then(|words| Verified::external(BACKEND_PREFIX, &attempt.user, &words, validity));
        login.inspect(|login| self.cache.insert(digest, login)).map_err(LoginFailure::BackendDown)
    }

    /// `None` for a password that is no text.
    fn body(&self, attempt: &Attempt) -> Option<String> {
        let address = attempt.address.to_canonical().to_string();
        let fields = [
            ("username", &*attempt.user),
            ("password", str::from_utf8(&attempt.secret.0).ok()?),
            (if self.sends_form { "client_id" } else { "clientid" }, &attempt.client_id),
            (if self.sends_form { "ip" } else { "peerhost" }, &address),
            ("protocol", attempt.protocol),
        ];
        // RabbitMQ names the vhost of every MQTT login, also the default one.
        let implied = (self.sends_form && attempt.protocol == "mqtt").then_some(DEFAULT_NAMESPACE);
        let fields = fields.into_iter().chain(attempt.namespace.as_deref().or(implied).map(|name| ("vhost", name)));
        Some(match self.sends_form {
            true => Vec::from_iter(fields.map(|(name, value)| format!("{name}={}", encoded(value)))).join("&"),
            false => Value::from_iter(fields).to_string(),
        })
    }
}

impl Answer {
    /// No error quotes the body, which may repeat the password.
    fn read(response: &HttpResponse) -> Result<Answer, String> {
        let only = |result: &str| Answer { result: result.to_owned(), ..Answer::default() };
        match response.status {
            200 if response.is_cut => {
                return Err(format!("the answer is cut off, or exceeds {ANSWER_BYTES_MAX} bytes"));
            }
            200 => {}
            204 => return Ok(only("allow")),
            401 | 403 => return Ok(only("deny")),
            status => return Err(format!("the status is {status}")),
        }
        let mut words = str::from_utf8(&response.body).unwrap_or_default().split_whitespace();
        let answer = match words.next() {
            Some("deny") => only("deny"),
            Some("allow") => {
                // RabbitMQ takes any word as a tag, and gives only five of them a meaning.
                let tag = |word| Some(format!("tag:{word}")).filter(|tag| Entitlement::is_grantable(tag));
                let scopes =
                    words.filter_map(|word| if word.contains(':') { Some(word.to_owned()) } else { tag(word) });
                Answer { scopes: scopes.collect(), ..only("allow") }
            }
            _ => Answer::read_json(&response.body)
                .map_err(|_| "the answer has bad JSON, a wrong type, or a condition in an acl entry")?,
        };
        match &*answer.result {
            "allow" | "deny" | "ignore" => Ok(answer),
            _ => Err("the answer's result is not allow, deny or ignore".to_owned()),
        }
    }

    fn read_json(body: &[u8]) -> serde_json::Result<Answer> {
        let mut fields: serde_json::Map<String, Value> = serde_json::from_slice(body)?;
        // A refusal counts whatever else it holds. Go writes an unset list as null, and MySQL a boolean as a number.
        let allows = fields.get("result").is_some_and(|result| result == "allow");
        fields.retain(|name, value| !value.is_null() && (allows || name == "result"));
        if let Some(flag) = fields.get_mut("is_superuser").filter(|flag| flag.is_u64()) {
            *flag = Value::Bool(*flag == 1);
        }
        let answer: Answer = serde_json::from_value(fields.into())?;
        Ok(Answer { acl: answer.acl.into_iter().flat_map(AclEntry::for_each_topic).collect(), ..answer })
    }

    fn entitlements(&self, default_namespace: &str, dialects: &[Box<dyn KeyDialect>]) -> Result<Vec<String>, String> {
        let namespace = encoded(self.vhost.as_deref().unwrap_or(default_namespace));
        let mut words = self.scopes.clone();
        words.extend(self.roles.iter().map(|role| format!("role:{}", encoded(role))));
        if let Some(word) = words.iter().find(|word| !Entitlement::is_grantable(word)) {
            return Err(format!("{word:?} in the answer is no role and no scope"));
        }
        if self.is_superuser {
            words.extend(["configure", "write", "read"].map(|permission| format!("{permission}:{namespace}/*")));
            return Ok(words);
        }
        for (acl_action, action) in [("publish", "write"), ("subscribe", "read")] {
            let mut has_allowed = false;
            for entry in &self.acl {
                let word = entry.entitlement(action, &namespace, dialects)?;
                if entry.action != acl_action && entry.action != "all" {
                    continue;
                }
                // In EMQX the first matching entry wins, and here a denial wins. A closing denial of everything would
                // undo the entries before it, so it only keeps the broker's stored rules from allowing more.
                if entry.permission == "deny" && entry.topic == "#" && has_allowed {
                    words.push(format!("only-own-rules:{action}"));
                    break;
                }
                has_allowed |= entry.permission == "allow";
                words.push(word);
            }
        }
        Ok(words)
    }
}

impl AclEntry {
    fn for_each_topic(mut self) -> Vec<AclEntry> {
        let mut topics = std::mem::take(&mut self.topics);
        if topics.is_empty() || !self.topic.is_empty() {
            topics.push(std::mem::take(&mut self.topic));
        }
        topics.into_iter().map(|topic| AclEntry { topic, ..self.clone() }).collect()
    }

    fn entitlement(&self, action: &str, namespace: &str, dialects: &[Box<dyn KeyDialect>]) -> Result<String, String> {
        let filter = match self.topic.strip_prefix("eq ") {
            Some(literal) => Some(literal.to_owned()).filter(|literal| !literal.contains(['+', '#', '{'])),
            None => Some(self.topic.replace("${clientid}", "{client_id}").replace("${username}", "{username}")),
        };
        let filter = filter.filter(|it| !it.contains("${") && ["publish", "subscribe", "all"].contains(&&*self.action));
        let keys = filter.and_then(|filter| dialects.iter().find_map(|dialect| dialect.read_filter(&filter)));
        let word = keys.map(|(topic, keys)| {
            let keys = encoded(&String::from_utf8_lossy(&keys));
            format!("{}-{action}:{namespace}/{}/{keys}", encoded(&self.permission), encoded(topic))
        });
        word.filter(|word| Entitlement::parse(word).is_some())
            .ok_or_else(|| format!("the acl entry for {:?} has no equivalent here", self.topic))
    }
}
