// SPDX-License-Identifier: Apache-2.0
//! Compiles `GROUP BY`.
//!
//! Owns: the choice between windows, sessions and upserts. Must not know: joins.

use super::time::{Kind, Time, family, time_of};
use super::{Compiler, KeyPart, Stream, no_event_time, plain_schema, slices, unaliased};
use crate::Refusal;
use crate::functions::TimeFunction;
use crate::internals::{Aggregate, Aggregates, Expression};
use crate::operators::grouping::{Group, Grouping};
use crate::operators::retracting_groups::RetractingGroups;
use crate::operators::sessions::Sessions;
use crate::operators::updating::Updating;
use crate::operators::windows::{Slicing, Windows};
use datafusion::common::DFSchema;
use datafusion::logical_expr::expr::AggregateFunction;
use datafusion::logical_expr::{self as logical, Expr};
use std::sync::Arc;

/// The group that ends the groups of a `GROUP BY`.
enum Ending<'a> {
    Window { expr: &'a Expr, time: Time, to_end: i64 },
    Session { expr: &'a Expr, time: Time, gap: i64 },
    Never,
}

fn session_call(group: &Expr) -> Option<(&Expr, i64)> {
    match TimeFunction::called_by(unaliased(group))? {
        (TimeFunction::Session, time, lengths) => {
            Some((time, *lengths.first().filter(|gap| (1..1 << 56).contains(*gap))?))
        }
        _ => None,
    }
}

fn ending<'a>(groups: &'a [Expr], schema: &DFSchema, times: &[Option<Time>]) -> Result<Ending<'a>, Refusal> {
    if let Some((expr, gap)) = groups.iter().find_map(session_call) {
        return Ok(Ending::Session { expr, time: time_of(expr, schema, times).ok_or_else(no_event_time)?, gap });
    }
    let window = |expr| {
        let time = time_of(expr, schema, times)?;
        Some(Ending::Window { expr, time, to_end: time.to_end()? })
    };
    Ok(groups.iter().find_map(window).unwrap_or(Ending::Never))
}

/// Whether `call` is `name(time)` and nothing more.
fn is_bound(call: &Expr, name: &str, time: &Expr) -> bool {
    let Expr::AggregateFunction(AggregateFunction { func, params }) = unaliased(call) else { return false };
    func.name() == name && params.filter.is_none() && params.args.as_slice() == std::slice::from_ref(time)
}

impl<'a> Compiler<'a> {
    pub(super) fn aggregate(&mut self, plan: &'a logical::Aggregate) -> Result<Stream, Refusal> {
        if plan.group_expr.iter().any(|group| matches!(unaliased(group), Expr::GroupingSet(_))) {
            let reason = "A job cannot run GROUPING SETS, ROLLUP or CUBE";
            return Err(Refusal::unsupported(reason, "Create one job for each grouping"));
        }
        let input = match self.stream(&plan.input)? {
            sliced @ Stream { slices: Some(_), .. } => sliced,
            _ => self.rows(&plan.input, "an aggregate")?,
        };
        let schema = plan.input.schema();
        let ending = ending(&plan.group_expr, schema, &input.times)?;
        let slicing = match (input.slices, &ending) {
            (None, _) => Slicing::NONE,
            (Some(slices), Ending::Window { time, .. }) if time.family == slices.family => slices.slicing,
            _ => return Err(slices::misplaced()),
        };
        plan.aggr_expr.iter().try_for_each(|call| slices::check_unused(call, schema, &input))?;
        let mut times = vec![None; plan.schema.fields().len()];
        let mut keys = Vec::new();
        let mut groups = Vec::new();
        let mut key_parts = Vec::new();
        let mut window = KeyPart { name: "window_start or window_end".to_owned(), columns: Vec::new() };
        for (at, group) in plan.group_expr.iter().enumerate() {
            groups.push(match (&ending, time_of(group, schema, &input.times)) {
                (Ending::Window { time, .. }, Some(own)) if own.family == time.family => {
                    times[at] = Some(own);
                    window.columns.push(at);
                    Group::Time(own.shift - time.shift)
                }
                (Ending::Window { time, .. }, Some(own)) if own.is_same_window(*time) => {
                    times[at] = Some(own);
                    window.columns.push(at);
                    keys.push(Expression::new(group, schema)?);
                    Group::Key(keys.len() - 1)
                }
                (Ending::Session { .. }, _) if session_call(group).is_some() => Group::Time(0),
                _ => {
                    slices::check_unused(group, schema, &input)?;
                    keys.push(Expression::new(group, schema)?);
                    key_parts.push(KeyPart { name: group.qualified_name().1, columns: vec![at] });
                    Group::Key(keys.len() - 1)
                }
            });
        }
        let calls = plan.aggr_expr.iter().map(|call| Aggregate::new(call, schema)).collect::<Result<_, _>>()?;
        let grouping = Grouping {
            groups,
            keys: Expression::schema_of(&keys),
            aggregates: Arc::new(Aggregates::new(calls)),
            schema: plain_schema(&plan.schema),
        };
        let mut prepared: Vec<Expression> = keys.iter().chain(grouping.aggregates.inputs()).cloned().collect();
        if let Ending::Window { expr, .. } | Ending::Session { expr, .. } = ending {
            prepared.insert(0, Expression::new(expr, schema)?);
            self.timed.extend(&input.inputs);
        }
        let source = [self.add_projection(prepared, input.node)];
        let node = match ending {
            Ending::Window { time, to_end, .. } => {
                self.add(Windows::new(grouping, time.at(0), to_end, slicing, &self.budget), &source)
            }
            Ending::Session { expr, time, gap } => {
                for (call, at) in plan.aggr_expr.iter().zip(plan.group_expr.len()..) {
                    if is_bound(call, "max", expr) {
                        let kind = Kind::Window { to_end: gap };
                        times[at] = Some(Time { family: family((time, gap)), shift: time.shift - gap, kind, ..time });
                    }
                    if is_bound(call, "min", expr) || is_bound(call, "max", expr) {
                        window.columns.push(at);
                    }
                }
                self.add(Sessions::new(grouping, time.at(0), gap, &self.budget)?, &source)
            }
            Ending::Never if input.is_updating => {
                self.refuse_ttl()?;
                let plain = plan.aggr_expr.iter().map(|call| Aggregate::new(&without_distinct(call), schema));
                self.add(RetractingGroups::new(grouping, plain.collect::<Result<_, _>>()?, &self.budget)?, &source)
            }
            Ending::Never => self.add(Updating::new(grouping, self.ttl, &self.budget)?, &source),
        };
        let is_updating = matches!(ending, Ending::Never);
        if !is_updating {
            key_parts.insert(0, window);
        }
        Ok(Stream {
            node,
            times,
            inputs: input.inputs,
            key: Some(key_parts),
            is_updating,
            snapshot: is_updating.then_some(node),
            ..Stream::default()
        })
    }
}

fn without_distinct(call: &Expr) -> Expr {
    let mut plain = unaliased(call).clone();
    if let Expr::AggregateFunction(function) = &mut plain {
        function.params.distinct = false;
    }
    plain
}
