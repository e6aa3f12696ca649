// SPDX-License-Identifier: Apache-2.0
//! Reads request bodies within the node's memory budget.
//!
//! Parsed JSON can take a hundred times the memory of its text, so a body pays for its parsed form as it arrives.
//! Must not know: paths, users, or the meaning of a body.

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use contract::memory::{Charge, ClientMemory};
use ops::admin::AdminError;
use serde::de::DeserializeOwned;
use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;

/// A body must arrive within this time.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// A larger body is refused. Definitions are the largest bodies.
const BYTES_MAX: usize = 16 * 1024 * 1024;

pub const NO_MEMORY: &str =
    "the memory for sessions is full (memory.session_bytes_max); try again, or in smaller parts";

/// Reads a whole body. The caller pays for the text and for its parsed form until the returned bytes are dropped.
///
/// # Errors
/// The body is incomplete or too large, or the caller has no room.
pub async fn read(memory: &ClientMemory, body: Body) -> Result<Bytes, AdminError> {
    let paid = tokio::time::timeout(WAIT_MAX, collect(memory, body)).await.map_err(|_| {
        memory.refused("a body", "HTTP body time", "refused: the body did not arrive in time");
        incomplete()
    })??;
    Ok(Bytes::from_owner(paid))
}

/// Parses a JSON body. An empty body stands for `{}`.
pub fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, AdminError> {
    let parsed = serde_json::from_slice(if body.is_empty() { b"{}" } else { body });
    parsed.map_err(|error| AdminError::invalid(format!("invalid body: {error}")))
}

/// The memory that a JSON text takes together with its parsed form.
pub fn memory_bytes(text: &[u8]) -> usize {
    let mut place = JsonContext::Outside;
    text.iter().map(|byte| place.memory_bytes(*byte)).sum()
}

fn incomplete() -> AdminError {
    AdminError::invalid(format!("the body is incomplete or exceeds {BYTES_MAX} bytes"))
}

struct PaidText {
    text: Vec<u8>,
    charge: Charge,
}

impl AsRef<[u8]> for PaidText {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}

async fn collect(memory: &ClientMemory, mut body: Body) -> Result<PaidText, AdminError> {
    let mut paid = Some(PaidText { text: Vec::new(), charge: memory.charge() });
    let mut place = JsonContext::Outside;
    let mut received_bytes = 0;
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        let Ok(chunk) = frame.map_err(|_| incomplete())?.into_data() else { continue };
        received_bytes += chunk.len();
        if received_bytes > BYTES_MAX {
            memory.refused("a body", "HTTP body size", format_args!("refused: the body exceeds {BYTES_MAX} bytes"));
            return Err(incomplete());
        }
        // The loop discards the rest of a refused body, because clients read the answer only after sending.
        paid.take_if(|paid| paid.charge.try_grow(chunk.iter().map(|byte| place.memory_bytes(*byte)).sum()).is_err());
        if let Some(paid) = &mut paid {
            paid.text.extend_from_slice(&chunk);
        }
    }
    paid.ok_or_else(|| AdminError::unavailable(NO_MEMORY))
}

/// The position in a JSON text, relative to strings.
#[derive(Clone, Copy)]
enum JsonContext {
    Outside,
    InString,
    AfterBackslash,
}

impl JsonContext {
    /// Passes one byte, and returns the memory that the byte takes as text and in a `serde_json::Value`.
    fn memory_bytes(&mut self, byte: u8) -> usize {
        match (*self, byte) {
            // An object allocates a tree node of eleven entries, and an array allocates four values.
            (JsonContext::Outside, b'{') => return 640,
            (JsonContext::Outside, b'[') => return 160,
            (JsonContext::Outside, b',' | b':') => return 64,
            (JsonContext::Outside, b'"') | (JsonContext::AfterBackslash, _) => *self = JsonContext::InString,
            (JsonContext::InString, b'"') => *self = JsonContext::Outside,
            (JsonContext::InString, b'\\') => *self = JsonContext::AfterBackslash,
            _ => {}
        }
        2
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use contract::memory::Budget;

    #[tokio::test]
    async fn a_body_pays_for_its_structure_until_it_is_dropped() {
        let memory = Budget::new("test", 1 << 20).open([127, 0, 0, 1].into(), "http");
        let objects = r#"{"":0},"#.repeat(10_000);
        assert!(read(&memory, format!("[{objects}0]").into()).await.is_err());
        let quoted = read(&memory, serde_json::to_string(&objects).unwrap().into()).await.unwrap();
        assert_eq!(memory.bytes(), 2 * quoted.len());
        drop(quoted);
        assert_eq!(memory.bytes(), 0);
    }
}
