// SPDX-License-Identifier: Apache-2.0
//! `polylog console` prints an address that logs a browser in once.
//!
//! JSON: `{user, url, expires_at_ms}`.

use crate::outcome::CommandError;
use crate::remote::api::{Api, parse};
use crate::terminal::output::{Output, plain};
use clap::Args;
use ops::admin::consoles::ConsoleLogin;
use serde_json::json;

#[derive(Args, Debug)]
pub struct Console {
    /// With the token in the data directory: the user to log in [default: the only administrator]
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    #[command(flatten)]
    api: Api,
}

impl Console {
    pub fn run(&self) -> Result<(), CommandError> {
        let answer = self.api.call("console", "POST", "console/logins", Some(&json!({ "user": self.user })))?;
        let ConsoleLogin { user, path, expires_at_ms } = parse(answer)?;
        let url = format!("{}{path}", self.api.address()?);
        if !self.api.json {
            tell!("This address logs {} in once, within a minute:", plain(&user));
        }
        let document = json!({ "user": user, "url": url, "expires_at_ms": expires_at_ms });
        Output::new(self.api.json).document_or_texts(&document, std::iter::once(plain(&url) + "\n"))
    }
}
