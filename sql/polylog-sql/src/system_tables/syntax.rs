// SPDX-License-Identifier: Apache-2.0
//! Reads and builds the parts of a catalog query's syntax tree.
//!
//! Owns: the search for the system table behind a column's name. Must not know: rows.

use super::definitions::{Column, Definition};
use crate::session::rewrite::function_name;
use datafusion::execution::SessionState;
use datafusion::sql::sqlparser::ast::{
    self, BinaryOperator, Expr, GroupByExpr, Ident, ObjectName, Query, Select, SelectItem, TableFactor, Value,
};
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::parser::Parser;
use std::convert::Infallible;
use std::ops::ControlFlow::{self, Break, Continue};

pub type Flow = ControlFlow<Infallible>;

/// The `FROM` lists around an expression, the innermost last.
#[derive(Default)]
pub struct Scopes(Vec<Vec<Source>>);

pub struct Source {
    /// `None` for a source that may have any name.
    pub name: Option<String>,
    pub table: Option<&'static Definition>,
}

impl Scopes {
    pub fn enter(&mut self, select: &Select) {
        let joined = select.from.iter().flat_map(|from| &from.joins).map(|join| &join.relation);
        let sources = select.from.iter().map(|from| &from.relation).chain(joined).map(|factor| {
            let name = match factor {
                TableFactor::Table { alias: Some(alias), .. }
                | TableFactor::Derived { alias: Some(alias), .. }
                | TableFactor::UNNEST { alias: Some(alias), .. } => Some(folded(&alias.name)),
                TableFactor::Table { name, .. } => parts(name).pop(),
                _ => None,
            };
            Source { name, table: system_table(factor) }
        });
        self.0.push(sources.collect());
    }

    pub fn leave(&mut self) {
        self.0.pop();
    }

    /// `None` unless `expr` is certain to be a column of a system table.
    pub fn column(&self, expr: &Expr) -> Option<(&Source, &'static Column)> {
        let mut path = column_path(expr);
        let name = path.pop()?;
        let qualifier = path.pop();
        for scope in self.0.iter().rev() {
            let mut sources =
                scope.iter().filter(|source| qualifier.is_none() || source.name.is_none() || source.name == qualifier);
            let found = sources
                .clone()
                .find_map(|source| Some((source, source.table?.columns.iter().find(|column| column.name == name)?)));
            if found.is_some() || sources.any(|source| source.table.is_none()) {
                return found;
            }
        }
        None
    }
}

/// Needs a name with its schema.
pub fn system_table(factor: &TableFactor) -> Option<&'static Definition> {
    let TableFactor::Table { name, alias, args: None, .. } = factor else { return None };
    let [.., schema, table] = &parts(name)[..] else { return None };
    Definition::find(schema, table).filter(|_| alias.as_ref().is_none_or(|alias| alias.columns.is_empty()))
}

pub fn folded(name: &Ident) -> String {
    if name.quote_style.is_some() { name.value.clone() } else { name.value.to_lowercase() }
}

pub fn parts(name: &ObjectName) -> Vec<String> {
    name.0.iter().filter_map(|part| part.as_ident().map(folded)).collect()
}

/// Empty if `expr` is no column.
pub fn column_path(expr: &Expr) -> Vec<String> {
    match bare(expr) {
        Expr::Identifier(name) => vec![folded(name)],
        Expr::CompoundIdentifier(names) => names.iter().map(folded).collect(),
        _ => Vec::new(),
    }
}

/// Removes parentheses.
pub fn bare(mut expr: &Expr) -> &Expr {
    while let Expr::Nested(inner) = expr {
        expr = inner;
    }
    expr
}

pub fn conjuncts(condition: &Expr) -> Vec<&Expr> {
    let mut open = vec![condition];
    let mut found = Vec::new();
    while let Some(next) = open.pop() {
        match bare(next) {
            Expr::BinaryOp { left, op: BinaryOperator::And, right } => open.extend([&**left, &**right]),
            other => found.push(other),
        }
    }
    found
}

pub fn item_mut(item: &mut SelectItem) -> Option<&mut Expr> {
    match item {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
        _ => None,
    }
}

/// The query of `ARRAY(SELECT …)`.
pub fn array_query(expr: &Expr) -> Option<&Query> {
    let Expr::Function(ast::Function { args: ast::FunctionArguments::Subquery(query), .. }) = expr else { return None };
    (function_name(expr)? == "array").then_some(query)
}

pub fn may_aggregate(select: &Select, state: &SessionState) -> bool {
    let calls = ast::visit_expressions(&select.projection, |expr| match function_name(expr) {
        Some(name) if state.aggregate_functions().contains_key(&name) => Break(()),
        _ => Continue(()),
    });
    let has_groups = !matches!(&select.group_by, GroupByExpr::Expressions(keys, _) if keys.is_empty());
    calls.is_break() || has_groups || select.having.is_some()
}

/// Parses an expression of this program, and puts the operands in the places of `$1`, `$2` and so on.
pub fn fill(template: &str, operands: &[&Expr]) -> Expr {
    let parsed = Parser::new(&PostgreSqlDialect {}).try_with_sql(template).and_then(|mut text| text.parse_expr());
    let mut filled = parsed.expect("the program has only valid templates");
    let Continue(()) = ast::visit_expressions_mut(&mut filled, |expr| {
        if let Expr::Value(ast::ValueWithSpan { value: Value::Placeholder(place), .. }) = expr {
            *expr = operands[place[1..].parse::<usize>().expect("a place has a number") - 1].clone();
        }
        Flow::Continue(())
    });
    filled
}

/// Like [`fill`], for a plain `SELECT` that `change` completes.
pub fn fill_query(template: &str, operands: &[&Expr], change: impl FnOnce(&mut Select)) -> Box<Query> {
    let Expr::Subquery(mut query) = fill(&format!("({template})"), operands) else {
        unreachable!("the template is a query")
    };
    if let ast::SetExpr::Select(select) = &mut *query.body {
        change(select);
    }
    query
}
