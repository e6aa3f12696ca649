// SPDX-License-Identifier: Apache-2.0
//! The framing of HTTP/1.1 and 1.0: bytes become requests, and responses become bytes.
//!
//! The reader refuses every request that two parsers could frame differently, so nothing can be smuggled past a proxy.
//! Must not know: what a request means. Source: RFC 9112.

mod chunks;
mod head;
mod reader;
mod writer;

pub use head::{HEAD_BYTES_MAX, ResponseMode};
pub use reader::{Fault, Reader, Step};
pub use writer::{CONTINUE, Coding, write_response, write_stream_head};

#[cfg(test)]
mod tests;
