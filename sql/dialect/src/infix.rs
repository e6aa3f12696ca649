// SPDX-License-Identifier: Apache-2.0
//! Parses the infix operators that the parser misreads, as hooks for its dialect.
//!
//! Source: PostgreSQL's manual, "Operator Precedence" and "Operator Invocations".

use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr};
use datafusion::sql::sqlparser::dialect::{Dialect, PostgreSqlDialect, Precedence};
use datafusion::sql::sqlparser::keywords::Keyword::{ALL, ANY, DISTINCT, FROM, IS, NOT, OPERATOR, SOME};
use datafusion::sql::sqlparser::parser::{Parser, ParserError};
use datafusion::sql::sqlparser::tokenizer::Token;

/// The operators that `OPERATOR(pg_catalog.=)` can name. DataFusion refuses any other name.
const QUALIFIABLE: &[BinaryOperator] = {
    use BinaryOperator::*;
    &[
        Eq,
        NotEq,
        Lt,
        LtEq,
        Gt,
        GtEq,
        Plus,
        Minus,
        Multiply,
        Divide,
        Modulo,
        StringConcat,
        PGLikeMatch,
        PGNotLikeMatch,
        PGILikeMatch,
        PGNotILikeMatch,
        PGRegexMatch,
        PGRegexNotMatch,
        PGRegexIMatch,
        PGRegexNotIMatch,
    ]
};

/// The precedence of the next operator, where PostgreSQL differs from the parser.
///
/// `OPERATOR(…)` binds like `||`, whichever operator it names. `2 OPERATOR(pg_catalog.*) 3 + 4` is therefore 14.
pub fn next_precedence(parser: &Parser) -> Option<u8> {
    parser.peek_keyword(OPERATOR).then(|| PostgreSqlDialect {}.prec_value(Precedence::PgOther))
}

/// Parses the next operator and its right operand, or returns `None` to leave both to the parser.
///
/// The parser itself reads `a IS DISTINCT FROM b AND c` as `a IS DISTINCT FROM (b AND c)`. It also keeps
/// `OPERATOR(pg_catalog.=)` as an unknown operator, and the catalog queries of JDBC and psql use that spelling.
pub fn parse_infix(parser: &mut Parser, left: &Expr, precedence: u8) -> Option<Result<Expr, ParserError>> {
    if let Some(op) = parse_qualified_operator(parser) {
        return Some(parse_right_operand(parser, Box::new(left.clone()), op, precedence));
    }
    let test = if parser.parse_keywords(&[IS, DISTINCT, FROM]) {
        Expr::IsDistinctFrom
    } else if parser.parse_keywords(&[IS, NOT, DISTINCT, FROM]) {
        Expr::IsNotDistinctFrom
    } else {
        return None;
    };
    let right = parser.parse_subexpr(PostgreSqlDialect {}.prec_value(Precedence::Is));
    Some(right.map(|right| test(Box::new(left.clone()), Box::new(right))))
}

/// Consumes `OPERATOR(pg_catalog.=)` or its kin, and otherwise nothing.
fn parse_qualified_operator(parser: &mut Parser) -> Option<BinaryOperator> {
    if !parser.peek_keyword(OPERATOR) {
        return None;
    }
    let tokens = parser.peek_tokens();
    let [_, Token::LParen, Token::Word(schema), Token::Period, name, Token::RParen] = &tokens else { return None };
    let is_catalog = schema.value.eq_ignore_ascii_case("pg_catalog");
    let op = QUALIFIABLE.iter().find(|op| is_catalog && op.to_string() == name.to_string())?;
    tokens.iter().for_each(|_| parser.advance_token());
    Some(op.clone())
}

fn parse_right_operand(
    parser: &mut Parser,
    left: Box<Expr>,
    op: BinaryOperator,
    precedence: u8,
) -> Result<Expr, ParserError> {
    let Some(quantifier) = parser.parse_one_of_keywords(&[ANY, SOME, ALL]) else {
        return Ok(Expr::BinaryOp { left, op, right: Box::new(parser.parse_subexpr(precedence)?) });
    };
    let right = match parser.parse_prefix()? {
        Expr::Nested(array) => array,
        subquery @ Expr::Subquery(_) => Box::new(subquery),
        _ => return parser.expected("an array or a query in parentheses", parser.peek_token()),
    };
    Ok(match quantifier {
        ALL => Expr::AllOp { left, compare_op: op, right },
        _ => Expr::AnyOp { left, compare_op: op, right, is_some: quantifier == SOME },
    })
}
