// SPDX-License-Identifier: Apache-2.0
//! The place of the node's objects: endpoint, bucket and prefix.
//!
//! Invariant: a location holds no credentials, so messages and logs may show a location.

use std::fmt;

/// The domains of stores that charge for each request.
const CLOUDS: [&str; 7] = [
    ".amazonaws.com",
    ".amazonaws.com.cn",
    ".googleapis.com",
    ".r2.cloudflarestorage.com",
    ".aliyuncs.com",
    ".myqcloud.com",
    ".oraclecloud.com",
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    /// `None` means Amazon S3.
    pub endpoint: Option<String>,
    pub bucket: String,
    /// Empty, or ends in `/`.
    pub prefix: String,
}

impl Location {
    /// # Errors
    /// The text names the wrong setting without its value, which might hold a password.
    pub fn parse(url: &str, endpoint: Option<String>) -> Result<Location, String> {
        let is_name = |name: &str| {
            let is_plain = name.bytes().all(|letter| letter.is_ascii_alphanumeric() || b"-_.=".contains(&letter));
            is_plain && !matches!(name, "" | "." | "..")
        };
        let path = url.strip_prefix("s3://").map(|path| path.trim_end_matches('/'));
        let path = path.filter(|path| path.split('/').all(is_name)).ok_or(
            "bucket.url (--bucket) must be s3://NAME or s3://NAME/PREFIX, of letters, digits and the signs - _ . =",
        )?;
        if endpoint.as_deref().is_some_and(|endpoint| host(endpoint).is_none()) {
            let why = "bucket.endpoint must be https://HOST[:PORT] or http://HOST[:PORT], without credentials";
            return Err(why.to_owned());
        }
        let (bucket, prefix) = match path.split_once('/') {
            Some((bucket, prefix)) => (bucket, format!("{prefix}/")),
            None => (path, String::new()),
        };
        Ok(Location { endpoint, bucket: bucket.to_owned(), prefix })
    }

    pub fn charges_for_requests(&self) -> bool {
        let host = self.endpoint.as_deref().and_then(host);
        host.is_none_or(|host| CLOUDS.iter().any(|cloud| host.ends_with(cloud)))
    }

    /// A bucket of S3 Express, which lists in any order and knows no `start-after`.
    pub fn is_directory_bucket(&self) -> bool {
        self.bucket.ends_with("--x-s3")
    }

    pub fn is_plaintext(&self) -> bool {
        self.endpoint.as_ref().is_some_and(|endpoint| endpoint.starts_with("http://"))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("s3://{}/{}", self.bucket, self.prefix).trim_end_matches('/'))
    }
}

/// True for `s3://NAME` or `s3://NAME/PREFIX` with names that every store accepts.
pub fn is_url(url: &str) -> bool {
    Location::parse(url, None).is_ok()
}

fn host(endpoint: &str) -> Option<String> {
    // The S3 client parses the address with both libraries, and panics if one library objects.
    let url = reqwest::Url::parse(endpoint).ok()?;
    let _ = endpoint.parse::<http::Uri>().ok()?;
    let is_web = ["http://", "https://"].iter().any(|scheme| endpoint.starts_with(scheme));
    url.host_str().filter(|_| is_web && !endpoint.contains(['@', '?', '#'])).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_a_bucket_and_an_optional_prefix() {
        for (url, prefix) in [("s3://logs", ""), ("s3://logs/", ""), ("s3://logs/a/b", "a/b/")] {
            let location = Location::parse(url, None).unwrap();
            assert_eq!((location.bucket.as_str(), location.prefix.as_str()), ("logs", prefix));
            assert_eq!(location.to_string(), url.trim_end_matches('/'));
        }
    }

    #[test]
    fn a_wrong_address_is_refused_without_repeating_a_password() {
        for url in ["", "logs", "s3://", "s3://logs//a", "s3://logs/../a", "s3://me:hunter2@logs"] {
            assert!(!Location::parse(url, None).unwrap_err().contains("hunter2"));
        }
        for endpoint in ["store:9000", "http://", "http://a b", "http://a:99999", "https://me:hunter2@store"] {
            assert!(!Location::parse("s3://logs", Some(endpoint.into())).unwrap_err().contains("hunter2"));
        }
    }

    #[test]
    fn only_a_cloud_charges_for_requests() {
        let endpoints = [None, Some("https://s3.eu-west-1.amazonaws.com:443/"), Some("http://127.0.0.1:9000")];
        let locations = endpoints.map(|endpoint| Location::parse("s3://logs", endpoint.map(Into::into)).unwrap());
        assert_eq!(locations.map(|location| location.charges_for_requests()), [true, true, false]);
    }
}
