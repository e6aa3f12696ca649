// SPDX-License-Identifier: Apache-2.0
//! The statements with which drivers manage a session: transactions, settings and prepared statements.
//!
//! Owns: their words and tags, and the refusal of writes. Must not know: queries, topics.
//! Invariant: a transaction has no effect. Each query takes its own snapshot, and `ROLLBACK` undoes nothing.

use super::settings::{self, Settings};
use datafusion::arrow::array::{ArrayRef, RecordBatch, StringArray};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::tokenizer::{Token, Tokenizer};
use sql_api::query::Failure;
use std::sync::Arc;

#[derive(Clone)]
pub enum Control {
    /// True for `READ ONLY`, and false for `READ WRITE`.
    Begin(Option<bool>),
    /// `COMMIT` or `ROLLBACK`, as the tag says.
    End(&'static str),
    /// Has only a tag.
    Nothing(&'static str),
    Set {
        name: String,
        value: Option<String>,
    },
    /// `None` means all settings.
    Reset(Option<String>),
    /// `None` means all settings.
    Show(Option<&'static str>),
    /// `None` means all prepared statements.
    Deallocate(Option<String>),
    /// `None` means all cursors.
    Close(Option<String>),
    DiscardAll,
}

/// Returns `None` for any other statement.
pub fn parse(text: &str) -> Result<Option<Control>, Failure> {
    const VERBS: [&str; 15] = [
        "abort",
        "begin",
        "close",
        "commit",
        "deallocate",
        "discard",
        "end",
        "release",
        "reset",
        "rollback",
        "savepoint",
        "set",
        "show",
        "start",
        "unlisten",
    ];
    if !VERBS.contains(&first_word(text).as_str()) {
        return Ok(None);
    }
    let tokens = Tokenizer::new(&PostgreSqlDialect {}, text).tokenize();
    let tokens = tokens.map_err(|error| Failure::new("42601", error.to_string()))?;
    let words: Vec<String> = tokens.into_iter().filter_map(word_of).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let is_read_only = words.iter().find(|word| matches!(**word, "only" | "write")).map(|word| *word == "only");
    let set_mode = |name: &str| match is_read_only {
        Some(is_on) => Control::Set { name: name.to_owned(), value: Some(switch(is_on).to_owned()) },
        None => Control::Nothing("SET"),
    };
    Ok(Some(match words[..] {
        ["begin", ..] | ["start", "transaction", ..] => Control::Begin(is_read_only),
        ["commit" | "end", ..] => Control::End("COMMIT"),
        ["rollback", ..] if words.contains(&"to") => Control::Nothing("ROLLBACK"),
        ["rollback" | "abort", ..] => Control::End("ROLLBACK"),
        ["savepoint", _] => Control::Nothing("SAVEPOINT"),
        ["release", _, ..] => Control::Nothing("RELEASE"),
        ["close", "all"] => Control::Close(None),
        ["close", name] => Control::Close(Some(name.to_owned())),
        ["unlisten", _] => Control::Nothing("UNLISTEN"),
        ["discard", "all"] => Control::DiscardAll,
        ["discard", _] => Control::Nothing("DISCARD"),
        ["deallocate", "all"] | ["deallocate", "prepare", "all"] => Control::Deallocate(None),
        ["deallocate", name] | ["deallocate", "prepare", name] => Control::Deallocate(Some(name.to_owned())),
        ["reset", "all"] => Control::Reset(None),
        ["reset", ref name @ ..] => Control::Reset(Some(name.concat())),
        ["show", "all"] => Control::Show(None),
        ["show", "transaction", "isolation", "level"] => Control::Show(Some("transaction_isolation")),
        ["show", ref name @ ..] => {
            return Ok(settings::known_name(&name.concat()).map(|name| Control::Show(Some(name))));
        }
        ["set", "transaction", ..] => set_mode(settings::READ_ONLY),
        ["set", "session", "characteristics", ..] => set_mode(settings::READ_ONLY_DEFAULT),
        ["set", "session" | "local", ref rest @ ..] | ["set", ref rest @ ..] => parse_set(rest)?,
        _ => return Ok(None),
    }))
}

/// Names the alternative before a parser stumbles over a statement that would be refused anyway.
pub fn refuse_writes(text: &str) -> Result<(), Failure> {
    let (code, message) = match first_word(text).as_str() {
        "update" | "delete" | "merge" | "truncate" => {
            ("25006", "A topic's records never change. INSERT a table's new row, or its _key with a NULL _value.")
        }
        "create" | "drop" | "alter" => (
            "0A000",
            "Write VIEW, SOURCE, SINK or MATERIALIZED VIEW as the second word. Every topic is already a table.",
        ),
        "show" => ("42704", "SHOW knows JOBS, SOURCES, TABLES, VIEWS, CREATE SINK name, and the settings of SHOW ALL."),
        _ => return Ok(()),
    };
    Err(Failure::new(code, message))
}

pub fn unsupported() -> Failure {
    Failure::new("0A000", "This statement is not supported. Use SELECT, SUBSCRIBE, INSERT, EXPLAIN, SHOW or CREATE.")
}

impl Control {
    pub fn tag(&self) -> &'static str {
        match self {
            Control::Begin(_) => "BEGIN",
            Control::Close(None) => "CLOSE CURSOR ALL",
            Control::Close(Some(_)) => "CLOSE CURSOR",
            Control::End(tag) | Control::Nothing(tag) => tag,
            Control::Set { .. } => "SET",
            Control::Reset(_) => "RESET",
            Control::Show(_) => "SHOW",
            Control::Deallocate(None) => "DEALLOCATE ALL",
            Control::Deallocate(Some(_)) => "DEALLOCATE",
            Control::DiscardAll => "DISCARD ALL",
        }
    }

    pub fn schema(&self) -> Option<SchemaRef> {
        let names = match self {
            Control::Show(Some(name)) => vec![*name],
            Control::Show(None) => vec!["name", "setting"],
            _ => return None,
        };
        let fields: Vec<Field> = names.into_iter().map(|name| Field::new(name, DataType::Utf8, false)).collect();
        Some(Arc::new(Schema::new(fields)))
    }

    /// The connection applies the effects on transactions and prepared statements.
    pub fn run(&self, settings: &mut Settings) -> Result<Option<RecordBatch>, Failure> {
        let mut columns = Vec::new();
        match self {
            Control::Set { name, value } => settings.set(name, value.as_deref())?,
            Control::Reset(Some(name)) => settings.set(name, None)?,
            Control::Reset(None) | Control::DiscardAll => settings.reset(),
            Control::Show(Some(name)) => columns.push(vec![settings.get(name)?.1]),
            Control::Show(None) => {
                let (names, values): (Vec<&str>, Vec<&str>) = settings.all().unzip();
                columns.extend([names, values]);
            }
            Control::Begin(Some(is_on)) => settings.set(settings::READ_ONLY, Some(switch(*is_on)))?,
            Control::End(_) => settings.end_transaction(),
            Control::Begin(None) | Control::Close(_) | Control::Nothing(_) | Control::Deallocate(_) => {}
        }
        let columns = columns.into_iter().map(|texts| Arc::new(StringArray::from(texts)) as ArrayRef).collect();
        Ok(self.schema().map(|schema| RecordBatch::try_new(schema, columns).expect("the columns follow the schema")))
    }
}

fn switch(is_on: bool) -> &'static str {
    if is_on { "on" } else { "off" }
}

fn parse_set(words: &[&str]) -> Result<Control, Failure> {
    let (name, value) = match words {
        ["time", "zone", value @ ..] => ("timezone".to_owned(), value),
        ["names", value @ ..] => ("client_encoding".to_owned(), value),
        _ => {
            let sign = words.iter().position(|word| matches!(*word, "=" | "to"));
            let sign = sign.ok_or_else(|| Failure::new("42601", "Write SET name = value."))?;
            (words[..sign].concat(), &words[sign + 1..])
        }
    };
    Ok(Control::Set { name, value: (value != ["default"]).then(|| value.concat()) })
}

fn first_word(text: &str) -> String {
    text.chars().take_while(char::is_ascii_alphabetic).map(|letter| letter.to_ascii_lowercase()).collect()
}

fn word_of(token: Token) -> Option<String> {
    match token {
        Token::Whitespace(_) => None,
        Token::Word(word) if word.quote_style.is_none() => Some(word.value.to_lowercase()),
        Token::Word(word) => Some(word.value),
        Token::SingleQuotedString(text) | Token::EscapedStringLiteral(text) => Some(text),
        other => Some(other.to_string()),
    }
}
