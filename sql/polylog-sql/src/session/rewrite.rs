// SPDX-License-Identifier: Apache-2.0
//! The changes that let DataFusion answer a query as PostgreSQL's clients expect.
//!
//! Owns: the names of result columns, and the functions that describe the session. Must not know: topics, protocols.
//! Invariant: no change here alters a query's rows.

use super::settings::{SERVER_VERSION, Settings};
use datafusion::sql::sqlparser::ast::{
    self, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, OrderByKind, SelectItem, SetExpr, Value,
};
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion_pg_catalog::sql::rules::{self, SqlStatementRewriteRule};
use sql_api::query::Failure;
use std::collections::HashSet;
use std::ops::ControlFlow;

/// Separates a column's name from the number that makes the name unique. No client can send this character.
const MARK: char = '\0';

/// Names computed columns as PostgreSQL does: `count`, not `count(*)`. DataFusion also refuses two equal columns.
pub fn name_columns(statement: &mut ast::Statement) {
    let ast::Statement::Query(query) = statement else { return };
    let mut sorted_by = HashSet::new();
    if let Some(OrderByKind::Expressions(keys)) = query.order_by.as_ref().map(|order| &order.kind) {
        sorted_by
            .extend(keys.iter().filter(|key| matches!(key.expr, Expr::Identifier(_))).map(|key| name_of(&key.expr)));
    }
    let mut bodies = vec![&mut *query.body];
    while let Some(body) = bodies.pop() {
        match body {
            SetExpr::SetOperation { left, right, .. } => bodies.extend([&mut **left, &mut **right]),
            SetExpr::Select(select) => name_items(&mut select.projection, sorted_by.clone()),
            _ => {}
        }
    }
    sort_distinct_by_names(query);
}

/// With `DISTINCT`, DataFusion finds a sort key among the named columns only by its name.
fn sort_distinct_by_names(query: &mut ast::Query) {
    let Some(select) = query.body.as_select().filter(|select| select.distinct == Some(ast::Distinct::Distinct)) else {
        return;
    };
    let Some(OrderByKind::Expressions(keys)) = query.order_by.as_mut().map(|order| &mut order.kind) else { return };
    for key in keys.iter_mut().filter(|key| !matches!(key.expr, Expr::Value(_))) {
        for item in &select.projection {
            if let SelectItem::ExprWithAlias { expr, alias } = item
                && alias.value.contains(MARK)
                && (*expr == key.expr
                    || matches!(&key.expr, Expr::Identifier(_) if name_of(expr) == name_of(&key.expr)))
            {
                key.expr = Expr::Identifier(alias.clone());
                break;
            }
        }
    }
}

/// Removes the marks of [`name_columns`] from a name, or from a message that quotes names.
pub fn shown_name(text: &str) -> String {
    let mut parts = text.split(MARK);
    let first = parts.next();
    first.into_iter().chain(parts.map(|part| part.trim_start_matches(|letter: char| letter.is_ascii_digit()))).collect()
}

/// Replaces `version()`, `current_setting('name')` and their kin with their values.
pub fn fill_in_session(statement: &mut ast::Statement, settings: &Settings) -> Result<(), Failure> {
    let flow = ast::visit_expressions_mut(statement, |expr| {
        let value = match (function_name(expr).as_deref(), &arguments(expr)[..]) {
            (Some("version"), []) => {
                Some(format!("PostgreSQL {SERVER_VERSION} (Polylog {})", env!("CARGO_PKG_VERSION")))
            }
            (Some("current_user" | "session_user" | "user"), []) => Some(settings.user.clone()),
            // asyncpg's pool makes this call whenever the pool takes a connection back. A session holds no locks.
            (Some("pg_advisory_unlock_all"), []) => None,
            (Some("current_setting"), [name, may_be_missing @ ..]) => {
                let Expr::Value(name) = without_casts(name) else { return ControlFlow::Continue(()) };
                match name.value.clone().into_string().map(|name| settings.get(&name)) {
                    Some(Ok((_, value))) => Some(value.to_owned()),
                    Some(Err(failure)) if may_be_missing.is_empty() => return ControlFlow::Break(failure),
                    _ => None,
                }
            }
            _ => return ControlFlow::Continue(()),
        };
        *expr = cast(value.map_or(Expr::value(Value::Null), text), "TEXT");
        ControlFlow::Continue(())
    });
    flow.break_value().map_or(Ok(()), Err)
}

/// Turns `pg_catalog.lower(a)` into `lower(a)`, and `current_schema` into a call.
pub fn drop_qualifiers(statement: ast::Statement) -> ast::Statement {
    rules::CurrentUserVariableToSessionUserFunctionCall.rewrite(rules::StripCallableQualifier.rewrite(statement))
}

pub fn text(value: String) -> Expr {
    Expr::value(Value::SingleQuotedString(value))
}

/// `sql_type` comes from this program, never from a client.
pub fn cast(expr: Expr, sql_type: &str) -> Expr {
    let data_type =
        Parser::new(&PostgreSqlDialect {}).try_with_sql(sql_type).and_then(|mut text| text.parse_data_type());
    let data_type = data_type.expect("the program names only valid types");
    Expr::Cast { kind: ast::CastKind::Cast, expr: Box::new(expr), data_type, array: false, format: None }
}

/// The last part of the called function's name, in lower case.
pub fn function_name(expr: &Expr) -> Option<String> {
    let Expr::Function(function) = expr else { return None };
    Some(function.name.0.last()?.as_ident()?.value.to_lowercase())
}

pub fn arguments(expr: &Expr) -> Vec<&Expr> {
    let Expr::Function(ast::Function { args: FunctionArguments::List(list), .. }) = expr else { return Vec::new() };
    let unnamed = list.args.iter().filter_map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
        _ => None,
    });
    unnamed.collect()
}

fn name_items(items: &mut [SelectItem], mut sorted_by: HashSet<String>) {
    let has_wildcard =
        items.iter().any(|item| matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..)));
    let mut seen = HashSet::new();
    for (position, item) in items.iter_mut().enumerate() {
        let SelectItem::UnnamedExpr(expr) = item else { continue };
        let name = name_of(expr);
        let is_column = matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_));
        // The unnesting of a struct gives several columns.
        if name == "unnest" || (is_column && !has_wildcard && seen.insert(expr.to_string())) {
            continue;
        }
        // A marked name hides no input column from `GROUP BY` or `HAVING`. `ORDER BY count` needs the plain name.
        let is_sort_key = function_name(expr).is_some() && sorted_by.remove(&name);
        let alias = Ident::with_quote('"', if is_sort_key { name } else { format!("{name}{MARK}{position}") });
        *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
    }
}

fn without_casts(mut expr: &Expr) -> &Expr {
    while let Expr::Cast { expr: inner, .. } | Expr::Nested(inner) = expr {
        expr = inner;
    }
    expr
}

fn name_of(expr: &Expr) -> String {
    let expr = without_casts(expr);
    let column = match expr {
        Expr::Identifier(name) => Some(name),
        Expr::CompoundIdentifier(names) => names.last(),
        _ => None,
    };
    match (column, expr) {
        (Some(name), _) if name.quote_style.is_some() => name.value.clone(),
        (Some(name), _) => name.value.to_lowercase(),
        (None, Expr::Case { .. }) => "case".to_owned(),
        (None, Expr::Extract { .. }) => "extract".to_owned(),
        (None, Expr::Floor { .. }) => "floor".to_owned(),
        (None, Expr::Ceil { .. }) => "ceil".to_owned(),
        (None, _) => function_name(expr).unwrap_or_else(|| "?column?".to_owned()),
    }
}
