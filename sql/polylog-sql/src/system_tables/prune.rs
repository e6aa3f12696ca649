// SPDX-License-Identifier: Apache-2.0
//! Removes the work that cannot change the result of a catalog query.
//!
//! Tools ask about defaults, domains or policies in correlated subqueries that DataFusion cannot plan. Polylog has none
//! of those things, so the definitions prove that such a subquery has no row, or that `CASE` never reaches it.
//! Invariant: without a proof the query stays as it is, and runs or fails.

use super::rows::{Contents, contents};
use super::syntax::{Flow, Scopes, array_query, bare, column_path, conjuncts, fill, may_aggregate, system_table};
use datafusion::execution::SessionState;
use datafusion::sql::sqlparser::ast::{
    self, BinaryOperator, DataType, Expr, Ident, JoinOperator, Query, Select, TableFactor, Value, VisitorMut,
};
use std::ops::ControlFlow::{Break, Continue};

pub struct Prune<'a> {
    pub state: &'a SessionState,
    pub scopes: Scopes,
}

impl VisitorMut for Prune<'_> {
    type Break = std::convert::Infallible;

    fn pre_visit_select(&mut self, select: &mut Select) -> Flow {
        self.scopes.enter(select);
        let mut implied: Vec<Expr> =
            select.selection.iter().flat_map(conjuncts).filter_map(|each| self.on_oid(each)).collect();
        if self.has_no_rows(select) {
            implied = vec![fill("false", &[])];
            let remove = |expr: &mut Expr| {
                replace_subquery(expr, |_| true);
                Flow::Continue(())
            };
            ast::visit_expressions_mut(&mut select.projection, remove)?;
            ast::visit_expressions_mut(&mut select.selection, remove)?;
        }
        select.selection =
            implied.into_iter().chain(select.selection.take()).reduce(|all, next| fill("$1 AND $2", &[&all, &next]));
        Continue(())
    }

    fn post_visit_select(&mut self, _: &mut Select) -> Flow {
        self.scopes.leave();
        Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> Flow {
        if let Expr::Case { operand: None, conditions, .. } = expr {
            for branch in conditions.iter_mut().filter(|branch| self.never_holds(&branch.condition)) {
                branch.condition = fill("false", &[]);
                replace_subquery(&mut branch.result, |_| true);
            }
        }
        replace_subquery(expr, |query| {
            let Some(select) = query.body.as_select() else { return false };
            self.scopes.enter(select);
            let is_empty = self.has_no_rows(select);
            self.scopes.leave();
            is_empty
        });
        Continue(())
    }
}

impl Prune<'_> {
    fn has_no_rows(&self, select: &Select) -> bool {
        let is_empty = |factor: &TableFactor| match factor {
            TableFactor::UNNEST { array_exprs, .. } => array_exprs.iter().all(|array| self.is_null(array)),
            _ => system_table(factor).is_some_and(|table| matches!(contents(table), Contents::Empty)),
        };
        let has_empty_source = select.from.iter().any(|from| {
            from.joins.iter().fold(is_empty(&from.relation), |is_left_empty, join| match join.join_operator {
                JoinOperator::Join(_) | JoinOperator::Inner(_) | JoinOperator::CrossJoin(_) => {
                    is_left_empty || is_empty(&join.relation)
                }
                JoinOperator::Left(_) | JoinOperator::LeftOuter(_) => is_left_empty,
                _ => false,
            })
        });
        // An aggregate gives a row even without input.
        (has_empty_source || select.selection.iter().any(|filter| self.never_holds(filter)))
            && !may_aggregate(select, self.state)
    }

    fn never_holds(&self, condition: &Expr) -> bool {
        conjuncts(condition).into_iter().any(|part| match part {
            Expr::IsNotNull(value) => self.is_null(value),
            Expr::BinaryOp { left, op: BinaryOperator::Eq, right } => {
                self.differ(left, right) || self.differ(right, left)
            }
            Expr::BinaryOp { left, op: BinaryOperator::NotEq, right } => {
                self.possible_values(left).zip(constant(right)).is_some_and(|(values, only)| values == [only])
            }
            _ => false,
        })
    }

    fn differ(&self, column: &Expr, other: &Expr) -> bool {
        match self.possible_values(column) {
            // A reference of 0 stands for no object.
            Some(["0"]) => self.scopes.column(other).is_some_and(|(_, column)| column.name == "oid"),
            Some(letters) => constant(other).is_some_and(|letter| !letters.contains(&letter)),
            None => false,
        }
    }

    fn is_null(&self, expr: &Expr) -> bool {
        self.possible_values(expr).is_some_and(<[_]>::is_empty)
    }

    fn possible_values(&self, expr: &Expr) -> Option<&'static [&'static str]> {
        self.scopes.column(expr)?.1.possible_values()
    }

    /// Restates a condition on `pg_class.relname` for `pg_class.oid`. DataFusion carries that condition across a join
    /// to the scan of `pg_attribute`, which then samples only the named topics.
    fn on_oid(&self, condition: &Expr) -> Option<Expr> {
        let mut copy = condition.clone();
        let flow = ast::visit_expressions_mut(&mut copy, |expr| {
            match self.scopes.column(expr) {
                Some((source, column))
                    if column.name == "relname" && source.table.is_some_and(|table| table.name == "pg_class") =>
                {
                    let path = source.name.as_deref().into_iter().chain(["oid"]);
                    let oid = Expr::CompoundIdentifier(path.map(|name| Ident::with_quote('"', name)).collect());
                    *expr = fill("catalog_lookup('relname', $1::text)", &[&oid]);
                }
                _ if !column_path(expr).is_empty() => return Break(()),
                _ => {}
            }
            Continue(())
        });
        let has_subquery = ast::visit_relations(condition, |_| Break(())).is_break();
        (flow.is_continue() && !has_subquery && copy != *condition).then_some(copy)
    }
}

/// Replaces a subquery by the value that it has without rows.
fn replace_subquery(expr: &mut Expr, mut is_empty: impl FnMut(&Query) -> bool) {
    *expr = match &*expr {
        Expr::Subquery(query) if is_empty(query) => Expr::value(Value::Null),
        Expr::Exists { subquery, negated } | Expr::InSubquery { subquery, negated, .. } if is_empty(subquery) => {
            Expr::value(Value::Boolean(*negated))
        }
        other if array_query(other).is_some_and(is_empty) => fill("ARRAY[]::text[]", &[]),
        _ => return,
    };
}

/// A bound parameter is a constant inside casts.
fn constant(mut expr: &Expr) -> Option<&str> {
    loop {
        match bare(expr) {
            Expr::Cast {
                expr: inner,
                data_type: DataType::Text | DataType::Varchar(None) | DataType::SmallInt(_) | DataType::Integer(_),
                ..
            } => expr = inner,
            Expr::Value(ast::ValueWithSpan {
                value: Value::SingleQuotedString(text) | Value::Number(text, _), ..
            }) => return Some(text),
            _ => return None,
        }
    }
}
