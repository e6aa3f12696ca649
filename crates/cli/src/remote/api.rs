// SPDX-License-Identifier: Apache-2.0
//! The command line's client of `/v1`.
//!
//! Owns: the flags that name the node and the user, paging, and the translation of statuses into exit codes.
//! Must not know: the meaning of a request.

use super::broker::{LoginFlags, read_timeout, split_server};
use super::outcome::{CommandError, FAILED, NOT_FOUND, UNREACHABLE};
use super::output::{Column, Output, Table, plain};
use crate::client::credentials::Credentials;
use crate::client::refusal::ClientError;
use crate::client::{Client, http};
use clap::Args;
use ops::api::shapes::NodeAnswer;
use ops::text::nearest::nearest;
use ops::text::query::encoded;
use secrets::operator_token;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

const DEFAULT_PORT: u16 = 7070;
/// The default data directory, and the data directory of the container and the systemd unit.
const DATA_DIRS: [&str; 2] = ["polylog-data", "/var/lib/polylog"];

/// The command line prints RabbitMQ's words, which the users of queues know. Each pair is `/v1`'s word and that word.
const PRINTED_NAMES: [(&str, &str); 6] = [
    ("namespaces", "vhosts"),
    ("namespace", "vhost"),
    ("apply_to", "apply-to"),
    ("key", "routing_key"),
    ("ready", "messages_ready"),
    ("unacknowledged", "messages_unacknowledged"),
];

#[derive(Args, Clone, Debug)]
pub struct Api {
    /// HTTP address of the node [default: 127.0.0.1:7070]
    #[arg(long, value_name = "HOST:PORT", env = "POLYLOG_API")]
    api: Option<String>,
    #[command(flatten)]
    login: LoginFlags,
    /// Data directory whose token replaces a login [default: ./polylog-data or /var/lib/polylog]
    #[arg(long, value_name = "DIR", env = "POLYLOG_DATA_DIR")]
    data_dir: Option<PathBuf>,
    /// Time limit of one request
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = read_timeout)]
    timeout: Duration,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// The flags of `topic` and `group`, which scripts mix with `produce` and `consume`.
#[derive(Args, Debug)]
pub struct NodeFlags {
    /// Kafka address of the node; the command refuses to act on any other node
    #[arg(long, value_name = "HOST:PORT", env = "POLYLOG_SERVER")]
    server: Option<String>,
    #[command(flatten)]
    api: Api,
}

/// A column's heading and the printed name of its field.
pub type Shown = (Column, &'static str);

impl NodeFlags {
    /// Returns the node's API and the node's id.
    ///
    /// A script that names only `--server` must never change the topics of another node that answers on the HTTP port.
    pub fn connect(&self) -> Result<(Api, i32), CommandError> {
        let (mut api, mut expected) = (self.api.clone(), None);
        if let Some(server) = &self.server {
            let (host, port) = split_server(server)?;
            let metadata = Client::connect(&format!("{host}:{port}"), api.timeout, api.login.credentials())?
                .metadata(Some(&[]))?;
            expected = Some((server, metadata.cluster_id.unwrap_or_default()));
            api.api.get_or_insert(format!("{host}:{DEFAULT_PORT}"));
        }
        let node: NodeAnswer = parse(api.call("node", "GET", "node", None)?)?;
        match expected {
            Some((server, cluster_id)) if cluster_id.as_str() != node.cluster_id => Err(CommandError::usage(format!(
                "{server} and http://{} are different brokers: pass the HTTP address of {server} with --api",
                api.address()
            ))),
            _ => Ok((api, node.node_id)),
        }
    }
}

impl Api {
    /// Sends one request to `/v1/{path}`. Error messages begin with `subject`.
    pub fn call(&self, subject: &str, method: &str, path: &str, body: Option<&Value>) -> Result<Value, CommandError> {
        let (address, body) = (self.address(), body.map(Value::to_string));
        let body = body.as_ref().map(String::as_bytes);
        let answer = self.ask(&address, (method, &format!("/v1/{path}")), body);
        let answer = answer.map_err(|error| {
            let text = format!("no response from http://{address}: {error}. Set the address with --api or POLYLOG_API");
            CommandError::new(UNREACHABLE, text)
        })?;
        let (exit, hint, problem) = match (answer.status, serde_json::from_slice::<Value>(&answer.body)) {
            (204, _) => return Ok(Value::Null),
            (200, Ok(body)) => return Ok(body),
            (status, Err(_)) => {
                return Err(CommandError::failed(format!("http://{address} answered {status} without JSON")));
            }
            (401 | 403, Ok(problem)) => (FAILED, " (set the user with --login or POLYLOG_LOGIN)", problem),
            (404, Ok(problem)) => (NOT_FOUND, "", problem),
            (_, Ok(problem)) => (FAILED, "", problem),
        };
        let lines: Vec<String> = problem["detail"].as_str().unwrap_or("refused").lines().map(plain).collect();
        Err(CommandError::new(exit, format!("{subject}: {}{hint}", lines.join("\n"))))
    }

    /// Gets an object, or `None` if the object does not exist.
    pub fn find<T: DeserializeOwned>(&self, subject: &str, path: &str) -> Result<Option<T>, CommandError> {
        match self.call(subject, "GET", path, None) {
            Err(CommandError { exit: NOT_FOUND, .. }) => Ok(None),
            answer => parse(answer?).map(Some),
        }
    }

    /// Gets all pages of a list. `parameters` is a query string and may be empty.
    pub fn rows<T: DeserializeOwned>(&self, plural: &str, parameters: &str) -> Result<Vec<T>, CommandError> {
        let (mut rows, mut after) = (Vec::new(), String::new());
        loop {
            let mut page: serde_json::Map<_, _> =
                parse(self.call(plural, "GET", &format!("{plural}?limit=1000&{parameters}{after}"), None)?)?;
            rows.extend(parse::<Vec<T>>(page.remove(plural).unwrap_or_default())?);
            match page.get("next_after").and_then(Value::as_str) {
                Some(cursor) => after = format!("&after={}", encoded(cursor)),
                None => return Ok(rows),
            }
        }
    }

    /// Reports a missing topic or group and suggests the nearest value of the list's `field`.
    pub fn missing(&self, noun: &'static str, field: &str, name: &str) -> CommandError {
        let rows: Vec<Value> = self.rows(&format!("{noun}s"), "").unwrap_or_default();
        let nearest = nearest(name, rows.iter().map(|row| cell(&row[field])));
        ClientError::NotFound { what: noun, name: name.to_owned(), nearest }.into()
    }

    /// Prints a list under its printed name, as JSON with all fields or as a table of `columns`.
    pub fn list(&self, name: &str, parameters: &str, columns: &[Shown]) -> Result<(), CommandError> {
        let plural = PRINTED_NAMES.iter().find(|(_, printed)| *printed == name).map_or(name, |(own, _)| own);
        let rows: Vec<Value> = self.rows(plural, parameters)?.into_iter().map(with_printed_names).collect();
        self.print(&json!({ name: rows }), &rows, columns)
    }

    /// Prints `document` as JSON, or else `rows` as a table.
    pub fn print(&self, document: &Value, rows: &[Value], columns: &[Shown]) -> Result<(), CommandError> {
        Output::new(self.json).document_or_texts(document, std::iter::once_with(|| table(rows, columns)))
    }

    /// Reports a finished change.
    pub fn say(&self, verb: &str, names: &[String]) -> Result<(), CommandError> {
        self.report(&json!({ "done": names }), names.iter().map(|name| format!("{verb}: {name}")))
    }

    /// Prints `document` as JSON, or else `lines` on standard error.
    pub fn report(&self, document: &Value, lines: impl Iterator<Item = String>) -> Result<(), CommandError> {
        if self.json {
            return Output::new(true).document(document);
        }
        lines.for_each(|line| eprintln!("{line}"));
        Ok(())
    }

    /// Deletes topics or groups. A refusal does not stop the remaining deletions.
    pub fn delete_each(&self, noun: &str, names: &[String], path: impl Fn(&str) -> String) -> Result<(), CommandError> {
        let (mut deleted, mut errors) = (Vec::new(), Vec::new());
        for name in names {
            match self.call(&format!("{noun} {name:?}"), "DELETE", &path(name), None) {
                Ok(_) => deleted.push(name),
                Err(error) => errors.push(error),
            }
        }
        self.report(&json!({ "deleted": deleted }), deleted.iter().map(|name| format!("deleted: {name}")))?;
        CommandError::all(errors)
    }

    /// Logs in as the flags say, else with the token in the data directory, else as `guest`.
    fn ask(&self, address: &str, request: (&str, &str), body: Option<&[u8]>) -> io::Result<http::Answer> {
        let ask = |address: &str, credentials| http::ask(address, &credentials, self.timeout, request, body);
        if let Some(credentials) = self.login.credentials() {
            return ask(address, credentials);
        }
        if let Some((own, token)) = self.operator_token(address) {
            let answer = ask(&own.to_string(), Credentials::Token(token))?;
            // The file may be left over from an earlier node at the same address.
            if answer.status != 401 {
                return Ok(answer);
            }
        }
        ask(address, Credentials::Password("guest:guest".to_owned()))
    }

    /// A token goes only to the address of the node that wrote the token.
    fn operator_token(&self, address: &str) -> Option<(SocketAddr, String)> {
        let dirs = self.data_dir.clone().into_iter().chain(DATA_DIRS.map(PathBuf::from));
        let is_meant = |own: SocketAddr| address.to_socket_addrs().is_ok_and(|mut all| all.any(|one| one == own));
        dirs.filter_map(|dir| operator_token::read(&dir)).find(|(own, _)| is_meant(*own))
    }

    fn address(&self) -> String {
        let of_data_dir = || Some(operator_token::read(self.data_dir.as_ref()?)?.0.to_string());
        self.api.clone().or_else(of_data_dir).unwrap_or_else(|| format!("127.0.0.1:{DEFAULT_PORT}"))
    }
}

pub fn parse<T: DeserializeOwned>(answer: Value) -> Result<T, CommandError> {
    serde_json::from_value(answer).map_err(|error| CommandError::failed(format!("unexpected answer: {error}")))
}

/// Returns the query parameter that selects a vhost, or nothing for all vhosts.
pub fn in_vhost(vhost: Option<&String>) -> String {
    vhost.map(|vhost| format!("namespace={}", encoded(vhost))).unwrap_or_default()
}

pub fn table(rows: &[Value], columns: &[Shown]) -> String {
    let mut table = Table::new(&columns.iter().map(|(column, _)| *column).collect::<Vec<_>>());
    rows.iter().for_each(|row| table.add(columns.iter().map(|(_, field)| cell(&row[*field]))));
    table.to_text()
}

pub fn with_printed_names(mut row: serde_json::Map<String, Value>) -> Value {
    for (own, printed) in PRINTED_NAMES {
        if let Some(value) = row.remove(own) {
            row.insert(printed.to_owned(), value);
        }
    }
    row.into()
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(values) => values.iter().map(cell).collect::<Vec<_>>().join(" "),
        Value::Object(fields) => {
            fields.iter().map(|(name, value)| format!("{name}={}", cell(value))).collect::<Vec<_>>().join(" ")
        }
        other => other.to_string(),
    }
}
