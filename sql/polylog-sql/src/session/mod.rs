// SPDX-License-Identifier: Apache-2.0
//! One user's statements, from text to batches. PostgreSQL's protocol and the broker's socket share this path.
//!
//! Owns: DataFusion's context with its memory pool, and the wait that a cancellation interrupts.
//! Must not know: the client's protocol.
//! Invariant: only a query reaches DataFusion's planner, so no statement touches a file or an option of the engine.

pub mod control;
pub mod cursors;
pub mod errors;
pub mod json;
pub mod rewrite;
pub mod settings;
pub mod split;
pub mod types;

use crate::link::{self, News, Start};
use crate::sink::{Subscription, encode_key};
use crate::statements::{self, Command, Insert, PlannedInsert, Subscribe};
use crate::system_tables::SystemTables;
use crate::views;
use control::Control;
use cursors::{Cursor, Declare, Fetch};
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
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::rc::Rc;
use std::sync::{Arc, Barrier};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use topics::{Broker, Catalog, Notices};

/// Each further thread splits the memory pool further.
const THREADS_MAX: usize = 4;

/// Every thread's stack counts towards the session's memory.
const THREAD_STACK_BYTES: usize = 4 << 20;

/// A century stands for no limit, and overflows no clock.
const UNLIMITED_MS: u64 = 100 * 365 * 86_400_000;

/// The session's side of the link to the front process.
#[derive(Clone)]
pub struct Front {
    pub tell: Arc<dyn Fn(News) + Send + Sync>,
    /// Holds the error with which the running statement should end.
    pub cancellation: watch::Sender<Option<Failure>>,
}

pub struct Session {
    /// A random number.
    pub id: u64,
    pub settings: Settings,
    pub catalog: Arc<Catalog>,
    system_tables: Arc<SystemTables>,
    context: SessionContext,
    /// The cursors go before the runtime, which waits for their threads when it is dropped.
    cursors: HashMap<String, Rc<Cursor>>,
    runtime: Runtime,
    front: Front,
    pub limits: Limits,
    is_busy: bool,
}

#[derive(Clone)]
pub enum Statement {
    Empty,
    Control(Control),
    Command(Rc<Command>),
    Query(Box<ast::Statement>),
    Subscribe(Subscribe),
    Insert(Insert),
    /// Holds a query or a subscription, and so does `Declare`.
    Copy(Box<Statement>, CopyFormat),
    Declare(Box<Statement>, Declare),
    Fetch {
        name: String,
        count: usize,
    },
}

/// The options of `COPY … TO STDOUT`.
#[derive(Clone, Copy, Default)]
pub struct CopyFormat {
    pub encoding: CopyEncoding,
    pub has_header: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum CopyEncoding {
    #[default]
    Text,
    Csv,
    Binary,
}

/// A statement that is ready to run.
pub enum Plan {
    Empty,
    Control(Control),
    Command(Rc<Command>),
    Query(Box<(SessionState, LogicalPlan)>),
    Subscribe(Box<Subscription>),
    Insert(Box<PlannedInsert>),
    Copy(Box<Plan>, CopyFormat),
    Declare(Box<Plan>, Declare),
    Fetch(Fetch),
}

/// A statement that has started.
#[derive(Default)]
pub struct Running {
    /// The rows come as records arrive, so none may wait in a buffer.
    pub is_subscription: bool,
    pub notices: Notices,
    /// A query has no tag of its own, because its tag counts the rows.
    tag: Option<String>,
    ready: Option<RecordBatch>,
    stream: Option<SendableRecordBatchStream>,
    fetch: Option<Fetch>,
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
        let mut config =
            SessionConfig::new().with_default_catalog_and_schema(namespace, "public").with_target_partitions(threads);
        let catalog =
            Arc::new(Catalog::new(broker.clone(), Arc::new(tables::Archives::new(broker)), encode_key, start.budget()));
        // The scan of an Iceberg table finds the statement's notices here.
        config.set_extension(catalog.clone());
        let context = SessionContext::new_with_config_rt(config, environment);
        let settings = Settings::new(&start.grant);
        let system_tables = SystemTables::register(&context, namespace, catalog.clone()).map_err(failure)?;
        // The catalog's library replaces the planner of types and some functions, so the dialect comes last.
        continuous::register(&context);
        let id = RandomState::new().hash_one(std::process::id());
        Ok(Session {
            id,
            settings,
            catalog,
            system_tables,
            context,
            cursors: HashMap::new(),
            runtime,
            front,
            limits,
            is_busy: false,
        })
    }

    /// Starts the clock of a statement. The front accepts a cancellation from now until [`Session::rest`].
    pub fn begin(&mut self) {
        if !std::mem::replace(&mut self.is_busy, true) {
            self.front.cancellation.send_replace(None);
        }
        let ms_max = self.settings.statement_timeout_ms().unwrap_or(u64::MAX).min(self.limits.query_ms_max);
        (self.front.tell)(News::Busy { ms_max });
    }

    /// A subscription mostly waits, so only the client's own `statement_timeout` limits its time.
    pub fn lift_time_limit(&self) {
        let ms_max = self.settings.statement_timeout_ms().unwrap_or(u64::MAX).min(UNLIMITED_MS);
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
        if let Some(statement) = statements::parse_around_query(text)? {
            return Ok(statement);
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
            Statement::Query(query) => Ok(Plan::Query(Box::new(self.wait(self.plan_query(*query).boxed_local())?))),
            Statement::Subscribe(subscribe) => {
                let planned = subscribe.plan(&self.catalog);
                Ok(Plan::Subscribe(Box::new(self.wait(planned.boxed_local()).map_err(errors::failure_of_command)?)))
            }
            Statement::Insert(insert) => Ok(Plan::Insert(Box::new(self.wait(insert.plan(self).boxed_local())?))),
            Statement::Copy(rows, format) => Ok(Plan::Copy(Box::new(self.plan(*rows)?), format)),
            Statement::Declare(rows, declare) => Ok(Plan::Declare(Box::new(self.plan(*rows)?), declare)),
            Statement::Fetch { name, count } => {
                Ok(Plan::Fetch(Fetch { cursor: self.cursor(&name)?, rows_left: count }))
            }
        }
    }

    pub fn start(&mut self, plan: Plan) -> Result<Running, Failure> {
        let (tag, ready) = match plan {
            Plan::Query(query) => return self.start_query(*query),
            Plan::Copy(rows, _) => return self.start(*rows),
            Plan::Fetch(fetch) => return fetch.start(),
            Plan::Subscribe(subscription) => {
                let _runtime = self.runtime.enter();
                let notices = self.catalog.notices();
                let stream = Some(subscription.start(self.catalog.broker().clone(), notices.clone()));
                return Ok(Running { stream, notices, is_subscription: true, ..Running::default() });
            }
            Plan::Empty => (String::new(), None),
            Plan::Control(control) => {
                match &control {
                    Control::Close(Some(name)) => _ = self.cursor(name).map(|_| self.cursors.remove(name))?,
                    Control::Close(None) | Control::DiscardAll => self.cursors.clear(),
                    Control::End(_) => self.cursors.retain(|_, cursor| cursor.is_held),
                    _ => {}
                }
                (control.tag().to_owned(), control.run(&mut self.settings)?)
            }
            Plan::Command(command) => {
                self.catalog.begin_query();
                // A command makes several changes, so a cancellation lets the command finish if it can.
                let outcome = self.runtime.block_on(command.run(self)).map_err(errors::failure_of_command)?;
                (outcome.tag, outcome.rows)
            }
            Plan::Insert(_) if self.settings.is_read_only() => {
                return Err(Failure::new("25006", "This transaction is read-only, and so refuses INSERT."));
            }
            Plan::Insert(insert) => (format!("INSERT 0 {}", insert.run(self)?), None),
            Plan::Declare(rows, declare) => {
                self.declare(*rows, declare)?;
                ("DECLARE CURSOR".to_owned(), None)
            }
        };
        Ok(Running { tag: Some(tag), ready, notices: self.catalog.notices(), ..Running::default() })
    }

    pub fn start_query(&self, (state, plan): (SessionState, LogicalPlan)) -> Result<Running, Failure> {
        let execute = async {
            let physical = state.create_physical_plan(&plan).await?;
            datafusion::physical_plan::execute_stream(physical, state.task_ctx())
        };
        let stream = self.wait(execute.map(|stream| self.checked(stream)).boxed_local())?;
        Ok(Running { stream: Some(stream), notices: self.catalog.notices(), ..Running::default() })
    }

    /// Like [`Session::next_batch`], with at most `rows_max` rows. The rest waits for the next call.
    pub fn next_rows(&self, running: &mut Running, rows_max: usize) -> Result<Option<RecordBatch>, Failure> {
        if rows_max == 0 {
            return Ok(None);
        }
        let Some(batch) = self.next_batch(running)? else { return Ok(None) };
        let count = batch.num_rows().min(rows_max);
        running.ready = (count < batch.num_rows()).then(|| batch.slice(count, batch.num_rows() - count));
        Ok(Some(batch.slice(0, count)))
    }

    /// After an error, the statement has ended.
    pub fn next_batch(&self, running: &mut Running) -> Result<Option<RecordBatch>, Failure> {
        if let Some(batch) = running.ready.take() {
            return Ok(Some(batch));
        }
        if let Some(fetch) = &mut running.fetch {
            return fetch.next_batch(self);
        }
        let Some(mut stream) = running.stream.take() else { return Ok(None) };
        // A cancellation drops the future, and the stream with the future.
        let next = async move { Ok(self.checked(stream.next().await.transpose())?.map(|batch| (batch, stream))) };
        let (batch, stream) = self.wait(next.boxed_local())?.unzip();
        running.stream = stream;
        Ok(batch)
    }

    pub async fn plan_query(&self, mut query: ast::Statement) -> Result<(SessionState, LogicalPlan), Failure> {
        self.catalog.begin_query();
        rewrite::name_columns(&mut query);
        let mut state = self.context.state();
        self.checked(self.system_tables.prepare(&mut query, &self.settings, &mut state).await)?;
        let relations = views::resolve(&self.catalog, &mut query).await?;
        views::expand(&mut query, &views::tables(&relations))?;
        rewrite::fill_in_session(&mut query, &self.settings)?;
        query = rewrite::drop_qualifiers(query);
        continuous::lower(&mut query).map_err(errors::failure_of_refusal)?;
        let plan = self.checked(state.statement_to_plan(EngineStatement::Statement(Box::new(query))).await)?;
        // A query can still hide a write, as in `SELECT ... INTO`.
        let reads_only = SQLOptions::new().with_allow_ddl(false).with_allow_dml(false).with_allow_statements(false);
        reads_only.verify_plan(&plan).map_err(|_| control::unsupported())?;
        Ok((state, plan))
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

impl Statement {
    /// The part that can have parameters.
    pub fn query_mut(&mut self) -> Option<&mut ast::Statement> {
        match self {
            Statement::Query(query)
            | Statement::Subscribe(Subscribe { query, .. })
            | Statement::Insert(Insert { query, .. }) => Some(query),
            Statement::Copy(rows, _) | Statement::Declare(rows, _) => rows.query_mut(),
            Statement::Empty | Statement::Control(_) | Statement::Command(_) | Statement::Fetch { .. } => None,
        }
    }
}

impl Plan {
    /// The names and types of the result. `None` means a statement without rows.
    pub fn columns(&self) -> Option<Vec<(String, types::Type)>> {
        let schema: SchemaRef = match self {
            Plan::Empty | Plan::Insert(_) | Plan::Copy(..) | Plan::Declare(..) => return None,
            Plan::Fetch(fetch) => return Some(fetch.cursor.columns.clone()),
            Plan::Subscribe(subscription) => subscription.schema(),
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
        let verb = if self.fetch.is_some() { "FETCH" } else { "SELECT" };
        self.tag.clone().unwrap_or_else(|| format!("{verb} {row_count}"))
    }
}

fn is_query(statement: &ast::Statement) -> bool {
    match statement {
        ast::Statement::Explain { statement, .. } => matches!(**statement, ast::Statement::Query(_)),
        other => matches!(other, ast::Statement::Query(_)),
    }
}
