// SPDX-License-Identifier: Apache-2.0
//! Expands the text of a sample to its smallest or its largest form.
//!
//! | text | stands for |
//! |---|---|
//! | `<N:x>`, `<N x>`, `<N,x>` | `x` once, or `N` times in the largest form: joined by nothing, spaces or commas |
//! | `<N#>` | the number 10, or `N` in the largest form |
//! | `PARTITIONS`, `RECORD` as `N` | the broker's limits: the partitions of a topic, and the bytes of a record |
//! | `$i` | the index within the innermost repetition |
//! | `$n` | the number of the request, which makes a name new |
//! | `$u`, `$k` | the user and the user's access key |
//!
//! Must not know: any protocol.

use super::encoding::Request;
use super::{SECRET, Wire};
use model::limits::{BATCH_BYTES_MAX, PARTITIONS_PER_TOPIC_MAX};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    Smallest,
    Largest,
}

/// The text of one or several requests.
#[derive(Clone, Debug)]
pub struct Template {
    pub wire: Wire,
    text: String,
}

impl Template {
    pub fn new(wire: Wire, text: &str) -> Template {
        Template { wire, text: text.to_owned() }
    }

    /// The text of a sample's smallest form, which has no repetitions.
    pub fn smallest_text(mut text: &str) -> String {
        expand(&mut text, Size::Smallest)
    }

    /// Whether the request depends on its number.
    pub fn is_numbered(&self) -> bool {
        self.text.contains("$n")
    }

    /// Encodes the request. Without a user, the request carries no credentials.
    ///
    /// # Panics
    /// The text is malformed.
    pub fn request(&self, user: Option<&str>, size: Size, number: u64) -> Request {
        let text = self.text.replace("$n", &number.to_string()).replace("$u", user.unwrap_or("nobody"));
        Request::encode(self.wire, user, &expand(&mut text.replace("$k", SECRET).as_str(), size))
    }
}

/// Consumes `rest` up to the end of the current repetition.
fn expand(rest: &mut &str, size: Size) -> String {
    let mut out = String::new();
    while let Some(at) = rest.find(['<', '>']) {
        let (before, after) = rest.split_at(at);
        out.push_str(before);
        let Some(inside) = after.strip_prefix('<') else {
            *rest = &after[1..];
            return out;
        };
        let (count, inside) = inside.split_at(inside.find([':', ' ', ',', '#']).expect("a repetition has a separator"));
        if let Some(after) = inside.strip_prefix("#>") {
            out += &if size == Size::Largest { largest(count) } else { 10 }.to_string();
            *rest = after;
            continue;
        }
        let count = if size == Size::Largest { largest(count) } else { 1 };
        let separator = inside[..1].trim_matches(':');
        *rest = &inside[1..];
        repeat(&mut out, &expand(rest, size), count, separator);
    }
    out + std::mem::take(rest)
}

fn largest(count: &str) -> usize {
    match count {
        "PARTITIONS" => PARTITIONS_PER_TOPIC_MAX as usize,
        // The rest of the batch is left to the framing and to a protocol's properties.
        "RECORD" => BATCH_BYTES_MAX - 4096,
        digits => digits.parse().expect("a repetition has a count"),
    }
}

fn repeat(out: &mut String, item: &str, count: usize, separator: &str) {
    let parts: Vec<&str> = item.split("$i").collect();
    if parts.len() == 1 {
        out.push_str(&[item, separator].concat().repeat(count));
    } else {
        for index in 0..count {
            out.push_str(&parts.join(&index.to_string()));
            out.push_str(separator);
        }
    }
    out.truncate(out.len() - separator.len());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repetition_appears_once_or_at_its_full_count() {
        let text = "[<3,a$i=<2:x>>] <2 b> <PARTITIONS#>";
        assert_eq!(expand(&mut { text }, Size::Smallest), "[a0=x] b 10");
        assert_eq!(expand(&mut { text }, Size::Largest), "[a0=xx,a1=xx,a2=xx] b b 100000");
    }
}
