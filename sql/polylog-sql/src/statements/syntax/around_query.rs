// SPDX-License-Identifier: Apache-2.0
//! Parses the statements that wrap a query. The query itself goes to `continuous`.
//!
//! ```text
//! rows:  query
//!        SUBSCRIBE [TO] {name | (query) | query} [LIMIT n] [WITH (...)]
//!        query EMIT CHANGES [LIMIT n] [WITH (...)]
//! COPY {name | (rows)} TO STDOUT [[WITH] (FORMAT {text | csv | binary}, HEADER)]
//! DECLARE name [NO SCROLL] CURSOR [{WITH | WITHOUT} HOLD] FOR rows
//! FETCH [NEXT | FORWARD] [n | ALL] [FROM | IN] name
//! INSERT INTO name [(column, ...)] query
//! ```
//! Source: PostgreSQL's manual; `SUBSCRIBE` follows Materialize, and `EMIT CHANGES` follows ksqlDB.

use super::{Parsed, Tokens, is_word};
use crate::session::cursors::Declare;
use crate::session::errors::failure_of_refusal;
use crate::session::{CopyEncoding, CopyFormat, Statement};
use crate::statements::{Insert, Subscribe};
use crate::views::quoted;
use datafusion::sql::sqlparser::ast;
use datafusion::sql::sqlparser::tokenizer::{Token, Tokenizer};
use sql_api::query::Failure;

/// `None` for a plain query, and for any other statement.
pub fn parse_around_query(text: &str) -> Parsed<Option<Statement>> {
    // The parser of queries reports an unreadable token.
    let Ok(mut tokens) = Tokenizer::new(&continuous::Dialect, text).tokenize_with_location() else { return Ok(None) };
    tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
    let mut tokens = Tokens { text, tokens, at: 0 };
    let statement = match ["COPY", "DECLARE", "FETCH", "INSERT"].into_iter().find(|verb| tokens.words(&[verb])) {
        Some("COPY") => tokens.copy()?,
        Some("DECLARE") => tokens.declare()?,
        Some("FETCH") => tokens.fetch()?,
        Some(_) => tokens.insert()?,
        None if tokens.is_subscription() => tokens.rows()?,
        None => return Ok(None),
    };
    tokens.end().map(|()| Some(statement))
}

fn query_of(text: &str) -> Parsed<Box<ast::Statement>> {
    match continuous::parse(text).map_err(failure_of_refusal)?.pop() {
        Some(query @ ast::Statement::Query(_)) => Ok(Box::new(query)),
        _ => Err(Failure::new("42601", "expected SELECT or VALUES")),
    }
}

impl Tokens<'_> {
    fn end(&self) -> Parsed<()> {
        if *self.peek() == Token::EOF { Ok(()) } else { Err(self.expected("the end of the statement")) }
    }

    /// The last position of these keywords in the rest of the statement.
    fn last(&self, words: &[&str]) -> Option<usize> {
        let mut rest = self.tokens[self.at..].windows(words.len());
        Some(self.at + rest.rposition(|ahead| ahead.iter().zip(words).all(|(it, word)| is_word(&it.token, word)))?)
    }

    fn begins_query(&self) -> bool {
        let first = self.tokens[self.at..].iter().find(|it| it.token != Token::LParen);
        first.is_some_and(|first| ["SELECT", "WITH", "VALUES"].iter().any(|word| is_word(&first.token, word)))
    }

    /// Elsewhere, the two words are a column and its alias.
    pub(super) fn emit_changes(&self) -> Option<usize> {
        let ends_query = |next: &Token| is_word(next, "LIMIT") || is_word(next, "WITH");
        self.last(&["EMIT", "CHANGES"]).filter(|at| self.tokens.get(at + 2).is_none_or(|next| ends_query(&next.token)))
    }

    fn is_subscription(&self) -> bool {
        is_word(self.peek(), "SUBSCRIBE") || (self.begins_query() && self.emit_changes().is_some())
    }

    /// Takes the rest of the tokens.
    fn rows(&mut self) -> Parsed<Statement> {
        if !self.is_subscription() {
            return Ok(Statement::Query(query_of(&self.query_until(self.tokens.len())?)?));
        }
        let has_verb = self.words(&["SUBSCRIBE", "TO"]) || self.words(&["SUBSCRIBE"]);
        let end = self.start_of_options();
        let text = match self.emit_changes() {
            _ if has_verb && !self.begins_query() => self.whole_table()?,
            at => self.query_until(at.unwrap_or(end))?,
        };
        self.words(&["EMIT", "CHANGES"]);
        let mut limit = None;
        if self.words(&["LIMIT"]) {
            limit = Some(self.count()?);
        }
        let options = self.options()?;
        self.end()?;
        Ok(Statement::Subscribe(Subscribe { query: query_of(&text)?, limit, options }))
    }

    fn whole_table(&mut self) -> Parsed<String> {
        Ok(format!("SELECT * FROM {}", quoted(&self.name()?)))
    }

    fn count(&mut self) -> Parsed<usize> {
        let count = self.peek().to_string().parse().map_err(|_| self.expected("a number of rows"))?;
        self.at += 1;
        Ok(count)
    }

    fn copy(&mut self) -> Parsed<Statement> {
        let Some(end) = self.last(&["TO", "STDOUT"]) else {
            let message = "COPY writes only TO STDOUT, because a session has no files. INSERT writes to a topic.";
            return Err(Failure::new("42501", message));
        };
        let rows = if self.tokens[end - 1].token == Token::RParen && self.take(&Token::LParen) {
            let start = std::mem::replace(&mut self.at, end);
            Tokens { text: self.text, tokens: self.tokens[start..end - 1].to_vec(), at: 0 }.rows()?
        } else {
            Statement::Query(query_of(&self.whole_table()?)?)
        };
        if !self.words(&["TO", "STDOUT"]) {
            return Err(self.expected("TO STDOUT"));
        }
        self.words(&["WITH"]);
        let mut format = CopyFormat::default();
        if self.take(&Token::LParen) {
            self.list(&Token::RParen, |tokens| tokens.copy_option(&mut format))?;
        }
        while *self.peek() != Token::EOF {
            self.copy_option(&mut format)?;
        }
        Ok(Statement::Copy(Box::new(rows), format))
    }

    fn copy_option(&mut self, format: &mut CopyFormat) -> Parsed<()> {
        self.words(&["FORMAT"]);
        match self.value()?.to_lowercase().as_str() {
            "text" => format.encoding = CopyEncoding::Text,
            "csv" => format.encoding = CopyEncoding::Csv,
            "binary" => format.encoding = CopyEncoding::Binary,
            "header" => format.has_header = self.words(&["TRUE"]) || !self.words(&["FALSE"]),
            other => {
                return Err(Failure::new(
                    "0A000",
                    format!("COPY has the options FORMAT and HEADER, and no {other:?}."),
                ));
            }
        }
        Ok(())
    }

    fn declare(&mut self) -> Parsed<Statement> {
        let name = self.name()?;
        self.words(&["NO", "SCROLL"]);
        if !self.words(&["CURSOR"]) {
            return Err(self.expected("CURSOR, which only moves forward"));
        }
        let is_held = !self.words(&["WITHOUT", "HOLD"]) && self.words(&["WITH", "HOLD"]);
        if !self.words(&["FOR"]) {
            return Err(self.expected("FOR and a query"));
        }
        Ok(Statement::Declare(Box::new(self.rows()?), Declare { name, is_held }))
    }

    fn fetch(&mut self) -> Parsed<Statement> {
        let _moves_forward_anyway = self.words(&["NEXT"]) || self.words(&["FORWARD"]);
        let count = match self.words(&["ALL"]) {
            true => usize::MAX,
            false if matches!(self.peek(), Token::Number(..)) => self.count()?,
            false => 1,
        };
        let _is_optional = self.words(&["FROM"]) || self.words(&["IN"]);
        if count == 0 || self.tokens.len() > self.at + 1 {
            return Err(Failure::new("55000", "A cursor only moves forward. Write FETCH count FROM name."));
        }
        Ok(Statement::Fetch { name: self.name()?, count })
    }

    fn insert(&mut self) -> Parsed<Statement> {
        if !self.words(&["INTO"]) {
            return Err(self.expected("INTO"));
        }
        let table = self.name()?;
        let mut columns = Vec::new();
        if !self.begins_query() && self.take(&Token::LParen) {
            self.list(&Token::RParen, |tokens| tokens.word().map(|name| columns.push(name)))?;
        }
        if self.last(&["ON", "CONFLICT"]).or(self.last(&["RETURNING"])).or(self.emit_changes()).is_some() {
            let message = "INSERT has no ON CONFLICT, RETURNING or EMIT CHANGES. A table's row replaces the row with \
                           its key, and CREATE SINK writes without end.";
            return Err(Failure::new("0A000", message));
        }
        Ok(Statement::Insert(Insert { table, columns, query: query_of(&self.query_until(self.tokens.len())?)? }))
    }
}
