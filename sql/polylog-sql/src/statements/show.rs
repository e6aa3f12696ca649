// SPDX-License-Identifier: Apache-2.0
//! `SHOW` and `DESCRIBE`: lists of tables, columns, sources and jobs.

use super::{find, missing, noun};
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use datafusion::common::ScalarValue;
use sql_api::job::{Kind, Object};
use sql_api::query::Failure;
use std::sync::Arc;
use topics::{Catalog, Origin, sql_type};

#[derive(Clone, Debug)]
pub enum Listing {
    Tables,
    Columns(String),
    Sources,
    PlainViews,
    /// The jobs of one kind, or all jobs.
    Jobs(Option<Kind>),
    Statement(Kind, String),
}

impl Listing {
    pub fn schema(&self) -> SchemaRef {
        let names: &[&str] = match self {
            Listing::Tables => &["name", "kind"],
            Listing::Columns(_) => &["column", "type", "origin", "key", "envelope"],
            Listing::Sources => &["name", "topic", "owner"],
            Listing::PlainViews => &["name", "inputs", "owner"],
            Listing::Jobs(_) => &[
                "name",
                "kind",
                "state",
                "lag",
                "watermark",
                "state_bytes",
                "rows_out",
                "late",
                "bad",
                "restarts",
                "note",
            ],
            Listing::Statement(..) => &["statement"],
        };
        let field = |name: &&str| match *name {
            "lag" | "state_bytes" | "rows_out" | "late" | "bad" | "restarts" => {
                Field::new(*name, DataType::Int64, true)
            }
            "key" => Field::new(*name, DataType::Boolean, true),
            "watermark" => Field::new(*name, DataType::Timestamp(TimeUnit::Millisecond, Some("UTC".into())), true),
            _ => Field::new(*name, DataType::Utf8, true),
        };
        Arc::new(Schema::new(names.iter().map(field).collect::<Vec<_>>()))
    }

    pub async fn rows(&self, catalog: &Catalog) -> Result<RecordBatch, Failure> {
        let rows: Vec<Vec<ScalarValue>> = match self.clone() {
            Listing::Tables => {
                let row =
                    |(name, kind): (String, Option<Kind>)| vec![name.into(), kind.map_or("topic".into(), noun).into()];
                catalog.ask(Catalog::names).await?.into_iter().map(row).collect()
            }
            Listing::Columns(name) => columns(catalog, &name).await?,
            Listing::Sources => {
                let objects = catalog.ask(|broker, _| Catalog::objects(broker)).await?;
                let sources = objects.into_iter().filter(|object| object.definition.kind == Kind::Source);
                sources.map(|it| vec![it.name.into(), it.definition.topic.into(), it.owner.into()]).collect()
            }
            Listing::PlainViews => {
                let objects = catalog.ask(|broker, _| Catalog::objects(broker)).await?;
                let views = objects.into_iter().filter(|object| object.definition.kind == Kind::PlainView);
                views.map(|it| vec![it.name.into(), it.definition.inputs.join(", ").into(), it.owner.into()]).collect()
            }
            Listing::Jobs(wanted) => {
                let objects = catalog.ask(|broker, _| Catalog::objects(broker)).await?;
                let is_wanted = |kind: Kind| wanted.map_or(kind.is_job(), |wanted| kind == wanted);
                objects.into_iter().filter(|object| is_wanted(object.definition.kind)).map(job).collect()
            }
            Listing::Statement(kind, name) => {
                let found =
                    catalog.ask(move |broker, _| find(broker, kind, &name)?.ok_or_else(|| missing(kind, &name)));
                vec![vec![found.await?.definition.statement.into()]]
            }
        };
        let schema = self.schema();
        if rows.is_empty() {
            return Ok(RecordBatch::new_empty(schema));
        }
        let column = |at: usize| ScalarValue::iter_to_array(rows.iter().map(|row| row[at].clone()));
        let columns: Result<Vec<_>, _> = (0..schema.fields().len()).map(column).collect();
        let batch = columns.and_then(|columns| Ok(RecordBatch::try_new(schema, columns)?));
        batch.map_err(|why| Failure::new("XX000", why.to_string()))
    }
}

async fn columns(catalog: &Catalog, name: &str) -> Result<Vec<Vec<ScalarValue>>, Failure> {
    let relation = catalog.look_up(name).await?;
    let relation = relation.ok_or_else(|| Failure::new("42P01", format!("there is no topic or source {name:?}")))?;
    let columns = &relation.declared.columns;
    let origin = match columns.origin {
        Origin::Declared => "declared".to_owned(),
        Origin::Registry { schema_id } => format!("schema {schema_id}"),
        Origin::Sample => "sample".to_owned(),
    };
    let key = columns.key().unwrap_or_default();
    let envelope = columns.envelope.name();
    let row = |(at, field): (usize, &Arc<Field>)| {
        let origin = if at < columns.fields.len() { &origin } else { "record" };
        vec![
            field.name().as_str().into(),
            sql_type(field.data_type()).into(),
            origin.into(),
            key.contains(&at).into(),
            envelope.into(),
        ]
    };
    Ok(relation.declared.schema().fields().iter().enumerate().map(row).collect())
}

fn job(Object { name, definition, state, reason, restarts, status, .. }: Object) -> Vec<ScalarValue> {
    let count = |count: Option<u64>| ScalarValue::Int64(count.and_then(|count| count.try_into().ok()));
    let status = status.as_ref();
    vec![
        name.into(),
        noun(definition.kind).into(),
        ScalarValue::Utf8(state.map(|state| format!("{state:?}").to_lowercase())),
        count(status.map(|status| status.lag)),
        ScalarValue::TimestampMillisecond(status.and_then(|status| status.watermark_ms), Some("UTC".into())),
        count(status.map(|status| status.state_bytes)),
        count(status.map(|status| status.records_out)),
        count(status.map(|status| status.late_records)),
        count(status.map(|status| status.bad_records)),
        count(Some(restarts)),
        ScalarValue::Utf8(
            status.and_then(|status| status.note.clone()).into_iter().chain(reason).reduce(|a, b| format!("{a} {b}")),
        ),
    ]
}
