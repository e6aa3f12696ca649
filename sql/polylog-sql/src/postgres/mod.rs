// SPDX-License-Identifier: Apache-2.0
//! PostgreSQL's protocol after the login: simple queries, prepared statements and portals.
//!
//! Owns: the order of messages, and the bounds on a client's statements and portals. Must not know: sockets' peers.
//! Invariant: an error does not abort a transaction, because a transaction has no effect.
//! Source: PostgreSQL's manual, "Message Flow".

mod copy;
mod numeric;
mod parameters;
mod portal;
mod rows;

use crate::link::size;
use crate::session::control::Control;
use crate::session::{Plan, Session, Statement, split};
use crate::wire::{self, Fields, HEADER_BYTES, Severity, put_message, put_text, violation};
use bytes::BufMut;
use parameters::Prepared;
use portal::{Output, Portal};
use sql_api::query::Failure;
use std::collections::HashMap;
use std::io::{self, BufReader, Read};
use std::os::unix::net::UnixStream;

/// A larger message is skipped and refused. The size leaves room for a script, or for large parameters.
const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// Further prepared statements and portals are refused. JDBC keeps 256 statements.
const STATEMENTS_MAX: usize = 1024;
const PORTALS_MAX: usize = 16;

/// The settings that the server announces at the start.
const ANNOUNCED: [&str; 10] = [
    "application_name",
    "client_encoding",
    "DateStyle",
    "integer_datetimes",
    "IntervalStyle",
    "is_superuser",
    "server_encoding",
    "server_version",
    "standard_conforming_strings",
    "TimeZone",
];

const BUFFERED: &str = "psql shows a result only at its end. To see rows as they come, write \
                        COPY (SUBSCRIBE ...) TO STDOUT, or use \\set FETCH_COUNT 1 with SELECT ... EMIT CHANGES";
const NOT_UNDONE: &str = "Each INSERT commits by itself, so ROLLBACK has not undone the inserted rows.";

struct Connection<'a> {
    session: &'a mut Session,
    output: Output,
    statements: HashMap<String, Prepared>,
    portals: HashMap<String, Portal>,
    is_in_transaction: bool,
    /// An `INSERT` has succeeded since `BEGIN`.
    has_inserted: bool,
}

/// Serves a client until the client leaves.
pub fn serve(session: &mut Session, settings: &[(String, String)], client: UnixStream) -> io::Result<()> {
    for (name, value) in settings {
        // Drivers send their machine's time zone and encoding unasked. The announcement tells them the true values.
        let _ = session.settings.set(name, Some(value));
    }
    let mut input = BufReader::new(client.try_clone()?);
    let statements = HashMap::new();
    let portals = HashMap::new();
    let mut connection = Connection {
        session,
        output: Output::new(client),
        statements,
        portals,
        is_in_transaction: false,
        has_inserted: false,
    };
    connection.announce();
    connection.ready();

    let mut skips_to_sync = false;
    loop {
        if input.buffer().is_empty() {
            connection.output.flush()?;
            connection.session.rest();
        }
        let (tag, body) = read_message(&mut input)?;
        match tag {
            b'X' => return connection.output.flush(),
            b'S' => {
                skips_to_sync = false;
                connection.ready();
            }
            b'H' => connection.output.flush()?,
            b'Q' | b'P' | b'B' | b'D' | b'E' | b'C' if skips_to_sync => {}
            b'Q' | b'P' | b'B' | b'D' | b'E' | b'C' => {
                connection.session.begin();
                let outcome = body.and_then(|body| connection.handle(tag, Fields(&body)));
                if let Err(failure) = &outcome {
                    connection.output.put_notices(&connection.session.catalog.notices());
                    connection.output.bytes.extend(wire::error_response(Severity::Error, failure));
                }
                if tag == b'Q' {
                    connection.ready();
                } else {
                    skips_to_sync = outcome.is_err();
                }
            }
            _ => {
                let failure = violation(format!("The server does not accept a message with the tag {tag:#04x}."));
                connection.output.bytes.extend(wire::error_response(Severity::Fatal, &failure));
                return connection.output.flush();
            }
        }
        connection.output.flush_if_full()?;
    }
}

fn read_message(input: &mut impl Read) -> io::Result<(u8, Result<Vec<u8>, Failure>)> {
    let mut header = [0; HEADER_BYTES];
    input.read_exact(&mut header)?;
    let Some(body_bytes) = wire::body_bytes(header) else { return Ok((0, Ok(Vec::new()))) };
    let mut rest = input.take(body_bytes as u64);
    let mut body = Vec::new();
    let body = if body_bytes > MESSAGE_BYTES_MAX {
        io::copy(&mut rest, &mut io::sink())?;
        Err(Failure::new("54000", format!("A message may have at most {}.", size(MESSAGE_BYTES_MAX as u64))))
    } else {
        rest.read_to_end(&mut body)?;
        Ok(body)
    };
    if rest.limit() > 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok((header[0], body)) }
}

impl Connection<'_> {
    fn handle(&mut self, tag: u8, mut fields: Fields) -> Result<(), Failure> {
        match tag {
            b'Q' => self.query(fields.text()?),
            b'P' => self.parse(fields),
            b'B' => self.bind(fields),
            b'D' => self.describe(fields.array()?, fields.text()?),
            b'E' => self.execute(fields.text()?, u64::try_from(fields.i32()?).ok().filter(|count| *count > 0)),
            _ => self.close(fields.array()?, fields.text()?),
        }
    }

    fn query(&mut self, text: &str) -> Result<(), Failure> {
        let mut texts = split::statements(text).peekable();
        if texts.peek().is_none() {
            self.output.put_empty(b'I');
        }
        for text in texts {
            self.session.begin();
            let plan = self.session.plan(self.session.parse(text)?)?;
            if matches!(&plan, Plan::Subscribe(subscription) if subscription.limit.is_none()) {
                self.session.catalog.notice(BUFFERED.to_owned());
            }
            let portal = Portal::new(plan, None, Vec::new())?;
            if portal.has_rows() {
                portal.describe(&mut self.output.bytes);
            }
            self.portals.insert(String::new(), portal);
            self.execute("", None)?;
        }
        Ok(())
    }

    fn parse(&mut self, mut fields: Fields) -> Result<(), Failure> {
        let name = fields.text()?;
        let text = fields.text()?;
        let oids = fields.list(|fields| fields.array().map(u32::from_be_bytes))?;
        check_capacity(&self.statements, name, STATEMENTS_MAX, "prepared statement", "42P05")?;
        let mut texts = split::statements(text);
        let statement = texts.next().map_or(Ok(Statement::Empty), |text| self.session.parse(text))?;
        if texts.next().is_some() {
            return Err(Failure::new("42601", "A prepared statement holds only one statement."));
        }
        self.statements.insert(name.to_owned(), Prepared::new(statement, oids)?);
        self.output.put_empty(b'1');
        Ok(())
    }

    fn bind(&mut self, mut fields: Fields) -> Result<(), Failure> {
        let name = fields.text()?;
        let statement = fields.text()?;
        let formats = fields.list(rows::Format::read)?;
        let values = fields.list(Fields::value)?;
        let result_formats = fields.list(rows::Format::read)?;
        check_capacity(&self.portals, name, PORTALS_MAX, "portal", "42P03")?;
        let prepared = self.statements.get_mut(statement).ok_or_else(|| no_statement(statement))?;
        let plan = self.session.plan(prepared.bind(self.session, &formats, &values)?)?;
        self.portals.insert(name.to_owned(), Portal::new(plan, prepared.promised_columns(), result_formats)?);
        self.output.put_empty(b'2');
        Ok(())
    }

    fn describe(&mut self, [kind]: [u8; 1], name: &str) -> Result<(), Failure> {
        if kind == b'S' {
            let prepared = self.statements.get_mut(name).ok_or_else(|| no_statement(name))?;
            return prepared.describe(self.session, &mut self.output.bytes);
        }
        match self.portals.get(name) {
            Some(portal) => portal.describe(&mut self.output.bytes),
            None => {
                let columns = rows::with_formats(self.session.cursor(name)?.columns.clone(), &[])?;
                rows::put_description(&mut self.output.bytes, Some(&columns));
            }
        }
        Ok(())
    }

    fn execute(&mut self, name: &str, rows_max: Option<u64>) -> Result<(), Failure> {
        let mut portal = self.portals.remove(name).ok_or_else(|| no_portal(name))?;
        let inserts = matches!(portal.plan(), Some(Plan::Insert(_)));
        let futile_rollback = match portal.plan() {
            Some(Plan::Control(control)) if self.has_inserted && control.tag() == "ROLLBACK" => Some(control.clone()),
            _ => None,
        };
        match portal.plan() {
            Some(Plan::Control(Control::Begin(_))) => self.is_in_transaction = true,
            Some(Plan::Control(Control::End(_))) => {
                self.is_in_transaction = false;
                self.has_inserted = false;
                self.portals.clear();
            }
            Some(Plan::Control(Control::Deallocate(Some(name)))) => {
                self.statements.remove(name).ok_or_else(|| no_statement(name))?;
            }
            Some(Plan::Control(Control::Deallocate(None) | Control::DiscardAll)) => self.statements.clear(),
            _ => {}
        }
        if let Some(rollback) = futile_rollback {
            self.session.start(Plan::Control(rollback))?;
            return Err(Failure::new("0A000", NOT_UNDONE));
        }
        portal.execute(self.session, rows_max, &mut self.output)?;
        self.has_inserted |= inserts && self.is_in_transaction;
        self.portals.insert(name.to_owned(), portal);
        Ok(())
    }

    fn close(&mut self, [kind]: [u8; 1], name: &str) -> Result<(), Failure> {
        if kind == b'S' {
            self.statements.remove(name);
        } else {
            self.portals.remove(name);
        }
        self.output.put_empty(b'3');
        Ok(())
    }

    fn announce(&mut self) {
        for (name, value) in self.session.settings.all().filter(|(name, _)| ANNOUNCED.contains(name)) {
            put_message(&mut self.output.bytes, b'S', |body| {
                put_text(body, name);
                put_text(body, value);
            });
        }
    }

    fn ready(&mut self) {
        if !self.is_in_transaction {
            self.portals.clear();
        }
        let status = if self.is_in_transaction { b'T' } else { b'I' };
        put_message(&mut self.output.bytes, b'Z', |body| body.put_u8(status));
    }
}

/// The empty name is always free, because a new object replaces the unnamed object.
fn check_capacity<T>(all: &HashMap<String, T>, name: &str, max: usize, noun: &str, code: &str) -> Result<(), Failure> {
    if name.is_empty() {
        Ok(())
    } else if all.contains_key(name) {
        Err(Failure::new(code, format!("The {noun} {name:.64} exists already.")))
    } else if all.len() >= max {
        Err(Failure::new("54000", format!("A session holds at most {max} {noun}s. Close one.")))
    } else {
        Ok(())
    }
}

fn no_statement(name: &str) -> Failure {
    Failure::new("26000", format!("The prepared statement \"{name:.64}\" does not exist."))
}

fn no_portal(name: &str) -> Failure {
    Failure::new("34000", format!("The portal \"{name:.64}\" does not exist."))
}
