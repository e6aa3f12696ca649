// SPDX-License-Identifier: Apache-2.0
//! The entries of `bucket.log_url`, and the words in which messages speak of a log store's settings.
//!
//! ```text
//! s3://NAME/PREFIX?endpoint=http://10.0.0.7:9000&region=eu-west-1&credentials=RACK1
//! ```
//! Invariant: an address holds no secret, so messages, answers and the main bucket may show an address.

use crate::location::Location;
use std::fmt;
use std::str::FromStr;

const FORM: &str = "must be s3://NAME or s3://NAME/PREFIX, optionally with ?endpoint=URL&region=NAME&credentials=NAME";
const BYTES_MAX: usize = 1024;

/// The way to one log store. An empty option takes the main bucket's value.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogAddress {
    /// `s3://NAME` or `s3://NAME/PREFIX`, without a final slash.
    pub url: String,
    pub endpoint: String,
    pub region: String,
    /// `RACK1` selects the variables `RACK1_AWS_…` in place of `AWS_…`.
    pub credentials: String,
}

impl LogAddress {
    /// Reads none, one or three addresses with commas between them.
    ///
    /// # Errors
    /// The text completes a sentence about the setting. It repeats no value, which might hold a password.
    pub fn parse_all(text: &str) -> Result<Vec<LogAddress>, String> {
        let entries = text.split(',').map(str::trim).filter(|entry| !entry.is_empty());
        let all = entries.map(str::parse).collect::<Result<Vec<LogAddress>, _>>()?;
        if !matches!(all.len(), 0 | 1 | 3) {
            return Err(format!("must name one store or three, not {}: two of three acknowledge", all.len()));
        }
        if (0..all.len()).any(|at| all[..at].iter().any(|earlier| earlier.overlaps(&all[at].url, &all[at].endpoint))) {
            return Err("names one store twice. Each store needs its own bucket, prefix or endpoint".to_owned());
        }
        Ok(all)
    }

    /// Whether the two prefixes share keys, as far as their spelling shows.
    pub fn overlaps(&self, url: &str, endpoint: &str) -> bool {
        let own = format!("{}/", self.url);
        let other = format!("{}/", url.trim_end_matches('/'));
        self.endpoint == endpoint.trim_end_matches('/') && (own.starts_with(&other) || other.starts_with(&own))
    }

    /// Makes advice about the main bucket's settings name this store's settings.
    pub(crate) fn reword(&self, advice: &str) -> String {
        let settings = [
            ("bucket.url and bucket.endpoint", "bucket.log_url"),
            ("bucket.endpoint", "the endpoint in bucket.log_url"),
            ("bucket.region", "the region in bucket.log_url"),
        ];
        let advice = settings.iter().fold(advice.to_owned(), |advice, (main, own)| advice.replace(main, own));
        if self.credentials.is_empty() { advice } else { advice.replace("AWS_", &self.variable_prefix()) }
    }

    /// The start of the names of the store's own variables.
    pub(crate) fn variable_prefix(&self) -> String {
        format!("{}_AWS_", self.credentials)
    }
}

impl FromStr for LogAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<LogAddress, String> {
        let (url, options) = text.split_once('?').unwrap_or((text, ""));
        if text.len() > BYTES_MAX || !crate::is_url(url) {
            return Err(FORM.to_owned());
        }
        let mut address = LogAddress { url: url.trim_end_matches('/').to_owned(), ..LogAddress::default() };
        let is_word = |word: &str, sign| word.bytes().all(|letter| letter.is_ascii_alphanumeric() || letter == sign);
        for option in options.split('&').filter(|option| !option.is_empty()) {
            match option.split_once('=') {
                Some(("endpoint", endpoint)) if Location::parse(url, Some(endpoint.to_owned())).is_ok() => {
                    address.endpoint = endpoint.trim_end_matches('/').to_owned();
                }
                Some(("endpoint", _)) => {
                    return Err("needs an endpoint of the form http[s]://HOST[:PORT], without credentials".to_owned());
                }
                Some(("region", region)) if is_word(region, b'-') => address.region = region.to_owned(),
                Some(("credentials", name)) if is_word(name, b'_') => address.credentials = name.to_owned(),
                Some(("credentials", _)) => {
                    return Err(
                        "takes no key: credentials=RACK1 selects RACK1_AWS_ACCESS_KEY_ID and its kin".to_owned()
                    );
                }
                _ => return Err(FORM.to_owned()),
            }
        }
        Ok(address)
    }
}

impl fmt::Display for LogAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)?;
        let options = [("endpoint", &self.endpoint), ("region", &self.region), ("credentials", &self.credentials)];
        let given = options.iter().filter(|(_, value)| !value.is_empty());
        given.zip(['?', '&', '&']).try_for_each(|((name, value), sign)| write!(f, "{sign}{name}={value}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_reads_back_from_its_text() {
        let texts = ["s3://a", "s3://b/p?region=eu-west-1", "s3://a?endpoint=http://h:9&region=r&credentials=RACK_1"];
        let all = LogAddress::parse_all(&texts.join(" , ")).unwrap();
        assert_eq!(all.iter().map(LogAddress::to_string).collect::<Vec<_>>(), texts);
        assert_eq!(all[2].reword("Check AWS_ACCESS_KEY_ID"), "Check RACK_1_AWS_ACCESS_KEY_ID");
    }

    #[test]
    fn a_wrong_list_is_refused_without_repeating_a_password() {
        for (text, why) in [
            ("s3://a,s3://b", "one store or three"),
            ("s3://a/p,s3://b,s3://a", "twice"),
            ("s3://me:hunter2@a", "must be s3://"),
            ("s3://a?secret=hunter2", "must be s3://"),
            ("s3://a?endpoint=http://me:hunter2@h", "without credentials"),
            ("s3://a?credentials=me:hunter2", "takes no key"),
        ] {
            let error = LogAddress::parse_all(text).unwrap_err();
            assert!(error.contains(why) && !error.contains("hunter2"), "{text}: {error}");
        }
    }
}
