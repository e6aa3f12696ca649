// SPDX-License-Identifier: Apache-2.0
//! The rules for the queue and exchange names in a method: omitted names, line ends, and the reserved prefix.

use crate::errors::Refusal;
use crate::wire::ShortString;

/// A channel's implicit names.
#[derive(Debug, Default)]
pub struct Names {
    /// The queue declared last.
    pub queue: Option<ShortString>,
    /// The queue behind `amq.rabbitmq.reply-to`, and its consumer.
    pub reply_to: Option<(ShortString, u64)>,
}

impl Names {
    /// Resolves an empty name to the queue declared last.
    ///
    /// # Errors
    /// The name is empty and the channel has declared no queue.
    pub fn queue(&self, named: &ShortString) -> Result<ShortString, Refusal> {
        if !named.is_empty() {
            return Ok(named.clone());
        }
        self.queue.clone().ok_or(Refusal::NoneDeclared)
    }
}

/// Strips CR and LF from a declared name, as RabbitMQ does.
pub fn strip_newlines(name: &ShortString) -> ShortString {
    let is_end = |byte: &u8| matches!(byte, b'\r' | b'\n');
    if !name.as_bytes().iter().any(is_end) {
        return name.clone();
    }
    let kept: Vec<u8> = name.as_bytes().iter().copied().filter(|byte| !is_end(byte)).collect();
    ShortString::new(kept.into()).unwrap_or_default()
}

/// Whether the name has the `amq.` prefix, which only the broker may use.
pub fn is_reserved(name: &ShortString) -> bool {
    name.as_bytes().starts_with(b"amq.")
}
