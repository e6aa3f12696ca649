// SPDX-License-Identifier: Apache-2.0
//! Rewrites the syntax that DataFusion lacks or misreads, and refuses the clauses that it would ignore.
//!
//! Invariant: an operand stays a node of the syntax tree, and is never parsed again. Only leaves are copied.

use datafusion::sql::sqlparser::ast::{
    self, BinaryOperator, DataType, DateTimeField, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident,
    JoinConstraint, JoinOperator, LimitClause, Query, Select, SelectItem, Statement, TableFactor, UnaryOperator, Value,
    VisitMut, VisitorMut, visit_expressions,
};
use std::ops::ControlFlow::{self, Break, Continue};

/// A longer list of rows after `IN` stays with DataFusion, because each row makes the condition one level deeper.
const ROWS_MAX: usize = 100;

/// The reason for a refusal, and the alternative.
type Refusal = (&'static str, &'static str);

pub fn rewrite(statements: &mut Vec<Statement>) -> Result<(), Refusal> {
    statements.visit(&mut Rewrite).break_value().map_or(Ok(()), Err)
}

struct Rewrite;

impl VisitorMut for Rewrite {
    type Break = Refusal;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<Refusal> {
        // The first term of a recursion fixes the types, so the scale of a literal would round every later step.
        for table in query.with.iter_mut().filter(|with| with.recursive).flat_map(|with| &mut with.cte_tables) {
            if let ast::SetExpr::SetOperation { left, .. } = &mut *table.query.body {
                ast::visit_expressions_mut(left, |expr| {
                    if is_fraction(expr) {
                        *expr = cast(take(expr), DataType::Numeric(ast::ExactNumberInfo::None));
                    }
                    ControlFlow::<Refusal>::Continue(())
                })?;
            }
        }
        if let Some(fetch) = query.fetch.take_if(|fetch| !fetch.with_ties && !fetch.percent) {
            let unlimited = LimitClause::LimitOffset { limit: None, offset: None, limit_by: Vec::new() };
            let LimitClause::LimitOffset { limit: limit @ None, .. } = query.limit_clause.get_or_insert(unlimited)
            else {
                return Break(("A query has both LIMIT and FETCH", "Leave one out"));
            };
            *limit = fetch.quantity.or(Some(number("1")));
        }
        Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<Refusal> {
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } = item
                && matches!(expr, Expr::Function(function) if is_named(&function.name, "generate_series"))
            {
                *expr = call("unnest", [take(expr)]);
            }
        }
        check_merged_columns(select)?;
        check_order_of_aggregates(select)
    }

    fn post_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<Refusal> {
        match factor {
            TableFactor::Table { sample: Some(_), .. } => {
                return Break(("TABLESAMPLE is not supported", "Filter by random(), or by _offset % 100"));
            }
            TableFactor::Table { name, args: Some(list), .. }
                if list.args.len() == 3 && (is_named(name, "generate_series") || is_named(name, "range")) =>
            {
                for argument in &mut list.args {
                    if let FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) = argument {
                        *expr = call("series_argument", [take(expr)]);
                    }
                }
            }
            _ => {}
        }
        Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Refusal> {
        match expr {
            // The sign binds more tightly than `^`.
            Expr::UnaryOp { op: UnaryOperator::Minus, expr: inner } => match &mut **inner {
                Expr::BinaryOp { left, op: BinaryOperator::PGExp, .. } => {
                    **left = Expr::UnaryOp { op: UnaryOperator::Minus, expr: Box::new(take(left)) };
                    *expr = take(inner);
                }
                // DataFusion would negate only the interval's first field.
                Expr::Interval(_) => **inner = nested(take(inner)),
                _ => {}
            },
            Expr::CompoundFieldAccess { access_chain, .. } => {
                for access in access_chain {
                    if let ast::AccessExpr::Subscript(ast::Subscript::Slice { lower_bound, upper_bound, .. }) = access {
                        lower_bound.get_or_insert(number("1"));
                        upper_bound.get_or_insert(number(&i32::MAX.to_string()));
                    }
                }
            }
            Expr::Interval(ast::Interval { value, leading_field: Some(unit), .. })
                if !matches!(unit, DateTimeField::Second | DateTimeField::Seconds)
                    && quoted(value).is_some_and(|count| count.contains('.')) =>
            {
                return Break(("PostgreSQL would drop the fraction of this interval", "Write INTERVAL '1.5 hours'"));
            }
            _ => {}
        }
        Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Refusal> {
        if let Some(replacement) = replacement(expr) {
            *expr = replacement;
        }
        Continue(())
    }
}

fn replacement(expr: &mut Expr) -> Option<Expr> {
    Some(match expr {
        Expr::BinaryOp { left, op, right } => {
            let name = match op {
                BinaryOperator::Arrow => "json_object_field",
                BinaryOperator::LongArrow => "json_object_field_text",
                BinaryOperator::HashArrow => "json_path",
                BinaryOperator::HashLongArrow => "json_path_text",
                BinaryOperator::PGExp => "power",
                BinaryOperator::PGOverlap => "array_has_any",
                BinaryOperator::Lt | BinaryOperator::LtEq => return order_rows(left, op, right, &BinaryOperator::Lt),
                BinaryOperator::Gt | BinaryOperator::GtEq => return order_rows(left, op, right, &BinaryOperator::Gt),
                BinaryOperator::Eq => return compare_rows(left, op, right, &BinaryOperator::And),
                BinaryOperator::NotEq => return compare_rows(left, op, right, &BinaryOperator::Or),
                _ => return None,
            };
            call(name, [take(left), take(right)])
        }
        Expr::InList { expr, list, negated }
            if list.len() <= ROWS_MAX && list.iter().chain([&**expr]).all(|row| leaves(row).is_some()) =>
        {
            let is_equal = |row: &Expr| {
                compare_rows(&mut expr.clone(), &BinaryOperator::Eq, &mut row.clone(), &BinaryOperator::And)
            };
            let tests = list.iter().map(is_equal).collect::<Option<Vec<_>>>()?;
            let any = tests.into_iter().reduce(|any, test| binary(any, &BinaryOperator::Or, test))?;
            if *negated { nested(Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(any) }) } else { any }
        }
        Expr::Like { pattern, escape_char, .. } | Expr::ILike { pattern, escape_char, .. } => {
            let escape = Expr::Value(escape_char.take()?);
            **pattern = call("like_escape", [take(pattern), escape]);
            return None;
        }
        Expr::SimilarTo { negated, expr, pattern, escape_char } => {
            let regex = call("similar_to_escape", [take(pattern), escape_char.take().map_or(text("\\"), Expr::Value)]);
            binary(
                take(expr),
                if *negated { &BinaryOperator::PGRegexNotMatch } else { &BinaryOperator::PGRegexMatch },
                regex,
            )
        }
        Expr::Substring { expr, substring_from: Some(from), substring_for: None, shorthand: false, .. }
            if digits(from).is_none() =>
        {
            call("substring", [take(expr), take(from)])
        }
        Expr::AtTimeZone { timestamp, time_zone } => call("timezone", [take(time_zone), take(timestamp)]),
        Expr::Extract { field, expr, .. } => call("extract", [text(field.to_string().trim_matches('\'')), take(expr)]),
        // The planner finds no decimal in a list of floats.
        Expr::AnyOp { left, right, .. } if is_fraction(left) && !matches!(**right, Expr::Array(_)) => {
            **left = cast(take(left), DataType::DoublePrecision);
            return None;
        }
        Expr::AnyOp { left, compare_op: BinaryOperator::Eq, right, .. } => {
            let list = match &mut **right {
                Expr::Array(array) if !array.elem.is_empty() => std::mem::take(&mut array.elem),
                _ => {
                    let items = crate::arrays::parse(quoted(right)?).ok().filter(|items| !items.is_empty())?;
                    items.iter().map(|item| item.as_deref().map_or(Expr::value(Value::Null), text)).collect()
                }
            };
            nested(Expr::InList { expr: Box::new(take(left)), list, negated: false })
        }
        Expr::Interval(ast::Interval { value, leading_field: None, .. })
            if quoted(value).is_some_and(|text| [":", "ago", "- ", "year"].iter().any(|part| text.contains(part))) =>
        {
            cast(take(value), DataType::Interval { fields: None, precision: None })
        }
        Expr::Value(value) => match &value.value {
            Value::UnicodeStringLiteral(letters) => text(letters),
            // A decimal has 38 digits and no negative scale, so a very large or small number becomes a float.
            Value::Number(digits, _) if digits.contains(['e', 'E']) => match digits.parse::<f64>().ok()? {
                size if !(1e-18..1e30).contains(&size) => cast(text(digits), DataType::DoublePrecision),
                size if size.fract() == 0.0 => number(&format!("{size}.")),
                _ => return None,
            },
            _ => return None,
        },
        _ => return None,
    })
}

/// DataFusion compares rows as structs, in which a null equals a null.
fn compare_rows(left: &mut Expr, test: &BinaryOperator, right: &mut Expr, joint: &BinaryOperator) -> Option<Expr> {
    match (left, right) {
        (Expr::Tuple(left), Expr::Tuple(right)) if left.len() == right.len() => {
            let pairs = left.drain(..).zip(right.drain(..)).map(|(left, right)| binary(left, test, right));
            pairs.reduce(|all, pair| binary(all, joint, pair))
        }
        _ => None,
    }
}

/// The items of a row that has only columns and constants. Copies of other items could grow exponentially.
fn leaves(row: &Expr) -> Option<&[Expr]> {
    let Expr::Tuple(items) = row else { return None };
    let is_leaf = |item: &Expr| {
        matches!(item, Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Value(_) | Expr::TypedString(_))
    };
    items.iter().all(is_leaf).then_some(items)
}

/// The first pair that is unequal or has a null decides. `strict` is `test` without equality.
fn order_rows(left: &Expr, test: &BinaryOperator, right: &Expr, strict: &BinaryOperator) -> Option<Expr> {
    let (left, right) = leaves(left).zip(leaves(right)).filter(|(left, right)| left.len() == right.len())?;
    let compare = |at: usize, test| binary(left[at].clone(), test, right[at].clone());
    let last = left.len().checked_sub(1)?;
    Some((0..last).rfold(compare(last, test), |rest, at| {
        binary(
            compare(at, strict),
            &BinaryOperator::Or,
            binary(compare(at, &BinaryOperator::Eq), &BinaryOperator::And, rest),
        )
    }))
}

/// DataFusion takes a column of `USING` from one side, even in the rows that lack this side.
fn check_merged_columns(select: &Select) -> ControlFlow<Refusal> {
    let refusal =
        ("A right or full join cannot merge the columns of USING", "Name the tables, as in coalesce(a.k, b.k)");
    for join in select.from.iter().flat_map(|table| &table.joins) {
        let (JoinOperator::Right(on) | JoinOperator::RightOuter(on) | JoinOperator::FullOuter(on)) =
            &join.join_operator
        else {
            continue;
        };
        let names = match on {
            JoinConstraint::Natural => return Break(refusal),
            JoinConstraint::Using(names) => names,
            _ => continue,
        };
        if select.projection.iter().any(|item| matches!(item, SelectItem::Wildcard(_))) {
            return Break(refusal);
        }
        let check = |expr: &Expr| match expr {
            Expr::Identifier(column) if names.iter().any(|name| is_named(name, &column.value)) => Break(refusal),
            _ => Continue(()),
        };
        visit_expressions(&select.projection, check)?;
        visit_expressions(&select.selection, check)?;
        visit_expressions(&select.group_by, check)?;
    }
    Continue(())
}

/// DataFusion drops the `ORDER BY` of a subquery without a limit.
fn check_order_of_aggregates(select: &Select) -> ControlFlow<Refusal> {
    let is_sorted = |query: &Query| query.order_by.is_some() && query.limit_clause.is_none();
    let [ast::TableWithJoins { relation: TableFactor::Derived { subquery, .. }, .. }] = &select.from[..] else {
        return Continue(());
    };
    visit_expressions(&select.projection, |expr| match expr {
        Expr::Function(ast::Function { name, args: FunctionArguments::List(list), over: None, .. })
            if is_sorted(subquery)
                && list.clauses.is_empty()
                && (is_named(name, "array_agg") || is_named(name, "string_agg")) =>
        {
            Break(("An aggregate does not keep the order of a subquery", "Write array_agg(a ORDER BY b)"))
        }
        _ => Continue(()),
    })
}

fn is_named(name: &ast::ObjectName, wanted: &str) -> bool {
    name.0.last().and_then(|part| part.as_ident()).is_some_and(|word| word.value.eq_ignore_ascii_case(wanted))
}

fn quoted(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::Value(ast::ValueWithSpan { value: Value::SingleQuotedString(text), .. }) => Some(text),
        _ => None,
    }
}

fn digits(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::Value(ast::ValueWithSpan { value: Value::Number(digits, _), .. }) => Some(digits),
        _ => None,
    }
}

fn is_fraction(expr: &Expr) -> bool {
    digits(expr).is_some_and(|digits| digits.contains('.'))
}

fn take(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, Expr::value(Value::Null))
}

fn text(value: &str) -> Expr {
    Expr::value(Value::SingleQuotedString(value.to_owned()))
}

fn number(digits: &str) -> Expr {
    Expr::value(Value::Number(digits.to_owned(), false))
}

fn nested(expr: Expr) -> Expr {
    Expr::Nested(Box::new(expr))
}

fn binary(left: Expr, op: &BinaryOperator, right: Expr) -> Expr {
    nested(Expr::BinaryOp { left: Box::new(nested(left)), op: op.clone(), right: Box::new(nested(right)) })
}

fn cast(expr: Expr, data_type: DataType) -> Expr {
    Expr::Cast { kind: ast::CastKind::Cast, expr: Box::new(expr), data_type, array: false, format: None }
}

/// The name has quotes, so that the call's text parses as a call even if the name is a key word.
fn call(name: &str, arguments: impl IntoIterator<Item = Expr>) -> Expr {
    let args = arguments.into_iter().map(|argument| FunctionArg::Unnamed(FunctionArgExpr::Expr(argument))).collect();
    Expr::Function(ast::Function {
        name: vec![Ident::with_quote('"', name)].into(),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(ast::FunctionArgumentList {
            duplicate_treatment: None,
            args,
            clauses: Vec::new(),
        }),
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    })
}
