// SPDX-License-Identifier: Apache-2.0
//! One user's statements, from text to batches. PostgreSQL's protocol and the broker's socket share this path.
//!
//! Owns: DataFusion's context with its memory pool, and the wait that a cancellation interrupts.
//! Must not know: the client's protocol.
//! Invariant: only a query reaches DataFusion's planner, so no statement touches a file or an option of the engine.

pub mod control;
pub mod errors;
pub mod json;
pub mod rewrite;
pub mod settings;
pub mod split;
pub mod types;

use crate::link::{self, News, Start};
use crate::statements::{self, Command};
use crate::system_tables;
use control::Control;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::execution::disk_manager::{DiskManagerBuilder, DiskManagerMode};
use datafusion::execution::memory_pool::FairSpillPool;
use datafusion::execution::runtime_env::RuntimeEnvBuilder;
use datafusion::execution::{SendableRecordBatchStream, SessionState};
use datafusion::logical_expr::LogicalPlan;
use datafusion::prelude::{SQLOptions, SessionConfig, SessionContext};
use datafusion::sql::parser::Statement as EngineStatement;
use datafusion::sql::sqlparser::ast;
use futures::future::LocalBoxFuture;
use futures::{FutureExt, StreamExt};
use settings::Settings;
use sql_api::query::Failure;
use sql_api::worker::Limits;
use std::rc::Rc;
use std::sync::{Arc, Barrier};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use topics::{Broker, Catalog};

/// Each further thread splits the memory pool further.
const THREADS_MAX: usize = 4;

/// Every thread's stack counts towards the session's memory.
const THREAD_STACK_BYTES: usize = 4 << 20;

/// The session's side of the link to the front process.
#[derive(Clone)]
pub struct Front {
    pub tell: Arc<dyn Fn(News) + Send + Sync>,
    /// Holds the error with which the running statement should end.
    pub cancellation: watch::Sender<Option<Failure>>,
}

pub struct Session {
    pub settings: Settings,
    pub catalog: Arc<Catalog>,
    context: SessionContext,
    runtime: Runtime,
    front: Front,
    limits: Limits,
    is_busy: bool,
}

#[derive(Clone)]
pub enum Statement {
    Empty,
    Control(Control),
    Command(Rc<Command>),
    Query(Box<ast::Statement>),
}

/// A statement that is ready to run.
pub enum Plan {
    Empty,
    Control(Control),
    Command(Rc<Command>),
    Query(Box<(SessionState, LogicalPlan)>),
}

/// A statement that has started.
pub struct Running {
    /// A query has no tag of its own, because its tag counts the rows.
    tag: Option<String>,
    ready: Option<RecordBatch>,
    stream: Option<SendableRecordBatchStream>,
}

impl Session {
    pub fn open(start: &Start, broker: Broker, front: Front) -> Result<Session, Failure> {
        let limits = start.limits;
        let namespace = start.grant.namespace.as_str();
        let failure = |error| errors::failure_of(&error, &limits);
        let threads = std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_stack_size(THREAD_STACK_BYTES)
            .enable_all()
            .build()
            .map_err(|error| failure(error.into()))?;
        // The engine checks a spill file's size only after a write, and an encrypted broker allows no such write.
        let spills = match limits.spill_bytes_max {
            0 => DiskManagerMode::Disabled,
            _ => DiskManagerMode::Directories(vec![start.scratch.clone()]),
        };
        let environment = RuntimeEnvBuilder::new()
            .with_memory_pool(Arc::new(FairSpillPool::new((limits.child_memory_bytes_max / 2) as usize)))
            .with_disk_manager_builder(DiskManagerBuilder::default().with_mode(spills))
            .with_max_temp_directory_size(limits.spill_bytes_max)
            .build_arc()
            .map_err(failure)?;
        let config =
            SessionConfig::new().with_default_catalog_and_schema(namespace, "public").with_target_partitions(threads);
        let context = SessionContext::new_with_config_rt(config, environment);
        let catalog = Arc::new(Catalog::new(broker.clone(), Arc::new(tables::Archives::new(broker))));
        let settings = Settings::new(&start.grant);
        system_tables::register(&context, &start.grant, catalog.clone()).map_err(failure)?;
        // The catalog's library replaces the planner of types and some functions, so the dialect comes last.
        continuous::register(&context);
        Ok(Session { settings, catalog, context, runtime, front, limits, is_busy: false })
    }

    /// Starts the clock of a statement. The front accepts a cancellation from now until [`Session::rest`].
    pub fn begin(&mut self) {
        if !std::mem::replace(&mut self.is_busy, true) {
            self.front.cancellation.send_replace(None);
        }
        let ms_max = self.settings.statement_timeout_ms().unwrap_or(u64::MAX).min(self.limits.query_ms_max);
        (self.front.tell)(News::Busy { ms_max });
    }

    pub fn rest(&mut self) {
        if std::mem::take(&mut self.is_busy) {
            (self.front.tell)(News::Idle);
        }
    }

    /// Reads one statement, as [`split::statements`] gives it.
    pub fn parse(&self, text: &str) -> Result<Statement, Failure> {
        link::check_length(text)?;
        if let Some(control) = control::parse(text)? {
            return Ok(Statement::Control(control));
        }
        if let Some(command) = statements::parse(text)? {
            return Ok(Statement::Command(Rc::new(command)));
        }
        control::refuse_writes(text)?;
        let parsed = continuous::parse(text).map_err(errors::failure_of_refusal)?;
        match parsed.into_iter().next() {
            None => Ok(Statement::Empty),
            Some(statement) if is_query(&statement) => Ok(Statement::Query(Box::new(statement))),
            Some(_) => Err(control::unsupported()),
        }
    }

    /// The caller has replaced the parameters, unless the caller only wants the plan's types.
    pub fn plan(&self, statement: Statement) -> Result<Plan, Failure> {
        match statement {
            Statement::Empty => Ok(Plan::Empty),
            Statement::Control(control) => Ok(Plan::Control(control)),
            Statement::Command(command) => Ok(Plan::Command(command)),
            Statement::Query(query) => self.wait(self.plan_query(*query).boxed_local()),
        }
    }

    pub fn start(&mut self, plan: Plan) -> Result<Running, Failure> {
        match plan {
            Plan::Empty => Ok(Running { tag: Some(String::new()), ready: None, stream: None }),
            Plan::Control(control) => {
                let ready = control.run(&mut self.settings)?;
                Ok(Running { tag: Some(control.tag().to_owned()), ready, stream: None })
            }
            Plan::Command(command) => {
                self.catalog.begin_query();
                // A command makes several changes, so a cancellation lets the command finish if it can.
                let outcome = self.runtime.block_on(command.run(&self.catalog)).map_err(errors::failure_of_command)?;
                Ok(Running { tag: Some(outcome.tag), ready: outcome.rows, stream: None })
            }
            Plan::Query(query) => {
                let (state, plan) = *query;
                let execute = async {
                    let physical = state.create_physical_plan(&plan).await?;
                    datafusion::physical_plan::execute_stream(physical, state.task_ctx())
                };
                let stream = self.wait(execute.map(|stream| self.checked(stream)).boxed_local())?;
                Ok(Running { tag: None, ready: None, stream: Some(stream) })
            }
        }
    }

    /// After an error, the statement has ended.
    pub fn next_batch(&self, running: &mut Running) -> Result<Option<RecordBatch>, Failure> {
        if let Some(batch) = running.ready.take() {
            return Ok(Some(batch));
        }
        let Some(mut stream) = running.stream.take() else { return Ok(None) };
        // A cancellation drops the future, and the stream with the future.
        let next = async move { Ok(self.checked(stream.next().await.transpose())?.map(|batch| (batch, stream))) };
        let (batch, stream) = self.wait(next.boxed_local())?.unzip();
        running.stream = stream;
        Ok(batch)
    }

    async fn plan_query(&self, mut query: ast::Statement) -> Result<Plan, Failure> {
        self.catalog.begin_query();
        rewrite::name_columns(&mut query);
        rewrite::fill_in_session(&mut query, &self.settings)?;
        if system_tables::are_read_by(&query) {
            query = system_tables::rewrite(query);
        } else {
            query = rewrite::drop_qualifiers(query);
            self.catalog.resolve(&mut query).await?;
            continuous::lower(&mut query).map_err(errors::failure_of_refusal)?;
        }
        let state = self.context.state();
        let plan = self.checked(state.statement_to_plan(EngineStatement::Statement(Box::new(query))).await)?;
        // A query can still hide a write, as in `SELECT ... INTO`.
        let reads_only = SQLOptions::new().with_allow_ddl(false).with_allow_dml(false).with_allow_statements(false);
        reads_only.verify_plan(&plan).map_err(|_| control::unsupported())?;
        Ok(Plan::Query(Box::new((state, plan))))
    }

    fn wait<T>(&self, work: LocalBoxFuture<'_, Result<T, Failure>>) -> Result<T, Failure> {
        let mut cancellation = self.front.cancellation.subscribe();
        let finished = self.runtime.block_on(async {
            tokio::select! {
                biased;
                _ = cancellation.wait_for(Option::is_some) => None,
                outcome = work => Some(outcome),
            }
        });
        finished.unwrap_or_else(|| {
            self.await_free_threads();
            Err(self.front.cancellation.send_replace(None).expect("only this thread clears a cancellation"))
        })
    }

    /// Dropping a query does not stop a thread in the middle of a batch. The front kills a session that stays here.
    fn await_free_threads(&self) {
        let threads = self.runtime.metrics().num_workers();
        let meeting = Arc::new(Barrier::new(threads + 1));
        for _ in 0..threads {
            let meeting = meeting.clone();
            self.runtime.spawn(async move { meeting.wait() });
        }
        meeting.wait();
    }

    fn checked<T>(&self, outcome: datafusion::error::Result<T>) -> Result<T, Failure> {
        outcome.map_err(|error| errors::failure_of(&error, &self.limits))
    }
}

impl Plan {
    /// The names and types of the result. `None` means a statement without rows.
    pub fn columns(&self) -> Option<Vec<(String, types::Type)>> {
        let schema: SchemaRef = match self {
            Plan::Empty => return None,
            Plan::Control(control) => control.schema()?,
            Plan::Command(command) => command.schema()?,
            Plan::Query(query) => dialect::result_schema(&query.0, &query.1),
        };
        let fields = schema.fields().iter();
        Some(fields.map(|field| (rewrite::shown_name(field.name()), types::Type::of(field.data_type()))).collect())
    }
}

impl Running {
    /// PostgreSQL's command tag. The tag of an empty statement is empty.
    pub fn tag(&self, row_count: u64) -> String {
        self.tag.clone().unwrap_or_else(|| format!("SELECT {row_count}"))
    }
}

fn is_query(statement: &ast::Statement) -> bool {
    match statement {
        ast::Statement::Explain { statement, .. } => matches!(**statement, ast::Statement::Query(_)),
        other => matches!(other, ast::Statement::Query(_)),
    }
}
