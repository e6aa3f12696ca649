// SPDX-License-Identifier: Apache-2.0
//! The flags that say who the user is and which brokers the user trusts. Every protocol takes the same flags.

use super::HEADING;
use crate::outcome::CommandError;
use clap::Args;
use contract::users::GUEST;
use kafka_client::tls::{self, Identity, Tls};
use rustls::pki_types::CertificateDer;
use std::path::{Path, PathBuf};

#[derive(Args, Clone, Debug)]
pub struct Security {
    /// Stored addresses and token; see `polylog context`
    #[arg(long, value_name = "NAME", env = "POLYLOG_CONTEXT", hide_env_values = true, help_heading = HEADING)]
    context: Option<String>,
    /// User with password or access key
    #[arg(long, value_name = "USER:SECRET", env = "POLYLOG_LOGIN", hide_env_values = true, help_heading = HEADING)]
    login: Option<String>,
    /// Bearer token, in place of --login
    #[arg(long, value_name = "TOKEN", env = "POLYLOG_TOKEN", hide_env_values = true, help_heading = HEADING)]
    token: Option<String>,
    /// Trust only the authorities in this PEM file
    #[arg(long, value_name = "FILE", env = "POLYLOG_CA_FILE", hide_env_values = true, help_heading = HEADING)]
    pub(super) ca_file: Option<PathBuf>,
    /// Present this client certificate
    #[arg(long, value_name = "FILE", env = "POLYLOG_CERT_FILE", hide_env_values = true, help_heading = HEADING)]
    cert_file: Option<PathBuf>,
    /// The certificate's key, if --cert-file lacks the key
    #[arg(long, value_name = "FILE", env = "POLYLOG_KEY_FILE", hide_env_values = true, help_heading = HEADING)]
    #[arg(requires = "cert_file")]
    key_file: Option<PathBuf>,
}

#[derive(Clone)]
pub enum Credentials {
    Password { user: String, password: String },
    Token(String),
}

impl Credentials {
    /// The user that a fresh broker admits from loopback.
    pub fn guest() -> Credentials {
        Credentials::Password { user: GUEST.to_owned(), password: GUEST.to_owned() }
    }
}

impl Security {
    pub fn of_token(token: Option<String>, ca_file: Option<PathBuf>) -> Security {
        Security { context: None, login: None, token, ca_file, cert_file: None, key_file: None }
    }

    pub fn of_files(ca_file: Option<PathBuf>, cert_file: Option<PathBuf>, key_file: Option<PathBuf>) -> Security {
        Security { cert_file, key_file, ..Security::of_token(None, ca_file) }
    }

    /// Returns `None` if the flags name no user.
    pub fn credentials(&self) -> Result<Option<Credentials>, CommandError> {
        if self.login.is_some() && self.token.is_some() {
            return Err(CommandError::usage("pass only one of --login (POLYLOG_LOGIN) and --token (POLYLOG_TOKEN)"));
        }
        let Some(login) = &self.login else { return Ok(self.token.clone().map(Credentials::Token)) };
        // The message must not repeat the value, which may be a bare password.
        let (user, password) = login.split_once(':').ok_or_else(|| CommandError::usage("--login needs USER:SECRET"))?;
        Ok(Some(Credentials::Password { user: user.to_owned(), password: password.to_owned() }))
    }

    /// Whether a flag names a file that only TLS uses.
    pub fn names_tls_files(&self) -> bool {
        self.ca_file.is_some() || self.cert_file.is_some()
    }

    /// The authorities of `--ca-file`, or else those of the system.
    pub fn roots(&self) -> Result<Vec<CertificateDer<'static>>, CommandError> {
        match &self.ca_file {
            Some(file) => Ok(tls::read_certificates(file)?),
            None => tls::system_roots().map_err(|error| CommandError::usage(format!("{error}; pass --ca-file"))),
        }
    }

    /// The files of the client's certificate and key.
    pub fn identity_files(&self) -> Option<(&Path, &Path)> {
        let certificate = self.cert_file.as_deref()?;
        Some((certificate, self.key_file.as_deref().unwrap_or(certificate)))
    }

    pub fn tls(&self) -> Result<Tls, CommandError> {
        let identity = self.identity_files().map(|(certificate, key)| Identity::read(certificate, key)).transpose()?;
        Ok(Tls::new(self.roots()?, identity)?)
    }
}
