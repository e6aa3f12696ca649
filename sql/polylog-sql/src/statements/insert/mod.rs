// SPDX-License-Identifier: Apache-2.0
//! `INSERT`: matches a query's columns to a topic's, and writes the query's rows once.
//!
//! Invariant: a statement writes all its rows or none, as its user, over Kafka's protocol.

mod records;

use crate::session::Session;
use crate::session::rewrite::{cast, text};
use crate::sink::kind_of;
use datafusion::execution::SessionState;
use datafusion::logical_expr::LogicalPlan;
use datafusion::sql::sqlparser::ast::{self, Expr, SetExpr, UnaryOperator, Value};
use records::Records;
use schemas::{Field, Type};
use serde::de::IgnoredAny;
use sql_api::query::Failure;
use std::sync::Arc;
use std::time::Duration;
use topics::{
    Catalog, Columns, Declared, Envelope, Origin, Relation, SystemColumn, Writer, arrow_type, failure_of, sql_type,
};

/// A killed session's transaction holds the topic's readers back until its timeout. Only a query needs a long one.
const VALUES_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest timeout that a broker accepts by default.
const TIMEOUT_MAX: Duration = Duration::from_secs(15 * 60);

#[derive(Clone)]
pub struct Insert {
    pub table: String,
    /// As their author spelled them. Without names, the values fill the table's first fields.
    pub columns: Vec<String>,
    pub query: Box<ast::Statement>,
}

pub struct PlannedInsert {
    relation: Arc<Relation>,
    /// The field or system column for each column of the query.
    targets: Vec<Field>,
    pub query: (SessionState, LogicalPlan),
}

impl Insert {
    pub async fn plan(mut self, session: &Session) -> Result<PlannedInsert, Failure> {
        let relation = writable(&session.catalog, &self.table).await?;
        let columns = &relation.declared.columns;
        let known: Vec<Option<Field>> = match &self.columns[..] {
            [] => columns.fields.iter().cloned().map(Some).collect(),
            names => names.iter().map(|name| target(&relation, name)).collect::<Result<_, _>>()?,
        };
        if let ast::Statement::Query(query) = &mut *self.query
            && let SetExpr::Values(values) = &mut *query.body
        {
            for (cell, field) in values.rows.iter_mut().flat_map(|row| row.content.iter_mut().zip(&known)) {
                if let Some(field) = field {
                    give_type(cell, &field.kind);
                }
            }
        }
        let query = session.plan_query(*self.query).await?;
        let given = query.1.schema().fields();
        if given.len() > known.len() || given.len() < self.columns.len() {
            let counts = format!("INSERT has {} values for {} columns", given.len(), known.len());
            return Err(Failure::new("42601", format!("{counts}; name one column for each value")));
        }
        let new_field =
            |at: usize| Columns::field(&self.columns[at], kind_of(given[at].data_type()).unwrap_or(Type::Text));
        let targets: Vec<Field> =
            (0..given.len()).map(|at| known[at].clone().unwrap_or_else(|| new_field(at))).collect();
        check_targets(columns, &targets)?;
        if self.columns.is_empty() && columns.origin == Origin::Sample {
            let names: Vec<_> = targets.iter().map(|field| field.name.as_str()).collect();
            session.catalog.notice(format!("the values fill the sampled columns {}", names.join(", ")));
        }
        Ok(PlannedInsert { relation, targets, query })
    }
}

impl PlannedInsert {
    /// Returns the number of rows. Blocks.
    pub fn run(self, session: &Session) -> Result<usize, Failure> {
        let PlannedInsert { relation, targets, query } = self;
        let broker = session.catalog.broker();
        let topic = &relation.topic.name;
        broker.send::<IgnoredAny>("POST", "/v1/sql/inserts", &sql_api::query::Insert { topic: topic.clone() })?;
        let timeout = match query.1 {
            LogicalPlan::Values(_) => VALUES_TIMEOUT,
            _ => Duration::from_millis(session.limits.query_ms_max).clamp(VALUES_TIMEOUT, TIMEOUT_MAX),
        };
        let mut records = Records::new(broker, &relation, targets)?;
        let mut writer = Writer::open(broker, topic, session.id, timeout)?;
        let mut running = session.start_query(query)?;
        let mut row_count = 0;
        while let Some(batch) = session.next_batch(&mut running)? {
            records.write(&batch, &mut writer)?;
            row_count += batch.num_rows();
        }
        if writer.has_misplaced_keys {
            session.catalog.notice(format!(
                "the keys of {topic:?} follow no one hash, so a row may go to another partition than its key's last row"
            ));
        }
        writer.commit().map(|()| row_count)
    }
}

async fn writable(catalog: &Catalog, name: &str) -> Result<Arc<Relation>, Failure> {
    let relation = match catalog.look_up(name).await {
        // A user who may only write gets no sample, and names the columns.
        Err(denial) if denial.code == "42501" => {
            let name = name.to_owned();
            let topic = catalog.ask(move |_, client| client.topic(&name).map_err(failure_of)).await?;
            let declared = Declared::of(Columns::of(Origin::Sample, Type::Struct(Vec::new())));
            Arc::new(Relation::of(topic, declared))
        }
        found => found?.ok_or_else(|| Failure::new("42P01", format!("there is no topic or source {name:?}")))?,
    };
    if relation.is_view || relation.declared.plain_view.is_some() {
        return Err(Failure::new("42809", format!("{name:?} is a view; insert into a topic that the view reads")));
    }
    if relation.declared.columns.envelope == Envelope::Debezium {
        return Err(Failure::new("42809", format!("{name:?} holds Debezium's changes; insert into the database")));
    }
    Ok(relation)
}

/// `None` for a new field, which only a topic without any known field takes.
fn target(relation: &Relation, name: &str) -> Result<Option<Field>, Failure> {
    let Columns { fields, origin, .. } = &relation.declared.columns;
    let alike = || fields.iter().find(|field| field.name.eq_ignore_ascii_case(name));
    match (fields.iter().find(|field| field.name == name).or_else(alike), SystemColumn::named(&name.to_lowercase())) {
        (Some(field), _) => Ok(Some(field.clone())),
        (_, Some(SystemColumn::Partition | SystemColumn::Offset | SystemColumn::Error)) => {
            Err(Failure::new("428C9", format!("INSERT cannot set the column {name}")))
        }
        (_, Some(system)) => Ok(Some(Columns::field(system.name(), system.kind()))),
        _ if fields.is_empty() && *origin == Origin::Sample => Ok(None),
        _ => {
            let advice = "declare that column in a source, or write the whole body as _value";
            Err(Failure::new("42703", format!("{:?} has no column {name:?}; {advice}", relation.name)))
        }
    }
}

fn check_targets(columns: &Columns, targets: &[Field]) -> Result<(), Failure> {
    let count = |name: &str| targets.iter().filter(|field| field.name == name).count();
    if let Some(twice) = targets.iter().find(|field| count(&field.name) > 1) {
        return Err(Failure::new("42701", format!("INSERT names the column {:?} twice", twice.name)));
    }
    let has_fields = targets.iter().any(|field| SystemColumn::named(&field.name).is_none());
    if has_fields == (count(SystemColumn::Value.name()) > 0) {
        return Err(Failure::new("42P10", "INSERT takes the body either from fields or from _value"));
    }
    match records::required(columns, targets).into_iter().find(|name| count(name) == 0) {
        Some(name) => Err(records::missing_key(name)),
        None => Ok(()),
    }
}

/// Gives a constant or a parameter its column's type, as PostgreSQL does. Other values keep their own type until
/// [`Records`] converts them, because a cast would silently cut 2.7 to fit an integer.
fn give_type(cell: &mut Expr, kind: &Type) {
    let unsigned = match &*cell {
        Expr::UnaryOp { op: UnaryOperator::Minus, expr } => expr,
        other => other,
    };
    let Expr::Value(constant) = unsigned else { return };
    let value = match (&constant.value, kind) {
        (_, Type::List(_) | Type::Map(_) | Type::Struct(_)) => return,
        // As a float, the number would lose digits.
        (Value::Number(..), Type::Decimal { .. } | Type::Text | Type::Json) => text(cell.to_string()),
        (Value::Number(..) | Value::Boolean(_), _) => return,
        _ => cell.clone(),
    };
    *cell = match kind {
        Type::Timestamp => cast(value, "TIMESTAMP(6) WITH TIME ZONE"),
        Type::Double => cast(value, "DOUBLE PRECISION"),
        _ => cast(value, &sql_type(&arrow_type(kind))),
    };
}
