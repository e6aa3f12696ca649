// SPDX-License-Identifier: Apache-2.0
//! AMQP's short string, used mostly for names.
//!
//! The specification requires UTF-8. Like RabbitMQ, this type accepts any octets and preserves them.

use bytes::Bytes;
use std::fmt;

/// The limit set by the one-byte length prefix.
pub const SHORT_STRING_BYTES_MAX: usize = u8::MAX as usize;

/// Up to 255 octets, usually a slice of the input buffer.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShortString(Bytes);

impl ShortString {
    /// The empty string.
    pub const EMPTY: ShortString = ShortString(Bytes::new());

    /// `None` if `bytes` is too long.
    pub fn new(bytes: Bytes) -> Option<ShortString> {
        (bytes.len() <= SHORT_STRING_BYTES_MAX).then_some(ShortString(bytes))
    }

    /// Copies human-readable text, truncating with `...` if too long.
    pub fn clipped(text: &str) -> ShortString {
        if text.len() <= SHORT_STRING_BYTES_MAX {
            return ShortString(Bytes::copy_from_slice(text.as_bytes()));
        }
        let kept = &text[..text.floor_char_boundary(SHORT_STRING_BYTES_MAX - 3)];
        ShortString(format!("{kept}...").into())
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The octets, sharing the same buffer.
    pub fn bytes(&self) -> Bytes {
        self.0.clone()
    }

    /// A deep copy for long-lived values, which must not pin the input buffer.
    #[must_use]
    pub fn detached(&self) -> ShortString {
        ShortString(Bytes::copy_from_slice(&self.0))
    }

    /// `None` if the octets are not UTF-8.
    pub fn as_str(&self) -> Option<&str> {
        std::str::from_utf8(&self.0).ok()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<&str> for ShortString {
    /// Meant for short literals. Longer text is truncated as by [`ShortString::clipped`].
    fn from(text: &str) -> ShortString {
        ShortString::clipped(text)
    }
}

impl PartialEq<str> for ShortString {
    fn eq(&self, other: &str) -> bool {
        self.0 == other.as_bytes()
    }
}

impl PartialEq<&str> for ShortString {
    fn eq(&self, other: &&str) -> bool {
        self.0 == other.as_bytes()
    }
}

impl fmt::Display for ShortString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.0))
    }
}

impl fmt::Debug for ShortString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}
