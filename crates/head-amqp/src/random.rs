// SPDX-License-Identifier: Apache-2.0
//! Server-generated names of queues and consumers.

use model::random::Random;

/// The URL-safe base64 alphabet.
const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// 128 bits in base64.
const NAME_LETTERS: usize = 22;

/// Generates a name in RabbitMQ's format: the prefix, then 128 bits as 22 URL-safe characters.
pub fn name(random: &mut Random, prefix: &str) -> String {
    let mut bits = (u128::from(random.u64()) << 64) | u128::from(random.u64());
    let mut name = String::with_capacity(prefix.len() + NAME_LETTERS);
    name.push_str(prefix);
    for _ in 0..NAME_LETTERS {
        name.push(char::from(LETTERS[(bits & 63) as usize]));
        bits >>= 6;
    }
    name
}
