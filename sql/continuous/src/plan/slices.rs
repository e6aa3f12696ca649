// SPDX-License-Identifier: Apache-2.0
//! Checks the way from a long `HOP` to its `GROUP BY`.
//!
//! Owns: that check. Must not know: how slices merge.
//!
//! On that way, one row stands for all windows of its record, and shows the bounds of the last window. Any step that
//! looked at those bounds, or counted the rows without grouping by window, would give a wrong result.

use super::Stream;
use super::time::{time_of, without_constants};
use crate::Refusal;
use crate::functions::TimeFunction;
use crate::operators::windows::Slicing;
use crate::syntax::WINDOWS_PER_RECORD_MAX;
use datafusion::common::tree_node::TreeNode;
use datafusion::common::{Column, DFSchema};
use datafusion::logical_expr::{Expr, LogicalPlan, Projection};

#[derive(Clone, Copy)]
pub(super) struct Slices {
    /// The family of the window's bounds.
    pub family: u64,
    pub slicing: Slicing,
}

pub(super) fn misplaced() -> Refusal {
    let reason = "A job runs HOP with more than 100 windows for a record only as the input of a GROUP BY window";
    Refusal::unsupported(reason, "Use its bounds only in GROUP BY and in the result, or use a longer slide")
}

/// The number of long hops. The optimizer removes a hop whose bounds nothing uses, and moves conditions on the bounds.
pub(super) fn count(plan: &LogicalPlan) -> Result<usize, Refusal> {
    let is_slice = |expr: &Expr| matches!(TimeFunction::called_by(expr), Some((TimeFunction::Slice, ..)));
    let mut count = 0;
    let mut plans = vec![plan];
    while let Some(plan) = plans.pop() {
        plans.extend(plan.inputs());
        for expr in plan.expressions() {
            if matches!(plan, LogicalPlan::Projection(_)) && is_slice(without_constants(&expr).0) {
                count += 1;
            } else if expr.exists(|part| Ok(is_slice(part)))? {
                return Err(misplaced());
            }
        }
    }
    Ok(count)
}

/// Refuses an expression that reads the bounds of a long hop.
pub(super) fn check_unused(expr: &Expr, schema: &DFSchema, input: &Stream) -> Result<(), Refusal> {
    let Some(slices) = input.slices else { return Ok(()) };
    let time = |column: &Column| input.times[schema.maybe_index_of_column(column)?];
    let is_used = expr.column_refs().into_iter().filter_map(time).any(|time| time.family == slices.family);
    if is_used { Err(misplaced()) } else { Ok(()) }
}

/// The slices that `projection` begins or passes on.
pub(super) fn after(projection: &Projection, input: &Stream) -> Result<Option<Slices>, Refusal> {
    let schema = projection.input.schema();
    let mut slices = input.slices;
    for expr in &projection.expr {
        let family = time_of(expr, schema, &input.times).map(|time| time.family);
        if let Some((TimeFunction::Slice, _, lengths)) = TimeFunction::called_by(without_constants(expr).0) {
            let (None, Some(family), &[slide @ 1..=i64::MAX, size]) = (slices, family, lengths.as_slice()) else {
                return Err(misplaced());
            };
            if !(1..=WINDOWS_PER_RECORD_MAX).contains(&(size / slide)) {
                return Err(misplaced());
            }
            slices = Some(Slices { family, slicing: Slicing { slide, reach: size - slide } });
        } else if family != input.slices.map(|slices| slices.family) {
            check_unused(expr, schema, input)?;
        }
    }
    Ok(slices)
}
