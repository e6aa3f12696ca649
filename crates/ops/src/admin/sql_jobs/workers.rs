// SPDX-License-Identifier: Apache-2.0
//! Heartbeats, and the list of workers.
//!
//! Owns: whose jobs a worker may run, and the walk of one heartbeat through all home shards.
//! Must not know: how a home shard chooses a worker.
//!
//! Invariant: a worker stops each job that an answer lacks. A heartbeat therefore fails, after reaching the other
//! home shards, if the home shard of a reported job does not answer.

use super::home_shard::{self, HomeShards};
use super::is_plain_name;
use crate::admin::grants::Worker;
use crate::admin::listing::{Key, Row, Selector};
use crate::admin::{Admin, AdminError, ErrorKind, Page, Query, Result, Right, Scope};
use kernel::auth::quotas::{Measure, Party};
use kernel::auth::registry::DEFAULT_NAMESPACE;
use model::ShardId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_sql::message::{Answer, Assigned, Beat, Reported, Request, SeenWorker, WorkerId};
use sql_api::job::{Assignment, Assignments, End, Heartbeat, Kind, Report};
use std::collections::{BTreeMap, BTreeSet};

const NAME_BYTES_MAX: usize = 128;
/// A worker gets at most this many jobs, and a heartbeat with twice as many reports is refused.
const JOBS_MAX: u32 = 1024;

/// A process that runs SQL jobs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SqlWorker {
    /// The name. A worker for one user has the suffix `@USER`.
    pub name: String,
    /// The only user whose jobs the worker runs; null for all users.
    pub user: Option<String>,
    /// False after a few missed heartbeats. A silent worker leaves the list after ten minutes.
    pub alive: bool,
    /// The time since the last heartbeat.
    pub silent_ms: u64,
    /// The jobs of all namespaces that the worker holds.
    pub job_count: u32,
    /// The most jobs that the worker takes.
    pub jobs_max: u32,
    /// The worker reaches the place of the tables.
    pub keeps_tables: bool,
    /// The worker's sessions and jobs run in a Landlock sandbox. Unknown with a worker or a node of version 0.2.0.
    pub sandboxed: Option<bool>,
}

impl Row for SqlWorker {
    const PLURAL: &'static str = "workers";
    const KEY: &'static [&'static str] = &["name", "user"];
}

impl Admin {
    /// Lists the workers that may run the caller's jobs. A monitoring user sees all workers.
    pub async fn sql_workers(&self, query: &Query) -> Result<Page<SqlWorker>> {
        self.require(Right::Connect)?;
        // Every heartbeat reaches the home shard of the default namespace.
        let seen_workers =
            match home_shard::ask_as_broker(&Scope::system(&self.host, DEFAULT_NAMESPACE)?, &Request::Workers).await? {
                Answer::Workers(seen_workers) => seen_workers,
                other => return Err(home_shard::error_of(other)),
            };
        let sees_all = self.has(Right::Monitor) || self.administers_sql();
        let mut selector = Selector::new(query)?;
        for SeenWorker { worker, silent_ms, is_alive, job_count, jobs_max, keeps_tables, sandboxed } in seen_workers {
            let name = worker.to_string();
            let user = worker.user.map(|owner| owner.name);
            if sees_all || user.as_deref().is_none_or(|user| *user == *self.user) {
                let row = SqlWorker {
                    name: name.clone(),
                    user,
                    alive: is_alive,
                    silent_ms,
                    job_count,
                    jobs_max,
                    keeps_tables,
                    sandboxed,
                };
                selector.offer(Key::named(&name), row);
            }
        }
        Ok(selector.finish())
    }

    /// Takes a worker's report, and returns the worker's jobs with fresh grants.
    ///
    /// # Errors
    /// `Conflict` if another worker has taken the name.
    /// `Unavailable` if the home shard of a reported job does not answer.
    pub async fn sql_heartbeat(&self, name: &str, mut heartbeat: Heartbeat) -> Result<Assignments> {
        let is_shared = !matches!(self.worker()?, Worker::Of(_));
        check_name(name)?;
        if heartbeat.jobs.len() > 2 * JOBS_MAX as usize {
            return Err(AdminError::invalid(format!("a worker has at most {JOBS_MAX} jobs")));
        }
        self.fail_tables_over_quota(&mut heartbeat.jobs).await;
        let reaches_tables = self.has_tables_in_bucket()
            || (is_shared && heartbeat.is_local && !self.host.catalog().nodes().is_cluster());
        let mut beat = Beat {
            worker: self.worker_id(name).await?,
            instance: heartbeat.instance,
            jobs_max: heartbeat.jobs_max.min(JOBS_MAX),
            jobs_elsewhere: 0,
            // A table may be older than the end of the consent, or come from another site.
            keeps_tables: reaches_tables && self.host.keys().allows_tables(),
            sandboxed: heartbeat.sandboxed,
            reports: Vec::new(),
        };
        let home_shards = HomeShards::of(&self.host);
        let mut unasked = self.reports_by_home_shard(heartbeat);
        let mut jobs = Vec::new();
        let mut failure = None;
        for (shard, door) in &home_shards.doors {
            beat.reports = unasked.remove(shard).unwrap_or_default();
            let living_count = unasked.values().flatten().filter(|report| report.end.is_none()).count();
            beat.jobs_elsewhere = (jobs.len() + living_count) as u32;
            let error = match home_shard::ask_as_broker(door, &Request::Heartbeat(beat.clone())).await {
                Ok(Answer::Assigned(assigned)) => {
                    jobs.extend(assigned.into_iter().filter_map(|job| self.assignment(&home_shards, job)));
                    continue;
                }
                Ok(other) => home_shard::error_of(other),
                Err(error) => error,
            };
            if error.kind != ErrorKind::Unavailable || !beat.reports.is_empty() {
                failure = Some(error);
            }
        }
        failure.map_or(Ok(Assignments { jobs }), Err)
    }

    /// The calling worker of this name.
    pub(super) async fn worker_id(&self, name: &str) -> Result<WorkerId> {
        let user = if matches!(self.worker()?, Worker::Of(_)) { Some(self.as_owner().await?) } else { None };
        Ok(WorkerId { name: name.to_owned(), user })
    }

    /// A namespace's tables may together be as large as its `stored_bytes_max`. Beyond that size, each table fails.
    async fn fail_tables_over_quota(&self, reports: &mut [Report]) {
        let namespaces: BTreeSet<String> = reports.iter().map(|it| it.namespace.clone()).collect();
        for namespace in namespaces {
            let limit = self.host.catalog().access.quotas.limit(Party::Namespace, &namespace, Measure::StoredBytes);
            let (Some(bytes_max), Ok(scope)) = (limit, Scope::system(&self.host, &namespace)) else { continue };
            // A home shard that does not answer fails the heartbeat below.
            let Ok(objects) = home_shard::objects(&scope, &Request::List).await else { continue };
            let tables = objects.iter().map(|shown| &shown.object).filter(|it| it.definition.kind == Kind::Table);
            let sizes = tables.clone().filter_map(|table| Some(table.status.as_ref()?.state_bytes));
            if sizes.fold(0, u64::saturating_add) > bytes_max {
                let reason = format!("The tables of this namespace exceed its stored_bytes_max of {bytes_max} bytes.");
                let ids: BTreeSet<u64> = tables.map(|table| table.id).collect();
                for report in reports.iter_mut().filter(|it| it.namespace == namespace && ids.contains(&it.id)) {
                    report.end.get_or_insert_with(|| End::Failed(reason.clone()));
                }
            }
        }
    }

    fn reports_by_home_shard(&self, heartbeat: Heartbeat) -> BTreeMap<ShardId, Vec<Reported>> {
        let catalog = self.host.catalog();
        let mut by_home_shard = BTreeMap::<_, Vec<_>>::new();
        for report in heartbeat.jobs {
            let Some(namespace) = catalog.access.namespace(&report.namespace) else { continue };
            let reported = Reported::new(namespace.id.0, report);
            by_home_shard.entry(catalog.home_shard(namespace.id)).or_default().push(reported);
        }
        by_home_shard
    }

    /// `None` if the namespace or the owner has just been deleted.
    fn assignment(&self, home_shards: &HomeShards, job: Assigned) -> Option<Assignment> {
        let Assigned { namespace, name, id, kind, owner, address } = job;
        let grant = self.job_grant(&owner, home_shards.name(namespace)?, address).ok()?;
        Some(Assignment { name, id, kind, grant })
    }
}

pub(super) fn check_name(name: &str) -> Result<()> {
    if is_plain_name(&name.replace(':', "-"), NAME_BYTES_MAX) {
        return Ok(());
    }
    Err(AdminError::invalid(format!("a worker's name has 1 to {NAME_BYTES_MAX} letters, digits and marks of \"._-:\"")))
}
