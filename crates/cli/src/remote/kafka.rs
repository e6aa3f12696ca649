// SPDX-License-Identifier: Apache-2.0
//! Flags shared by the commands that use the Kafka protocol: address, login, timeout, JSON output.

use super::outcome::CommandError;
use crate::client::Client;
use crate::client::credentials::Credentials;
use clap::Args;
use contract::settings::read_host;
use std::time::Duration;

const DEFAULT_PORT: u16 = 9092;

#[derive(Args, Debug)]
pub struct Broker {
    /// Kafka address of the broker
    #[arg(long, value_name = "HOST:PORT", env = "POLYLOG_SERVER", default_value = "127.0.0.1:9092")]
    server: String,
    #[command(flatten)]
    login: LoginFlags,
    /// Timeout for each request
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = read_timeout)]
    timeout: Duration,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Args, Clone, Debug)]
pub struct LoginFlags {
    /// User and password or access key
    #[arg(long, value_name = "USER:PASSWORD", env = "POLYLOG_LOGIN", hide_env_values = true)]
    login: Option<String>,
    /// Bearer token, used if no --login is given
    #[arg(long, value_name = "TOKEN", env = "POLYLOG_TOKEN", hide_env_values = true)]
    token: Option<String>,
}

impl LoginFlags {
    pub fn credentials(&self) -> Option<Credentials> {
        self.login.clone().map(Credentials::Password).or_else(|| self.token.clone().map(Credentials::Token))
    }
}

pub fn read_timeout(text: &str) -> Result<Duration, String> {
    match ops::text::moment::read_duration_ms(text)? {
        0 => Err("must be greater than 0".to_owned()),
        ms => Ok(Duration::from_millis(ms.unsigned_abs())),
    }
}

impl Broker {
    pub fn connect(&self) -> Result<Client, CommandError> {
        let (host, port) = split_server(&self.server)?;
        Ok(Client::connect(&format!("{host}:{port}"), self.timeout, self.login.credentials())?)
    }
}

/// Splits `HOST[:PORT]`. An IPv6 host comes back in brackets.
pub fn split_server(server: &str) -> Result<(String, u16), CommandError> {
    let (host, port) = read_host(server).map_err(|_| CommandError::usage(format!("{server:?} is not HOST:PORT")))?;
    Ok((if host.contains(':') { format!("[{host}]") } else { host }, port.unwrap_or(DEFAULT_PORT)))
}
