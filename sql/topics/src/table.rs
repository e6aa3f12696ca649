// SPDX-License-Identifier: Apache-2.0
//! A topic as DataFusion's table: turns a query's filters into ranges, and joins the log to its archive.
//!
//! Invariant: within one query, every scan of a topic ends at the same offsets, and yields each record once.

use crate::broker::{Broker, failure_of};
use crate::columns::{Columns, Envelope};
use crate::keys::{EncodeKey, KeySearch};
use crate::ranges::{Window, window};
use crate::relation::Relation;
use crate::scan::{Meter, Order, Range, TopicScan};
use async_trait::async_trait;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::tree_node::TreeNode;
use datafusion::common::{DataFusionError, Result};
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::union::UnionExec;
use futures::future::BoxFuture;
use kafka_client::Client;
use model::batch::Record;
use spill::Budget;
use sql_api::query::Failure;
use std::collections::{BTreeMap, HashMap};
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The older records of topics, in a form that is quicker to query than the log, and that outlives the log.
#[async_trait]
pub trait History: Send + Sync {
    /// `None` if the topic has no archive.
    async fn of(&self, topic: &str, columns: &Columns) -> Result<Option<Archive>>;

    /// Visits the archived records of each partition whose log has lost records, in the order of their offsets. Blocks.
    fn visit(
        &self,
        _topic: &str,
        _: Envelope,
        _: &Bounds,
        _: &Budget,
        _: &mut VisitRecord<'_>,
    ) -> Result<Replayed, Failure> {
        Ok(Replayed::default())
    }

    /// The columns of the topic's archive, if the user may read one. Blocks.
    fn columns(&self, _topic: &str) -> Option<Columns> {
        None
    }
}

impl std::fmt::Debug for dyn History {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("history")
    }
}

/// Takes a record with its partition and offset.
pub type VisitRecord<'a> = dyn FnMut(i32, i64, &Record<'_>) -> Result<ControlFlow<()>, Failure> + 'a;

/// The outcome of [`History::visit`].
#[derive(Default)]
pub struct Replayed {
    /// The offset at which the log continues, for each visited partition.
    pub next_offsets: BTreeMap<i32, i64>,
    /// The archive had every record that the log has lost.
    pub is_complete: bool,
}

/// The archived records of one topic.
pub struct Archive {
    /// Has the schema of the topic's columns.
    pub table: Arc<dyn TableProvider>,
    /// The first offset of each partition that the archive lacks. A missing partition has no record there.
    pub next_offsets: BTreeMap<i32, i64>,
}

/// The first offset and the last stable offset of each partition.
pub type Bounds = BTreeMap<i32, (i64, i64)>;

/// The state of one session that its tables share.
pub(crate) struct Shared {
    pub broker: Broker,
    pub history: Arc<dyn History>,
    pub encode_key: EncodeKey,
    pub budget: Budget,
    pub query: Mutex<Query>,
    pub client: Mutex<Option<Client>>,
}

/// The state of the session's current query.
#[derive(Default)]
pub(crate) struct Query {
    bounds: HashMap<[u8; 16], Bounds>,
    pub meter: Arc<Meter>,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn external(failure: Failure) -> DataFusionError {
    DataFusionError::External(Box::new(failure))
}

impl Shared {
    /// Runs blocking calls on the session's own connection.
    pub fn with_client<T>(&self, call: impl FnOnce(&mut Client) -> Result<T, Failure>) -> Result<T, Failure> {
        let kept = lock(&self.client).take();
        let mut client = kept.map_or_else(|| self.broker.kafka(), Ok)?;
        let outcome = call(&mut client);
        *lock(&self.client) = Some(client);
        outcome
    }

    /// Like [`Shared::with_client`], on a thread that may block.
    pub async fn ask<T: Send + 'static>(
        self: &Arc<Self>,
        call: impl FnOnce(&Shared, &mut Client) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let shared = self.clone();
        let asked = tokio::task::spawn_blocking(move || shared.with_client(|client| call(&shared, client)));
        asked.await.map_err(|why| Failure::new("XX000", why.to_string()))?
    }
}

pub(crate) struct TopicTable {
    pub shared: Arc<Shared>,
    pub relation: Arc<Relation>,
    pub schema: SchemaRef,
}

impl std::fmt::Debug for TopicTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "topic {}", self.relation.topic.name)
    }
}

impl TopicTable {
    async fn plan(
        &self,
        state: &dyn Session,
        projection: Vec<usize>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let Relation { topic, declared, configs, is_view, .. } = &*self.relation;
        if declared.plain_view.is_some() {
            let message = format!("A query of the system tables cannot also read the view {:?}.", topic.name);
            return Err(external(Failure::new("0A000", message)));
        }
        let schema = Arc::new(self.schema.project(&projection)?);
        // The archive comes first, so that its offsets lie below the ends that this query fixes.
        let mut archive = None;
        if !self.relation.is_compacted() && declared.columns.key().is_none() {
            archive = self.shared.history.of(&topic.name, &declared.columns).await?;
        }
        let relation = self.relation.clone();
        let conditions = filters.to_vec();
        let asked = self.shared.ask(move |shared, client| {
            // The index answers first, so that its offsets lie below the ends that this query fixes.
            let search = KeySearch::start(shared, &relation, &conditions);
            let (topic, bounds, mut ranges) = ranges(shared, client, &relation, &conditions)?;
            let keys = search.map(|search| search.narrow(shared, &topic, &mut ranges));
            Ok((topic, bounds, ranges, keys))
        });
        let (topic, bounds, mut ranges, keys) = asked.await.map_err(external)?;
        let mut plans = Vec::new();
        if let Some(Archive { table, next_offsets }) = archive {
            for range in &mut ranges {
                range.start = range.start.max(next_offsets.get(&range.partition).copied().unwrap_or(0));
            }
            ranges.retain(|range| range.start < range.end);
            plans.push(table.scan(state, Some(&projection), filters, limit).await?);
        }
        let broker = self.shared.broker.clone();
        let columns = declared.columns.clone();
        let meter = lock(&self.shared.query).meter.clone();
        let has_retention = configs.get("cleanup.policy").map_or(!is_view, |policy| policy.contains("delete"));
        let lacks_rows = columns.key().is_some() && has_retention && bounds.values().any(|(start, _)| *start > 0);
        let order = Order {
            broker,
            topic,
            columns,
            projection,
            ranges,
            keys,
            history: lacks_rows.then(|| (self.shared.history.clone(), bounds)),
            budget: self.shared.budget.clone(),
            limit,
            meter,
        };
        plans.push(Arc::new(TopicScan::new(order, schema, state.config().target_partitions())));
        UnionExec::try_new(plans)
    }
}

/// Finds the offsets that can match in each partition.
fn ranges(
    shared: &Shared,
    client: &mut Client,
    relation: &Relation,
    filters: &[Expr],
) -> Result<(kafka_client::topics::Topic, Bounds, Vec<Range>), Failure> {
    // A prepared statement can outlive the partitions, and even the topic, that it was planned for.
    let topic = client.topic(&relation.topic.name).map_err(failure_of)?;
    let fixed = lock(&shared.query).bounds.get(&topic.id).cloned();
    let bounds = fixed.map_or_else(|| client.bounds(&topic).map_err(failure_of), Ok)?;
    // DataFusion plans the scans of one query at the same time, and the first answer must hold for all of them.
    let bounds = lock(&shared.query).bounds.entry(topic.id).or_insert(bounds).clone();
    // A table's row hides the earlier records of its key, even if a filter rejects that row.
    let filters = if relation.declared.columns.key().is_some() { &[] } else { filters };
    let windows: Vec<(i32, Window)> = bounds.keys().filter_map(|at| Some((*at, window(filters, *at)?))).collect();
    // A time gives only the first offset. Even a topic with `LogAppendTime` has no order of times: the setting can be
    // newer than the records, clocks step back, and routed messages keep their time. Negative times are special values
    // of the request.
    let times = windows.iter().map(|(partition, window)| (*partition, window.times_ms.0)).filter(|(_, time)| *time > 0);
    let firsts = client.offsets(&topic, &times.collect::<Vec<_>>()).map_err(failure_of)?;
    let range = |(partition, window): &(i32, Window)| {
        let (start, end) = bounds[partition];
        let or_end = |offset: &i64| if *offset < 0 { end } else { *offset };
        let start = start.max(window.offsets.0).max(firsts.get(partition).map_or(0, or_end));
        let end = end.min(window.offsets.1.saturating_add(1));
        Range { partition: *partition, start, end }
    };
    let ranges = windows.iter().map(range).filter(|range| range.start < range.end).collect();
    Ok((topic, bounds, ranges))
}

impl TableProvider for TopicTable {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        let is_subquery = |it: &Expr| Ok(matches!(it, Expr::ScalarSubquery(_) | Expr::Exists(_) | Expr::InSubquery(_)));
        let support = |filter: &&Expr| match filter.exists(is_subquery)? {
            true => Ok(TableProviderFilterPushDown::Unsupported),
            false => Ok(TableProviderFilterPushDown::Inexact),
        };
        filters.iter().map(support).collect()
    }

    // The expanded form of `async_trait`, because the compiler takes seconds to prove the macro's form `Send`.
    fn scan<'table, 'state, 'projection, 'filters, 'all>(
        &'table self,
        state: &'state dyn Session,
        projection: Option<&'projection Vec<usize>>,
        filters: &'filters [Expr],
        limit: Option<usize>,
    ) -> BoxFuture<'all, Result<Arc<dyn ExecutionPlan>>>
    where
        'table: 'all,
        'state: 'all,
        'projection: 'all,
        'filters: 'all,
    {
        self.boxed_plan(state, projection, filters, limit)
    }
}

impl TopicTable {
    fn boxed_plan<'a>(
        &'a self,
        state: &'a dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &'a [Expr],
        limit: Option<usize>,
    ) -> BoxFuture<'a, Result<Arc<dyn ExecutionPlan>>> {
        let projection = projection.cloned().unwrap_or_else(|| (0..self.schema.fields().len()).collect());
        Box::pin(self.plan(state, projection, filters, limit))
    }
}
