// SPDX-License-Identifier: Apache-2.0
//! InitProducerId. An idempotent producer always gets a new id with epoch 0. With a transactional id, the request
//! becomes `Request::InitProducer`, which fences the id's earlier producers and aborts their open transaction. It opens
//! no transaction. `kernel/src/shard/transactions/mod.rs` decides it, and `transaction.rs` has the next requests.

use super::task::{self, Finish, VerbTask};
use crate::errors;
use crate::map;
use crate::wire::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use crate::wire::{ErrorCode, Text};
use kernel::Reply;
use kernel::api::transaction::{Answer, Request};
use kernel::auth::Action;

pub async fn run(task: VerbTask, request: InitProducerIdRequest) -> Finish {
    let name = request.transactional_id.as_ref().map(Text::as_str);
    if name.is_some_and(|name| !map::may_transaction(&task.who(), name, Action::Write)) {
        return refuse(ErrorCode::TransactionalIdAuthorizationFailed);
    }
    // Id and epoch must be both set or both unset.
    if (request.producer_id == -1) != (request.producer_epoch == -1) || name == Some("") {
        return refuse(ErrorCode::InvalidRequest);
    }
    let Some(name) = name else {
        return init_idempotent(&task).await;
    };
    let allowed = 1..=task.settings.transaction_timeout_ms_max;
    let Some(timeout_ms) = u32::try_from(request.transaction_timeout_ms).ok().filter(|ms| allowed.contains(ms)) else {
        return refuse(ErrorCode::InvalidTransactionTimeout);
    };
    let seen = (request.producer_id != -1).then(|| map::identity((request.producer_id, request.producer_epoch)));
    match task.transact(Request::InitProducer { name: name.into(), timeout_ms, seen }).await {
        Reply::Transaction(Ok(Answer::Done(producer))) => answer(ErrorCode::None, producer.id.0, producer.epoch.0),
        Reply::Transaction(Err(error)) => refuse(errors::fenced_in(errors::transaction(&error), task.version >= 4)),
        _ => task::unexpected_reply(),
    }
}

async fn init_idempotent(task: &VerbTask) -> Finish {
    let (shard, command) = map::init_producer();
    match task.ask(shard, command).await {
        Reply::Producer(Ok(ready)) => {
            let (producer_id, producer_epoch) = map::producer(ready);
            answer(ErrorCode::None, producer_id, producer_epoch)
        }
        Reply::Producer(Err(error)) => refuse(errors::producer(&error)),
        _ => task::unexpected_reply(),
    }
}

fn refuse(code: ErrorCode) -> Finish {
    answer(code, -1, -1)
}

fn answer(code: ErrorCode, producer_id: i64, producer_epoch: i16) -> Finish {
    let response =
        InitProducerIdResponse { throttle_time_ms: 0, error_code: code.number(), producer_id, producer_epoch };
    task::answer(response, code.number())
}
