// SPDX-License-Identifier: Apache-2.0
// SPDX-License-Identifier: Apache-2.0
//! Answers the questions of other nodes. This file lists every kind of question, and `peer_requests.rs` asks them.

use super::client_stats::JudgeClients;
use super::cluster::Describe;
use super::connections::{Close, CloseNamespace, FindConnection, ListConnections, ListConsuming};
use super::encryption::{FindKey, FollowKeys, ReadKeys};
use super::history::ReadClients;
use super::host::Host;
use super::peer_requests::{Envelope, Question, unreadable};
use super::queries::{CancelQuery, FetchPage};
use super::quota_use::ReadUses;
use super::settings::ReadSettings;
use super::upgrade::RefreshFormat;
use super::{Admin, Result};
use serde::Serialize;
use serde_json::value::RawValue;
use std::sync::Arc;

/// Answers the question of another node, which has verified the caller's login.
pub async fn answer(host: Arc<dyn Host>, envelope: &[u8]) -> Vec<u8> {
    let Ok(Envelope { user, skips_permissions, observes, address, name, question }) = serde_json::from_slice(envelope)
    else {
        return encoded::<()>(&Err(unreadable()));
    };
    let admin = Admin { skips_permissions, observes, ..Admin::new(host, user.into(), address) };
    macro_rules! one_of {
        ($($kind:ty),+ $(,)?) => { $(
            if name == <$kind as Question>::NAME {
                return answer_as::<$kind>(&admin, &question).await;
            }
        )+ };
    }
    one_of!(JudgeClients, Describe, ReadClients, ReadSettings, ReadUses);
    one_of!(ReadKeys, FindKey, FollowKeys);
    one_of!(FetchPage, CancelQuery, RefreshFormat);
    one_of!(ListConnections, FindConnection, ListConsuming, Close, CloseNamespace);
    encoded::<()>(&Err(unreadable()))
}

async fn answer_as<Q: Question>(admin: &Admin, question: &RawValue) -> Vec<u8> {
    match serde_json::from_str::<Q>(question.get()) {
        Ok(question) => encoded(&question.answer(admin).await),
        Err(_) => encoded::<()>(&Err(unreadable())),
    }
}

/// An answer that cannot be encoded becomes empty, which the asker reports as unreadable.
fn encoded<T: Serialize>(answer: &Result<T>) -> Vec<u8> {
    serde_json::to_vec(answer).unwrap_or_default()
}
