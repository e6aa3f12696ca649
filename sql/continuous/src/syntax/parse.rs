// SPDX-License-Identifier: Apache-2.0
//! Parses a text, and turns each spelling of a window into a hint on its table.
//!
//! Owns: the spellings. Must not know: what a window's arguments mean.
//!
//! Sources: RisingWave's time window functions; Flink's windowing table-valued functions and group windows.

use super::window::KINDS;
use super::{Dialect, arguments_of, column_of, keyword, listed, plain_arguments};
use crate::Refusal;
use datafusion::sql::sqlparser::ast::{
    Expr, GroupByExpr, Ident, ObjectName, Select, Statement, TableAlias, TableFactor, TableWithJoins, VisitMut,
    VisitorMut, visit_expressions_mut,
};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::{Parser, ParserError};
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};
use std::ops::ControlFlow;

/// Parses statements in PostgreSQL's dialect, with backticks, windows and `FOR SYSTEM_TIME`.
///
/// Every table, also one inside `TUMBLE(…)`, is an ordinary `TableFactor::Table` of the result, so `visit_relations`
/// finds it. The window and its column are an expression in `with_hints`. Backticks have become double quotes.
pub fn parse(text: &str) -> Result<Vec<Statement>, Refusal> {
    let tokens = Tokenizer::new(&Dialect, text).tokenize_with_location().map_err(ParserError::from)?;
    let mut statements = Parser::new(&Dialect).with_tokens_with_locations(plain_tokens(tokens)).parse_statements()?;
    dialect::rewrite(&mut statements).map_err(|(reason, alternative)| Refusal::unsupported(reason, alternative))?;
    statements.visit(&mut Spellings).break_value().map_or(Ok(statements), Err)
}

impl From<ParserError> for Refusal {
    fn from(error: ParserError) -> Refusal {
        Refusal::Syntax(match error {
            ParserError::TokenizerError(message) | ParserError::ParserError(message) => message,
            ParserError::RecursionLimitExceeded => "The statement is nested too deeply.".to_owned(),
        })
    }
}

pub(crate) fn expression(text: &str) -> Result<Expr, Refusal> {
    Ok(Parser::new(&Dialect).try_with_sql(text)?.parse_expr()?)
}

pub(super) fn table(text: &str) -> Result<TableFactor, Refusal> {
    Ok(Parser::new(&Dialect).try_with_sql(text)?.parse_table_factor()?)
}

/// Rewrites `SESSION(TABLE t PARTITION BY k, …` to `SESSION(t, k, …`, which parses as a call.
fn plain_tokens(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let is = |token: &Token, wanted: Keyword| matches!(token, Token::Word(word) if word.keyword == wanted);
    let is_window = |token: &Token| KINDS.iter().any(|kind| token.to_string().eq_ignore_ascii_case(kind));
    let mut plain: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    // Positions in `plain` of the last two tokens that are no whitespace.
    let mut last = 0;
    let mut before_last = 0;
    let mut is_in_table_argument = false;
    for mut token in tokens {
        if let Token::Word(word) = &mut token.token
            && word.quote_style == Some('`')
        {
            word.quote_style = Some('"');
        }
        // As in PostgreSQL, the sign in `a>-5` belongs to the number.
        if let Token::CustomBinaryOperator(operator) = &token.token
            && let Some(head) = operator.strip_suffix(['+', '-'])
            && let Some(comparison) = [Token::Lt, Token::LtEq, Token::Gt, Token::GtEq, Token::Neq]
                .into_iter()
                .find(|it| it.to_string() == head)
        {
            plain.push(TokenWithSpan::new(comparison, token.span));
            token.token = if operator.ends_with('-') { Token::Minus } else { Token::Plus };
        }
        if is(&token.token, Keyword::TABLE)
            && plain.get(last).is_some_and(|open| open.token == Token::LParen)
            && is_window(&plain[before_last].token)
        {
            is_in_table_argument = true;
            continue;
        }
        if is_in_table_argument && is(&token.token, Keyword::BY) && is(&plain[last].token, Keyword::PARTITION) {
            plain[last].token = Token::Comma;
            continue;
        }
        is_in_table_argument &= !matches!(token.token, Token::Comma | Token::LParen | Token::RParen);
        if !matches!(token.token, Token::Whitespace(_)) {
            (before_last, last) = (last, plain.len());
        }
        plain.push(token);
    }
    plain
}

struct Spellings;

impl VisitorMut for Spellings {
    type Break = Refusal;

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<Refusal> {
        group_window(select).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<Refusal> {
        table_function(factor).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }
}

fn window_call(expr: &Expr) -> Option<(String, Vec<Expr>)> {
    KINDS.iter().find_map(|kind| Some((kind.to_string(), arguments_of(expr, kind)?)))
}

/// Rewrites `TUMBLE(t, ts, …)` and `TABLE(TUMBLE(t, DESCRIPTOR(ts), …))`.
fn table_function(factor: &mut TableFactor) -> Result<(), Refusal> {
    let (call, alias): (_, Option<TableAlias>) = match factor {
        TableFactor::TableFunction { expr, alias } => (window_call(expr), alias.clone()),
        TableFactor::Table { name, args: Some(arguments), alias, .. } => {
            let kind = keyword(name).filter(|kind| KINDS.contains(&kind.as_str()));
            (kind.zip(plain_arguments(&arguments.args)), alias.clone())
        }
        _ => return Ok(()),
    };
    let Some((kind, mut arguments)) = call else { return Ok(()) };
    let name = match arguments.first() {
        Some(Expr::Identifier(name)) => ObjectName::from(vec![name.clone()]),
        Some(Expr::CompoundIdentifier(parts)) => ObjectName::from(parts.clone()),
        _ => {
            let reason = format!("The first argument of {kind} must name a table");
            return Err(Refusal::unsupported(reason, "Give a subquery a name with WITH"));
        }
    };
    arguments.remove(0);
    let descriptor = |(at, argument)| Some((at, arguments_of(argument, "DESCRIPTOR")?));
    if let Some((at, columns)) = arguments.iter().enumerate().find_map(descriptor) {
        // The keys of Flink's PARTITION BY stand before the descriptor.
        let keys: Vec<Expr> = arguments.splice(..=at, columns).take(at).collect();
        let unwrapped = |key: &Expr| match key {
            Expr::Tuple(keys) => listed(keys),
            Expr::Nested(key) => key.to_string(),
            key => key.to_string(),
        };
        if !keys.is_empty() {
            let keys: Vec<String> = keys.iter().map(unwrapped).collect();
            arguments.push(expression(&format!("PARTITION_BY({})", listed(&keys)))?);
        }
    }
    *factor = TableFactor::Table {
        name,
        alias,
        args: None,
        with_hints: vec![expression(&format!("{kind}({})", listed(&arguments)))?],
        version: None,
        with_ordinality: false,
        partitions: Vec::new(),
        json_path: None,
        sample: None,
        index_hints: Vec::new(),
    };
    Ok(())
}

/// Rewrites `GROUP BY TUMBLE(ts, …)` with its `TUMBLE_START(…)`, `TUMBLE_END(…)` and `TUMBLE_ROWTIME(…)`.
fn group_window(select: &mut Select) -> Result<(), Refusal> {
    let GroupByExpr::Expressions(groups, _) = &mut select.group_by else { return Ok(()) };
    let Some((at, (kind, _))) = groups.iter().enumerate().find_map(|(at, group)| Some((at, window_call(group)?)))
    else {
        return Ok(());
    };
    match select.from.as_mut_slice() {
        [TableWithJoins { relation: TableFactor::Table { with_hints, args: None, .. }, joins }]
            if joins.is_empty() && with_hints.is_empty() =>
        {
            with_hints.push(groups.remove(at));
        }
        _ => {
            let reason = format!("GROUP BY {kind}(…) needs one plain table in FROM");
            return Err(Refusal::unsupported(reason, "Give a join or a subquery a name with WITH"));
        }
    }
    let bounds = [("START", "window_start"), ("END", "window_end"), ("ROWTIME", "window_time")];
    for (_, column) in bounds {
        if !groups.iter().filter_map(column_of).any(|name| name.value == column) {
            groups.push(Expr::Identifier(Ident::new(column)));
        }
    }
    let mut replace = |expr: &mut Expr| {
        let bound = bounds.iter().find(|(suffix, _)| arguments_of(expr, &format!("{kind}_{suffix}")).is_some());
        if let Some((_, column)) = bound {
            *expr = Expr::Identifier(Ident::new(*column));
        }
        ControlFlow::<()>::Continue(())
    };
    let _ = visit_expressions_mut(&mut select.projection, &mut replace);
    let _ = visit_expressions_mut(&mut select.having, &mut replace);
    Ok(())
}
