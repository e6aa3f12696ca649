// SPDX-License-Identifier: Apache-2.0
//! Compiles joins.
//!
//! Owns: the interval that a condition implies, and the event times of a join's result. Must not know: aggregates.

use super::time::{Time, family, time_of, without_constants};
use super::{Compiler, Stream, plain_schema};
use crate::Refusal;
use crate::internals::Expression;
use crate::operators::join::{Join, Pairing, Reach};
use crate::operators::lookup::Lookup;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Column, DFSchema, NullEquality};
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{self as logical, BinaryExpr, Expr, JoinType, Operator, binary_expr, lit};

impl<'a> Compiler<'a> {
    pub(super) fn join(&mut self, plan: &'a logical::Join) -> Result<Stream, Refusal> {
        if !matches!(plan.join_type, JoinType::Inner | JoinType::Left) {
            let reason = format!("A job runs inner and left joins, and this is a {} join", plan.join_type);
            return Err(Refusal::unsupported(reason, "Swap the tables of a right join, or unite two left joins"));
        }
        let left = self.appending(&plan.left, "the left side of a join")?;
        let schema = plan.left.schema().join(plan.right.schema())?;
        let null_equals_null = plan.null_equality == NullEquality::NullEqualsNull;
        let equals = if null_equals_null { Operator::IsNotDistinctFrom } else { Operator::Eq };
        let equalities = plan.on.iter().map(|(left, right)| binary_expr(left.clone(), equals, right.clone()));
        let condition = conjunction(equalities.chain(plan.filter.clone())).unwrap_or(lit(true));
        let pairing = Pairing {
            condition: Expression::new(&condition, &schema)?,
            schema: plain_schema(&schema),
            is_left: plan.join_type == JoinType::Left,
            null_equals_null,
        };
        if let table @ Stream { table: Some(input), .. } = self.stream(&plan.right)? {
            return self.lookup(plan, pairing, left, &table, input);
        }
        let right = self.appending(&plan.right, "a join")?;
        let inputs = &left.inputs | &right.inputs;
        let width = left.times.len();
        let mut times = [left.times.as_slice(), &right.times].concat();
        let reach = match interval(&condition, &schema, &times, width) {
            Some(found) => {
                self.timed.extend(&inputs);
                times = found.times_after(&times, width, pairing.is_left);
                let times = [found.left.1.at(found.left.0), found.right.1.at(found.right.0 - width)];
                Reach::Interval { times, low: found.low, high: found.high }
            }
            None => {
                times.fill(None);
                self.unbounded(plan)?
            }
        };
        let mut keys = [Vec::new(), Vec::new()];
        for (left, right) in &plan.on {
            keys[0].push(Expression::new(left, plan.left.schema())?);
            keys[1].push(Expression::new(right, plan.right.schema())?);
        }
        let columns = [&plan.left, &plan.right].map(|side| plain_schema(side.schema()));
        let node = self.add(Join::new(pairing, reach, keys, columns)?, &[left.node, right.node]);
        Ok(Stream { node, times, inputs, ..Stream::default() })
    }

    fn unbounded(&self, plan: &logical::Join) -> Result<Reach, Refusal> {
        let bound = "Bound the event times, as in b.ts BETWEEN a.ts AND a.ts + INTERVAL '10' MINUTE";
        match self.ttl {
            _ if plan.join_type == JoinType::Left => {
                let reason = "A left join without a bound on time never knows that a row has no match";
                Err(Refusal::unsupported(reason, format!("{bound}, or look the row up with FOR SYSTEM_TIME")))
            }
            _ if plan.on.is_empty() => {
                let reason = "A join without an equality or a bound on time would pair every two records";
                Err(Refusal::unsupported(reason, "Add a condition such as a.id = b.id"))
            }
            Some(ttl) => Ok(Reach::Ttl(ttl)),
            None => {
                let reason = "A join without a bound on time would keep both topics forever";
                Err(Refusal::unsupported(reason, format!("{bound}, or set state_ttl")))
            }
        }
    }

    fn lookup(
        &mut self,
        plan: &logical::Join,
        pairing: Pairing,
        left: Stream,
        table: &Stream,
        input: usize,
    ) -> Result<Stream, Refusal> {
        let is_key = |column: &&Column| {
            let index = plan.right.schema().maybe_index_of_column(column);
            table.key.iter().flatten().any(|key| index.is_some_and(|index| key.columns.contains(&index)))
        };
        let Some((stream_key, table_key)) = plan.on.iter().find(|(_, right)| right.column_refs().iter().all(is_key))
        else {
            let reason = "A lookup finds a row only by the key of its record";
            return Err(Refusal::unsupported(reason, "Add a condition such as o.customer = c._key"));
        };
        let record = |name: &str| Expr::Column(Column::new_unqualified(name));
        let of_record = |expr| {
            Ok(if matches!(expr, Expr::Column(_)) { Transformed::yes(record("_key")) } else { Transformed::no(expr) })
        };
        let records = self.entry_schema(input)?;
        let key = Expression::new(&table_key.clone().transform_up(of_record)?.data, &records)?;
        let parts = [key, Expression::new(&record("_value"), &records)?];
        let stream_key = Expression::new(stream_key, plan.left.schema())?;
        let lookup = Lookup::new(pairing, stream_key, parts, plain_schema(plan.right.schema()))?;
        let node = self.add(lookup, &[left.node, table.node, self.entries[&input].node]);
        Ok(Stream { node, times: [left.times.as_slice(), &table.times].concat(), ..left })
    }
}

/// The right time minus the left time lies in `low..=high`. Each time comes with its column in the joined schema.
struct Interval {
    left: (usize, Time),
    right: (usize, Time),
    low: i64,
    high: i64,
}

impl Interval {
    /// A result has a new row or a kept one on each side, and a row is kept until the other side's watermark frees it.
    fn times_after(&self, times: &[Option<Time>], width: usize, is_left: bool) -> Vec<Option<Time>> {
        let left = self.left.1;
        let right = self.right.1;
        let after = |(at, time): (usize, &Option<Time>)| {
            let time = (*time)?;
            let (joined, lowest) = match at < width {
                true => (left, right.shift - self.high),
                false if is_left => return None,
                false => (right, left.shift + self.low),
            };
            let time = time.delayed((joined.shift - lowest).max(0)).filter(|_| time.family == joined.family)?;
            Some(Time { family: family((at < width, time.family)), ..time })
        };
        times.iter().enumerate().map(after).collect()
    }
}

/// The first pair of event times, one from each side, whose difference `condition` bounds in both directions.
fn interval(condition: &Expr, schema: &DFSchema, times: &[Option<Time>], width: usize) -> Option<Interval> {
    // A column with an event time, and the shift of the operand that adds a constant to it.
    let operand = |expr: &Expr| {
        let (base, length) = without_constants(expr);
        let time = time_of(base, schema, times)?;
        Some(((schema.maybe_index_of_column(base.try_as_col()?)?, time), time.plus(length)?.shift))
    };
    let mut found: Vec<Interval> = Vec::new();
    for part in split_conjunction(condition) {
        let Expr::BinaryExpr(BinaryExpr { left, op, right }) = part else { continue };
        let (Some(first), Some(second), Some(swapped)) = (operand(left), operand(right), op.swap()) else { continue };
        // The comparison reads: right operand, `op`, left operand.
        let ((left, left_shift), op, (right, right_shift)) = match (first.0.0 < width, second.0.0 < width) {
            (true, false) => (first, swapped, second),
            (false, true) => (second, *op, first),
            _ => continue,
        };
        let is_same = |known: &Interval| (known.left.1.family, known.right.1.family) == (left.1.family, right.1.family);
        let at = found.iter().position(is_same).unwrap_or_else(|| {
            found.push(Interval { left, right, low: i64::MIN, high: i64::MAX });
            found.len() - 1
        });
        let known = &mut found[at];
        let difference = (left_shift - known.left.1.shift) - (right_shift - known.right.1.shift);
        let (low, high) = match op {
            Operator::Eq => (difference, difference),
            Operator::GtEq => (difference, i64::MAX),
            Operator::Gt => (difference + 1, i64::MAX),
            Operator::LtEq => (i64::MIN, difference),
            Operator::Lt => (i64::MIN, difference - 1),
            _ => continue,
        };
        (known.low, known.high) = (known.low.max(low), known.high.min(high));
    }
    found.into_iter().find(|interval| interval.low != i64::MIN && interval.high != i64::MAX)
}
