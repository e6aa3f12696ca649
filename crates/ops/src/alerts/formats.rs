// SPDX-License-Identifier: Apache-2.0
//! Turns a notification into the request of a channel, and judges the answer.
//!
//! Owns: the formats and their signatures. Must not know: sockets, or when a notification is due.
//! Invariant: no error repeats the address or the secret. A name can neither mention a person nor form a link.
//! Source: Standard Webhooks 1.0; the guides to Slack's incoming webhooks, and to DingTalk's and Feishu's bots.

use super::alert::Alert;
use super::machine::{Notice, ObjectKind, State};
use crate::docs::Link;
use crate::text::query::encoded;
use hmac::{Hmac, KeyInit, Mac};
use model::base64;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use service_events::signature::{self, Key};
use sha2::Sha256;
use std::collections::BTreeSet;

/// A chat message lists this many alerts, and counts the rest. DingTalk takes 20,000 bytes.
const LINES_MAX: usize = 10;
const DETAIL_CHARS_MAX: usize = 200;

/// The format of a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ChannelKind {
    /// JSON with the signature of Standard Webhooks.
    Webhook,
    /// An incoming webhook of Slack.
    Slack,
    /// A custom bot of DingTalk.
    DingTalk,
    /// A custom bot of Feishu or Lark.
    Feishu,
    /// A monitor that raises its own alarm when the cluster's calls stop. This kind gets no alerts.
    Heartbeat,
}

/// A POST with a JSON body. The address is a secret, so this type has no `Debug`.
pub struct Post {
    pub url: String,
    pub headers: Vec<(&'static str, String)>,
    pub body: String,
}

/// A channel with its secrets in clear text.
pub struct Destination {
    pub kind: ChannelKind,
    pub url: String,
    /// Empty for none.
    pub secret: String,
}

/// The sender, as people should see it.
pub(super) struct Sender<'a> {
    pub cluster_id: &'a str,
    pub cluster_name: &'a str,
    /// The console's scheme and host.
    pub origin: &'a str,
    pub now_ms: u64,
}

impl ChannelKind {
    pub const WORDS: &'static [&'static str] = &["webhook", "slack", "dingtalk", "feishu", "heartbeat"];

    pub fn as_str(self) -> &'static str {
        ChannelKind::WORDS[self as usize]
    }
}

impl Destination {
    /// A notice without alerts is a test or a heartbeat.
    pub(super) fn post(&self, notice: &Notice, sender: &Sender<'_>) -> Post {
        let Destination { kind, url, secret } = self;
        let mut url = url.clone();
        let mut headers = Vec::new();
        let now_s = sender.now_ms / 1000;
        let body = match kind {
            ChannelKind::Webhook => {
                let body = event(notice, sender);
                headers.extend(signature::headers(&Key::parse(secret), &notice.id, now_s, body.to_string().as_bytes()));
                body
            }
            ChannelKind::Slack => json!({ "text": text(notice, sender) }),
            ChannelKind::DingTalk => {
                if !secret.is_empty() {
                    let now_ms = sender.now_ms;
                    let mark = if url.contains('?') { '&' } else { '?' };
                    let signature = sign(secret.as_bytes(), &format!("{now_ms}\n{secret}"));
                    url += &format!("{mark}timestamp={now_ms}&sign={}", encoded(&signature));
                }
                json!({ "msgtype": "text", "text": { "content": text(notice, sender) } })
            }
            ChannelKind::Feishu => {
                let mut body = json!({ "msg_type": "text", "content": { "text": text(notice, sender) } });
                if !secret.is_empty() {
                    body["timestamp"] = now_s.to_string().into();
                    body["sign"] = sign(format!("{now_s}\n{secret}").as_bytes(), "").into();
                }
                body
            }
            ChannelKind::Heartbeat => {
                let data = json!({ "cluster_id": sender.cluster_id, "cluster_name": sender.cluster_name });
                json!({ "type": "heartbeat", "data": data })
            }
        };
        Post { url, headers, body: body.to_string() }
    }

    /// Returns the reason why the receiver has not taken the notification.
    pub(super) fn judge(&self, status: u16, body: &[u8]) -> Result<(), String> {
        let (code, detail) = match (status, self.kind) {
            (300..400, _) => return Err(format!("the receiver answered {status}, and the broker follows no redirect")),
            (..200 | 400.., _) => return Err(format!("the receiver answered {status}")),
            (_, ChannelKind::Webhook | ChannelKind::Slack | ChannelKind::Heartbeat) => return Ok(()),
            (_, ChannelKind::DingTalk) => ("errcode", "errmsg"),
            (_, ChannelKind::Feishu) => ("code", "msg"),
        };
        let answer: Value = serde_json::from_slice(body).unwrap_or_default();
        match answer[code].as_i64() {
            Some(0) => Ok(()),
            Some(code) => Err(format!("the receiver answered error {code}: {}", self.scrubbed(&answer[detail]))),
            None => Err(format!("the answer has no {code}, so the address is not that of a bot")),
        }
    }

    /// Removes the secret and every long part of the address, which may be a token.
    fn scrubbed(&self, detail: &Value) -> String {
        let parts = self.url.split(['/', '?', '&', '=']).filter(|part| part.len() >= 8);
        let secrets = parts.chain([self.secret.as_str()]).filter(|part| !part.is_empty());
        let detail = secrets.fold(detail.as_str().unwrap_or_default().to_owned(), |text, part| text.replace(part, "…"));
        detail.chars().filter(|letter| !letter.is_control()).take(DETAIL_CHARS_MAX).collect()
    }
}

fn sign(key: &[u8], message: &str) -> String {
    let mac = <Hmac<Sha256> as KeyInit>::new_from_slice(key).expect("HMAC takes a key of any length");
    base64::write(&mac.chain_update(message).finalize().into_bytes())
}

fn event(notice: &Notice, sender: &Sender<'_>) -> Value {
    let alerts = notice.alerts.iter().map(|state| {
        let mut alert = json!(Alert::of(state, false));
        alert["url"] = format!("{}{}", sender.origin, page(state)).into();
        alert["runbook_url"] = format!("{}{}", sender.origin, Link::remedy(state.series).path()).into();
        alert
    });
    json!({
        "type": if notice.alerts.is_empty() { "alerts.test" } else { "alerts.changed" },
        "timestamp": crate::text::moment::write_rfc3339(sender.now_ms as i64),
        "data": {
            "cluster_id": sender.cluster_id,
            "cluster_name": sender.cluster_name,
            "alerts": alerts.collect::<Value>(),
        },
    })
}

/// The console's page of an alert's object.
fn page(state: &State) -> String {
    let object = &state.object;
    let named = || format!("/console/{}?name={}", object.kind.as_str(), encoded(&object.name));
    let namespace = encoded(&object.namespace);
    match object.kind {
        _ if object.is_cut => "/console/alerts".to_owned(),
        ObjectKind::Group => format!("{}&protocol={}&ns={namespace}", named(), object.protocol),
        ObjectKind::Topic | ObjectKind::Queue | ObjectKind::Table | ObjectKind::Trigger | ObjectKind::Webhook => {
            format!("{}&ns={namespace}", named())
        }
        ObjectKind::Link => format!("{}&ns={namespace}", named()),
        ObjectKind::Site => format!("/console/links?ns={namespace}"),
        ObjectKind::Job => format!("/console/sql-job?name={}&ns={namespace}", encoded(&object.name)),
        ObjectKind::User => "/console/quotas".to_owned(),
        ObjectKind::Node | ObjectKind::Shard => "/console/nodes".to_owned(),
    }
}

/// Replaces the characters from which a chat builds a mention or a link by characters that look alike.
pub(super) fn defused(text: &str) -> String {
    let next_letters = text.chars().skip(1).chain([' ']);
    let harmless = |(letter, next): (char, char)| match letter {
        '<' => '‹',
        '>' => '›',
        '&' => '＆',
        '@' => '＠',
        '[' => '［',
        ':' if next == '/' => '：',
        '.' if next.is_alphabetic() => '․',
        other => other,
    };
    text.chars().zip(next_letters).map(harmless).collect()
}

fn text(notice: &Notice, sender: &Sender<'_>) -> String {
    let Sender { cluster_name, origin, .. } = sender;
    let resolved = notice.alerts.iter().filter(|state| state.resolved_ms.is_some()).count();
    let mut lines = vec![match notice.alerts.len() {
        0 => format!("Polylog {cluster_name}: this is a test, and the channel works."),
        count => format!("Polylog {cluster_name}: {} firing, {resolved} resolved", count - resolved),
    }];
    for state in notice.alerts.iter().take(LINES_MAX) {
        let word = if state.resolved_ms.is_some() { "resolved" } else { state.severity.as_str() };
        let sentence = defused(&state.sentence());
        lines.push(format!("[{word}] {}: {sentence}", state.rule));
    }
    if notice.alerts.len() > LINES_MAX {
        lines.push(format!("and {} more", notice.alerts.len() - LINES_MAX));
    }
    let firing = notice.alerts.iter().take(LINES_MAX).filter(|state| state.resolved_ms.is_none());
    let remedies: BTreeSet<String> = firing.map(|state| Link::remedy(state.series).path()).collect();
    lines.extend(remedies.iter().map(|path| format!("Help: {origin}{path}")));
    lines.push(match &notice.alerts[..] {
        [only] => format!("{origin}{}", page(only)),
        _ => format!("{origin}/console/alerts"),
    });
    lines.join("\n")
}
