// SPDX-License-Identifier: Apache-2.0
//! Rewrites windows, lookups and a few of Flink's spellings to SQL that DataFusion plans.
//!
//! Owns: that SQL. Must not know: operators.
//!
//! Queries and jobs share the SQL of tumbling and hopping windows. A query finds sessions by sorting,
//! which a job cannot do. A job therefore gets markers, which the compiler turns into operators.

use super::parse::{expression, table};
use super::window::{Shape, Window};
use super::{arguments_of, column_of, listed};
use crate::Refusal;
use crate::functions::LAST_MILLISECOND_US;
use crate::functions::TimeFunction::{Hop, Session, Shift, Slice, Tumble, ZonedEnd, ZonedStarts};
use datafusion::sql::sqlparser::ast::{
    Expr, GroupByExpr, Ident, JoinConstraint, JoinOperator, ObjectName, Select, SelectItem, Statement, TableAlias,
    TableFactor, TableVersion, TableWithJoins, VisitMut, Visitor, VisitorMut, visit_expressions, visit_expressions_mut,
};
use std::convert::Infallible;
use std::ops::ControlFlow;

/// A job's plan scans a lookup table under the table's name with this ending. No topic's name has a space.
pub(crate) const LOOKUP_SUFFIX: &str = " FOR SYSTEM_TIME";

/// Rewrites a parsed statement to plain SQL, which runs as a batch query in a context after [`crate::register`].
///
/// Call it after resolving names. A statement without windows and lookups keeps its meaning. A job needs no call:
/// [`crate::compile`] lowers by itself.
pub fn lower(statement: &mut Statement) -> Result<(), Refusal> {
    statement.visit(&mut Lowering::Query).break_value().map_or(Ok(()), Err)
}

/// The names of the tables that have `FOR SYSTEM_TIME`. A query's caller must refuse such a table if it has no key.
pub fn lookup_tables(statement: &Statement) -> Vec<String> {
    struct Names(Vec<String>);
    impl Visitor for Names {
        type Break = Infallible;

        fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<Infallible> {
            if let TableFactor::Table { name, version: Some(_), .. } = factor {
                self.0.push(planned_name(name));
            }
            ControlFlow::Continue(())
        }
    }
    let mut names = Names(Vec::new());
    let ControlFlow::Continue(()) = datafusion::sql::sqlparser::ast::Visit::visit(statement, &mut names);
    names.0
}

fn planned_name(name: &ObjectName) -> String {
    let last = visible_name(name, None);
    if last.quote_style.is_some() { last.value } else { last.value.to_lowercase() }
}

pub(crate) fn lower_for_job(statement: &mut Statement) -> Result<(), Refusal> {
    statement.visit(&mut Lowering::Job).break_value().map_or(Ok(()), Err)
}

#[derive(Clone, Copy)]
enum Lowering {
    Query,
    Job,
}

impl VisitorMut for Lowering {
    type Break = Refusal;

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<Refusal> {
        self.sessions(select).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<Refusal> {
        joined_unnest(select).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }

    fn post_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<Refusal> {
        self.table(factor).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }
}

impl Lowering {
    fn table(self, factor: &mut TableFactor) -> Result<(), Refusal> {
        let TableFactor::Table { name, alias, with_hints, version, .. } = factor else { return Ok(()) };
        let subquery = match (Window::of(with_hints, &visible_name(name, alias.as_ref()))?, version) {
            (None, None) => return Ok(()),
            (Some(window), _) => windows(self, name, &window)?,
            (None, Some(version)) => self.latest_rows(name, version)?,
        };
        let outer = alias.take();
        *factor = table(&format!("({subquery}) AS {}", visible_name(name, outer.as_ref())))?;
        if let TableFactor::Derived { alias, .. } = factor
            && outer.is_some()
        {
            *alias = outer;
        }
        Ok(())
    }

    fn latest_rows(self, name: &ObjectName, version: &TableVersion) -> Result<String, Refusal> {
        if !matches!(version, TableVersion::ForSystemTimeAsOf(time) if arguments_of(time, "PROCTIME").is_some()) {
            let reason = "A lookup sees only the current value of each key";
            return Err(Refusal::unsupported(reason, "Write FOR SYSTEM_TIME AS OF PROCTIME()"));
        }
        Ok(match self {
            Lowering::Query => format!("SELECT * FROM {name}"),
            Lowering::Job => format!("SELECT * FROM {}", Ident::with_quote('"', planned_name(name) + LOOKUP_SUFFIX)),
        })
    }

    /// A session belongs to one key, so the `SELECT` with the `GROUP BY` lowers it.
    fn sessions(self, select: &mut Select) -> Result<(), Refusal> {
        let [TableWithJoins { relation: TableFactor::Table { name, alias, with_hints, .. }, joins }] =
            select.from.as_mut_slice()
        else {
            return Ok(());
        };
        let Some(Window { time, shape: Shape::Session { gap_us, keys: declared } }) =
            Window::of(with_hints, &visible_name(name, alias.as_ref()))?
        else {
            return Ok(());
        };
        let GroupByExpr::Expressions(groups, _) = &mut select.group_by else { return Err(misplaced_session()) };
        let mut keys: Vec<Expr> = groups.iter().map(|group| selected(group, &select.projection).clone()).collect();
        keys.retain(|key| bound_of(key).is_none());
        if keys.len() == groups.len() || !joins.is_empty() {
            return Err(misplaced_session());
        }
        if declared.is_some_and(|declared| names(&declared) != names(&keys)) {
            let reason = "The PARTITION BY of SESSION differs from the keys of GROUP BY";
            return Err(Refusal::unsupported(reason, "Name the same columns in both"));
        }
        with_hints.clear();
        let visible = visible_name(name, alias.as_ref());
        match self {
            Lowering::Query => {
                let filter = select.selection.take().map_or("true".to_owned(), |filter| filter.to_string());
                let rows = format!("{name} AS {visible} WHERE ({filter}) AND {time} IS NOT NULL");
                select.from[0].relation = table(&sorted_sessions(&rows, &visible, &keys, &time, gap_us))?;
            }
            Lowering::Job => {
                keys.push(expression(&format!("{Session}({time}, {gap_us})"))?);
                *groups = keys;
                bounds_as_aggregates(select, &time, gap_us)?;
            }
        }
        Ok(())
    }
}

fn misplaced_session() -> Refusal {
    let reason = "SESSION needs a SELECT that reads nothing else and groups by window_start and window_end";
    Refusal::unsupported(reason, "Aggregate the sessions in a subquery, and use its result")
}

fn visible_name(name: &ObjectName, alias: Option<&TableAlias>) -> Ident {
    let own = || name.0.last()?.as_ident();
    alias.map(|alias| &alias.name).or_else(own).cloned().unwrap_or_else(|| Ident::new("__table"))
}

fn windows(lowering: Lowering, name: &ObjectName, Window { time, shape }: &Window) -> Result<String, Refusal> {
    let rows = |start: String| format!("SELECT *, {start} AS window_start FROM {name}");
    let (starts, size_us) = match (shape, lowering) {
        (Shape::Tumble { size_us }, _) => (rows(format!("{Tumble}({time}, {size_us})")), size_us),
        (Shape::Hop { slide_us, size_us }, _) => {
            (rows(format!("unnest({Hop}({time}, {slide_us}, {size_us}))")), size_us)
        }
        (Shape::LongHop { slide_us, size_us }, Lowering::Job) => {
            (rows(format!("{Slice}({time}, {slide_us}, {size_us})")), size_us)
        }
        // `unnest` would hold all copies of a batch in memory at once. A cross join makes one copy after the other.
        (Shape::LongHop { slide_us, size_us }, Lowering::Query) => {
            let ages = format!("(SELECT unnest(range(0, {size_us}, {slide_us})) AS __age) AS __ages");
            let start = format!("{Shift}({Tumble}({time}, {slide_us}), -__age)");
            (format!("SELECT __rows.*, {start} AS window_start FROM {ages} CROSS JOIN {name} AS __rows"), size_us)
        }
        (Shape::Zoned { slide_us, size_us, zone }, _) => {
            (rows(format!("unnest({ZonedStarts}({time}, {slide_us}, {size_us}, '{zone}'))")), size_us)
        }
        (Shape::Session { .. }, _) => return Err(misplaced_session()),
    };
    let [end, last] = [0, LAST_MILLISECOND_US].map(|before_us| match shape {
        Shape::Zoned { slide_us, zone, .. } => {
            format!("{Shift}({ZonedEnd}(window_start, {slide_us}, {size_us}, '{zone}'), -{before_us})")
        }
        _ => format!("{Shift}(window_start, {})", size_us - before_us),
    });
    Ok(format!(
        "SELECT *, {end} AS window_end, {last} AS window_time FROM ({starts} WHERE {time} IS NOT NULL) AS __starts"
    ))
}

/// Numbers the sessions of each key by counting the gaps before each row.
fn sorted_sessions(rows: &str, visible: &Ident, keys: &[Expr], time: &Expr, gap_us: i64) -> String {
    let partition = if keys.is_empty() { String::new() } else { format!("PARTITION BY {}", listed(keys)) };
    let ordered = format!("OVER ({partition} ORDER BY {time})");
    let session =
        format!("OVER (PARTITION BY {}__session)", keys.iter().fold(String::new(), |all, key| format!("{all}{key}, ")));
    let last_us = gap_us - LAST_MILLISECOND_US;
    format!(
        "(SELECT *, min({time}) {session} AS window_start, {Shift}(max({time}) {session}, {gap_us}) AS window_end, \
         {Shift}(max({time}) {session}, {last_us}) AS window_time FROM \
         (SELECT *, sum(__opens) {ordered} AS __session FROM \
         (SELECT *, CASE WHEN {time} <= {Shift}(lag({time}) {ordered}, {gap_us}) THEN 0 ELSE 1 END AS __opens \
         FROM {rows}) AS {visible}) AS {visible}) AS {visible}"
    )
}

/// A session's bounds are known only at its end, so a job computes them as aggregates.
fn bounds_as_aggregates(select: &mut Select, time: &Expr, gap_us: i64) -> Result<(), Refusal> {
    let bounds = [
        expression(&format!("min({time})"))?,
        expression(&format!("{Shift}(max({time}), {gap_us})"))?,
        expression(&format!("{Shift}(max({time}), {})", gap_us - LAST_MILLISECOND_US))?,
    ];
    for item in &mut select.projection {
        if let SelectItem::UnnamedExpr(expr) = item
            && let Some(bound) = bound_of(expr)
        {
            *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias: Ident::new(BOUNDS[bound]) };
        }
    }
    let mut replace = |expr: &mut Expr| {
        if let Some(bound) = bound_of(expr) {
            *expr = bounds[bound].clone();
        }
        ControlFlow::<()>::Continue(())
    };
    let _ = visit_expressions_mut(&mut select.projection, &mut replace);
    let _ = visit_expressions_mut(&mut select.having, &mut replace);
    Ok(())
}

const BOUNDS: [&str; 3] = ["window_start", "window_end", "window_time"];

fn bound_of(expr: &Expr) -> Option<usize> {
    let name = column_of(expr)?;
    BOUNDS.iter().position(|bound| name.value.eq_ignore_ascii_case(bound))
}

fn names(keys: &[Expr]) -> Vec<String> {
    let name = |key: &Expr| column_of(key).map_or_else(|| key.to_string(), |name| name.value.to_lowercase());
    let mut names: Vec<String> = keys.iter().map(name).collect();
    names.sort();
    names
}

/// The selected expression that a position or an alias in `GROUP BY` stands for.
fn selected<'a>(group: &'a Expr, projection: &'a [SelectItem]) -> &'a Expr {
    let mentions = |expr: &Expr, name: &Ident| {
        let is_name = |part: &Expr| column_of(part).is_some_and(|own| own.value.eq_ignore_ascii_case(&name.value));
        let search = |part: &Expr| if is_name(part) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
        visit_expressions(expr, search).is_break()
    };
    let stands_for = |(at, item): (usize, &'a SelectItem)| match (group, item) {
        (Expr::Value(position), SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }) => {
            (position.to_string() == (at + 1).to_string()).then_some(expr)
        }
        (Expr::Identifier(name), SelectItem::ExprWithAlias { expr, alias }) => {
            (alias.value.eq_ignore_ascii_case(&name.value) && !mentions(expr, name)).then_some(expr)
        }
        _ => None,
    };
    projection.iter().enumerate().find_map(stands_for).unwrap_or(group)
}

/// Rewrites `FROM t CROSS JOIN UNNEST(t.list) AS u(x)`, because DataFusion runs `unnest` only among the columns.
fn joined_unnest(select: &mut Select) -> Result<(), Refusal> {
    let is_cross = |join: &JoinOperator| matches!(join, JoinOperator::CrossJoin(JoinConstraint::None));
    let (first, second) = match select.from.as_slice() {
        [TableWithJoins { relation, joins }] if joins.first().is_some_and(|join| is_cross(&join.join_operator)) => {
            (relation, &joins[0].relation)
        }
        [first, second] if first.joins.is_empty() && second.joins.is_empty() => (&first.relation, &second.relation),
        _ => return Ok(()),
    };
    let TableFactor::UNNEST { alias: Some(alias), array_exprs, with_offset: false, with_ordinality: false, .. } =
        second
    else {
        return Ok(());
    };
    let visible = match first {
        TableFactor::Table { name, alias, args: None, .. } => visible_name(name, alias.as_ref()),
        TableFactor::Derived { alias: Some(alias), .. } => alias.name.clone(),
        _ => return Ok(()),
    };
    let [list] = array_exprs.as_slice() else { return Ok(()) };
    let unnested = alias.name.clone();
    let element = alias.columns.first().map_or(&unnested, |column| &column.name).clone();
    select.from[0].relation = table(&format!("(SELECT *, unnest({list}) AS {element} FROM {first}) AS {visible}"))?;
    if select.from.len() == 2 {
        select.from.pop();
    } else {
        select.from[0].joins.remove(0);
    }
    let _ = visit_expressions_mut(select, |expr| {
        if let Expr::CompoundIdentifier(parts) = expr
            && parts.starts_with(&[unnested.clone(), element.clone()])
        {
            parts[0] = visible.clone();
        }
        ControlFlow::<()>::Continue(())
    });
    Ok(())
}
