// SPDX-License-Identifier: Apache-2.0
//! The SQL jobs and tables of all namespaces on `/metrics`.
//!
//! Owns: the names of these metrics, and the bound on their series. Must not know: how a job runs.

use crate::exporter::{COUNT_TIME_MAX, Cache, Exporter, Scrape};
use ops::admin::host::Pending;
use ops::admin::sql_jobs::{HomeShards, NamespacedJob, noun, state_word};
use ops::metrics::page::{Label, Measure, Samples, labelled, render};
use sql_api::job::{Object, State, Status};
use std::fmt;
use std::sync::Arc;
use tokio::time::timeout;

/// Jobs in trouble come first, so that the bound on series hides healthy jobs.
const STATES: [State; 5] = [State::Failed, State::Waiting, State::Starting, State::Running, State::Paused];

#[derive(Default)]
pub struct JobExporter(Cache<Vec<NamespacedJob>>);

impl Exporter for JobExporter {
    fn text<'a>(&'a self, scrape: &'a Scrape<'a>) -> Pending<'a, Result<String, fmt::Error>> {
        Box::pin(async {
            let Some(host) = scrape.host else { return text(None, 0) };
            let count = async {
                let home_shards = HomeShards::of(host);
                let mut jobs = Vec::new();
                for shard in home_shards.shards() {
                    jobs.extend(home_shards.jobs(shard).await.ok()?);
                }
                jobs.sort_by_key(|(_, job)| STATES.iter().position(|state| job.state == Some(*state)));
                Some(jobs)
            };
            let counted = self.0.refresh(async { timeout(COUNT_TIME_MAX, count).await.ok()? }).await;
            text(counted.map(|counted| counted.stats), scrape.series_max)
        })
    }
}

fn labels((namespace, job): &NamespacedJob) -> Vec<Label> {
    vec![("vhost", namespace.to_string()), ("kind", noun(job.definition.kind).into()), ("name", job.name.clone())]
}

/// Without `jobs`, the families have no samples.
pub fn text(jobs: Option<Arc<Vec<NamespacedJob>>>, series_max: usize) -> Result<String, fmt::Error> {
    use Measure::{Bytes, Count, Seconds};
    render(move |page| {
        let shown = || jobs.iter().flat_map(|jobs| jobs.iter()).take(series_max);
        let each = |stat: &dyn Fn(&Object) -> Option<u64>| -> Samples<u64> {
            shown().filter_map(|job| Some((labels(job), stat(&job.1)?))).collect()
        };
        let status = |stat: fn(&Status) -> u64| each(&|job| job.status.as_ref().map(stat));
        let counts = jobs.iter().flat_map(|jobs| {
            STATES.map(|state| (state_word(state), jobs.iter().filter(|it| it.1.state == Some(state)).count() as u64))
        });
        page.levels("sql_jobs", Count, "SQL jobs and tables, by state", labelled("state", counts))?;
        let state =
            |job: &NamespacedJob| Some(([labels(job), vec![("state", state_word(job.1.state?).into())]].concat(), 1));
        page.levels("sql_job_state", Count, "1 for the present state of a job", shown().filter_map(state).collect())?;
        page.levels("sql_job_lag", Count, "Offsets that a job has not committed yet", status(|it| it.lag))?;
        let watermarks = each(&|job| u64::try_from(job.status.as_ref()?.watermark_ms? / 1000).ok());
        page.levels(
            "sql_job_watermark",
            Seconds,
            "Event time up to which results are final, in Unix seconds",
            watermarks,
        )?;
        page.levels(
            "sql_job_size",
            Bytes,
            "Size of a job's state, or of a table's files",
            status(|it| it.state_bytes),
        )?;
        page.counts(
            "sql_job_late_records",
            Count,
            "Records that came after their window",
            status(|it| it.late_records),
        )?;
        page.counts("sql_job_bad_records", Count, "Records that a job could not process", status(|it| it.bad_records))?;
        page.counts("sql_job_restarts", Count, "Starts after a crash or a lost worker", each(&|job| Some(job.restarts)))
    })
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// A page with a sample for every family.
    pub fn example() -> Result<String, fmt::Error> {
        let job = serde_json::json!({
            "name": "big", "id": 1, "owner": "ann", "created_at_ms": 0, "state": "running", "restarts": 0,
            "definition": { "kind": "sink", "statement": "", "topic": "big", "inputs": [] },
            "status": { "watermark_ms": 1000 },
        });
        text(Some(Arc::new(vec![("/".into(), serde_json::from_value(job).unwrap())])), 1)
    }
}
