// SPDX-License-Identifier: Apache-2.0
//! Set operations and subqueries, where DataFusion gives other rows than PostgreSQL.

use crate::casts::unify;
use crate::kernel::Operand;
use crate::operators::group_key;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Column, NullEquality, Result};
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::expr::{InSubquery, SetComparison, SetQuantifier};
use datafusion::logical_expr::expr_rewriter::coerce_plan_expr_for_schema;
use datafusion::logical_expr::utils::{conjunction, split_binary, split_conjunction};
use datafusion::logical_expr::{
    Distinct, Expr, ExprFunctionExt, Join, JoinType, LogicalPlan, LogicalPlanBuilder, Operator, Union,
};
use datafusion::optimizer::analyzer::type_coercion::TypeCoercionRewriter;
use std::sync::Arc;

/// Also gives `node` the types of its resolved expressions and inputs.
pub(crate) fn resolve(node: LogicalPlan) -> Result<LogicalPlan> {
    match node {
        LogicalPlan::Union(union) => unite(union),
        LogicalPlan::Values(values) => LogicalPlanBuilder::values(values.values)?.build(),
        LogicalPlan::Join(join) if is_multiset_operation(&join) => match_copies(join),
        LogicalPlan::Distinct(Distinct::All(input)) => {
            let keys = columns(&input).iter().map(group_key).collect();
            Ok(LogicalPlan::Distinct(Distinct::All(project(input, keys)?)))
        }
        // The recursive term reads its own rows with the types that the planner saw.
        LogicalPlan::RecursiveQuery(_) => {
            let schema = node.schema().clone();
            let node = node.map_children(|term| coerce_plan_expr_for_schema(term, &schema).map(Transformed::yes))?;
            node.data.recompute_schema()
        }
        LogicalPlan::Filter(mut filter) if filter.predicate.exists(|expr| Ok(compares_with_set(expr)))? => {
            let conditions = split_conjunction(&filter.predicate).into_iter().map(null_aware);
            filter.predicate = conjunction(conditions.collect::<Result<Vec<_>>>()?).unwrap_or(filter.predicate);
            Ok(LogicalPlan::Filter(filter))
        }
        other => other.recompute_schema(),
    }
}

fn columns(plan: &LogicalPlan) -> Vec<Operand> {
    plan.schema().iter().map(|column| Operand::new(Expr::from(column), column.1.data_type().clone())).collect()
}

/// Gives the columns of `input` new values.
fn project(input: Arc<LogicalPlan>, values: Vec<Operand>) -> Result<Arc<LogicalPlan>> {
    if values.iter().all(|value| matches!(value.expr, Expr::Column(_))) {
        return Ok(input);
    }
    let named = values.into_iter().zip(input.schema().columns()).map(|(value, column)| match value.expr {
        same @ Expr::Column(_) => same,
        changed => changed.alias_qualified(column.relation, column.name),
    });
    LogicalPlanBuilder::from(input).project(named)?.build().map(Arc::new)
}

fn unite(mut union: Union) -> Result<LogicalPlan> {
    let mut branches: Vec<Vec<Operand>> = union.inputs.iter().map(|input| columns(input)).collect();
    for at in 0..union.schema.fields().len() {
        let unified = unify(&branches.iter().map(|branch| branch[at].clone()).collect::<Vec<_>>())?;
        branches.iter_mut().zip(unified).for_each(|(branch, value)| branch[at] = value);
    }
    let inputs = union.inputs.into_iter().zip(branches).map(|(input, values)| project(input, values));
    union.inputs = inputs.collect::<Result<_>>()?;
    // The coercion starts from the union's own types, which may be outdated.
    union.schema = Union::try_new_with_loose_types(union.inputs.clone())?.schema;
    TypeCoercionRewriter::coerce_union(union)
}

/// The planner writes `EXCEPT ALL` and `INTERSECT ALL` as such a join, which ignores how often a row occurs.
fn is_multiset_operation(join: &Join) -> bool {
    matches!(join.join_type, JoinType::LeftAnti | JoinType::LeftSemi)
        && join.null_equality == NullEquality::NullEqualsNull
        && !matches!(*join.left, LogicalPlan::Distinct(Distinct::All(_)))
}

/// Numbers the copies of each row on both sides, so that a copy matches only the copy with the same number.
fn match_copies(mut join: Join) -> Result<LogicalPlan> {
    let all = |side: &LogicalPlan| side.schema().iter().map(Expr::from).collect::<Vec<_>>();
    let output = all(&join.left);
    let number = |side: &mut Arc<LogicalPlan>, name: &str| -> Result<Expr> {
        let copy = row_number().partition_by(all(side)).build()?.alias(name);
        *side = Arc::new(LogicalPlanBuilder::from(side.clone()).window([copy])?.build()?);
        Ok(Expr::Column(Column::from_name(name)))
    };
    join.on.push((number(&mut join.left, "__left_copy")?, number(&mut join.right, "__right_copy")?));
    LogicalPlanBuilder::from(LogicalPlan::Join(join).recompute_schema()?).project(output)?.build()
}

fn compares_with_set(expr: &Expr) -> bool {
    matches!(expr, Expr::InSubquery(_) | Expr::SetComparison(_))
}

/// DataFusion's `IN (subquery)` gives false in place of null, except in a plain `WHERE a NOT IN`. `ANY` is exact.
fn null_aware(condition: &Expr) -> Result<Expr> {
    let is_harmless = |part: &&Expr| match part {
        Expr::InSubquery(test) => !test.negated || (*part == condition && test.subquery.outer_ref_columns.is_empty()),
        _ => false,
    };
    let harmless: Vec<&Expr> = split_binary(condition, Operator::Or).into_iter().filter(is_harmless).collect();
    let rewritten = condition.clone().transform_up(|expr| {
        let mut comparison = match expr {
            _ if harmless.contains(&&expr) => return Ok(Transformed::no(expr)),
            Expr::InSubquery(InSubquery { expr, subquery, negated: true }) => {
                SetComparison::new(expr, subquery, Operator::NotEq, SetQuantifier::All)
            }
            Expr::InSubquery(test) => SetComparison::new(test.expr, test.subquery, Operator::Eq, SetQuantifier::Any),
            Expr::SetComparison(comparison) => comparison,
            other => return Ok(Transformed::no(other)),
        };
        // Without a name of its own, a subquery over the same table would be compared with itself.
        if comparison.subquery.outer_ref_columns.is_empty() {
            let named = LogicalPlanBuilder::from(comparison.subquery.subquery).alias("__set")?.build()?;
            let value = named.schema().iter().map(Expr::from).collect::<Vec<_>>();
            comparison.subquery.subquery = Arc::new(LogicalPlanBuilder::from(named).project(value)?.build()?);
        }
        Ok(Transformed::yes(Expr::SetComparison(comparison)))
    })?;
    Ok(rewritten.data)
}
