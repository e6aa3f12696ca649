// SPDX-License-Identifier: Apache-2.0
//! SQL's sources, sinks and views, and the Iceberg tables of topics.
//!
//! Owns: the operations on these objects, and the bounds of a definition. Must not know: SQL, or how a job runs.
//!
//! `rights.rs` decides who may create, see and control an object. `workers.rs` takes heartbeats. `home_shard.rs` asks
//! the coordinator of `service-sql`. `dependents.rs` protects the objects that others read. `lookups.rs` finds keys.

pub(super) mod dependents;
pub(super) mod home_shard;
pub(super) mod lookups;
mod rights;
mod workers;

pub use home_shard::{HomeShards, NamespacedJob};
pub use service_sql::message::{Name, errors_topic, state_topic};
pub use workers::SqlWorker;

use super::error::optional;
use super::listing::{Key, Row, Selector};
use super::{Admin, AdminError, Page, Query, Result, Scope, table_folders, topics};
use kernel::auth::Action;
use kernel::{Command, Reply};
use model::TopicId;
use model::format::Format;
use model::limits::TOPIC_NAME_BYTES_MAX;
use service_sql::message::{Fixed, Request, Shown, Verb};
use sql_api::job::{Definition, Kind, Object, Replacement, State};
use sql_api::worker::STATEMENT_BYTES_MAX;

/// Kafka allows 249 letters for a topic, and the longest suffix is `.errors`.
const NAME_BYTES_MAX: usize = 242;
/// A larger definition is refused.
const PLAN_BYTES_MAX: usize = 1 << 20;
const INPUTS_MAX: usize = 64;

impl Row for Object {
    const PLURAL: &'static str = "objects";
    const KEY: &'static [&'static str] = &["name", "id"];
}

/// A change of a job that keeps its definition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobAction {
    Pause,
    Resume,
    /// Discards the job's state, so that the job reads its inputs again.
    Replay,
}

/// The word for a kind in sentences, labels and the audit log.
pub fn noun(kind: Kind) -> &'static str {
    match kind {
        Kind::Source => "source",
        Kind::Sink => "sink",
        Kind::View => "view",
        Kind::Table => "table",
        Kind::PlainView => "plain view",
    }
}

/// The word for a state, as `/v1` spells it.
pub fn state_word(state: State) -> &'static str {
    match state {
        State::Waiting => "waiting",
        State::Starting => "starting",
        State::Running => "running",
        State::Paused => "paused",
        State::Failed => "failed",
    }
}

/// The statement with which DuckDB reads the table in this folder.
pub fn duckdb_line(location: &str) -> String {
    format!("SELECT * FROM iceberg_scan('{}');", location.trim_start_matches("file://").replace('\'', "''"))
}

/// The expression with which PyIceberg reads the table in this folder.
pub fn pyiceberg_line(location: &str) -> String {
    format!("pyiceberg.table.StaticTable.from_metadata({location:?}).scan().to_arrow()")
}

impl Admin {
    /// Lists the sources, sinks, views and tables that the caller may see, without their plans.
    pub async fn sql_objects(&self, namespace: &str, query: &Query) -> Result<Page<Object>> {
        let scope = self.enter_as_client(namespace)?;
        let all = home_shard::objects(&scope, &Request::List).await?;
        let mut selector = Selector::new(query)?;
        for shown in all.iter().filter(|shown| self.sees(&scope, shown)) {
            selector.offer(Key { detail: noun(shown.object.definition.kind), ..Key::named(&shown.object.name) }, shown);
        }
        Ok(selector.finish().map(|shown| located(&scope, shown.clone())))
    }

    /// A caller who may read a job's output, but not its inputs, learns only the kind and the columns of that output.
    ///
    /// # Errors
    /// `NotFound` also for an object that the caller may not see.
    pub async fn sql_object(&self, namespace: &str, name: &Name) -> Result<Object> {
        let scope = self.enter_as_client(namespace)?;
        match home_shard::objects(&scope, &Request::Get(name.clone())).await?.pop() {
            Some(shown) if self.sees(&scope, &shown) => Ok(located(&scope, shown)),
            Some(shown) if rights::reads_output(&scope, &shown) => Ok(output_only(shown.object)),
            _ => Err(missing(name)),
        }
    }

    /// Stores a source, a sink or a view, which the caller then owns. Only the operator names another `user`.
    ///
    /// # Errors
    /// `Forbidden` without the rights that the object needs. `Conflict` if the name exists, or memory is lacking.
    pub async fn create_sql_object(
        &self,
        namespace: &str,
        name: &str,
        definition: Definition,
        user: Option<&str>,
    ) -> Result<Object> {
        let (author, scope) = self.author(namespace, user)?;
        check_statement(&scope, name, &definition).await?;
        let kind = definition.kind;
        if kind == Kind::PlainView {
            self.require_format(Format::V5, "a plain view")?;
        }
        author.store_sql_object(&scope, name, definition, None).await?;
        self.audit_sql(&scope, kind, name, "created");
        self.sql_object(namespace, &Name::statement(name)).await
    }

    /// Gives a sink or a view a new definition in one step. The caller then owns the object.
    ///
    /// # Errors
    /// As for a creation and for a pause. `Conflict` if the object has another id or kind, if another object would lose
    /// a column, and before the upgrade to format 5.
    pub async fn replace_sql_object(&self, namespace: &str, name: &str, new: Replacement) -> Result<Object> {
        let Replacement { id, definition, keeps_state, keeps_columns } = new;
        let (author, scope) = self.author(namespace, None)?;
        let replaced = self.find_own_sql_object(&scope, &Name::statement(name)).await?.object;
        self.require_format(Format::V5, "CREATE OR REPLACE")?;
        let kind = replaced.definition.kind;
        if definition.kind != kind {
            return Err(AdminError::conflict(format!("{name:?} is a {}, and keeps that kind", noun(kind))));
        }
        check_statement(&scope, name, &definition).await?;
        if !keeps_columns {
            self.refuse_with_dependents(&scope, &replaced, "lose a column, or change a type or its key").await?;
        }
        let fixed = author.fixed_part(definition, None).await?;
        let replaced_id = id.unwrap_or(replaced.id);
        let request =
            Request::Replace { name: name.to_owned(), replaced_id, id: self.new_sql_id(), keeps_state, fixed };
        home_shard::store(&scope, &request).await?;
        self.audit_sql(&scope, kind, name, if keeps_state { "replaced, with its state" } else { "replaced" });
        self.sql_object(namespace, &Name::statement(name)).await
    }

    /// Starts the job that keeps a topic as a table. A topic's existing job stays, unless its owner was deleted.
    ///
    /// # Errors
    /// `Forbidden` without the rights to read and to configure the topic. `Conflict` in a cluster without a bucket,
    /// and on an encrypted broker without the operator's consent.
    pub async fn enable_table(&self, namespace: &str, topic: &str, user: Option<&str>) -> Result<Object> {
        let (author, scope) = self.author(namespace, user)?;
        let name = Name::table(topic);
        let id = topics::find(&scope, topic)?.id;
        let inputs = vec![topic.to_owned()];
        let definition = Definition {
            kind: Kind::Table,
            statement: Default::default(),
            topic: topic.to_owned(),
            inputs,
            plan: Default::default(),
        };
        rights::check_creation(&scope, topic, &definition)?;
        if !self.host.keys().allows_tables() {
            return Err(AdminError::conflict(
                "this broker encrypts its data, but the files of a table are not encrypted, because other programs \
                 read them. The operator consents with the setting encryption.allow_clear_tables",
            ));
        }
        if self.host.catalog().nodes().is_cluster() && !self.has_tables_in_bucket() {
            return Err(AdminError::conflict("a cluster keeps its tables in a bucket: set tables.url to s3://…"));
        }
        match optional(self.find_sql_object(&scope, &name).await)? {
            Some(known) if !known.is_orphan && known.topic_id == Some(id.0) => return Ok(located(&scope, known)),
            Some(stale) => home_shard::control(&scope, &stale.object, Verb::Drop).await?,
            None => {}
        }
        author.store_sql_object(&scope, topic, definition, Some(id)).await?;
        self.audit_sql(&scope, Kind::Table, topic, "created");
        let stored = self.find_sql_object(&scope, &name).await?;
        // A deletion of the topic just before the table was stored has not ended the table.
        if scope.catalog().by_id(&scope.ctx, id).is_none() {
            home_shard::control(&scope, &stored.object, Verb::Drop).await?;
            return Err(AdminError::not_found("topic", topic));
        }
        Ok(located(&scope, stored))
    }

    /// # Errors
    /// `Forbidden` for all but the owner and administrators. `Invalid` for an object that is no job.
    pub async fn control_sql_job(&self, namespace: &str, name: &Name, control: JobAction) -> Result<Object> {
        let scope = self.enter_as_client(namespace)?;
        let shown = self.find_own_sql_object(&scope, name).await?;
        let (verb, change) = match control {
            _ if !shown.object.definition.kind.is_job() => {
                let noun = noun(shown.object.definition.kind);
                return Err(AdminError::invalid(format!("{:?} is a {noun}, and a {noun} does not run", name.text)));
            }
            _ if shown.is_orphan => return Err(AdminError::conflict(shown.object.reason.unwrap_or_default())),
            JobAction::Pause => (Verb::Pause, "paused"),
            JobAction::Resume => (Verb::Resume, "resumed"),
            JobAction::Replay => (Verb::Replay { id: self.new_sql_id() }, "replayed"),
        };
        home_shard::control(&scope, &shown.object, verb).await?;
        self.audit_sql(&scope, shown.object.definition.kind, &name.text, change);
        self.sql_object(namespace, name).await
    }

    /// Removes an object. A job's output, its errors and a table's files stay.
    ///
    /// The state topic goes too, unless the owner has lost the right to delete that topic.
    ///
    /// # Errors
    /// `Forbidden` for all but the owner and administrators. `Conflict` while another object depends on this one.
    pub async fn drop_sql_object(&self, namespace: &str, name: &Name) -> Result<()> {
        let scope = self.enter_as_client(namespace)?;
        let Shown { object, .. } = self.find_own_sql_object(&scope, name).await?;
        self.refuse_with_dependents(&scope, &object, "be dropped").await?;
        home_shard::control(&scope, &object, Verb::Drop).await?;
        self.audit_sql(&scope, object.definition.kind, &name.text, "dropped");
        if !matches!(object.definition.kind, Kind::Sink | Kind::View) {
            return Ok(());
        }
        let scope = if self.administers_sql() { scope.acting_as(self.trusted(namespace)) } else { scope };
        let catalog = scope.catalog();
        let state = state_topic(&name.text);
        let topic = catalog.by_name(&scope.ctx, &state).filter(|_| scope.ctx.allows_topic(&state, Action::Delete));
        let Some(topic) = topic else { return Ok(()) };
        match scope.ask(Command::DeleteTopic { topic: topic.id }).await? {
            Reply::Deleted(deleted) => optional(deleted.map_err(AdminError::from)).map(drop),
            _ => Err(AdminError::wrong_reply()),
        }
    }

    async fn store_sql_object(
        &self,
        scope: &Scope,
        name: &str,
        definition: Definition,
        topic: Option<TopicId>,
    ) -> Result<()> {
        let fixed = self.fixed_part(definition, topic).await?;
        home_shard::store(scope, &Request::Create { name: name.to_owned(), id: self.new_sql_id(), fixed }).await
    }

    async fn fixed_part(&self, definition: Definition, topic: Option<TopicId>) -> Result<Fixed> {
        let owner = self.as_owner().await?;
        let created_at_ms = self.host.now().wall_ms as i64;
        Ok(Fixed { owner, address: self.address, created_at_ms, definition, topic_id: topic.map(|id| id.0) })
    }

    async fn find_sql_object(&self, scope: &Scope, name: &Name) -> Result<Shown> {
        let found = home_shard::objects(scope, &Request::Get(name.clone())).await?.pop();
        found.filter(|shown| self.sees(scope, shown)).ok_or_else(|| missing(name))
    }

    async fn find_own_sql_object(&self, scope: &Scope, name: &Name) -> Result<Shown> {
        let shown = self.find_sql_object(scope, name).await?;
        self.check_control(scope, &shown).map(|()| shown)
    }

    /// A random id of 52 bits, which a JSON number holds exactly.
    fn new_sql_id(&self) -> u64 {
        (u128::from_le_bytes(self.host.random_bytes()) >> 76) as u64
    }

    fn has_tables_in_bucket(&self) -> bool {
        !self.host.tables_url().starts_with("file:")
    }

    fn audit_sql(&self, scope: &Scope, kind: Kind, name: &str, change: &str) {
        self.trusted(&scope.name).requester().changed(format_args!("SQL {} {name}", noun(kind)), change);
    }
}

/// Adds a table's folder. The folder is not stored, because a data directory can move.
fn located(scope: &Scope, shown: Shown) -> Object {
    let Shown { mut object, topic_id, .. } = shown;
    if let Some(id) = topic_id {
        object.definition.plan = table_folders::location(scope, &object.name, TopicId(id));
        if let Some(status) = &mut object.status {
            status.location = Some(object.definition.plan.clone());
        }
    }
    object
}

fn missing(name: &Name) -> AdminError {
    AdminError::not_found(if name.is_table { "table of the topic" } else { "source, sink or view" }, &name.text)
}

/// Without its kind, a query would show a view's every change in place of its latest rows.
fn output_only(object: Object) -> Object {
    let Definition { kind, topic, plan, .. } = object.definition;
    let plan = plan.lines().next().unwrap_or_default().to_owned();
    let definition = Definition { kind, topic, plan, statement: String::new(), inputs: Vec::new() };
    Object { definition, owner: String::new(), reason: None, worker: None, status: None, ..object }
}

fn is_plain_name(name: &str, bytes_max: usize) -> bool {
    (1..=bytes_max).contains(&name.len()) && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"._-".contains(&it))
}

async fn check_statement(scope: &Scope, name: &str, definition: &Definition) -> Result<()> {
    check_definition(name, definition)?;
    rights::check_creation(scope, name, definition)?;
    super::circles::check_job(scope, name, definition).await
}

fn check_definition(name: &str, definition: &Definition) -> Result<()> {
    let Definition { kind, statement, topic, inputs, plan } = definition;
    let is_job = kind.is_job();
    let is_topic = |name: &str| (1..=TOPIC_NAME_BYTES_MAX).contains(&name.len());
    let fault = if *kind == Kind::Table {
        "a table belongs to its topic: use PUT /v1/topics/{name}/table".to_owned()
    } else if is_job && !is_plain_name(name, NAME_BYTES_MAX) {
        format!("a job's name has 1 to {NAME_BYTES_MAX} letters, digits, dots, underscores and dashes")
    } else if !(is_topic(name) && is_topic(topic) && inputs.iter().all(|input| is_topic(input))) {
        format!("the name of a source or a topic has 1 to {TOPIC_NAME_BYTES_MAX} bytes")
    } else if statement.len() > STATEMENT_BYTES_MAX || plan.len() > PLAN_BYTES_MAX {
        format!("a statement has at most {STATEMENT_BYTES_MAX} bytes, and a plan {PLAN_BYTES_MAX} bytes")
    } else if *kind == Kind::PlainView && topic != name {
        "a plain view has its own name in place of a topic".to_owned()
    } else if inputs.len() > INPUTS_MAX {
        format!("a job or a view reads at most {INPUTS_MAX} topics")
    } else if is_job && inputs.contains(topic) {
        format!("the job would read its own output {topic:?} without end")
    } else if is_job && [state_topic(name), errors_topic(name)].contains(topic) {
        format!("the job needs the topic {topic:?} for itself")
    } else {
        return Ok(());
    };
    Err(AdminError::invalid(fault))
}
