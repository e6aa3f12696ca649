// SPDX-License-Identifier: Apache-2.0
//! Rewrites the constructs of catalog queries that DataFusion lacks.
//!
//! Owns: the search path, oid types, vectors, functions in `FROM`, and subqueries as values. Must not know: rows.
//! Invariant: a rule applies to a construct and keeps its meaning. No rule looks for the statement of some client.

use super::definitions::{DEFINITIONS, Definition};
use super::functions::{self, OID_TYPES};
use super::prune::Prune;
use super::syntax::{
    Flow, Scopes, array_query, bare, column_path, fill, fill_query, folded, item_mut, may_aggregate, parts,
};
use crate::session::rewrite::{arguments, function_name, text};
use datafusion::execution::SessionState;
use datafusion::sql::sqlparser::ast::{
    self, AccessExpr, BinaryOperator, DataType, Expr, FunctionArguments, Ident, JoinOperator, ObjectName, OrderByKind,
    Query, Select, SelectItem, SetExpr, Statement, Subscript, TableAlias, TableAliasColumnDef, TableFactor,
    TableWithJoins, VisitMut, VisitorMut,
};
use datafusion_pg_catalog::sql::rules::{SqlStatementRewriteRule, StripCollate};
use std::collections::HashSet;
use std::convert::Infallible;
use std::ops::ControlFlow::Continue;

pub fn are_read_by(statement: &Statement) -> bool {
    let mut names = Names::default();
    let Continue(()) = statement.clone().visit(&mut names);
    names.uses_catalog
}

/// Returns false, and changes nothing, if the statement uses no table, function or type of the catalog.
pub fn rewrite(statement: &mut Statement, state: &SessionState) -> bool {
    let mut names = Names::default();
    let Continue(()) = statement.visit(&mut names);
    if !names.uses_catalog {
        return false;
    }
    *statement = StripCollate.rewrite(statement.clone());
    if let Statement::Query(query) = statement {
        show_oids_as_names(query);
    }
    let columns = DEFINITIONS.iter().flat_map(|table| &table.columns);
    let mut vectors: HashSet<String> =
        columns.filter(|column| column.is_vector()).map(|column| column.name.to_owned()).collect();
    for (column, alias) in names.aliases {
        if vectors.contains(&column) {
            vectors.insert(alias);
        }
    }
    let Continue(()) = statement.visit(&mut Prune { state, scopes: Scopes::default() });
    let Continue(()) = statement.visit(&mut Constructs { state, scopes: Scopes::default(), vectors });
    true
}

/// Puts `pg_catalog` before the names of its tables, since that schema leads the search path.
#[derive(Default)]
struct Names {
    uses_catalog: bool,
    defined_by_with: HashSet<String>,
    /// Each renamed column with its new name, from the innermost query outwards.
    aliases: Vec<(String, String)>,
}

impl VisitorMut for Names {
    type Break = Infallible;

    fn pre_visit_query(&mut self, query: &mut Query) -> Flow {
        self.defined_by_with
            .extend(query.with.iter().flat_map(|with| &with.cte_tables).map(|table| folded(&table.alias.name)));
        Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> Flow {
        for item in &select.projection {
            if let SelectItem::ExprWithAlias { expr, alias } = item
                && let Some(column) = column_path(expr).pop()
            {
                self.aliases.push((column, folded(alias)));
            }
        }
        Continue(())
    }

    /// The parser knows `unnest` only without its schema.
    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> Flow {
        if let TableFactor::Table { name, args: Some(given), alias, with_ordinality, .. } = factor
            && parts(name) == ["pg_catalog", "unnest"]
            && let [ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(array))] = &given.args[..]
        {
            *factor = TableFactor::UNNEST {
                alias: alias.take(),
                array_exprs: vec![array.clone()],
                with_offset: false,
                with_offset_alias: None,
                with_ordinality: *with_ordinality,
            };
            self.uses_catalog = true;
        }
        Continue(())
    }

    fn pre_visit_relation(&mut self, relation: &mut ObjectName) -> Flow {
        match &parts(relation)[..] {
            [name] if Definition::find("pg_catalog", name).is_some() && !self.defined_by_with.contains(name) => {
                *relation = vec![Ident::new("pg_catalog"), Ident::new(name)].into();
                self.uses_catalog = true;
            }
            [.., schema, _] => self.uses_catalog |= schema == "pg_catalog" || schema == "information_schema",
            _ => {}
        }
        Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> Flow {
        self.uses_catalog = self.uses_catalog || oid_type(expr).is_some() || functions::expand(expr).is_some();
        Continue(())
    }
}

struct Constructs<'a> {
    state: &'a SessionState,
    scopes: Scopes,
    /// The names of the columns whose subscripts start at 0.
    vectors: HashSet<String>,
}

impl VisitorMut for Constructs<'_> {
    type Break = Infallible;

    fn post_visit_query(&mut self, query: &mut Query) -> Flow {
        query
            .with
            .iter_mut()
            .filter(|with| with.recursive)
            .flat_map(|with| &mut with.cte_tables)
            .for_each(name_first_term);
        ast::visit_expressions_mut(&mut query.order_by, |expr| self.test_as_value(expr))
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> Flow {
        self.scopes.enter(select);
        Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> Flow {
        self.scopes.leave();
        select.from.iter_mut().for_each(unnest_in_projection);
        ast::visit_expressions_mut(&mut select.projection, |expr| self.test_as_value(expr))
    }

    /// The alias of a function with one column also names that column. A scalar function gives one row.
    fn post_visit_table_factor(&mut self, factor: &mut TableFactor) -> Flow {
        match factor {
            TableFactor::UNNEST { alias: Some(alias), .. } => name_only_column(alias),
            TableFactor::Table { name, args: Some(given), alias: Some(alias), .. } => {
                let function = parts(name).pop().unwrap_or_default();
                if function == "generate_series" {
                    name_only_column(alias);
                } else if self.state.scalar_functions().contains_key(&function)
                    && !self.state.table_functions().contains_key(&function)
                {
                    name_only_column(alias);
                    let call = call_with(&format!("\"{function}\"()"), &[], |list| list.args.clone_from(&given.args));
                    *factor = derived(fill_query("SELECT $1", &[&call], |_| {}), alias.clone());
                }
            }
            _ => {}
        }
        Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> Flow {
        match expr {
            Expr::Cast { expr: value, data_type, .. }
                if matches!(type_name(data_type).as_str(), "text" | "varchar" | "name" | "\"char\"") =>
            {
                *data_type = DataType::Text;
                show_as_name(value);
                if self.is_vector(value) {
                    **value = fill("array_to_string($1, ' ')", &[value]);
                }
            }
            Expr::Function(_) => show_arguments_as_names(expr, &["concat", "concat_ws", "format"]),
            // A column of the type `regproc` holds names, but compares as an oid.
            Expr::BinaryOp { left, op: BinaryOperator::Eq | BinaryOperator::NotEq, right }
                if [&*left, &*right]
                    .iter()
                    .filter_map(|side| self.scopes.column(side))
                    .any(|(_, column)| column.type_name == "regproc") =>
            {
                **left = functions::oid_of("regproc", left);
                **right = functions::oid_of("regproc", right);
            }
            Expr::BinaryOp { left, op: BinaryOperator::StringConcat, right } => {
                show_as_name(left);
                show_as_name(right);
            }
            Expr::CompoundFieldAccess { root, access_chain } => {
                let mut array = &**root;
                for access in access_chain {
                    match access {
                        // DataFusion reads the field in `(record).field` only from a text.
                        AccessExpr::Dot(name @ Expr::Identifier(_)) if matches!(**root, Expr::Nested(_)) => {
                            *name = text(column_path(name).concat())
                        }
                        AccessExpr::Dot(name) => array = name,
                        AccessExpr::Subscript(Subscript::Index { index }) if self.is_vector(array) => {
                            *index = fill("$1 + 1", &[index])
                        }
                        AccessExpr::Subscript(_) => {}
                    }
                }
            }
            _ => {}
        }
        Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> Flow {
        if let Some(replacement) = functions::expand(expr).or_else(|| self.replacement(expr)) {
            *expr = replacement;
        }
        Continue(())
    }
}

impl Constructs<'_> {
    fn replacement(&self, expr: &Expr) -> Option<Expr> {
        if let Some(query) = array_query(expr) {
            return self.collect(query);
        }
        match expr {
            Expr::Cast { expr: value, .. } => Some(functions::oid_of(oid_type(expr)?, value)),
            // DataFusion plans a correlated subquery only if an aggregate reduces it to one row.
            Expr::Subquery(query) => self.aggregate(query, |value| {
                Some(fill("CASE WHEN catalog_lookup('single', count(*)::text) = '1' THEN max($1) END", &[value?]))
            }),
            _ => {
                let [array, dimension] = arguments(expr)[..] else { return None };
                let template = match (function_name(expr)?.as_str(), self.is_vector(array)) {
                    ("generate_subscripts", true) => "unnest(range(0, array_length($1, $2)::bigint))",
                    ("generate_subscripts", false) => "unnest(generate_series(1, array_length($1, $2)::bigint))",
                    ("array_lower" | "array_upper", true) => "($3 - 1)",
                    _ => return None,
                };
                Some(fill(template, &[array, dimension, expr]))
            }
        }
    }

    fn is_vector(&self, array: &Expr) -> bool {
        column_path(array).last().is_some_and(|name| self.vectors.contains(name))
    }

    /// DataFusion plans `IN (SELECT …)` and `EXISTS` only in a filter.
    fn test_as_value(&self, expr: &mut Expr) -> Flow {
        let (test, is_negated) = match &*expr {
            Expr::Exists { subquery, negated } => {
                let count = self.aggregate(subquery, |_| Some(fill("count(*)", &[])));
                (count.map(|count| fill("$1 > 0", &[&count])), *negated)
            }
            Expr::InSubquery { expr: value, subquery, negated } => {
                let template = "CASE WHEN cardinality($2) = 0 THEN false WHEN array_has($2, $1) THEN true \
                    WHEN $1 IS NOT NULL AND cardinality(array_compact($2)) = cardinality($2) THEN false END";
                (self.collect(subquery).map(|items| fill(template, &[value, &items])), *negated)
            }
            _ => return Continue(()),
        };
        if let Some(test) = test {
            *expr = if is_negated { fill("NOT $1", &[&test]) } else { test };
        }
        Continue(())
    }

    /// The rows of a query as an array.
    fn collect(&self, query: &Query) -> Option<Expr> {
        let items = self.aggregate(query, |value| {
            let value = value?;
            Some(call_with("array_agg($1)", &[value], |list| {
                if let Some(OrderByKind::Expressions(mut keys)) = query.order_by.clone().map(|order| order.kind) {
                    // A position can only mean the one column.
                    keys.iter_mut()
                        .filter(|key| matches!(key.expr, Expr::Value(_)))
                        .for_each(|key| key.expr = value.clone());
                    list.clauses.push(ast::FunctionArgumentClause::OrderBy(keys));
                }
            }))
        })?;
        Some(fill("coalesce($1, ARRAY[])", &[&items]))
    }

    /// Turns a plain `SELECT` into a subquery for one value. `reduce` gets the column, if there is exactly one.
    fn aggregate(&self, query: &Query, reduce: impl FnOnce(Option<&Expr>) -> Option<Expr>) -> Option<Expr> {
        let mut query = Query { order_by: None, ..query.clone() };
        let SetExpr::Select(select) = &mut *query.body else { return None };
        if query.limit_clause.is_some() || select.distinct.is_some() || may_aggregate(select, self.state) {
            return None;
        }
        let value = if let [only] = &mut select.projection[..] { item_mut(only) } else { None };
        select.projection = vec![SelectItem::UnnamedExpr(reduce(value.as_deref())?)];
        Some(Expr::Subquery(Box::new(query)))
    }
}

/// DataFusion runs no lateral `t CROSS JOIN unnest(t.a) x`, but runs `(SELECT *, unnest(t.a) AS x FROM t) t`.
fn unnest_in_projection(from: &mut TableWithJoins) {
    if let Some(ast::Join { relation, join_operator: JoinOperator::CrossJoin(_), .. }) = from.joins.first()
        && let TableFactor::UNNEST { alias: Some(items), array_exprs, with_ordinality: false, .. } = relation
        && let ([array], [column]) = (&array_exprs[..], &items.columns[..])
        && let TableFactor::Table { alias: Some(alias), .. } = &from.relation
    {
        let query = fill_query("SELECT * FROM t", &[], |select| {
            select.from[0].relation = from.relation.clone();
            select
                .projection
                .push(SelectItem::ExprWithAlias { expr: fill("unnest($1)", &[array]), alias: column.name.clone() });
        });
        from.relation = derived(query, alias.clone());
        from.joins.remove(0);
    }
}

/// DataFusion applies the names in `WITH RECURSIVE t(a, b)` too late for the recursive term.
fn name_first_term(table: &mut ast::Cte) {
    let SetExpr::SetOperation { left, .. } = &mut *table.query.body else { return };
    let SetExpr::Select(select) = &mut **left else { return };
    for (item, column) in select.projection.iter_mut().zip(&table.alias.columns) {
        let Some(expr) = item_mut(item) else { return };
        *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias: column.name.clone() };
    }
}

fn show_oids_as_names(query: &mut Query) {
    let mut bodies = vec![&mut *query.body];
    while let Some(body) = bodies.pop() {
        match body {
            SetExpr::SetOperation { left, right, .. } => bodies.extend([&mut **left, &mut **right]),
            SetExpr::Select(select) => select.projection.iter_mut().filter_map(item_mut).for_each(show_as_name),
            _ => {}
        }
    }
}

fn show_as_name(expr: &mut Expr) {
    if let Some(kind) = oid_type(bare(expr)) {
        *expr = functions::name_of(kind, expr);
    } else if let Expr::Subquery(query) = expr {
        // The parser bounds the depth of this recursion.
        show_oids_as_names(query);
    } else {
        show_arguments_as_names(expr, &["array_agg", "coalesce"]);
    }
}

fn show_arguments_as_names(call: &mut Expr, functions: &[&str]) {
    if function_name(call).is_some_and(|name| functions.contains(&name.as_str()))
        && let Expr::Function(ast::Function { args: FunctionArguments::List(list), .. }) = call
    {
        for argument in &mut list.args {
            if let ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(value)) = argument {
                show_as_name(value);
            }
        }
    }
}

/// The type of `x::regclass`, `to_regclass(x)` and their kin.
fn oid_type(expr: &Expr) -> Option<&'static str> {
    let name = match expr {
        Expr::Cast { data_type, .. } => type_name(data_type),
        _ => function_name(expr)?.strip_prefix("to_")?.to_owned(),
    };
    OID_TYPES.into_iter().find(|kind| *kind == name)
}

fn type_name(data_type: &DataType) -> String {
    data_type.to_string().to_lowercase().trim_start_matches("pg_catalog.").to_owned()
}

fn name_only_column(alias: &mut TableAlias) {
    if alias.columns.is_empty() {
        alias.columns.push(TableAliasColumnDef { name: alias.name.clone(), data_type: None });
    }
}

fn derived(subquery: Box<Query>, alias: TableAlias) -> TableFactor {
    TableFactor::Derived { lateral: false, subquery, alias: Some(alias), sample: None }
}

/// Like [`fill`], for a call whose arguments `change` completes.
fn call_with(template: &str, operands: &[&Expr], change: impl FnOnce(&mut ast::FunctionArgumentList)) -> Expr {
    let mut call = fill(template, operands);
    if let Expr::Function(ast::Function { args: FunctionArguments::List(list), .. }) = &mut call {
        change(list);
    }
    call
}
