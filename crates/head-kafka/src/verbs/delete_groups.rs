// SPDX-License-Identifier: Apache-2.0
//! DeleteGroups: deletes empty groups and their offsets.
//!
//! A share group loses its ledgers first, so a crash never leaves a ledger without its group.

use super::asks;
use super::outcome::first_error;
use super::share::offsets::on_all_shards;
use super::task::{self, Finish, VerbTask};
use crate::coordinator::messages::{Answer, Ask, Delete, NamedGroup};
use crate::wire::messages::delete_groups::{DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse};
use crate::wire::{ErrorCode, Text};
use contract::tasks::Task;
use kernel::api::lease::LedgerAction;
use std::collections::BTreeSet;

/// The deletions that share a sync.
const WAVE_MAX: usize = 8;

pub async fn run(task: VerbTask, request: DeleteGroupsRequest) -> Finish {
    // A group that is named twice is deleted and answered once.
    let mut seen = BTreeSet::new();
    let named: Vec<Text> = request.groups_names.into_iter().filter(|group| seen.insert(group.clone())).collect();
    let mut results = Vec::new();
    for wave in named.chunks(WAVE_MAX) {
        let delete = |group: &Text| asks::coordinate(&task, Ask::Delete(Delete { group: group.clone() }));
        for (group, asked) in wave.iter().zip(wave.iter().map(delete).collect::<Vec<_>>()) {
            let answer = match asked.await {
                Ok(Answer::ShareChecked(checked)) if checked.error_code == 0 => delete_share(&task, group).await,
                other => other,
            };
            let error_code = match answer {
                Ok(Answer::Deleted(done) | Answer::ShareChecked(done)) => done.error_code,
                Ok(_) => ErrorCode::UnknownServerError.number(),
                Err(code) => code.number(),
            };
            results.push(DeletableGroupResult { group_id: group.clone(), error_code, error_message: None });
        }
    }
    let error_code = first_error(results.iter().map(|result| result.error_code));
    task::answer(DeleteGroupsResponse { throttle_time_ms: 0, results }, error_code)
}

async fn delete_share(task: &Task, group: &Text) -> Result<Answer, ErrorCode> {
    on_all_shards(task, group, LedgerAction::Delete).await.map_err(|refusal| refusal.code)?;
    asks::coordinate(task, Ask::ShareDelete(NamedGroup { group: group.clone() })).await
}
