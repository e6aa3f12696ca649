// SPDX-License-Identifier: Apache-2.0
//! A table's files as DataFusion's table, with the columns that the topic has for the query.
//!
//! Invariant: every row equals the row that the log would give. DataFusion's Parquet scan reads a file whose layout
//! holds the chosen columns exactly. The records of any other file are decoded again.
//! Must not know: Iceberg's metadata.

use crate::evolution::covers;
use crate::layout::{ENVELOPE, stored_name};
use crate::parts::Part;
use crate::records::{self, RAW_COLUMNS};
use async_trait::async_trait;
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Column, ColumnStatistics, DFSchema, DataFusionError, Result, ScalarValue, Statistics};
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::{FileGroup, FileScanConfigBuilder, ParquetSource};
use datafusion::datasource::source::DataSourceExec;
use datafusion::execution::object_store::ObjectStoreUrl;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::Column as Position;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::stream::RecordBatchReceiverStream;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use datafusion::physical_plan::union::UnionExec;
use futures::StreamExt;
use object_store::ObjectStore;
use std::collections::BTreeMap;
use std::mem::discriminant;
use std::sync::Arc;
use topics::{Broker, Catalog, Columns, Decoder, Notices, SystemColumn};

/// One data file.
#[derive(Debug)]
pub struct Listed {
    pub part: Part,
    pub bytes: u64,
    /// The least and the greatest partition, offset, and time in microseconds.
    pub bounds: [Option<(i64, i64)>; 3],
}

#[derive(Debug)]
pub struct Archived {
    pub broker: Broker,
    pub topic: String,
    pub store: Arc<dyn ObjectStore>,
    pub id: uuid::Uuid,
    /// The query's columns.
    pub columns: Columns,
    pub schema: SchemaRef,
    /// The columns of each layout that a file has.
    pub layouts: BTreeMap<u32, Columns>,
    pub files: Vec<Arc<Listed>>,
}

#[async_trait]
impl TableProvider for Archived {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        Ok(vec![TableProviderFilterPushDown::Inexact; filters.len()])
    }

    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        _limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        self.plan(state, projection, filters)
    }
}

impl Archived {
    fn plan(
        &self,
        state: &dyn Session,
        chosen: Option<&Vec<usize>>,
        filters: &[Expr],
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let chosen = chosen.cloned().unwrap_or_else(|| (0..self.schema.fields().len()).collect());
        let mut verdicts = BTreeMap::new();
        let (exact, other): (Vec<&Listed>, Vec<&Listed>) = self.files.iter().map(|file| &**file).partition(|file| {
            let layout = file.part.layout;
            let has_errors = file.part.bad_rows > 0;
            *verdicts
                .entry((layout, has_errors))
                .or_insert_with(|| self.holds(&self.layouts[&layout], has_errors, &chosen))
        });
        let notices = state.config().get_extension::<Catalog>().map(|catalog| catalog.notices()).unwrap_or_default();
        if exact.iter().any(|file| file.part.bad_rows > 0) && chosen.iter().any(|at| *at < self.columns.fields.len()) {
            notices
                .add(format!("topic {:?}: some values of its Iceberg table are NULL, as _error explains", self.topic));
        }
        let mut plans = Vec::new();
        if !exact.is_empty() || other.is_empty() {
            plans.push(self.read_columns(state, &exact, &chosen)?);
        }
        if !other.is_empty() {
            plans.push(self.decode_again(state, &other, chosen, filters, &notices)?);
        }
        UnionExec::try_new(plans)
    }

    /// True if a file that was decoded as `stored` has the values of the chosen columns.
    fn holds(&self, stored: &Columns, has_errors: bool, chosen: &[usize]) -> bool {
        let wanted = &self.columns;
        let reads_alike = stored.is_scalar == wanted.is_scalar
            && discriminant(&stored.origin) == discriminant(&wanted.origin)
            && (stored.envelope, &stored.primary_key, &stored.message)
                == (wanted.envelope, &wanted.primary_key, &wanted.message);
        let has = |field| reads_alike && covers(&stored.fields, field);
        if chosen.contains(&wanted.index_of(SystemColumn::Error)) {
            // The error of a row depends on all fields.
            return if has_errors {
                reads_alike && stored.fields == wanted.fields
            } else {
                wanted.fields.iter().all(has)
            };
        }
        chosen.iter().filter_map(|at| wanted.fields.get(*at)).all(has)
    }

    /// The optimiser pushes the query's filters into this scan.
    fn read_columns(&self, state: &dyn Session, files: &[&Listed], chosen: &[usize]) -> Result<Arc<dyn ExecutionPlan>> {
        let fields: Vec<Field> = chosen.iter().map(|at| self.stored_field(*at)).collect();
        let named = chosen.iter().zip(&fields).enumerate().map(|(index, (at, stored))| {
            (
                Arc::new(Position::new(stored.name(), index)) as Arc<dyn PhysicalExpr>,
                self.schema.field(*at).name().clone(),
            )
        });
        let named: Vec<_> = named.collect();
        let scan = self.parquet(state, ParquetSource::new(Arc::new(Schema::new(fields.clone()))), &fields, files)?;
        Ok(Arc::new(ProjectionExec::try_new(named, scan)?))
    }

    fn decode_again(
        &self,
        state: &dyn Session,
        files: &[&Listed],
        chosen: Vec<usize>,
        filters: &[Expr],
        notices: &Notices,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let system = SystemColumn::ALL.map(|column| self.stored_field(self.columns.index_of(column)));
        let mut fields: Vec<Field> =
            system.into_iter().filter(|it| RAW_COLUMNS.contains(&it.name().as_str())).collect();
        fields.push(Field::new(ENVELOPE, DataType::Binary, true));
        let raw = Arc::new(Schema::new(fields.clone()));
        let mut source = ParquetSource::new(raw.clone());
        let is_raw = |column: &&Column| {
            SystemColumn::named(&column.name).is_some() && RAW_COLUMNS.contains(&stored_name(&column.name))
        };
        if let Some(filter) = conjunction(filters.iter().filter(|it| it.column_refs().iter().all(is_raw)).cloned()) {
            let filter = filter.transform(|part| match part {
                Expr::Column(it) => Ok(Transformed::yes(Expr::Column(Column::new_unqualified(stored_name(&it.name))))),
                other => Ok(Transformed::no(other)),
            });
            source = source.with_predicate(state.create_physical_expr(filter?.data, &DFSchema::try_from(raw)?)?);
        }
        let schema = Arc::new(self.schema.project(&chosen)?);
        let mut streams = Vec::<Arc<dyn PartitionStream>>::new();
        for share in files.chunks(files.len().div_ceil(state.config().target_partitions())) {
            let broker = self.broker.clone();
            let columns = self.columns.clone();
            let chosen = chosen.clone();
            let records = self.parquet(state, source.clone(), &fields, share)?;
            let topic = self.topic.clone();
            let notices = notices.clone();
            streams.push(Arc::new(Decoding {
                broker,
                topic,
                notices,
                columns,
                chosen,
                schema: schema.clone(),
                records,
            }));
        }
        Ok(Arc::new(StreamingTableExec::try_new(schema, streams, None, [], false, None)?))
    }

    fn stored_field(&self, at: usize) -> Field {
        let field = self.schema.field(at);
        field.clone().with_name(stored_name(field.name()))
    }

    /// One partition with all `files`. A file's bounds let DataFusion skip that file unopened.
    fn parquet(
        &self,
        state: &dyn Session,
        source: ParquetSource,
        fields: &[Field],
        files: &[&Listed],
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let url = ObjectStoreUrl::parse(format!("table://{}", self.id))?;
        state.runtime_env().register_object_store(url.as_ref(), self.store.clone());
        let mut group = Vec::new();
        for file in files {
            let mut statistics = Statistics::default();
            for field in fields {
                let mut column = ColumnStatistics::new_unknown();
                let at = RAW_COLUMNS.iter().position(|name| name == field.name());
                if let Some(Some((min, max))) = at.and_then(|at| file.bounds.get(at)) {
                    let bound =
                        |number| ScalarValue::Int64(Some(number)).cast_to(field.data_type()).map(Precision::Exact);
                    column = column.with_min_value(bound(*min)?).with_max_value(bound(*max)?);
                }
                statistics = statistics.add_column_statistics(column);
            }
            group.push(PartitionedFile::new(file.part.name.clone(), file.bytes).with_statistics(Arc::new(statistics)));
        }
        let source = source.with_table_parquet_options(state.table_options().parquet.clone());
        let config = FileScanConfigBuilder::new(url, Arc::new(source)).with_file_group(FileGroup::new(group));
        Ok(DataSourceExec::from_data_source(config.build()))
    }
}

#[derive(Clone, Debug)]
struct Decoding {
    broker: Broker,
    topic: String,
    notices: Notices,
    columns: Columns,
    chosen: Vec<usize>,
    schema: SchemaRef,
    records: Arc<dyn ExecutionPlan>,
}

impl PartitionStream for Decoding {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, context: Arc<TaskContext>) -> SendableRecordBatchStream {
        let mut output = RecordBatchReceiverStream::builder(self.schema.clone(), 1);
        let own = self.clone();
        let sender = output.tx();
        // A decoder may ask the registry, and blocks then.
        output.spawn_blocking(move || {
            // A scan keeps the files that are left, and a recursive query runs a scan more than once.
            let mut input = own.records.reset_state()?.execute(0, context)?;
            let mut decoder = Decoder::new(&own.broker, &own.columns, &own.chosen);
            while let Some(batch) = tokio::runtime::Handle::current().block_on(input.next()) {
                records::restore(
                    &batch?,
                    &mut |partition, offset, record| Ok(decoder.push(partition, offset, record)?),
                )
                .map_err(|error| DataFusionError::Execution(error.to_string()))?;
                decoder.report(&own.topic, &own.notices);
                if sender.blocking_send(Ok(decoder.finish())).is_err() {
                    break;
                }
            }
            Ok(())
        });
        output.build()
    }
}
