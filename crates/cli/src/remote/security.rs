// SPDX-License-Identifier: Apache-2.0
//! The credentials of the command line, in the forms that HTTP and SASL need.

use contract::login::Mechanism;
use model::base64;

#[derive(Clone)]
pub enum Credentials {
    /// `USER:PASSWORD`.
    Password(String),
    Token(String),
}

impl Credentials {
    /// The value of HTTP's `Authorization` header.
    pub fn authorization(&self) -> String {
        match self {
            Credentials::Password(login) => format!("Basic {}", base64::write(login.as_bytes())),
            Credentials::Token(token) => format!("Bearer {token}"),
        }
    }

    /// The SASL mechanism and its only message.
    pub fn sasl(&self) -> (Mechanism, String) {
        match self {
            Credentials::Password(login) => (Mechanism::Plain, format!("\0{}", login.replacen(':', "\0", 1))),
            Credentials::Token(token) => (Mechanism::OauthBearer, format!("n,,\x01auth=Bearer {token}\x01\x01")),
        }
    }
}
