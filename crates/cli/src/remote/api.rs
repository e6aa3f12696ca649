// SPDX-License-Identifier: Apache-2.0
//! The command line's client of `/v1`.
//!
//! Owns: the flags that name the node and the user, paging, and the translation of statuses into exit codes.
//! Must not know: the meaning of a request.

use super::clients::Clients;
use super::http::{Address, Answer, DEFAULT_PORT, Http, Request};
use super::kafka::{self, Listener, split_server};
use super::security::{Credentials, Security};
use super::{HEADING, read_timeout};
use crate::outcome::{CommandError, NOT_FOUND, UNREACHABLE};
use crate::terminal::output::{Column, Output, Table, plain};
use crate::terminal::{list, prompt};
use clap::Args;
use ops::admin::loss::Loss;
use ops::api::shapes::{Identity, ListenerShape};
use ops::docs;
use ops::text::query::encoded;
use secrets::operator_token;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

/// The ways to name the node, for advice in errors.
const FLAG: &str = "--api or POLYLOG_API";
/// The default data directory, and the data directory of the container and the systemd unit.
const DATA_DIRS: [&str; 2] = ["polylog-data", "/var/lib/polylog"];

/// `--json` prints RabbitMQ's words, on which scripts for queues rely. Each pair is `/v1`'s word and that word.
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
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    /// HTTP address: HOST:PORT, or an http or https URL [default: 127.0.0.1:7070]
    #[arg(long, value_name = "ADDRESS", env = "POLYLOG_API", hide_env_values = true, help_heading = HEADING)]
    api: Option<String>,
    #[command(flatten)]
    security: Security,
    /// Data directory whose token replaces a login [default: ./polylog-data or /var/lib/polylog]
    #[arg(long, value_name = "DIR", env = "POLYLOG_DATA_DIR", hide_env_values = true, help_heading = HEADING)]
    data_dir: Option<PathBuf>,
    /// Time limit of one request
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = read_timeout, help_heading = HEADING)]
    timeout: Duration,
    /// The first request makes the client, so that certificates are read once.
    #[arg(skip)]
    http: OnceCell<Http>,
    /// The flags for Kafka ask for TLS or SCRAM, so the user expects no password in clear text.
    #[arg(skip)]
    guards_login: bool,
    /// The nodes whose part the answers so far have lacked.
    #[arg(skip)]
    missing_nodes: RefCell<BTreeSet<u64>>,
    /// The namespace of the requests for topics and groups, unless that is the default namespace.
    #[arg(skip)]
    pub log_namespace: Option<String>,
}

/// The flags of `topic` and `group`, which scripts mix with `produce` and `consume`.
#[derive(Args, Debug)]
pub struct NodeFlags {
    #[command(flatten)]
    api: Api,
    /// Kafka address of the node; the command refuses to act on any other node
    #[arg(long, value_name = "HOST:PORT", env = "POLYLOG_SERVER", hide_env_values = true, help_heading = HEADING)]
    server: Option<String>,
    #[command(flatten)]
    listener: Listener,
}

/// The namespace of a topic or a group, and the node to ask.
#[derive(Args, Debug)]
pub struct NodeInNamespace {
    /// The namespace [default: /]
    #[arg(long, alias = "vhost", value_name = "NAME")]
    namespace: Option<String>,
    #[command(flatten)]
    node: NodeFlags,
}

impl NodeInNamespace {
    /// Like [`NodeFlags::connect`].
    pub fn connect(&self) -> Result<(Api, Identity), CommandError> {
        let (api, node) = self.node.connect()?;
        Ok((Api { log_namespace: self.namespace.clone(), ..api }, node))
    }
}

/// A column's heading and the printed name of its field. `a/b` is the field `b` of the object `a`.
pub type Shown = (Column, &'static str);

impl NodeFlags {
    /// Returns the node's API and the node's identity.
    ///
    /// A script that names only `--server` must never change the topics of another node that answers on the HTTP port.
    pub fn connect(&self) -> Result<(Api, Identity), CommandError> {
        let mut api = Api { guards_login: self.listener.guards_login(), ..self.api.clone() };
        let mut expected = None;
        if let Some(server) = &self.server {
            let (host, _) = split_server(server, kafka::DEFAULT_PORT)?;
            let metadata = self.listener.connect(server, &api.security, api.timeout)?.metadata(Some(&[]))?;
            expected = Some((server, metadata.cluster_id.unwrap_or_default()));
            api.api.get_or_insert(format!("{host}:{DEFAULT_PORT}"));
        }
        let node: Identity = parse(api.call("node", "GET", "identity", None)?)?;
        match expected {
            Some((server, cluster_id)) if cluster_id.as_str() != node.cluster_id => Err(CommandError::usage(format!(
                "{server} and {} are different brokers: pass the HTTP address of {server} with --api",
                api.address()?
            ))),
            _ => Ok((api, node)),
        }
    }

    /// Like [`Api::readiness`], for another node on this machine.
    pub fn readiness_at(&self, address: std::net::SocketAddr, timeout: Duration) -> Result<String, CommandError> {
        Api { api: Some(format!("http://{address}")), timeout, http: OnceCell::new(), ..self.api.clone() }.readiness()
    }

    /// Returns the way to the `listeners` of the node behind `api`.
    pub fn clients(&self, api: &Api, listeners: Vec<ListenerShape>) -> Result<Clients<'_>, CommandError> {
        let flags = &self.listener;
        let security = &self.api.security;
        let timeout = self.api.timeout;
        let host = api.address()?.host.clone();
        let tls = flags.tls(security)?;
        Ok(Clients { host, listeners, kafka_server: self.server.clone(), flags, security, tls, timeout })
    }
}

impl Api {
    /// The API of the node behind the flags of `consume`, in the namespace of that command's user.
    pub fn beside(broker: &kafka::Broker, address: Option<String>) -> Result<Api, CommandError> {
        let host = broker.server.as_deref().map(|server| split_server(server, kafka::DEFAULT_PORT)).transpose()?;
        Ok(Api {
            json: broker.json,
            api: address.or(host.map(|(host, _)| format!("{host}:{DEFAULT_PORT}"))),
            security: broker.security.clone(),
            data_dir: None,
            timeout: broker.timeout,
            http: OnceCell::new(),
            guards_login: broker.listener.guards_login(),
            missing_nodes: RefCell::default(),
            log_namespace: None,
        })
    }

    /// Gets a document of the schema registry's own API, which chooses the namespace as a listener for Kafka does.
    pub fn find_in_registry<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, CommandError> {
        let credentials = self.security.credentials()?;
        let answer = send(self.http()?, &Request::get(&format!("/registry/{path}")), credentials.as_ref())?;
        match (answer.status, serde_json::from_slice::<Value>(&answer.body)) {
            (200, Ok(body)) => parse(body).map(Some),
            (404, Ok(body)) if body["error_code"].is_u64() => Ok(None),
            (status, Ok(ref body)) if let Some(text) = body["message"].as_str() => {
                Err(refusal("the schema", status, text))
            }
            _ => Err(self.foreign(&answer)),
        }
    }

    /// Fails unless the node would send a browser to its identity provider.
    pub fn check_single_sign_on(&self) -> Result<(), CommandError> {
        let answer = send(self.http()?, &Request::get("/console/sso?public=true"), None)?;
        match answer.status {
            303 => Ok(()),
            409 => Err(CommandError::failed("this broker has no single sign-on; it needs the setting oauth.client_id")),
            503 => {
                Err(CommandError::failed("the broker is starting, or cannot reach its identity provider; see its log"))
            }
            _ => Err(self.foreign(&answer)),
        }
    }

    pub fn ca_file(&self) -> Option<&std::path::Path> {
        self.security.ca_file.as_deref()
    }

    /// The way to a context's cluster. No address and no credential of the flags goes along.
    pub fn of_context(&self, context: super::contexts::Context) -> Api {
        let security = Security::of_token(context.token, context.ca_file.map(PathBuf::from));
        Api { api: Some(context.api), security, data_dir: None, http: OnceCell::new(), ..self.clone() }
    }

    /// Sends one request to `/v1/{path}`. `subject` names the object in an error message.
    ///
    /// Unless the command is confirmed, the node holds back a request that would delete or skip messages, and the
    /// person is asked. No command can therefore forget the question.
    pub fn call(&self, subject: &str, method: &str, path: &str, body: Option<&Value>) -> Result<Value, CommandError> {
        let json = body.map(Value::to_string);
        let path = self.full_path(path);
        let request = Request { method, path: &path, json: json.as_deref(), asks: !prompt::is_confirmed() };
        let mut answer = self.ask(&request)?;
        if let Some(loss) = loss_in(&answer) {
            prompt::ask(&format!("{subject}: {loss} Continue?"))?;
            answer = self.ask(&Request { asks: false, ..request })?;
        }
        self.read(subject, &answer)
    }

    /// Counts the messages that a request would delete or skip, and changes nothing. A command with several steps adds
    /// their losses up for one [`prompt::confirm`].
    pub fn loss(&self, subject: &str, method: &str, path: &str, body: Option<&Value>) -> Result<Loss, CommandError> {
        let json = body.map(Value::to_string);
        let path = with_parameter(self.full_path(path), "preview=true");
        let answer = self.ask(&Request { method, path: &path, json: json.as_deref(), asks: true })?;
        loss_in(&answer).ok_or_else(|| self.read(subject, &answer).err().unwrap_or_else(|| self.foreign(&answer)))
    }

    /// Asks one question about the DELETE of several objects, with the messages that go. Does nothing after `--yes`.
    pub fn confirm_each(
        &self,
        verb: &str,
        names: &[String],
        path: impl Fn(&String) -> String,
    ) -> Result<(), CommandError> {
        if prompt::is_confirmed() {
            return Ok(());
        }
        let mut loss = Loss::default();
        for name in names {
            match self.loss(name, "DELETE", &path(name), None) {
                // During an upgrade, a node of release 0.2.0 refuses the whole request.
                Err(error) if error.text.contains(r#"unknown parameter "preview""#) => {
                    return prompt::confirm(&format!(
                        "{verb} {}? This node cannot count the messages.",
                        names.join(", ")
                    ));
                }
                counted => loss += counted?,
            }
        }
        prompt::confirm(&format!("{verb} {}? {loss}", names.join(", ")))
    }

    fn full_path(&self, path: &str) -> String {
        let path = format!("/v1/{path}");
        if self.log_namespace.is_some() {
            with_parameter(path, &in_namespace(self.log_namespace.as_ref()))
        } else {
            path
        }
    }

    fn read(&self, subject: &str, answer: &Answer) -> Result<Value, CommandError> {
        match (answer.status, serde_json::from_slice::<Value>(&answer.body)) {
            (204, _) => Ok(Value::Null),
            (200, Ok(body)) => {
                self.track_missing_nodes(&body);
                Ok(body)
            }
            (300..=399, _) | (_, Err(_)) => Err(self.foreign(answer)),
            (status, Ok(problem)) => match problem["detail"].as_str() {
                Some(detail) => Err(refusal(subject, status, detail)),
                None => Err(self.foreign(answer)),
            },
        }
    }

    /// Names each missing node once, on standard error.
    fn track_missing_nodes(&self, answer: &Value) {
        for node in answer["missing_nodes"].as_array().into_iter().flatten().filter_map(Value::as_u64) {
            if self.missing_nodes.borrow_mut().insert(node) {
                tell!("warning: node {node} did not answer, so its part is missing");
            }
        }
    }

    /// Returns the line of `/readyz`: `ready`, or else the node's trouble. The request needs no login.
    pub fn readiness(&self) -> Result<String, CommandError> {
        let answer = send(self.http()?, &Request::get("/readyz"), None)?;
        let text = String::from_utf8_lossy(&answer.body);
        match text.trim_end() {
            line if matches!(answer.status, 200 | 503) && !line.is_empty() && !line.starts_with('<') => {
                Ok(line.to_owned())
            }
            _ => Err(self.foreign(&answer)),
        }
    }

    pub fn address(&self) -> Result<&Address, CommandError> {
        Ok(&self.http()?.address)
    }

    /// Gets an object, or `None` if the object does not exist.
    pub fn find<T: DeserializeOwned>(&self, subject: &str, path: &str) -> Result<Option<T>, CommandError> {
        match self.call(subject, "GET", path, None) {
            Err(CommandError { exit: NOT_FOUND, .. }) => Ok(None),
            answer => parse(answer?).map(Some),
        }
    }

    /// Gets all pages of a list, whose rows bear the last name of `path`. The query string `parameters` may be empty.
    pub fn rows<T: DeserializeOwned>(&self, path: &str, parameters: &str) -> Result<Vec<T>, CommandError> {
        let plural = plural_of(path);
        let mut rows = Vec::new();
        let mut after = String::new();
        loop {
            let mut page: serde_json::Map<_, _> =
                parse(self.call(plural, "GET", &format!("{path}?limit=1000&{parameters}{after}"), None)?)?;
            rows.extend(parse::<Vec<T>>(page.remove(&plural.replace('-', "_")).unwrap_or_default())?);
            match page.get("next_after").and_then(Value::as_str) {
                Some(cursor) => after = format!("&after={}", encoded(cursor)),
                None => return Ok(rows),
            }
        }
    }

    /// Gets all rows of a list, under the printed names of the list and of its fields.
    pub fn printed_rows(&self, name: &str, parameters: &str) -> Result<Vec<Value>, CommandError> {
        let plural = PRINTED_NAMES.iter().find(|(_, printed)| *printed == name).map_or(name, |(own, _)| own);
        Ok(self.rows(plural, parameters)?.into_iter().map(with_printed_names).collect())
    }

    /// Reports a missing topic or group and suggests the nearest value of the list's `field`.
    pub fn missing(&self, noun: &str, field: &str, name: &str) -> CommandError {
        self.missing_among(noun, field, name, "")
    }

    /// Like [`Api::missing`], for the part of the list that `parameters` select.
    pub fn missing_among(&self, noun: &str, field: &str, name: &str, parameters: &str) -> CommandError {
        match self.rows::<Value>(&format!("{noun}s"), parameters) {
            // The namespace itself is missing.
            Err(error) if error.exit == NOT_FOUND => error,
            rows => CommandError::missing(noun, name, rows.unwrap_or_default().iter().map(|row| cell(&row[field]))),
        }
    }

    /// Prints a list under its printed name, as JSON with all fields or as a table of `columns`.
    pub fn list(&self, name: &str, parameters: &str, columns: &[Shown]) -> Result<(), CommandError> {
        let rows = self.printed_rows(name, parameters)?;
        self.print(&json!({ plural_of(name): rows }), &rows, columns)
    }

    /// Prints `document` as JSON, or else `rows` as a table. An incomplete document gets the field `missing_nodes`.
    pub fn print(&self, document: &Value, rows: &[Value], columns: &[Shown]) -> Result<(), CommandError> {
        let mut document = document.clone();
        if document.is_object() && !self.missing_nodes.borrow().is_empty() {
            document["missing_nodes"] = json!(*self.missing_nodes.borrow());
        }
        list::print(Output::new(self.json), document, rows, columns)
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
        lines.for_each(|line| tell!("{}", plain(&line)));
        Ok(())
    }

    /// Sends DELETE for each name, and reports the successes under the word `done`. A refusal stops no other request.
    pub fn delete_each<N: Display + Serialize>(
        &self,
        noun: &str,
        done: &str,
        names: &[N],
        path: impl Fn(&N) -> String,
    ) -> Result<(), CommandError> {
        let mut succeeded = Vec::new();
        let mut errors = Vec::new();
        for name in names {
            match self.call(&format!("{noun} {}", json!(name)), "DELETE", &path(name), None) {
                Ok(_) => succeeded.push(name),
                Err(error) => errors.push(error),
            }
        }
        self.report(&json!({ done: succeeded }), succeeded.iter().map(|name| format!("{done}: {name}")))?;
        CommandError::all(errors)
    }

    /// Logs in as the flags say, else with the token in the data directory, else as `guest`.
    fn ask(&self, request: &Request<'_>) -> Result<Answer, CommandError> {
        let http = self.http()?;
        if let Some(credentials) = self.security.credentials()? {
            return send(http, request, Some(&credentials));
        }
        if let Some((own, token)) = self.operator_token(&http.address) {
            // A host name could resolve to another server next time, so the token goes to the node's own socket.
            let answer = send(&Http::plain(own.into(), self.timeout), request, Some(&Credentials::Token(token)))?;
            // The file may be left over from an earlier node at the same address.
            if answer.status != 401 {
                return Ok(answer);
            }
        }
        send(http, request, Some(&Credentials::guest()))
    }

    /// A token goes only to the address of the node that wrote the token.
    fn operator_token(&self, address: &Address) -> Option<(SocketAddr, String)> {
        let dirs = self.data_dir.clone().into_iter().chain(DATA_DIRS.map(PathBuf::from));
        dirs.filter_map(|dir| operator_token::read(&dir)).find(|(own, _)| address.is_served_at(*own))
    }

    fn http(&self) -> Result<&Http, CommandError> {
        if let Some(http) = self.http.get() {
            return Ok(http);
        }
        let of_data_dir = || Some(operator_token::read(self.data_dir.as_ref()?)?.0);
        let address = match &self.api {
            Some(text) => Address::read(text)?,
            None => of_data_dir().unwrap_or((Ipv4Addr::LOCALHOST, DEFAULT_PORT).into()).into(),
        };
        let expects_tls = self.guards_login || self.security.names_tls_files();
        let has_scheme = self.api.as_ref().is_some_and(|text| text.contains("://"));
        if expects_tls && !has_scheme && !address.is_loopback() && self.security.credentials()?.is_some() {
            return Err(CommandError::usage(format!(
                "{address} would carry your login without TLS. Pass an https URL with --api, or --api {address}"
            )));
        }
        let http = Http::new(address, &self.security, self.timeout)?;
        Ok(self.http.get_or_init(|| http))
    }

    /// Reports an answer that comes from a proxy or from another program.
    fn foreign(&self, answer: &Answer) -> CommandError {
        let address = self.address().map(Address::to_string).unwrap_or_default();
        match (answer.status, &answer.location) {
            (300..=399, Some(location)) => CommandError::failed(format!(
                "{address} redirects to {location}. If you trust that server, pass its address with --api"
            )),
            (status @ 502..=504, _) => CommandError::unreachable(&address, &format!("a proxy answered {status}"), FLAG),
            (status, _) => {
                CommandError::failed(format!("{address} answered {status}, but not as Polylog does. Check {FLAG}"))
            }
        }
    }
}

fn with_parameter(path: String, parameter: &str) -> String {
    let separator = if path.contains('?') { "&" } else { "?" };
    path + separator + parameter
}

fn loss_in(answer: &Answer) -> Option<Loss> {
    (answer.status == 428).then(|| serde_json::from_slice(&answer.body).ok())?
}

/// The field of a page that holds the rows of the list at `path`.
fn plural_of(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Puts the node's own words into an error.
fn refusal(subject: &str, status: u16, detail: &str) -> CommandError {
    const LOGIN: &str = "(set the user with --login or POLYLOG_LOGIN)";
    match status {
        401 => CommandError::failed(format!("{detail} {LOGIN}")).see(docs::LOGIN_FAILED),
        // Another user would not help with a reserved name, which is forbidden too.
        403 if detail.contains("user") => {
            CommandError::failed(format!("{subject}: {detail} {LOGIN}")).see(docs::ACCESS_DENIED)
        }
        // The node's sentence already quotes the missing name.
        404 if detail.ends_with('"') => CommandError::new(NOT_FOUND, detail),
        404 => CommandError::new(NOT_FOUND, format!("{subject}: {detail}")),
        _ => CommandError::failed(format!("{subject}: {detail}")),
    }
}

fn send(http: &Http, request: &Request<'_>, credentials: Option<&Credentials>) -> Result<Answer, CommandError> {
    let address = &http.address;
    http.ask(request, credentials).map_err(|error| match error {
        ureq::Error::Rustls(why) => CommandError::of_tls(address, &why),
        ureq::Error::Io(why) => match (kafka_client::tls::refusal(&why), why.kind()) {
            (Some(why), _) => CommandError::of_tls(address, why),
            (None, ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe) => {
                CommandError::new(UNREACHABLE, format!("no response from {address}: {why}. Check {FLAG}"))
            }
            (None, _) => CommandError::unreachable(address, &why, FLAG),
        },
        ureq::Error::HostNotFound | ureq::Error::ConnectionFailed => CommandError::unreachable(address, &error, FLAG),
        ureq::Error::Timeout(_) => CommandError::new(UNREACHABLE, format!("{address} did not answer within --timeout")),
        _ => CommandError::new(UNREACHABLE, format!("no response from {address}: {error}. Check {FLAG}")),
    })
}

pub fn parse<T: DeserializeOwned>(answer: Value) -> Result<T, CommandError> {
    serde_json::from_value(answer).map_err(|error| CommandError::failed(format!("unexpected answer: {error}")))
}

/// Returns the query parameter that selects a namespace, or nothing for all namespaces.
pub fn in_namespace(namespace: Option<&String>) -> String {
    namespace.map(|namespace| format!("namespace={}", encoded(namespace))).unwrap_or_default()
}

pub fn table(rows: &[Value], columns: &[Shown]) -> String {
    let mut table = Table::new(&columns.iter().map(|(column, _)| *column).collect::<Vec<_>>());
    for row in rows {
        table.add(columns.iter().map(|(_, field)| cell(field.split('/').fold(row, |object, name| &object[name]))));
    }
    table.to_text()
}

pub fn with_printed_names(mut row: Value) -> Value {
    for (own, printed) in PRINTED_NAMES {
        if let Some(value) = row.as_object_mut().and_then(|fields| fields.remove(own)) {
            row[printed] = value;
        }
    }
    row
}

/// Returns a JSON value as the text of a table's cell.
pub fn cell(value: &Value) -> String {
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
