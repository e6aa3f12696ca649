// SPDX-License-Identifier: Apache-2.0
//! Parses our own statements from SQL's tokens. A job's query stays text for `continuous`.
//!
//! ```text
//! CREATE SOURCE [IF NOT EXISTS] name [(column type [PRIMARY KEY], ..., PRIMARY KEY (column, ...),
//!     WATERMARK FOR column AS column - INTERVAL ...)] [WITH (...)]
//! CREATE [OR REPLACE] VIEW [IF NOT EXISTS] name [(column, ...)] AS query
//! CREATE [OR REPLACE] {SINK | MATERIALIZED VIEW} [IF NOT EXISTS] name [WITH (...)] AS query [WITH (...)]
//! DROP kind [IF EXISTS] name          ALTER kind name {PAUSE | RESUME | REPLAY}
//! SHOW {JOBS | SOURCES | TABLES}      SHOW CREATE kind name          DESCRIBE name
//! ```
//! Source: the statements follow RisingWave's.

mod around_query;

pub use around_query::parse_around_query;

use super::Command;
use super::create::{IfExists, NewJob};
use super::options::{Options, millis_of};
use super::show::Listing;
use super::source::NewSource;
use super::view::NewView;
use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::tokenizer::{Location, Token, TokenWithSpan, Tokenizer};
use schemas::{Field, Type};
use sql_api::job::Kind;
use sql_api::query::Failure;
use topics::Columns;

/// A deeper type is refused.
const TYPE_DEPTH_MAX: usize = 16;

type Parsed<T> = Result<T, Failure>;

/// `None` for a statement that is not ours. `text` is one statement.
pub fn parse(text: &str) -> Parsed<Option<Command>> {
    let mut all = Vec::new();
    let unreadable = Tokenizer::new(&GenericDialect, text).tokenize_with_location_into_buf(&mut all).err();
    let mut tokens = Tokens { text, tokens: Vec::new(), at: 0 };
    for token in all {
        match token.token {
            Token::Whitespace(_) | Token::SemiColon => {}
            // Two nested types end here.
            Token::ShiftRight => {
                tokens.tokens.extend([Token::Gt, Token::Gt].map(|it| TokenWithSpan::new(it, token.span)))
            }
            _ => tokens.tokens.push(token),
        }
    }
    match (tokens.command(), unreadable) {
        (Ok(None), _) => Ok(None),
        (_, Some(why)) => Err(Failure::new("42601", why.to_string())),
        (Ok(_), None) if *tokens.peek() != Token::EOF => Err(tokens.expected("the end of the statement")),
        (command, None) => command,
    }
}

struct Tokens<'a> {
    text: &'a str,
    tokens: Vec<TokenWithSpan>,
    at: usize,
}

impl Tokens<'_> {
    fn command(&mut self) -> Parsed<Option<Command>> {
        if self.words(&["DESCRIBE"]) || self.words(&["DESC"]) {
            return Ok(Some(Command::Show(Listing::Columns(self.name()?))));
        }
        if self.words(&["SHOW"]) {
            return Ok(self.listing()?.map(Command::Show));
        }
        let Some(verb) = ["CREATE", "DROP", "ALTER"].into_iter().find(|verb| self.words(&[verb])) else {
            return Ok(None);
        };
        let replaces = verb == "CREATE" && self.words(&["OR", "REPLACE"]);
        let if_exists = if replaces { IfExists::Replace } else { IfExists::Fail };
        let Some(kind) = self.kind() else { return Ok(None) };
        Ok(Some(match verb {
            "CREATE" if kind == Kind::Source && replaces => {
                return Err(Failure::new("0A000", "a source has no state to keep: drop it, and create it again"));
            }
            "CREATE" if kind == Kind::PlainView => Command::CreateView(self.view(if_exists)?),
            "CREATE" if kind == Kind::Source => Command::CreateSource(self.source()?),
            "CREATE" => Command::CreateJob(self.job(kind, if_exists)?),
            "DROP" => Command::Drop { kind, if_exists: self.words(&["IF", "EXISTS"]), name: self.name()? },
            _ => {
                let name = self.name()?;
                let verb = ["pause", "resume", "replay"].into_iter().find(|verb| self.words(&[verb]));
                Command::Alter { kind, name, verb: verb.ok_or_else(|| self.expected("PAUSE, RESUME or REPLAY"))? }
            }
        }))
    }

    fn listing(&mut self) -> Parsed<Option<Listing>> {
        if self.words(&["CREATE"]) {
            let Some(kind) = self.kind() else { return Ok(None) };
            return Ok(Some(Listing::Statement(kind, self.name()?)));
        }
        if self.words(&["COLUMNS", "FROM"]) {
            return Ok(Some(Listing::Columns(self.name()?)));
        }
        let listings: [(&[&str], Listing); 7] = [
            (&["VIEWS"], Listing::PlainViews),
            (&["JOBS"], Listing::Jobs(None)),
            (&["SINKS"], Listing::Jobs(Some(Kind::Sink))),
            (&["MATERIALIZED", "VIEWS"], Listing::Jobs(Some(Kind::View))),
            (&["SOURCES"], Listing::Sources),
            (&["TABLES"], Listing::Tables),
            (&["TOPICS"], Listing::Tables),
        ];
        Ok(listings.into_iter().find(|(words, _)| self.words(words)).map(|(_, listing)| listing))
    }

    fn kind(&mut self) -> Option<Kind> {
        let kinds: [(&[&str], Kind); 4] = [
            (&["SOURCE"], Kind::Source),
            (&["SINK"], Kind::Sink),
            (&["MATERIALIZED", "VIEW"], Kind::View),
            (&["VIEW"], Kind::PlainView),
        ];
        kinds.into_iter().find(|(words, _)| self.words(words)).map(|(_, kind)| kind)
    }

    fn source(&mut self) -> Parsed<NewSource> {
        let if_not_exists = self.words(&["IF", "NOT", "EXISTS"]);
        let name = self.name()?;
        let mut fields = Vec::new();
        let mut watermark = None;
        let mut keys = Vec::new();
        let mut keeps_inferred = false;
        if self.take(&Token::LParen) {
            self.list(&Token::RParen, |tokens| {
                if tokens.words(&["WATERMARK", "FOR"]) {
                    if watermark.replace(tokens.watermark()?).is_some() {
                        return Err(Failure::new("42P16", "a source has only one WATERMARK"));
                    }
                } else if tokens.words(&["PRIMARY", "KEY"]) {
                    let mut names = Vec::new();
                    tokens.expect(&Token::LParen)?;
                    tokens.list(&Token::RParen, |tokens| tokens.word().map(|name| names.push(name)))?;
                    let _is_flinks_spelling = tokens.words(&["NOT", "ENFORCED"]);
                    keys.push(names);
                } else if tokens.take(&Token::Mul) {
                    keeps_inferred = true;
                } else {
                    tokens.field(&mut fields, 0)?;
                    if tokens.words(&["PRIMARY", "KEY"]) {
                        let _is_flinks_spelling = tokens.words(&["NOT", "ENFORCED"]);
                        keys.extend(fields.last().map(|field| vec![field.name.clone()]));
                    }
                }
                Ok(())
            })?;
        }
        let primary_key = keys.pop().unwrap_or_default();
        if !keys.is_empty() {
            return Err(Failure::new("42P16", "a source has only one primary key; write PRIMARY KEY (a, b)"));
        }
        let options = self.options()?;
        let statement = self.text.trim().to_owned();
        keeps_inferred |= fields.is_empty();
        Ok(NewSource { name, if_not_exists, fields, keeps_inferred, primary_key, watermark, options, statement })
    }

    /// A column, and the fields that lead into that column.
    fn path(&mut self) -> Parsed<Vec<String>> {
        let mut names = vec![self.word()?];
        while self.take(&Token::Period) {
            names.push(self.word()?);
        }
        Ok(names)
    }

    /// `column AS column [- INTERVAL '5' SECOND]`, as the column's path and the delay.
    fn watermark(&mut self) -> Parsed<(Vec<String>, u64)> {
        let column = self.path()?;
        let name = column.join(".");
        if !(self.words(&["AS"]) && self.path()?.join(".").eq_ignore_ascii_case(&name)) {
            return Err(self.expected(&format!("AS {name} - INTERVAL '5' SECOND, or another delay")));
        }
        if !self.take(&Token::Minus) {
            return Ok((column, 0));
        }
        if !self.words(&["INTERVAL"]) {
            return Err(self.expected("INTERVAL"));
        }
        let amount = self.value()?;
        let unit = if matches!(self.peek(), Token::Word(_)) { self.word()? } else { String::new() };
        Ok((column, millis_of(format!("{amount} {unit}").trim())?))
    }

    fn field(&mut self, fields: &mut Vec<Field>, depth: usize) -> Parsed<()> {
        let name = self.word()?;
        if fields.iter().any(|field| field.name == name) {
            return Err(Failure::new("42701", format!("the column {name:?} is declared twice")));
        }
        fields.push(Columns::field(&name, self.data_type(depth)?));
        Ok(())
    }

    fn data_type(&mut self, depth: usize) -> Parsed<Type> {
        let too_deep = || Failure::new("54001", format!("a type nests at most {TYPE_DEPTH_MAX} levels"));
        if depth > TYPE_DEPTH_MAX {
            return Err(too_deep());
        }
        let name = self.word()?.to_uppercase();
        let mut kind = match name.as_str() {
            "ARRAY" | "MAP" | "STRUCT" | "ROW" => self.nested_type(&name, depth + 1)?,
            _ => self.plain_type(&name)?,
        };
        let mut depth = depth;
        while self.take(&Token::LBracket) {
            self.expect(&Token::RBracket)?;
            (kind, depth) = (Type::List(Box::new(kind)), depth + 1);
            if depth > TYPE_DEPTH_MAX {
                return Err(too_deep());
            }
        }
        Ok(kind)
    }

    fn nested_type(&mut self, name: &str, depth: usize) -> Parsed<Type> {
        let end =
            if self.take(&Token::LParen) { Token::RParen } else { self.expect(&Token::Lt).map(|()| Token::Gt)? };
        if matches!(name, "STRUCT" | "ROW") {
            let mut fields = Vec::new();
            self.list(&end, |tokens| tokens.field(&mut fields, depth))?;
            return Ok(Type::Struct(fields));
        }
        if name == "MAP" && (self.data_type(depth)? != Type::Text || !self.take(&Token::Comma)) {
            return Err(self.expected("MAP<TEXT, type>"));
        }
        let inner = Box::new(self.data_type(depth)?);
        self.expect(&end)?;
        Ok(if name == "MAP" { Type::Map(inner) } else { Type::List(inner) })
    }

    fn plain_type(&mut self, name: &str) -> Parsed<Type> {
        let _continues_name = self.words(&["PRECISION"]) || self.words(&["VARYING"]);
        let mut sizes = Vec::new();
        if self.take(&Token::LParen) {
            self.list(&Token::RParen, |tokens| {
                sizes.push(tokens.value()?.parse::<u32>().map_err(|_| tokens.expected("a size"))?);
                Ok(())
            })?;
        }
        let _is_utc_anyway = ["WITH", "WITHOUT"].iter().any(|with| self.words(&[with, "TIME", "ZONE"]));
        Ok(match name {
            "BOOL" | "BOOLEAN" => Type::Boolean,
            "TINYINT" | "SMALLINT" | "INT" | "INTEGER" | "INT2" | "INT4" => Type::Int,
            "BIGINT" | "INT8" => Type::Long,
            "REAL" | "FLOAT4" => Type::Float,
            "DOUBLE" | "FLOAT" | "FLOAT8" => Type::Double,
            "TEXT" | "STRING" | "VARCHAR" | "CHAR" | "CHARACTER" | "UUID" => Type::Text,
            "BYTEA" | "BYTES" | "BINARY" | "VARBINARY" => Type::Bytes,
            "JSON" | "JSONB" => Type::Json,
            "DATE" => Type::Date,
            "TIME" => Type::Time,
            "TIMESTAMP" | "TIMESTAMPTZ" | "TIMESTAMP_LTZ" => Type::Timestamp,
            "DECIMAL" | "NUMERIC" => match sizes[..] {
                [] => Type::Decimal { precision: 38, scale: 10 },
                [precision @ 1..=38] => Type::Decimal { precision: precision as u8, scale: 0 },
                [precision @ 1..=38, scale] if scale <= precision => {
                    Type::Decimal { precision: precision as u8, scale: scale as i8 }
                }
                _ => {
                    return Err(Failure::new(
                        "22023",
                        "a DECIMAL has 1 to 38 digits, and no more decimals than digits",
                    ));
                }
            },
            _ => {
                let known = "BOOLEAN, INT, BIGINT, REAL, DOUBLE, DECIMAL, TEXT, BYTEA, JSON, DATE, TIME, TIMESTAMP";
                return Err(Failure::new(
                    "42704",
                    format!("there is no type {name}; use {known}, STRUCT, MAP or ARRAY"),
                ));
            }
        })
    }

    fn if_exists(&mut self, so_far: IfExists) -> IfExists {
        if so_far == IfExists::Fail && self.words(&["IF", "NOT", "EXISTS"]) { IfExists::Keep } else { so_far }
    }

    fn view(&mut self, if_exists: IfExists) -> Parsed<NewView> {
        let if_exists = self.if_exists(if_exists);
        let name = self.name()?;
        let mut columns = Vec::new();
        if self.take(&Token::LParen) {
            self.list(&Token::RParen, |tokens| tokens.name().map(|name| columns.push(name)))?;
        }
        if !self.words(&["AS"]) {
            return Err(self.expected("AS and a query"));
        }
        let query = self.query_until(self.tokens.len())?;
        Ok(NewView { name, if_exists, columns, query, statement: self.text.trim().to_owned() })
    }

    fn job(&mut self, kind: Kind, if_exists: IfExists) -> Parsed<NewJob> {
        let if_exists = self.if_exists(if_exists);
        let name = self.name()?;
        let mut options = self.options()?;
        if !self.words(&["AS"]) {
            return Err(self.expected("AS and a query"));
        }
        let query = self.query_until(self.emit_changes().unwrap_or(self.start_of_options()))?;
        self.words(&["EMIT", "CHANGES"]);
        options.0.extend(self.options()?.0);
        let statement = self.text.trim().to_owned();
        Ok(NewJob { kind, name, if_exists, options, query, statement })
    }

    /// The position of the next `WITH (`, or the end. In a query, a name always follows `WITH`.
    fn start_of_options(&self) -> usize {
        let begins_options = |pair: &[TokenWithSpan]| is_word(&pair[0].token, "WITH") && pair[1].token == Token::LParen;
        self.tokens[self.at..].windows(2).position(begins_options).map_or(self.tokens.len(), |at| self.at + at)
    }

    /// Takes the tokens before the position `end` as a text.
    fn query_until(&mut self, end: usize) -> Parsed<String> {
        if end <= self.at {
            return Err(self.expected("a query"));
        }
        let start = std::mem::replace(&mut self.at, end);
        Ok(self.text[self.byte_at(self.tokens[start].span.start)..self.byte_at(self.tokens[end - 1].span.end)]
            .to_owned())
    }

    /// The tokenizer counts lines and characters, both from 1.
    fn byte_at(&self, Location { line, column }: Location) -> usize {
        let line_start: usize = self.text.split_inclusive('\n').take(line as usize - 1).map(str::len).sum();
        line_start + self.text[line_start..].chars().take(column as usize - 1).map(char::len_utf8).sum::<usize>()
    }

    fn options(&mut self) -> Parsed<Options> {
        let mut options = Options::default();
        if self.words(&["WITH"]) {
            self.expect(&Token::LParen)?;
            self.list(&Token::RParen, |tokens| {
                let name = tokens.value()?.to_lowercase();
                tokens.expect(&Token::Eq)?;
                options.0.insert(name, tokens.value()?);
                Ok(())
            })?;
        }
        Ok(options)
    }

    /// Items between commas, up to and with `end`.
    fn list(&mut self, end: &Token, mut item: impl FnMut(&mut Self) -> Parsed<()>) -> Parsed<()> {
        loop {
            item(self)?;
            if !self.take(&Token::Comma) {
                return self.expect(end);
            }
        }
    }

    /// The name of a table. Unquoted parts fold to lower case, and dots belong to the name.
    fn name(&mut self) -> Parsed<String> {
        let mut parts = Vec::new();
        while parts.is_empty() || self.take(&Token::Period) {
            let is_quoted = matches!(self.peek(), Token::Word(word) if word.quote_style.is_some());
            parts.push(self.word().map(|word| if is_quoted { word } else { word.to_lowercase() })?);
        }
        let schemas = usize::from(parts.len() == 2 && parts[0] == "public");
        Ok(parts[schemas..].join("."))
    }

    /// A name as its author spelled it.
    fn word(&mut self) -> Parsed<String> {
        match self.peek() {
            Token::Word(word) if !word.value.is_empty() => self.value(),
            _ => Err(self.expected("a name")),
        }
    }

    fn value(&mut self) -> Parsed<String> {
        let value = match self.peek() {
            Token::Word(word) => word.value.clone(),
            Token::SingleQuotedString(text) | Token::Number(text, _) => text.clone(),
            _ => return Err(self.expected("a value")),
        };
        self.at += 1;
        Ok(value)
    }

    /// Takes all these keywords, or none.
    fn words(&mut self, words: &[&str]) -> bool {
        let ahead = self.tokens.get(self.at..self.at + words.len());
        let is_there = ahead.is_some_and(|ahead| ahead.iter().zip(words).all(|(it, word)| is_word(&it.token, word)));
        if is_there {
            self.at += words.len();
        }
        is_there
    }

    fn take(&mut self, token: &Token) -> bool {
        let is_there = self.peek() == token;
        self.at += usize::from(is_there);
        is_there
    }

    fn expect(&mut self, token: &Token) -> Parsed<()> {
        if self.take(token) { Ok(()) } else { Err(self.expected(&token.to_string())) }
    }

    fn peek(&self) -> &Token {
        self.tokens.get(self.at).map_or(&Token::EOF, |token| &token.token)
    }

    fn expected(&self, what: &str) -> Failure {
        let found =
            self.tokens.get(self.at).map_or("the end".to_owned(), |it| format!("{}{}", it.token, it.span.start));
        Failure::new("42601", format!("expected {what}, but found {found}"))
    }
}

fn is_word(token: &Token, keyword: &str) -> bool {
    matches!(token, Token::Word(word) if word.quote_style.is_none() && word.value.eq_ignore_ascii_case(keyword))
}
