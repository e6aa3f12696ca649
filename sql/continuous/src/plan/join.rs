// SPDX-License-Identifier: Apache-2.0
//! Compiles joins.
//!
//! Owns: the interval that a condition implies, and the event times of a join's result. Must not know: aggregates.

use super::time::{Time, family, time_column, without_constants};
use super::{Compiler, FOREVER_US, KeyPart, Stream, plain_schema, unaliased};
use crate::Refusal;
use crate::internals::Expression;
use crate::operators::join::{Join, Reach};
use crate::operators::lookup::Lookup;
use crate::operators::pairing::{LEFT, Pairing, RIGHT};
use crate::operators::retracting_join::RetractingJoin;
use crate::state::Codec;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{DFSchema, NullEquality};
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{
    self as logical, BinaryExpr, Expr, ExprSchemable, JoinType, Operator, binary_expr, lit,
};

impl<'a> Compiler<'a> {
    pub(super) fn join(&mut self, plan: &'a logical::Join) -> Result<Stream, Refusal> {
        let is_preserved = match plan.join_type {
            JoinType::Inner => [false, false],
            JoinType::Left => [true, false],
            JoinType::Right => [false, true],
            JoinType::Full => [true, true],
            _ => {
                let reason = "A job cannot run INTERSECT, EXCEPT, semi joins or anti joins";
                return Err(Refusal::unsupported(reason, "Write a left join, and test the right key with IS NULL"));
            }
        };
        let left = self.rows(&plan.left, "the left side of a join")?;
        let schema = plan.left.schema().join(plan.right.schema())?;
        let null_equals_null = plan.null_equality == NullEquality::NullEqualsNull;
        let equals = if null_equals_null { Operator::IsNotDistinctFrom } else { Operator::Eq };
        let equalities = plan.on.iter().map(|(left, right)| binary_expr(left.clone(), equals, right.clone()));
        let condition = conjunction(equalities.chain(plan.filter.clone())).unwrap_or(lit(true));
        let mut keys = [Vec::new(), Vec::new()];
        for (left, right) in &plan.on {
            keys[LEFT].push(Expression::new(left, plan.left.schema())?);
            keys[RIGHT].push(Expression::new(right, plan.right.schema())?);
        }
        let pairing = Pairing {
            condition: Expression::new(&condition, &schema)?,
            schema: plain_schema(&schema),
            columns: [&plan.left, &plan.right].map(|side| plain_schema(side.schema())),
            key_codec: Codec::of(&keys[LEFT])?,
            keys,
            is_preserved,
            null_equals_null,
        };
        if let table @ Stream { is_lookup: true, .. } = self.stream(&plan.right)? {
            return self.lookup(plan, pairing, left, &table);
        }
        let right = self.rows(&plan.right, "a join")?;
        let inputs = &left.inputs | &right.inputs;
        let sources = [left.node, right.node];
        let key = key_after(plan, [&left, &right], is_preserved);
        let width = left.times.len();
        let times = [left.times.as_slice(), &right.times].concat();
        if let Some(found) = interval(&condition, &schema, &times, width) {
            self.timed.extend(&inputs);
            let columns = [found.left.1.at(found.left.0), found.right.1.at(found.right.0 - width)];
            let reach = Reach::Interval { times: columns, low: found.low, high: found.high };
            let node = self.add(Join::new(pairing, reach, &self.budget), &sources);
            return Ok(Stream {
                node,
                times: found.times_after(&times, width, is_preserved),
                inputs,
                key,
                ..Stream::default()
            });
        }
        if plan.on.is_empty() && !left.is_updating && !right.is_updating {
            let reason = "A join without an equality or a bound on time would pair every two records";
            return Err(Refusal::unsupported(reason, "Add a condition such as a.id = b.id"));
        }
        if self.ttl.is_none() && !(left.is_updating && right.is_updating) {
            self.description.notices.insert(
        "A join without a bound on time keeps every event, so the state grows forever. To avoid that, bound the \
                 event times with BETWEEN, look a table up with FOR SYSTEM_TIME, or set state_ttl for two streams.",
    );
        }
        let is_updating = left.is_updating || right.is_updating || plan.join_type != JoinType::Inner;
        let node = if is_updating {
            self.refuse_ttl()?;
            self.add(RetractingJoin::new(pairing, &self.budget)?, &sources)
        } else {
            self.add(Join::new(pairing, Reach::Ttl(self.ttl.unwrap_or(FOREVER_US)), &self.budget), &sources)
        };
        Ok(Stream { node, times: vec![None; times.len()], inputs, key, is_updating, ..Stream::default() })
    }

    fn lookup(
        &mut self,
        plan: &logical::Join,
        pairing: Pairing,
        left: Stream,
        table: &Stream,
    ) -> Result<Stream, Refusal> {
        if left.is_updating || pairing.is_preserved[RIGHT] {
            let reason = "A lookup is an inner or left join of a stream, and never takes a row back";
            return Err(Refusal::unsupported(reason, "Join without FOR SYSTEM_TIME"));
        }
        if plan.on.is_empty() {
            return Err(Refusal::unsupported(
                "A lookup finds rows only by an equality",
                "Add a condition such as o.customer = c._key",
            ));
        }
        // A lookup compares `_key` through a cast, if the stream has a number.
        let compared = plan.on.iter().filter_map(|(_, right)| match unaliased(right) {
            Expr::Cast(cast) => cast.expr.try_as_col(),
            other => other.try_as_col(),
        });
        let compared: Vec<usize> = compared.filter_map(|it| plan.right.schema().maybe_index_of_column(it)).collect();
        let key = left.key.filter(|_| covers_key(table, &compared));
        let node = self.add(Lookup::new(pairing, &self.budget)?, &[left.node, table.node]);
        Ok(Stream { node, times: [left.times.as_slice(), &table.times].concat(), key, ..left })
    }
}

fn covers_key(side: &Stream, columns: &[usize]) -> bool {
    side.key.as_ref().is_some_and(|key| key.iter().all(|part| part.columns.iter().any(|at| columns.contains(at))))
}

/// The column whose values `expr` keeps apart. A cast from text would give one number for `7` and `07`.
fn compared_column(expr: &Expr, schema: &DFSchema) -> Option<usize> {
    let column = match unaliased(expr) {
        Expr::Cast(cast)
            if cast.expr.get_type(schema).ok()?.is_integer()
                && matches!(cast.field.data_type(), DataType::Int64 | DataType::Utf8) =>
        {
            &cast.expr
        }
        other => other,
    };
    schema.maybe_index_of_column(column.try_as_col()?)
}

/// A row that finds at most one partner keeps its key. Any other pair has the keys of both sides.
fn key_after(plan: &logical::Join, sides: [&Stream; 2], is_preserved: [bool; 2]) -> Option<Vec<KeyPart>> {
    let columns = |(left, right): &(Expr, Expr)| {
        [compared_column(left, plan.left.schema()), compared_column(right, plan.right.schema())]
    };
    let equalities: Vec<[Option<usize>; 2]> = plan.on.iter().map(columns).collect();
    let starts = [0, sides[LEFT].times.len()];
    let key_of = |side: usize| {
        let mut key = sides[side].key.clone()?;
        for part in &mut key {
            let equal = equalities.iter().filter(|pair| {
                !is_preserved[side]
                    && !is_preserved[1 - side]
                    && pair[side].is_some_and(|at| part.columns.contains(&at))
            });
            let copies = equal.filter_map(|pair| Some(starts[1 - side] + pair[1 - side]?));
            part.columns = part.columns.iter().map(|at| starts[side] + at).chain(copies).collect();
        }
        Some(key)
    };
    let is_unique = |side: usize| {
        !is_preserved[side] && covers_key(sides[side], &Vec::from_iter(equalities.iter().filter_map(|pair| pair[side])))
    };
    match is_preserved {
        _ if is_unique(RIGHT) => key_of(LEFT),
        _ if is_unique(LEFT) => key_of(RIGHT),
        // An unmatched row of each side would have the same key, if their own keys are null.
        [true, true] => None,
        _ => Some([key_of(LEFT)?, key_of(RIGHT)?].concat()),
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
    fn times_after(&self, times: &[Option<Time>], width: usize, is_preserved: [bool; 2]) -> Vec<Option<Time>> {
        let left = self.left.1;
        let right = self.right.1;
        let after = |(at, time): (usize, &Option<Time>)| {
            // A time can be null if the other side is preserved, and the shift of a zoned start says too little.
            let is_known = !is_preserved[usize::from(at < width)] && left.zoned().or(right.zoned()).is_none();
            let time = time.filter(|_| is_known)?;
            let (joined, lowest) = match at < width {
                true => (left, right.shift - self.high),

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
        let (index, time) = time_column(base, schema, times)?;
        Some(((index, time), time.plus(length)?.shift))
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
