// SPDX-License-Identifier: Apache-2.0
//! A message's properties, and the names that RocketMQ reserves.
//!
//! Properties stay in the text form of the Remoting protocol, so a send parses no map: `name U+0001 value U+0002 ...`.

/// The stored message layout gives the properties a signed 16-bit length.
pub const BYTES_MAX: usize = i16::MAX as usize;

macro_rules! reserved {
    ($($name:ident = $text:literal,)+ ; $($other:literal)|+) => {
        $(pub const $name: &str = $text;)+

        /// True for a name that clients and brokers interpret. Every other property belongs to the application.
        pub fn is_reserved(name: &str) -> bool {
            matches!(name, $($name)|+ | $($other)|+)
        }
    };
}

reserved! {
    BORN_HOST = "__BORNHOST",
    CHECK_IMMUNITY_S = "CHECK_IMMUNITY_TIME_IN_SECONDS",
    CLUSTER = "CLUSTER",
    CORRELATION_ID = "CORRELATION_ID",
    DELAY_LEVEL = "DELAY",
    DLQ_ORIGIN_MESSAGE_ID = "DLQ_ORIGIN_MESSAGE_ID",
    DLQ_ORIGIN_TOPIC = "DLQ_ORIGIN_TOPIC",
    KEYS = "KEYS",
    LITE_TOPIC = "__LITE_TOPIC",
    ORIGIN_MESSAGE_ID = "ORIGIN_MESSAGE_ID",
    POP_CK = "POP_CK",
    PRIORITY = "_SYS_MSG_PRIORITY_",
    PRODUCER_GROUP = "PGROUP",
    REAL_QUEUE_ID = "REAL_QID",
    REAL_TOPIC = "REAL_TOPIC",
    REPLY_TO_CLIENT = "REPLY_TO_CLIENT",
    RETRY_TOPIC = "RETRY_TOPIC",
    SHARDING_KEY = "__SHARDINGKEY",
    START_DELIVER_MS = "__STARTDELIVERTIME",
    TAGS = "TAGS",
    TIMER_DELAY_MS = "TIMER_DELAY_MS",
    TIMER_DELAY_S = "TIMER_DELAY_SEC",
    TIMER_DELETE_KEY = "TIMER_DEL_UNIQKEY",
    TIMER_DELIVER_MS = "TIMER_DELIVER_MS",
    TIMER_ENQUEUE_MS = "TIMER_ENQUEUE_MS",
    TIMER_OUT_MS = "TIMER_OUT_MS",
    TRACE_CONTEXT = "TRACE_CONTEXT",
    TRANSACTION_CHECK_TIMES = "TRANSACTION_CHECK_TIMES",
    TRANSACTION_ID = "__transactionId__",
    TRANSACTION_PREPARED = "TRAN_MSG",
    UNIQUE_KEY = "UNIQ_KEY",
    WAIT = "WAIT",
    ;
    "1ST_POP_TIME" | "ARRIVE_TIME" | "BORN_TIMESTAMP" | "CONSUME_START_TIME" | "INNER_MULTI_DISPATCH"
    | "INNER_MULTI_QUEUE_OFFSET" | "INSTANCE_ID" | "MAX_OFFSET" | "MAX_RECONSUME_TIMES" | "MIN_OFFSET" | "MSG_REGION"
    | "MSG_TYPE" | "POP_CK_OFFSET" | "PUSH_REPLY_TIME" | "RECONSUME_TIME"
    | "TRACE_ON" | "TTL" | "__CRC32#"
}

/// Name-value pairs in the order of their sender.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Properties(String);

impl Properties {
    pub fn from_text(text: String) -> Properties {
        Properties(text)
    }

    pub fn text(&self) -> &str {
        &self.0
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> + Clone {
        pairs(&self.0)
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.iter().find(|pair| pair.0 == name).map(|pair| pair.1)
    }

    /// Appends a property that is not there yet. Skips a pair that fails [`is_expressible`].
    pub fn push(&mut self, name: &str, value: &str) {
        if !is_expressible(name, value) {
            return;
        }
        // Newer clients omit the last separator.
        if !self.0.is_empty() && !self.0.ends_with('\u{2}') {
            self.0.push('\u{2}');
        }
        self.0.extend([name, "\u{1}", value, "\u{2}"]);
    }

    pub fn set(&mut self, name: &str, value: &str) {
        self.remove(name);
        self.push(name, value);
    }

    pub fn remove(&mut self, name: &str) {
        if self.get(name).is_some() {
            *self = self.iter().filter(|pair| pair.0 != name).collect();
        }
    }
}

impl<'a> FromIterator<(&'a str, &'a str)> for Properties {
    fn from_iter<I: IntoIterator<Item = (&'a str, &'a str)>>(pairs: I) -> Properties {
        let mut properties = Properties::default();
        pairs.into_iter().for_each(|(name, value)| properties.push(name, value));
        properties
    }
}

/// False if the name is empty or the pair contains a separator.
pub fn is_expressible(name: &str, value: &str) -> bool {
    !name.is_empty() && is_plain(name) && is_plain(value)
}

/// True if `text` has no separator of the text form.
pub(crate) fn is_plain(text: &str) -> bool {
    !text.bytes().any(|byte| byte == 1 || byte == 2)
}

/// Splits the text form, and skips chunks without a name.
pub(crate) fn pairs(text: &str) -> impl Iterator<Item = (&str, &str)> + Clone {
    text.split('\u{2}').filter_map(|pair| pair.split_once('\u{1}')).filter(|pair| !pair.0.is_empty())
}

/// Appends one pair in the text form.
pub(crate) fn write_pair(out: &mut Vec<u8>, name: &str, value: &str) {
    out.extend_from_slice(name.as_bytes());
    out.push(1);
    out.extend_from_slice(value.as_bytes());
    out.push(2);
}
