// SPDX-License-Identifier: Apache-2.0
//! `polylog produce --queue` and `--exchange`: turns records into AMQP messages.
//!
//! A record's key is the routing key, and a null value is an empty body. A queue has no use for keys.
//!
//! JSON: `{vhost, queue, messages}` or `{vhost, exchange, messages}`, which counts the confirmed messages.

use super::Sink;
use crate::commands::exchange::wire_name;
use crate::outcome::{CommandError, NOT_FOUND};
use crate::remote::amqp::{Login, Message, PublishError, Publisher, short};
use crate::remote::kafka::{self, Broker, Mechanism, split_server};
use crate::remote::security::Credentials;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use head_amqp::wire::{ShortString, TableWriter, Value};
use model::batch::NewRecord;
use ops::text::counted;
use serde_json::json;

const HEADING: &str = "Queues and exchanges";
const PLAIN_PORT: u16 = 5672;
const TLS_PORT: u16 = 5671;

#[derive(Args, Debug)]
pub struct ExchangeFlags {
    /// Write to this queue
    #[arg(long, short, value_name = "NAME", group = "target", help_heading = HEADING)]
    #[arg(conflicts_with = "key_separator", value_parser = NonEmptyStringValueParser::new())]
    queue: Option<String>,
    /// Write to this exchange
    #[arg(long, short, value_name = "NAME", group = "target", help_heading = HEADING)]
    exchange: Option<String>,
    /// Routing key of every message [default: the line's key]
    #[arg(long, short = 'k', value_name = "KEY", conflicts_with_all = ["topic", "queue"], help_heading = HEADING)]
    routing_key: Option<String>,
    /// The namespace
    #[arg(long, alias = "vhost", value_name = "NAME", default_value = "/")]
    #[arg(conflicts_with = "topic", help_heading = HEADING)]
    namespace: String,
    /// AMQP address [default: the host of --server with port 5672, or 5671 for TLS]
    #[arg(long, value_name = "HOST:PORT", env = "POLYLOG_AMQP_SERVER", hide_env_values = true, help_heading = HEADING)]
    amqp: Option<String>,
}

pub struct ExchangeSink<'a> {
    flags: &'a ExchangeFlags,
    publisher: Publisher,
    exchange: ShortString,
    /// `None` takes each record's own key.
    routing_key: Option<ShortString>,
}

impl ExchangeFlags {
    /// Connects, and fails early if the queue or the exchange does not exist.
    pub fn open(&self, broker: &Broker) -> Result<ExchangeSink<'_>, CommandError> {
        let exchange = short("the exchange", wire_name(self.exchange.as_deref().unwrap_or_default()).as_bytes())?;
        let routing_key = self.queue.as_ref().or(self.routing_key.as_ref());
        let routing_key = routing_key.map(|key| short("the queue or routing key", key.as_bytes())).transpose()?;
        let mut publisher = self.connect(broker)?;
        let is_missing = match routing_key.as_ref().filter(|_| self.queue.is_some()) {
            Some(queue) => publisher.lacks_queue(queue)?,
            None => !exchange.is_empty() && publisher.lacks_exchange(&exchange)?,
        };
        if is_missing {
            publisher.close()?;
            let (noun, name) = self.target();
            return Err(CommandError::missing(noun, name, []));
        }
        Ok(ExchangeSink { flags: self, publisher, exchange, routing_key })
    }

    fn connect(&self, broker: &Broker) -> Result<Publisher, CommandError> {
        // A user who asks for SCRAM does not want the password to travel.
        if broker.listener.mechanism.is_some_and(|mechanism| mechanism != Mechanism::Plain) {
            return Err(CommandError::usage("AMQP has no SCRAM; pass --mechanism plain, and protect it with --tls"));
        }
        let tls = broker.listener.tls(&broker.security)?;
        let server = self.server(broker, if tls.is_some() { TLS_PORT } else { PLAIN_PORT })?;
        let guest = || broker.security.identity_files().is_none().then(Credentials::guest);
        let credentials = broker.security.credentials()?.or_else(guest);
        Publisher::connect(&Login {
            server: &server,
            tls,
            credentials,
            namespace: &self.namespace,
            timeout: broker.timeout,
        })
    }

    fn server(&self, broker: &Broker, default_port: u16) -> Result<String, CommandError> {
        if let Some(server) = &self.amqp {
            return split_server(server, default_port).map(|(host, port)| format!("{host}:{port}"));
        }
        match split_server(broker.server.as_deref().unwrap_or("127.0.0.1"), kafka::DEFAULT_PORT)? {
            (host, kafka::DEFAULT_PORT) => Ok(format!("{host}:{default_port}")),
            // The usual AMQP port of that host may belong to another broker.
            (host, port) => Err(CommandError::usage(format!("pass the AMQP address of {host}:{port} with --amqp"))),
        }
    }

    /// The noun and the name of the target.
    fn target(&self) -> (&'static str, &str) {
        match &self.queue {
            Some(queue) => ("queue", queue),
            None => ("exchange", self.exchange.as_deref().unwrap_or_default()),
        }
    }

    fn explain(&self, error: PublishError) -> CommandError {
        let (noun, name) = self.target();
        match error {
            PublishError::Unroutable { line, .. } if self.queue.is_some() => {
                CommandError::new(NOT_FOUND, format!("line {line}: there is no queue {name:?}"))
            }
            PublishError::Unroutable { line, routing_key } => CommandError::failed(format!(
                "line {line} is unroutable: no binding of exchange {name:?} matches the routing key {:?}",
                routing_key.to_string()
            )),
            PublishError::Rejected { line } => {
                CommandError::failed(format!("line {line} was refused by {noun} {name:?}; a queue may be full"))
            }
            PublishError::Unconfirmed { line, cause } => {
                CommandError::new(cause.exit, format!("line {line} was not confirmed: {}", cause.text))
            }
        }
    }
}

impl ExchangeSink<'_> {
    fn message(&self, line: u64, record: NewRecord) -> Result<Message, CommandError> {
        let routing_key = match &self.routing_key {
            Some(routing_key) => routing_key.clone(),
            None => short(&format!("line {line}: the routing key"), &record.key.unwrap_or_default())?,
        };
        let mut headers = TableWriter::new();
        for (name, value) in &record.headers {
            let name = short(&format!("line {line}: a header's name"), name)?;
            headers = headers.field(&name.to_string(), &value.clone().map_or(Value::Void, Value::String));
        }
        let headers = (!record.headers.is_empty()).then(|| headers.table());
        Ok(Message { line, routing_key, headers, body: record.value.unwrap_or_default() })
    }
}

impl Sink for ExchangeSink<'_> {
    fn add(&mut self, line: u64, record: NewRecord, _partition: Option<i32>) -> Result<(), CommandError> {
        // The lines before an invalid line are still written.
        let message = self.message(line, record).or_else(|error| self.flush().and(Err(error)))?;
        self.publisher.add(&self.exchange, message).map_err(|error| self.flags.explain(error))
    }

    fn flush(&mut self) -> Result<(), CommandError> {
        self.publisher.flush().map_err(|error| self.flags.explain(error))
    }

    fn finish(&mut self) -> (serde_json::Value, String) {
        // Every message has its verdict by now, so a failed goodbye changes no result.
        let _ = self.publisher.close();
        let (noun, name) = self.flags.target();
        let count = self.publisher.written();
        let document = json!({ "vhost": self.flags.namespace, noun: name, "messages": count });
        (document, format!("{} written to {noun} {name}", counted(count, "message")))
    }
}
