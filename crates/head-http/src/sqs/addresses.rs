// SPDX-License-Identifier: Apache-2.0
//! The names, URLs and ARNs of queues.
//!
//! Only the queue's name counts in an address. The login chooses the namespace, so any host, region and account pass.
//! Source: Amazon SQS Developer Guide, "Amazon SQS queue and message identifiers".

use super::wire::{Code, SqsError};
use model::percent;

/// The account in every address that the broker writes.
pub const ACCOUNT: &str = "000000000000";
const NEW_NAME_BYTES_MAX: usize = 80;
/// Room for any region and name. A list of move tasks repeats the request's ARN, so a longer text is no ARN.
const ARN_BYTES_MAX: usize = 512;
pub const FIFO_SUFFIX: &str = ".fifo";

/// The broker as one request has named it.
#[derive(Clone, Debug)]
pub struct PublicEndpoint {
    /// Scheme and host, without a slash at the end.
    pub base_url: String,
    pub region: String,
}

impl PublicEndpoint {
    /// Other protocols allow any name, so the URL escapes the name.
    pub fn url(&self, name: &str) -> String {
        format!("{}/{ACCOUNT}/{}", self.base_url, percent::encoded(name, |byte| is_plain(byte) || byte == b'.'))
    }

    pub fn arn(&self, name: &str) -> String {
        format!("arn:aws:sqs:{}:{ACCOUNT}:{name}", self.region)
    }
}

/// Returns the queue's name. As in AWS, a bare name passes for a URL.
///
/// # Errors
/// The URL names no queue.
pub fn name_in_url(url: &str) -> Result<String, SqsError> {
    let last = url.trim_end_matches('/').rsplit('/').next().filter(|last| !last.is_empty());
    let name = last.and_then(percent::decoded);
    name.ok_or_else(|| Code::InvalidAddress.because(format!("The address {url} is not valid.")))
}

/// Returns the queue's name, or `None` if the text is not the ARN of a queue.
pub fn name_in_arn(arn: &str) -> Option<&str> {
    match Vec::from_iter(arn.splitn(6, ':'))[..] {
        ["arn", _, "sqs", _, _, name] if !name.is_empty() && arn.len() <= ARN_BYTES_MAX => Some(name),
        _ => None,
    }
}

/// # Errors
/// SQS would not create a queue of this name and type.
pub fn check_new_name(name: &str, is_fifo: bool) -> Result<(), SqsError> {
    let stem = if is_fifo { name.strip_suffix(FIFO_SUFFIX) } else { Some(name) };
    if name.len() <= NEW_NAME_BYTES_MAX && stem.is_some_and(|stem| !stem.is_empty() && stem.bytes().all(is_plain)) {
        return Ok(());
    }
    Err(Code::InvalidParameterValue.because(format!(
        "A queue's name has 1 to {NEW_NAME_BYTES_MAX} letters, digits, hyphens or underscores. \
         The name ends with {FIFO_SUFFIX} if, and only if, the attribute FifoQueue is true."
    )))
}

pub fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_')
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn every_name_comes_back_from_its_addresses(name in ".{1,20}") {
            let base_url = "http://localhost:7080".to_owned();
            let endpoint = PublicEndpoint { base_url, region: "eu-west-1".to_owned() };
            let arn = endpoint.arn(&name);
            prop_assert_eq!(name_in_arn(&arn), Some(&*name));
            prop_assert_eq!(name_in_url(&endpoint.url(&name)), Ok(name));
        }
    }
}
