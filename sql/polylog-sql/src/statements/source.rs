// SPDX-License-Identifier: Apache-2.0
//! `CREATE SOURCE`: joins the declared columns, key, envelope and event time with those that the topic suggests.
//!
//! Invariant: the stored source has made every choice, so later records and settings do not change its meaning.

use super::create::{is_free, json, store};
use super::options::{Options, invalid};
use kafka_client::Client;
use schemas::{Field, Type};
use sql_api::job::{Definition, Kind};
use sql_api::query::Failure;
use topics::{Broker, Columns, Declared, Envelope, EventTime, Notices, Origin, Relation, SystemColumn, topic_relation};

/// The fields of Debezium's change event, and of Connect's wrapper around the event.
const EVENT_FIELDS: [&str; 4] = ["op", "before", "after", "payload"];

#[derive(Clone, Debug)]
pub struct NewSource {
    pub name: String,
    pub if_not_exists: bool,
    pub fields: Vec<Field>,
    /// The source also has the topic's own columns: its list has a `*`, or no column.
    pub keeps_inferred: bool,
    pub primary_key: Vec<String>,
    /// The path of the column and the delay in milliseconds.
    pub watermark: Option<(Vec<String>, u64)>,
    pub options: Options,
    pub statement: String,
}

impl NewSource {
    pub fn create(self, broker: &Broker, client: &mut Client, notices: &Notices) -> Result<(), Failure> {
        self.options.allow_only(&["topic", "format", "envelope", "idle_advance"])?;
        let is_raw = self.options.choice("format", &["json", "avro", "protobuf", "raw"])? == "raw";
        let chosen = self.options.choice("envelope", &Envelope::ALL.map(Envelope::name))?;
        let envelope = self.options.text("envelope").and(Envelope::ALL.into_iter().find(|it| it.name() == chosen));
        if !is_free(broker, &self.name, self.if_not_exists)? {
            notices.add(format!("{:?} exists, and stays as it is", self.name));
            return Ok(());
        }
        if is_raw && !self.fields.is_empty() {
            return Err(invalid("a raw source has no columns of its own; read the body from _value".to_owned()));
        }
        let Relation { topic, declared, notices: guesses, .. } = self.relation(broker, client, envelope, is_raw)?;
        let inferred_key = declared.columns.primary_key.clone();
        let mut columns = declared.columns;
        if is_raw || !self.keeps_inferred {
            columns = Columns { envelope: columns.envelope, ..Columns::of(Origin::Declared, Type::Struct(Vec::new())) };
        }
        self.add_fields(&mut columns, &topic.name)?;
        if envelope.is_none() && columns.envelope == Envelope::Append && !self.primary_key.is_empty() {
            columns.envelope = Envelope::Upsert;
        }
        columns.primary_key = self.key(&columns, &inferred_key)?;
        let mut event_time = match &self.watermark {
            None => EventTime::default(),
            Some((path, delay_ms)) => EventTime { delay_ms: *delay_ms, ..event_time(&columns, path)? },
        };
        event_time.advances_when_idle = self.options.choice("idle_advance", &["false", "true"])? == "true";
        guesses.into_iter().for_each(|text| notices.add(text));
        if columns.origin == Origin::Sample {
            notices.add("the source keeps the columns and types that a sample of its topic gave".to_owned());
        }
        if envelope.is_none() && columns.envelope == Envelope::Upsert && self.primary_key.is_empty() {
            let text = "the source holds the latest record of each key, like its topic; envelope = 'append' gives all";
            notices.add(text.to_owned());
        }
        let plan = json(&Declared { event_time, ..Declared::of(columns) });
        let statement = self.statement;
        let topic = topic.name;
        store(broker, &self.name, &Definition { kind: Kind::Source, statement, topic, inputs: Vec::new(), plan })
    }

    /// A source that names the fields of the change events, or that decodes nothing, wants those events as they are.
    fn relation(
        &self,
        broker: &Broker,
        client: &mut Client,
        envelope: Option<Envelope>,
        is_raw: bool,
    ) -> Result<Relation, Failure> {
        let topic = self.options.text("topic").unwrap_or(&self.name);
        let found = topic_relation(broker, client, topic, envelope)?;
        let row = &found.declared.columns;
        let is_events_own = |name: &&str| find(&self.fields, name).is_some() && find(&row.fields, name).is_none();
        if envelope.is_none()
            && row.envelope == Envelope::Debezium
            && (is_raw || EVENT_FIELDS.iter().any(is_events_own))
        {
            let envelope = if found.is_compacted() { Envelope::Upsert } else { Envelope::Append };
            return topic_relation(broker, client, topic, Some(envelope));
        }
        Ok(found)
    }

    fn add_fields(&self, columns: &mut Columns, topic: &str) -> Result<(), Failure> {
        for field in self.fields.iter().cloned() {
            if SystemColumn::named(&field.name).is_some() {
                return Err(invalid(format!("every source has the column {}, so leave that column out", field.name)));
            }
            match find(&columns.fields, &field.name) {
                Some(at) if self.keeps_inferred => columns.fields[at].kind = field.kind,
                _ if columns.is_scalar => {
                    return Err(invalid(format!("the bodies of {topic:?} have only the column value")));
                }
                _ => columns.fields.push(field),
            }
        }
        if columns.envelope == Envelope::Debezium && (columns.fields.is_empty() || columns.is_scalar) {
            return Err(invalid(format!("no change event in {topic:?} gives the table's columns, so declare them")));
        }
        Ok(())
    }

    /// The primary key as the columns spell it. Empty if the record's key identifies a row.
    fn key(&self, columns: &Columns, inferred: &[String]) -> Result<Vec<String>, Failure> {
        let field = |name: &String| find(&columns.fields, name).map(|at| &columns.fields[at]);
        match (&self.primary_key[..], columns.envelope) {
            ([], Envelope::Append) => return Ok(Vec::new()),
            (_, Envelope::Append) => {
                return Err(invalid(
                    "with envelope = 'append' each record is a row, so there is no primary key".into(),
                ));
            }
            ([], _) => {
                let names: Option<_> = inferred.iter().map(|name| Some(field(name)?.name.clone())).collect();
                return Ok(names.unwrap_or_default());
            }
            ([only], _) if only == SystemColumn::Key.name() => return Ok(Vec::new()),
            _ => {}
        }
        let mut key = Vec::new();
        for name in &self.primary_key {
            match field(name) {
                None => return Err(Failure::new("42703", format!("the primary key names {name}, which is no column"))),
                Some(Field { kind: Type::Json | Type::List(_) | Type::Map(_) | Type::Struct(_), .. }) => {
                    return Err(invalid(format!("a primary key cannot hold the nested column {name}")));
                }
                Some(field) if key.contains(&field.name) => {
                    return Err(Failure::new("42701", format!("the primary key names {name} twice")));
                }
                Some(field) => key.push(field.name.clone()),
            }
        }
        // A delete carries only the database's key, and would find no row under another key.
        let is_same =
            key.len() == inferred.len() && inferred.iter().all(|it| field(it).is_some_and(|it| key.contains(&it.name)));
        if columns.envelope == Envelope::Debezium && !inferred.is_empty() && !is_same {
            return Err(invalid(format!("the change events have the primary key ({})", inferred.join(", "))));
        }
        Ok(key)
    }
}

/// The position of the field with this name, or else with this name in another case.
fn find(fields: &[Field], name: &str) -> Option<usize> {
    let exact = fields.iter().position(|field| field.name == name);
    exact.or_else(|| fields.iter().position(|field| field.name.eq_ignore_ascii_case(name)))
}

fn event_time(columns: &Columns, path: &[String]) -> Result<EventTime, Failure> {
    let name = path.join(".");
    if name.eq_ignore_ascii_case(SystemColumn::Timestamp.name()) {
        return Ok(EventTime::default());
    }
    let no_time = || invalid(format!("a watermark needs a time: declare {name} as a TIMESTAMP, or use _timestamp"));
    let mut kind = &Type::Struct(columns.fields.clone());
    let mut names = Vec::new();
    for step in path {
        let Type::Struct(fields) = kind else { return Err(no_time()) };
        let field = &fields[find(fields, step).ok_or_else(no_time)?];
        names.push(field.name.clone());
        kind = &field.kind;
    }
    if *kind != Type::Timestamp {
        return Err(no_time());
    }
    Ok(EventTime { column: names.remove(0), fields: names, ..EventTime::default() })
}
