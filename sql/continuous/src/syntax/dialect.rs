// SPDX-License-Identifier: Apache-2.0
//! PostgreSQL's dialect, with backticks, `FOR SYSTEM_TIME` and `* EXCEPT`.
//!
//! Owns: the differences from PostgreSQL. Must not know: windows.

use datafusion::sql::sqlparser::ast::Expr;
use datafusion::sql::sqlparser::dialect::{self, PostgreSqlDialect, Precedence};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::{Parser, ParserError};
use std::any::TypeId;

/// The dialect of [`parse`](crate::parse), for code that splits or parses statements of its own.
#[derive(Debug, Default)]
pub struct Dialect;

const POSTGRES: PostgreSqlDialect = PostgreSqlDialect {};

macro_rules! as_in_postgres {
    ($($flag:ident)*) => { $(fn $flag(&self) -> bool { POSTGRES.$flag() })* };
}

impl dialect::Dialect for Dialect {
    fn dialect(&self) -> TypeId {
        POSTGRES.dialect()
    }

    fn is_delimited_identifier_start(&self, letter: char) -> bool {
        letter == '`' || POSTGRES.is_delimited_identifier_start(letter)
    }

    fn is_custom_operator_part(&self, letter: char) -> bool {
        letter != '`' && POSTGRES.is_custom_operator_part(letter)
    }

    fn supports_table_versioning(&self) -> bool {
        true
    }

    fn supports_select_wildcard_except(&self) -> bool {
        true
    }

    fn identifier_quote_style(&self, identifier: &str) -> Option<char> {
        POSTGRES.identifier_quote_style(identifier)
    }

    fn is_identifier_start(&self, letter: char) -> bool {
        POSTGRES.is_identifier_start(letter)
    }

    fn is_identifier_part(&self, letter: char) -> bool {
        POSTGRES.is_identifier_part(letter)
    }

    fn is_reserved_for_identifier(&self, keyword: Keyword) -> bool {
        POSTGRES.is_reserved_for_identifier(keyword)
    }

    fn get_next_precedence(&self, parser: &Parser) -> Option<Result<u8, ParserError>> {
        ::dialect::next_precedence(parser).map(Ok).or_else(|| POSTGRES.get_next_precedence(parser))
    }

    fn parse_infix(&self, parser: &mut Parser, left: &Expr, precedence: u8) -> Option<Result<Expr, ParserError>> {
        ::dialect::parse_infix(parser, left, precedence)
    }

    fn prec_value(&self, precedence: Precedence) -> u8 {
        POSTGRES.prec_value(precedence)
    }

    as_in_postgres! {
        allow_extract_custom allow_extract_single_quotes supports_array_typedef_with_brackets
        supports_bitwise_shift_operators supports_comma_separated_trim supports_comment_on supports_empty_projections
        supports_explain_with_utility_options supports_factorial_operator supports_filter_during_aggregation
        supports_geometric_types supports_group_by_expr supports_interval_options supports_listen_notify
        supports_named_fn_args_with_colon_operator supports_named_fn_args_with_expr_name supports_nested_comments
        supports_notnull_operator supports_numeric_literal_underscores supports_select_wildcard_with_alias
        supports_set_names supports_string_escape_constant supports_unicode_string_literal
    }
}
