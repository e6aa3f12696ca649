// SPDX-License-Identifier: Apache-2.0
//! The changes that let DataFusion run the catalog queries of `psql`, JDBC, Grafana and Python's libraries.
//!
//! Owns: the shortcuts that this server's simple catalog allows. Must not know: the rows of a table.
//! Invariant: only a query of a system table comes here, because the library's rules turn some subqueries into null.

use super::columns::TABLE_NAME;
use crate::session::rewrite::{arguments, cast, function_name, text};
use datafusion::sql::sqlparser::ast::{
    self, BinaryOperator, Expr, Ident, JoinOperator, ObjectName, Query, Select, SelectItem, SetExpr, Statement,
    TableFactor, Value, VisitMut, VisitorMut,
};
use datafusion_pg_catalog::pg_catalog::PG_CATALOG_TABLES;
use datafusion_pg_catalog::sql::PostgresCompatibilityParser;
use std::convert::Infallible;
use std::ops::ControlFlow;

/// Topics have none of these things.
pub const EMPTY_TABLES: [&str; 16] = [
    "pg_attrdef",
    "pg_auth_members",
    "pg_authid",
    "pg_constraint",
    "pg_description",
    "pg_extension",
    "pg_index",
    "pg_inherits",
    "pg_matviews",
    "pg_policy",
    "pg_publication",
    "pg_publication_rel",
    "pg_rewrite",
    "pg_statistic_ext",
    "pg_trigger",
    "pg_views",
];

const PG_CLASS_OID: &str = "1259";

/// Replaces asyncpg's recursive query about types. The arrays of this server's scalars are all that asyncpg lacks.
const ARRAY_TYPES: &str = "SELECT t.oid, 'pg_catalog' AS ns, t.typname AS name, t.typtype AS kind, NULL AS basetype, \
    t.typelem AS elemtype, t.typdelim AS elemdelim, NULL AS range_subtype, NULL AS attrtypoids \
    FROM pg_catalog.pg_type t WHERE t.typcategory = 'A' AND t.typname NOT LIKE '%vector' \
    AND t.typelem IN (16, 17, 20, 21, 23, 25, 114, 700, 701, 1082, 1083, 1114, 1184, 1186, 1700)";

pub fn are_read_by(statement: &Statement) -> bool {
    let flow = ast::visit_relations(statement, |relation| {
        let is_system = match &parts(relation)[..] {
            [name] => PG_CATALOG_TABLES.contains(&name.as_str()),
            [.., schema, _] => schema == "pg_catalog" || schema == "information_schema",
            [] => false,
        };
        if is_system { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    flow.is_break()
}

pub fn rewrite(mut statement: Statement) -> Statement {
    if statement.to_string().starts_with("WITH RECURSIVE typeinfo_tree") {
        statement = continuous::parse(ARRAY_TYPES).ok().and_then(|mut parsed| parsed.pop()).unwrap_or(statement);
    }
    if let Statement::Query(query) = &mut statement {
        answer_if_empty(query);
    }
    let ControlFlow::Continue(()) = statement.visit(&mut Shortcuts);
    PostgresCompatibilityParser::new().rewrite(statement)
}

/// `psql` asks about policies, statistics and publications in SQL that DataFusion cannot plan. No row can match.
fn answer_if_empty(query: &mut Query) {
    let mut bodies = vec![&*query.body];
    let mut first = None;
    while let Some(body) = bodies.pop() {
        match body {
            SetExpr::SetOperation { left, right, .. } => bodies.extend([&**right, &**left]),
            SetExpr::Select(select) if has_no_rows(select) => first = first.or(Some(select)),
            _ => return,
        }
    }
    let Some(mut select) = first.cloned() else { return };
    for item in &mut select.projection {
        let alias = match item {
            SelectItem::ExprWithAlias { alias, .. } | SelectItem::UnnamedExpr(Expr::Identifier(alias)) => alias.clone(),
            SelectItem::UnnamedExpr(Expr::CompoundIdentifier(names)) => names[names.len() - 1].clone(),
            _ => return,
        };
        *item = SelectItem::ExprWithAlias { expr: cast(Expr::value(Value::Null), "TEXT"), alias };
    }
    select.from.clear();
    select.selection = Some(Expr::value(Value::Boolean(false)));
    select.group_by = ast::GroupByExpr::Expressions(Vec::new(), Vec::new());
    *query.body = SetExpr::Select(select);
    query.order_by = None;
}

fn has_no_rows(select: &Select) -> bool {
    // An aggregate without groups gives a row even without input. Catalog queries have no other such aggregates.
    let aggregates = ast::visit_expressions(&select.projection, |expr| match function_name(expr).as_deref() {
        Some("count" | "sum" | "min" | "max" | "avg" | "bool_or" | "bool_and") => ControlFlow::Break(()),
        _ => ControlFlow::Continue(()),
    });
    let needs_empty_table = inner_tables(select).iter().any(|(table, _)| EMPTY_TABLES.contains(&table.as_str()));
    // The parser bounds the depth of subqueries.
    let needs_empty_query = inner_factors(select).into_iter().any(|factor| {
        matches!(factor, TableFactor::Derived { subquery, .. } if subquery.body.as_select().is_some_and(has_no_rows))
    });
    let is_grouped = matches!(&select.group_by, ast::GroupByExpr::Expressions(keys, _) if !keys.is_empty());
    (needs_empty_table || needs_empty_query) && (is_grouped || (aggregates.is_continue() && select.having.is_none()))
}

/// The tables and subqueries from which every row of the result takes a row.
fn inner_factors(select: &Select) -> Vec<&TableFactor> {
    let mut factors = Vec::new();
    for from in &select.from {
        factors.push(&from.relation);
        for join in &from.joins {
            match join.join_operator {
                JoinOperator::Join(_) | JoinOperator::Inner(_) | JoinOperator::CrossJoin(_) => {
                    factors.push(&join.relation)
                }
                JoinOperator::Left(_) | JoinOperator::LeftOuter(_) => {}
                _ => return Vec::new(),
            }
        }
    }
    factors
}

/// The names and aliases of the tables among [`inner_factors`].
fn inner_tables(select: &Select) -> Vec<(String, Ident)> {
    let named = inner_factors(select).into_iter().filter_map(|factor| {
        let TableFactor::Table { name, alias, .. } = factor else { return None };
        let table = parts(name).pop()?;
        let alias = alias.as_ref().map_or_else(|| Ident::new(&table), |alias| alias.name.clone());
        Some((table, alias))
    });
    named.collect()
}

fn parts(name: &ObjectName) -> Vec<String> {
    name.0.iter().filter_map(|part| Some(part.as_ident()?.value.to_lowercase())).collect()
}

/// SQLAlchemy asks for a column's default, identity and collation, and for a table's access method. A topic has none.
fn asks_for_absent_property(expr: &Expr) -> bool {
    let Expr::Case { conditions, else_result: Some(otherwise), .. } = expr else { return false };
    let [only] = conditions.as_slice() else { return false };
    let condition = only.condition.to_string();
    let is_about_column = [".atthasdef", ".attidentity", ".attcollation"].iter().any(|name| condition.contains(*name));
    let is_absent =
        (is_about_column && matches!(only.result, Expr::Subquery(_))) || condition.contains(".amname IS NOT NULL");
    is_absent && otherwise.to_string() == "NULL"
}

struct Shortcuts;

impl VisitorMut for Shortcuts {
    type Break = Infallible;

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Infallible> {
        if asks_for_absent_property(expr) {
            *expr = Expr::value(Value::Null);
        }
        // psycopg looks for a type with this function. The library's cast also gives null for an unknown name.
        if function_name(expr).as_deref() == Some("to_regtype") {
            let name = arguments(expr).pop().cloned();
            *expr = cast(name.unwrap_or(Expr::value(Value::Null)), "regtype");
        }
        // `psql` asks for sizes and storage options in its verbose lists. A topic shows neither here.
        let is_unknown = match function_name(expr).as_deref() {
            Some("pg_size_pretty") => true,
            Some("array_to_string") => expr.to_string().contains(".reloptions"),
            _ => false,
        };
        match expr {
            _ if is_unknown => *expr = text(String::new()),
            // Grafana takes the search path apart, in a way that DataFusion cannot plan.
            Expr::InSubquery { expr: schema, subquery, negated } if subquery.to_string().contains("'\"$user\"'") => {
                *expr = Expr::InList { expr: schema.clone(), list: vec![text("public".to_owned())], negated: *negated };
            }
            // JDBC names this table in a join's condition, where DataFusion allows no subquery.
            Expr::Cast { expr: name, data_type: ast::DataType::Regclass, .. } if name.to_string() == "'pg_class'" => {
                *expr = Expr::value(Value::Number(PG_CLASS_OID.to_owned(), false));
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }

    /// Repeats a condition on `pg_class.relname` for `pg_attribute`, whose scan then describes only those topics.
    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<Infallible> {
        let tables = inner_tables(select);
        let alias_of = |wanted: &str| tables.iter().find(|(table, _)| table == wanted).map(|(_, alias)| alias);
        let (Some(class), Some(attribute)) = (alias_of("pg_class"), alias_of("pg_attribute")) else {
            return ControlFlow::Continue(());
        };
        let whole = select.to_string();
        let name = format!("{class}.relname");
        let joins = [format!("{attribute}.attrelid = {class}.oid"), format!("{class}.oid = {attribute}.attrelid")];
        if let Some(filter) = &mut select.selection
            && joins.iter().any(|join| whole.contains(join))
        {
            let mut conditions = vec![&*filter];
            let mut copies = Vec::new();
            while let Some(condition) = conditions.pop() {
                if let Expr::BinaryOp { left, op: BinaryOperator::And, right } = condition {
                    conditions.extend([&**left, &**right]);
                    continue;
                }
                let mut copy = condition.clone();
                if let Expr::Like { expr: left, .. } | Expr::BinaryOp { left, op: BinaryOperator::Eq, .. } = &mut copy
                    && left.to_string() == name
                {
                    **left = Expr::CompoundIdentifier(vec![attribute.clone(), Ident::new(TABLE_NAME)]);
                    copies.push(copy);
                }
            }
            for copy in copies {
                *filter =
                    Expr::BinaryOp { left: Box::new(filter.clone()), op: BinaryOperator::And, right: Box::new(copy) };
            }
        }
        ControlFlow::Continue(())
    }
}
