// SPDX-License-Identifier: Apache-2.0
//! Prepared statements: the types of their parameters, and the parameters' values as constants.
//!
//! Owns: the bytes of each parameter type. Must not know: the order of messages.
//! Invariant: a value becomes a node of the syntax tree and is never parsed as SQL.
//! Each execution plans again, so a parameter narrows a scan as a constant does.

use super::numeric;
use super::rows::{self, DAY_MICROS, EPOCH_DAYS, Format};
use crate::session::rewrite::{cast, text};
use crate::session::types::{Scalar, Type};
use crate::session::{Plan, Session, Statement};
use crate::wire::{Fields, put_message, utf8, violation};
use bytes::BufMut;
use datafusion::common::DFSchema;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::{Expr as PlannedExpr, ExprSchemable, LogicalPlan};
use datafusion::sql::sqlparser::ast::{self, Expr, Value};
use sql_api::query::Failure;
use std::ops::ControlFlow;

/// The client leaves the type to the server.
const OPEN_OIDS: [u32; 2] = [0, 705];
const UUID_OID: u32 = 2950;
const OID_ARRAY_OID: u32 = 1028;

pub struct Prepared {
    statement: Statement,
    /// The type of each parameter, which may still be open.
    oids: Vec<u32>,
    /// The columns that the client has been told.
    promised: Option<Vec<(String, Type)>>,
}

impl Prepared {
    pub fn new(mut statement: Statement, mut oids: Vec<u32>) -> Result<Prepared, Failure> {
        if let Some(query) = statement.query_mut() {
            let mut lists = Vec::new();
            let mut oid_lists = Vec::new();
            let flow = ast::visit_expressions(&*query, |expr| {
                if let Expr::AnyOp { right, .. } | Expr::AllOp { right, .. } = expr {
                    lists.extend(placeholder(right).and_then(position_of));
                }
                if let Expr::Cast { expr: list, data_type, .. } = expr
                    && data_type.to_string().eq_ignore_ascii_case("oid[]")
                {
                    oid_lists.extend(placeholder(list).and_then(position_of));
                }
                match placeholder(expr).map(position_of) {
                    Some(None) => return ControlFlow::Break(()),
                    Some(Some(position)) => oids.resize(oids.len().max(position + 1), 0),
                    None => {}
                }
                ControlFlow::Continue(())
            });
            if flow.is_break() {
                return Err(Failure::new("42P02", "Parameters are named $1 to $65535."));
            }
            // asyncpg sends such a list to learn about other arrays, and can encode no `integer[]` before the answer.
            for position in oid_lists {
                if OPEN_OIDS.contains(&oids[position]) {
                    oids[position] = OID_ARRAY_OID;
                }
            }
            for position in lists {
                settle(&mut oids, Some(position), Type { scalar: Scalar::Text, is_array: true });
            }
        }
        Ok(Prepared { statement, oids, promised: None })
    }

    pub fn promised_columns(&self) -> Option<&[(String, Type)]> {
        self.promised.as_deref()
    }

    /// Writes `ParameterDescription` and the description of the rows.
    pub fn describe(&mut self, session: &Session, out: &mut Vec<u8>) -> Result<(), Failure> {
        self.settle_types(session)?;
        self.promised = match self.statement {
            Statement::Insert(_) | Statement::Copy(..) | Statement::Declare(..) => None,
            // A job compiles only with constants.
            Statement::Subscribe(_) => session.plan(self.replaced(&|at, _| example(self.oids[at], at)))?.columns(),
            _ => session.plan(self.with_typed_placeholders())?.columns(),
        };
        let columns = self.promised.clone().map(|columns| rows::with_formats(columns, &[])).transpose()?;
        put_message(out, b't', |body| {
            body.put_u16(self.oids.len() as u16);
            self.oids.iter().for_each(|oid| body.put_u32(*oid));
        });
        rows::put_description(out, columns.as_deref());
        Ok(())
    }

    /// Returns the statement with constants in the place of its parameters.
    pub fn bind(
        &mut self,
        session: &Session,
        formats: &[Format],
        values: &[Option<&[u8]>],
    ) -> Result<Statement, Failure> {
        if values.len() != self.oids.len() {
            return Err(violation(format!(
                "The statement needs {} parameters, not {}.",
                self.oids.len(),
                values.len()
            )));
        }
        self.settle_types(session)?;
        let parameters = values.iter().zip(&self.oids).enumerate();
        let constants =
            parameters.map(|(position, (value, oid))| constant(*oid, Format::of(formats, position)?, *value));
        let constants: Vec<Expr> = constants.collect::<Result<_, _>>()?;
        Ok(self.replaced(&|position, _| constants[position].clone()))
    }

    /// Gives each open parameter the type that its place in the query suggests, or else text.
    fn settle_types(&mut self, session: &Session) -> Result<(), Failure> {
        if !self.oids.iter().any(|oid| OPEN_OIDS.contains(oid)) {
            return Ok(());
        }
        let statement = match self.with_typed_placeholders() {
            insert @ Statement::Insert(_) => insert,
            mut other => other.query_mut().map_or(Statement::Empty, |query| Statement::Query(Box::new(query.clone()))),
        };
        match session.plan(statement) {
            Ok(Plan::Insert(insert)) => infer(&insert.query.1, &mut self.oids),
            Ok(Plan::Query(query)) => infer(&query.1, &mut self.oids),
            Err(cancelled) if cancelled.code == "57014" => return Err(cancelled),
            // The plan may have failed for lack of a type. Any other cause comes back with the next plan.
            Ok(_) | Err(_) => {}
        }
        for position in 0..self.oids.len() {
            settle(&mut self.oids, Some(position), Type::TEXT);
        }
        Ok(())
    }

    fn with_typed_placeholders(&self) -> Statement {
        self.replaced(&|position, placeholder| match self.oids[position] {
            open if OPEN_OIDS.contains(&open) => placeholder.clone(),
            oid => cast(placeholder.clone(), &sql_type(Type::from_oid(oid).unwrap_or(Type::TEXT), 10)),
        })
    }

    fn replaced(&self, replacement: &dyn Fn(usize, &Expr) -> Expr) -> Statement {
        let mut statement = self.statement.clone();
        if let Some(query) = statement.query_mut() {
            let ControlFlow::<std::convert::Infallible>::Continue(()) = ast::visit_expressions_mut(query, |expr| {
                if let Some(position) = placeholder(expr).and_then(position_of) {
                    *expr = replacement(position, expr);
                }
                ControlFlow::Continue(())
            });
        }
        statement
    }
}

fn placeholder(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::Value(ast::ValueWithSpan { value: Value::Placeholder(name), .. }) => Some(name),
        _ => None,
    }
}

/// `$1` has the position 0.
fn position_of(name: &str) -> Option<usize> {
    usize::from(name.strip_prefix('$')?.parse::<u16>().ok()?).checked_sub(1)
}

fn settle(oids: &mut [u32], position: Option<usize>, kind: Type) {
    if let Some(oid) = position.and_then(|position| oids.get_mut(position))
        && OPEN_OIDS.contains(oid)
    {
        *oid = kind.oid();
    }
}

fn infer(plan: &LogicalPlan, oids: &mut [u32]) {
    let mut visit = |node: &LogicalPlan, expr: &PlannedExpr| {
        let (inner, data_type) = match expr {
            PlannedExpr::Cast(cast) => (&*cast.expr, expr.get_type(&DFSchema::empty()).ok()),
            _ if matches!(node, LogicalPlan::Limit(_)) => (expr, Some(datafusion::arrow::datatypes::DataType::Int64)),
            PlannedExpr::Placeholder(_) => (expr, expr.get_type(&DFSchema::empty()).ok()),
            _ => (expr, None),
        };
        if let (PlannedExpr::Placeholder(placeholder), Some(data_type)) = (inner, data_type)
            && !data_type.is_null()
        {
            settle(oids, position_of(&placeholder.id), Type::of(&data_type));
        }
        Ok(TreeNodeRecursion::Continue)
    };
    let walked = plan.apply_with_subqueries(|node| node.apply_expressions(|root| root.apply(|expr| visit(node, expr))));
    walked.expect("the visit does not fail");
}

/// The type in a cast. `scale` applies to a decimal.
fn sql_type(kind: Type, scale: usize) -> String {
    let scalar = match kind.scalar {
        Scalar::Numeric => format!("DECIMAL(38, {scale})"),
        Scalar::Json => "TEXT".to_owned(),
        Scalar::Timestamp => "TIMESTAMP(6)".to_owned(),
        Scalar::TimestampTz => "TIMESTAMP(6) WITH TIME ZONE".to_owned(),
        Scalar::Time => "TIME".to_owned(),
        other => other.entry().name.to_owned(),
    };
    if kind.is_array { scalar + "[]" } else { scalar }
}

/// Some value of a parameter's type. With NULL, or with equal values, the optimizer could remove the whole query.
fn example(oid: u32, position: usize) -> Expr {
    let kind = Type::from_oid(oid).unwrap_or(Type::TEXT);
    let number = position % 28 + 1;
    let value = match kind.scalar {
        Scalar::Boolean => "true".to_owned(),
        Scalar::Date | Scalar::Timestamp | Scalar::TimestampTz => format!("2000-01-{number:02} 00:00:00"),
        Scalar::Time => format!("00:00:{number:02}"),
        Scalar::Interval => "1 second".to_owned(),
        _ => number.to_string(),
    };
    let value = scalar_constant(kind.scalar, value);
    if kind.is_array { Expr::Array(ast::Array { elem: vec![value], named: true }) } else { value }
}

fn constant(oid: u32, format: Format, value: Option<&[u8]>) -> Result<Expr, Failure> {
    let kind = match (Type::from_oid(oid), format, value) {
        (Some(kind), ..) => kind,
        (None, _, Some(bytes)) if oid == UUID_OID => return uuid_text(format, bytes).map(text),
        (None, Format::Binary, Some(_)) => {
            return Err(Failure::new("0A000", format!("Send a parameter of the type {oid} as text.")));
        }
        (None, ..) => Type::TEXT,
    };
    let Some(bytes) = value else { return Ok(cast(Expr::value(Value::Null), &sql_type(kind, 0))) };
    if !kind.is_array {
        let value = if format == Format::Text { utf8(bytes)?.to_owned() } else { binary_as_text(kind.scalar, bytes)? };
        return Ok(scalar_constant(kind.scalar, value));
    }
    let items = if format == Format::Text { text_items(utf8(bytes)?)? } else { binary_items(kind.scalar, bytes)? };
    let items =
        items.into_iter().map(|item| item.map_or(Expr::value(Value::Null), |item| scalar_constant(kind.scalar, item)));
    let array = Expr::Array(ast::Array { elem: items.collect(), named: true });
    Ok(if kind.scalar == Scalar::Numeric { array } else { cast(array, &sql_type(kind, 0)) })
}

fn scalar_constant(scalar: Scalar, value: String) -> Expr {
    let scale = value.split_once('.').map_or(0, |(_, fraction)| fraction.len().min(30));
    let value = match scalar {
        Scalar::Text | Scalar::Json => return text(value),
        Scalar::Bytes => {
            let digits = value.strip_prefix("\\x").map_or_else(|| hex_text(value.as_bytes()), str::to_owned);
            return Expr::value(Value::HexStringLiteral(digits));
        }
        // An exponent has no fixed scale.
        Scalar::Numeric if value.contains(['e', 'E']) => return cast(text(value), "DOUBLE PRECISION"),
        // JDBC appends its time zone.
        Scalar::Date => value.split(' ').next().unwrap_or_default().to_owned(),
        Scalar::Interval => spelled_out(&value),
        _ => value,
    };
    cast(text(value), &sql_type(Type { scalar, is_array: false }, scale))
}

/// Turns `1 day 2:03:04` into `1 day 2 hours 03 minutes 04 seconds`, which Arrow reads.
fn spelled_out(interval: &str) -> String {
    let words = interval.split_whitespace().map(|word| match word.splitn(3, ':').collect::<Vec<_>>()[..] {
        [hours, minutes, seconds] => {
            let sign = if hours.starts_with('-') { "-" } else { "" };
            format!("{hours} hours {sign}{minutes} minutes {sign}{seconds} seconds")
        }
        _ => word.to_owned(),
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Topics hold a UUID as text with hyphens, which some drivers leave out.
fn uuid_text(format: Format, bytes: &[u8]) -> Result<String, Failure> {
    let digits = if format == Format::Text { utf8(bytes)?.replace('-', "").to_lowercase() } else { hex_text(bytes) };
    if digits.len() != 32 || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Err(Failure::new("22P02", "A UUID has 32 hexadecimal digits."));
    }
    Ok([0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &digits[part]).join("-"))
}

fn hex_text(bytes: &[u8]) -> String {
    rows::hex(bytes).map(char::from).collect()
}

fn binary_as_text(scalar: Scalar, bytes: &[u8]) -> Result<String, Failure> {
    let mut fields = Fields(bytes);
    let value = match scalar {
        Scalar::Text | Scalar::Json => return Ok(utf8(bytes)?.to_owned()),
        Scalar::Bytes => return Ok(format!("\\x{}", hex_text(bytes))),
        Scalar::Boolean => (fields.array()? != [0]).to_string(),
        Scalar::SmallInt => i16::from_be_bytes(fields.array()?).to_string(),
        Scalar::Integer => fields.i32()?.to_string(),
        Scalar::BigInt => i64::from_be_bytes(fields.array()?).to_string(),
        Scalar::Real => f32::from_be_bytes(fields.array()?).to_string(),
        Scalar::Double => f64::from_be_bytes(fields.array()?).to_string(),
        Scalar::Numeric => numeric::read(&mut fields)?,
        Scalar::Date => rows::date_text(i64::from(fields.i32()?) + EPOCH_DAYS)?,
        Scalar::Time => dialect::time_text(u64::from_be_bytes(fields.array()?)),
        Scalar::Timestamp | Scalar::TimestampTz => {
            let micros = i64::from_be_bytes(fields.array()?).checked_add(EPOCH_DAYS * DAY_MICROS);
            rows::timestamp_text(micros.ok_or_else(rows::out_of_range)?)?
        }
        Scalar::Interval => {
            let micros = i64::from_be_bytes(fields.array()?);
            let days = fields.i32()?;
            let months = fields.i32()?;
            format!("{months} months {days} days {micros} microseconds")
        }
    };
    if fields.0.is_empty() {
        Ok(value)
    } else {
        Err(Failure::new("22P03", "A binary parameter is too long for its type."))
    }
}

fn binary_items(scalar: Scalar, bytes: &[u8]) -> Result<Vec<Option<String>>, Failure> {
    let mut fields = Fields(bytes);
    let dimensions = fields.i32()?;
    let _flags_and_type = fields.bytes(8)?;
    let count = match dimensions {
        0 => 0,
        1 => (fields.i32()?, fields.i32()?).0,
        _ => return Err(bad_array()),
    };
    (0..count).map(|_| fields.value()?.map(|item| binary_as_text(scalar, item)).transpose()).collect()
}

/// Reads a text such as `{a,"b c",NULL}`.
fn text_items(text: &str) -> Result<Vec<Option<String>>, Failure> {
    let inside = text.trim().strip_prefix('{').and_then(|rest| rest.strip_suffix('}')).ok_or_else(bad_array)?;
    if inside.trim().is_empty() {
        return Ok(Vec::new());
    }
    let mut items = Vec::new();
    let mut item = String::new();
    let mut quote_count = 0;
    let mut letters = inside.chars().chain([',']);
    while let Some(letter) = letters.next() {
        match letter {
            '\\' => item.extend(letters.next()),
            '"' => quote_count += 1,
            _ if quote_count % 2 == 1 => item.push(letter),
            '{' | '}' => return Err(bad_array()),
            ',' => {
                let item = std::mem::take(&mut item);
                let is_quoted = std::mem::take(&mut quote_count) > 0;
                let item = if is_quoted { item } else { item.trim().to_owned() };
                items.push((is_quoted || !item.eq_ignore_ascii_case("null")).then_some(item));
            }
            ' ' if item.is_empty() || quote_count > 0 => {}
            _ => item.push(letter),
        }
    }
    if item.is_empty() { Ok(items) } else { Err(bad_array()) }
}

fn bad_array() -> Failure {
    Failure::new("22P02", "An array parameter has one dimension, such as {1,2}.")
}
