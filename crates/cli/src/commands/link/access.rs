// SPDX-License-Identifier: Apache-2.0
//! The flags that lead into another broker, for `polylog link create` and `polylog migrate check`.
//!
//! The password comes from standard input, because other users can read a command line.

use crate::outcome::CommandError;
use crate::remote::http::{Address, Http, Request};
use crate::remote::security::{Credentials, Security};
use crate::terminal::prompt::read_secret;
use clap::Args;
use kafka_client::Tls;
use ops::admin::links::is_loopback;
use serde_json::Value;
use std::path::PathBuf;
use std::time::Duration;

pub const OTHER_SIDE: &str = "The other side";
const MECHANISMS: [&str; 3] = ["plain", "scram-sha-256", "scram-sha-512"];

#[derive(Args, Debug)]
pub struct RemoteAccess {
    /// The user there; the password is the first line of standard input
    #[arg(long, value_name = "NAME", help_heading = OTHER_SIDE)]
    pub remote_user: Option<String>,
    /// The namespace there
    #[arg(long, alias = "remote-vhost", value_name = "NAME", help_heading = OTHER_SIDE)]
    pub remote_namespace: Option<String>,
    /// Kafka's SASL mechanism [default: plain]
    #[arg(long, value_name = "NAME", value_parser = MECHANISMS, help_heading = OTHER_SIDE)]
    pub sasl: Option<String>,
    /// Use no TLS [default: only on loopback]
    #[arg(long, help_heading = OTHER_SIDE, conflicts_with_all = ["remote_tls", "remote_ca", "remote_cert"])]
    pub plaintext: bool,
    /// Use TLS, even on loopback
    #[arg(long, help_heading = OTHER_SIDE)]
    pub remote_tls: bool,
    /// PEM file of the authorities to trust [default: the system's]
    #[arg(long, value_name = "FILE", help_heading = OTHER_SIDE)]
    pub remote_ca: Option<PathBuf>,
    /// The name in the other side's certificate [default: the host]
    #[arg(long, value_name = "NAME", help_heading = OTHER_SIDE)]
    pub remote_name: Option<String>,
    /// PEM file of the certificate that the link shows
    #[arg(long, value_name = "FILE", requires = "remote_key", help_heading = OTHER_SIDE)]
    pub remote_cert: Option<PathBuf>,
    /// PEM file of that certificate's key
    #[arg(long, value_name = "FILE", requires = "remote_cert", help_heading = OTHER_SIDE)]
    pub remote_key: Option<PathBuf>,
}

impl RemoteAccess {
    /// Reads the password of `--remote-user`. `None` without that flag.
    pub fn password(&self) -> Result<Option<String>, CommandError> {
        if self.remote_user.as_ref().is_none_or(String::is_empty) {
            return Ok(None);
        }
        let missing = || CommandError::usage("standard input lacks the password of --remote-user");
        read_secret("Password at the other side")?.ok_or_else(missing).map(Some)
    }

    /// The TLS with which this process dials `addresses`, chosen as a link chooses. `None` is plaintext.
    pub fn tls(&self, addresses: &[String]) -> Result<Option<Tls>, CommandError> {
        let names_tls = self.remote_ca.is_some() || self.remote_cert.is_some() || self.remote_name.is_some();
        if self.plaintext || !(self.remote_tls || names_tls || !addresses.iter().all(|it| is_loopback(it))) {
            return Ok(None);
        }
        Ok(Some(self.security().tls()?.with_server_name(self.remote_name.clone())))
    }

    /// Gets a path of the JSON API at `HOST:PORT`, as `guest` if `login` has no user and password.
    pub fn get_json(
        &self,
        address: &String,
        login: Option<(String, String)>,
        path: &str,
        timeout: Duration,
    ) -> Result<Value, CommandError> {
        if self.remote_name.is_some() {
            return Err(CommandError::usage("HTTPS checks the host of --from, and takes no --remote-name"));
        }
        let scheme = if self.tls(std::slice::from_ref(address))?.is_some() { "https" } else { "http" };
        let http = Http::new(Address::read(&format!("{scheme}://{address}"))?, &self.security(), timeout)?;
        let login = login.map_or_else(Credentials::guest, |(user, password)| Credentials::Password { user, password });
        let url = format!("{}{}", http.address, path.split('?').next().unwrap_or(path));
        let failed = |why: String| CommandError::failed(format!("{url}: {why}"));
        let answer = http.ask_other(&Request::get(path), Some(&login)).map_err(|error| failed(error.to_string()))?;
        match serde_json::from_slice::<Value>(&answer.body) {
            Ok(body) if answer.status == 200 => Ok(body),
            Ok(body) => Err(failed(format!("status {}, {}", answer.status, body["reason"]))),
            Err(_) => Err(failed(format!("status {}, and no JSON", answer.status))),
        }
    }

    fn security(&self) -> Security {
        Security::of_files(self.remote_ca.clone(), self.remote_cert.clone(), self.remote_key.clone())
    }
}
