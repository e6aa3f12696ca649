// SPDX-License-Identifier: Apache-2.0
//! Parses RocketMQ's subset of SQL92 by recursive descent. Keywords ignore case, and property names do not.
//!
//! ```text
//! any       = all { OR all }
//! all       = factor { AND factor }
//! factor    = NOT factor | "(" any ")" | predicate
//! predicate = TRUE | FALSE | operand comparison operand | operand IS [NOT] NULL
//!           | property [NOT] ( BETWEEN operand AND operand | IN "(" text { "," text } ")"
//!                            | ( CONTAINS | STARTSWITH | ENDSWITH ) text )
//! ```

use super::condition::{Anchor, Comparison, Condition, Operand};
use super::tokens::{self, SyntaxError, Token};

/// Deeper nesting is rejected, which bounds the stack of the parser and of the evaluator.
const DEPTH_MAX: usize = 64;
/// More predicates are rejected, because a shard evaluates all predicates for each message. A list counts once.
const PREDICATES_MAX: usize = 256;

const PLACES: [(&str, Anchor); 3] =
    [("STARTSWITH", Anchor::Start), ("CONTAINS", Anchor::Anywhere), ("ENDSWITH", Anchor::End)];

type Parsed<T = Condition> = Result<T, SyntaxError>;

pub fn parse(expression: &str) -> Parsed {
    let mut parser = Parser { tokens: tokens::split(expression)?, next: 0, predicate_count: 0 };
    let condition = parser.any(0)?;
    parser.require(&Token::End, "AND, OR or the end")?;
    Ok(condition)
}

struct Parser<'a> {
    tokens: Vec<(usize, Token<'a>)>,
    /// Passes [`Token::End`] only when parsing is complete.
    next: usize,
    predicate_count: usize,
}

impl<'a> Parser<'a> {
    fn any(&mut self, depth: usize) -> Parsed {
        self.list(&Token::Word("OR"), |parser| parser.all(depth)).map(|parts| joined(parts, Condition::Any))
    }

    fn all(&mut self, depth: usize) -> Parsed {
        self.list(&Token::Word("AND"), |parser| parser.factor(depth)).map(|parts| joined(parts, Condition::All))
    }

    fn factor(&mut self, depth: usize) -> Parsed {
        if depth > DEPTH_MAX {
            return self.expected("less nesting");
        }
        if self.keyword("NOT") {
            return self.factor(depth + 1).map(|inner| negated(true, inner));
        }
        if !self.take(&Token::Open) {
            return self.predicate();
        }
        let inner = self.any(depth + 1)?;
        self.require(&Token::Close, "a closing parenthesis")?;
        Ok(inner)
    }

    fn predicate(&mut self) -> Parsed {
        self.predicate_count += 1;
        if self.predicate_count > PREDICATES_MAX {
            return self.expected("fewer predicates");
        }
        let left = self.operand()?;
        if let Token::Compare(comparison) = *self.peek() {
            self.next += 1;
            return self.comparison(left, comparison);
        }
        if self.keyword("IS") {
            let is_negated = self.keyword("NOT");
            self.require(&Token::Word("NULL"), "NULL")?;
            return Ok(negated(is_negated, Condition::IsNull(left)));
        }
        match left {
            Operand::Bool(_) => Ok(Condition::Compare(left, Comparison::Equal, Operand::Bool(true))),
            Operand::Property(name) => {
                let is_negated = self.keyword("NOT");
                self.property_test(name).map(|test| negated(is_negated, test))
            }
            Operand::Text(_) | Operand::Number(_) | Operand::Null => self.expected("a comparison"),
        }
    }

    fn comparison(&mut self, left: Operand, comparison: Comparison) -> Parsed {
        let position = self.tokens[self.next].0;
        let right = self.operand()?;
        let is_equality = matches!(comparison, Comparison::Equal | Comparison::Unequal);
        let is_comparable = |operand: &Operand| match operand {
            Operand::Property(_) | Operand::Number(_) => true,
            Operand::Text(_) | Operand::Bool(_) => is_equality,
            Operand::Null => false,
        };
        if !is_comparable(&left) || !is_comparable(&right) {
            let expected = if is_equality { "IS NULL in place of a comparison" } else { "a comparison of numbers" };
            return Err(SyntaxError { position, expected });
        }
        Ok(Condition::Compare(left, comparison, right))
    }

    fn property_test(&mut self, name: Box<str>) -> Parsed {
        if self.keyword("BETWEEN") {
            let low = self.comparison(Operand::Property(name.clone()), Comparison::AtLeast)?;
            self.require(&Token::Word("AND"), "AND")?;
            return Ok(Condition::All(vec![low, self.comparison(Operand::Property(name), Comparison::AtMost)?]));
        }
        if self.keyword("IN") {
            self.require(&Token::Open, "an opening parenthesis")?;
            let texts = self.list(&Token::Comma, Self::text)?;
            self.require(&Token::Close, "a closing parenthesis")?;
            return Ok(Condition::one_of(name, texts));
        }
        match PLACES.into_iter().find(|(keyword, _)| self.keyword(keyword)) {
            Some((_, place)) => Ok(Condition::Has(name, place, self.text()?)),
            None => self.expected("an operator"),
        }
    }

    fn operand(&mut self) -> Parsed<Operand> {
        let operand = match self.peek() {
            Token::Text(text) => Some(Operand::Text(text.clone())),
            Token::Number(number) => Some(Operand::Number(*number)),
            Token::Word(word) => match word.to_ascii_uppercase().as_str() {
                "TRUE" => Some(Operand::Bool(true)),
                "FALSE" => Some(Operand::Bool(false)),
                "NULL" => Some(Operand::Null),
                "AND" | "OR" | "NOT" | "IS" | "IN" | "BETWEEN" => None,
                _ => Some(Operand::Property((*word).into())),
            },
            Token::Compare(_) | Token::Open | Token::Close | Token::Comma | Token::End => None,
        };
        let Some(operand) = operand else { return self.expected("a property or a constant") };
        self.next += 1;
        Ok(operand)
    }

    fn text(&mut self) -> Parsed<Box<str>> {
        let Token::Text(text) = self.peek().clone() else { return self.expected("a text in single quotes") };
        self.next += 1;
        Ok(text)
    }

    fn list<T>(&mut self, separator: &Token<'_>, item: impl Fn(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.take(separator) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn peek(&self) -> &Token<'a> {
        &self.tokens[self.next].1
    }

    fn keyword(&mut self, keyword: &str) -> bool {
        self.take(&Token::Word(keyword))
    }

    fn take(&mut self, wanted: &Token<'_>) -> bool {
        let is_next = match (self.peek(), wanted) {
            (Token::Word(word), Token::Word(keyword)) => word.eq_ignore_ascii_case(keyword),
            (token, _) => token == wanted,
        };
        self.next += usize::from(is_next);
        is_next
    }

    fn require(&mut self, wanted: &Token<'_>, name: &'static str) -> Parsed<()> {
        if self.take(wanted) { Ok(()) } else { self.expected(name) }
    }

    fn expected<T>(&self, expected: &'static str) -> Parsed<T> {
        Err(SyntaxError { position: self.tokens[self.next].0, expected })
    }
}

fn joined(mut parts: Vec<Condition>, join: fn(Vec<Condition>) -> Condition) -> Condition {
    if parts.len() == 1 { parts.remove(0) } else { join(parts) }
}

fn negated(is_negated: bool, condition: Condition) -> Condition {
    if is_negated { Condition::Not(Box::new(condition)) } else { condition }
}
