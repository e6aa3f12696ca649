// SPDX-License-Identifier: Apache-2.0
//! The headers of a call: its method, its client, its deadline and its signature.
//!
//! ```text
//! authorization: MQv2-HMAC-SHA1 Credential=KEY, SignedHeaders=x-mq-date-time, Signature=HEX
//! ```
//! The signature covers only the date, which several clients write in local time without a zone.
//! The broker therefore accepts a signature for a day around its date, and only TLS prevents a replay within that time.

use bytes::Bytes;
use chrono::{DateTime, NaiveDateTime};
use contract::grpc;
use contract::login::{Proof, Secret};
use std::sync::Arc;

const PATH_PREFIX: &str = "/apache.rocketmq.v2.MessagingService/";
/// A longer header counts as missing, which bounds the memory of an open call.
const HEADER_BYTES_MAX: usize = 512;
/// Local times differ from UTC by at most 14 hours. The remainder allows for a wrong clock.
const DATE_SKEW_MS_MAX: u64 = 24 * 3_600_000;

macro_rules! methods {
    ($($name:ident)+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Method {
            $($name,)+
        }

        impl Method {
            pub const ALL: &[Method] = &[$(Method::$name),+];

            pub fn name(self) -> &'static str {
                match self {
                    $(Method::$name => stringify!($name),)+
                }
            }
        }
    };
}

methods! {
    SendMessage ReceiveMessage AckMessage ChangeInvisibleDuration ForwardMessageToDeadLetterQueue
    QueryRoute QueryAssignment Heartbeat Telemetry NotifyClientTermination EndTransaction RecallMessage
    PullMessage UpdateOffset GetOffset QueryOffset SyncLiteSubscription
}

#[derive(Clone, Debug)]
pub struct Metadata {
    pub method: Method,
    pub client_id: Arc<str>,
    /// `None` if the header `authorization` is malformed.
    pub proof: Option<Proof>,
    pub timeout_ms: Option<u64>,
}

impl Method {
    pub(super) fn is_poll(self) -> bool {
        matches!(self, Method::ReceiveMessage | Method::PullMessage)
    }
}

impl Metadata {
    pub(super) fn read<'a>(path: &str, header: impl Fn(&str) -> Option<&'a str>) -> Result<Metadata, grpc::Status> {
        // A token exceeds the bound of the other headers. The transport bounds all headers together.
        let session_token = header("x-mq-session-token");
        let authorization = header("authorization");
        let header = |name| header(name).filter(|value| value.len() <= HEADER_BYTES_MAX);
        let name = path.strip_prefix(PATH_PREFIX);
        let method = Method::ALL.iter().find(|method| Some(method.name()) == name);
        Ok(Metadata {
            method: *method.ok_or_else(|| grpc::Code::Unimplemented.because(format!("Method not found: {path}")))?,
            client_id: header("x-mq-client-id").unwrap_or_default().trim().into(),
            proof: authorization
                .map_or(Some(Proof::Absent), |value| proof(value, header("x-mq-date-time"), session_token)),
            timeout_ms: header("grpc-timeout").and_then(grpc::timeout_ms),
        })
    }
}

/// True if the signed text is a date near `now_ms`. Any other text may come from a recorded Remoting request.
pub(super) fn is_recent(signed: &[Secret], now_ms: u64) -> bool {
    let [Secret(date)] = signed else { return false };
    let date = str::from_utf8(date).unwrap_or_default();
    let usual = NaiveDateTime::parse_from_str(date, "%Y%m%dT%H%M%SZ").map(|time| time.and_utc());
    // Apache's Rust client writes RFC 3339.
    let time = usual.or_else(|_| DateTime::parse_from_rfc3339(date).map(|time| time.to_utc()));
    time.is_ok_and(|time| time.timestamp_millis().abs_diff(now_ms as i64) <= DATE_SKEW_MS_MAX)
}

fn proof(authorization: &str, date: Option<&str>, session_token: Option<&str>) -> Option<Proof> {
    let fields = authorization.strip_prefix("MQv2-HMAC-SHA1 ")?;
    let field = |name| fields.split(',').find_map(|field| field.trim().strip_prefix(name));
    // A region and a service may follow the key. Python's and Go's clients sign even without a key.
    let user = field("Credential=")?.split('/').next()?;
    if user.is_empty() {
        return Some(Proof::Absent);
    }
    let hex = field("Signature=")?;
    let byte = |at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
    let signature = Secret((0..hex.len()).step_by(2).map(byte).collect::<Option<_>>()?);
    Some(Proof::Signature {
        user: user.into(),
        signed: vec![Secret(Bytes::copy_from_slice(date?.as_bytes()))],
        or_signed: Vec::new(),
        signature,
        session_token: session_token.map(|token| Secret(token.to_owned().into())),
    })
}
