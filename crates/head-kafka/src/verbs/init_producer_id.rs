// SPDX-License-Identifier: Apache-2.0
//! InitProducerId. An idempotent producer always gets a new id with epoch 0. A transactional id begins a writer, which
//! fences the id's earlier producers, and aborts their open transaction.

use super::context::Cx;
use super::outcome::{Outcome, Started, unexpected_reply};
use crate::errors;
use crate::map;
use crate::wire::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use crate::wire::{ErrorCode, Text};
use kernel::api::error::ProducerError;
use kernel::api::reply::ProducerReady;
use kernel::api::transaction::{Answer, Request, TransactionError};
use kernel::auth::Action;

pub fn start(cx: &mut Cx<'_>, request: InitProducerIdRequest) -> Started<()> {
    let name = request.transactional_id.as_ref().map(Text::as_str);
    if name.is_some_and(|name| !map::may_transaction(cx.who, name, Action::Write)) {
        return Started::Done(refuse(cx, ErrorCode::TransactionalIdAuthorizationFailed));
    }
    // Id and epoch must be both set or both unset.
    if (request.producer_id == -1) != (request.producer_epoch == -1) || name == Some("") {
        return Started::Done(refuse(cx, ErrorCode::InvalidRequest));
    }
    let Some(name) = name else {
        cx.send(0, map::init_producer());
        return Started::Running(());
    };
    let allowed = 1..=cx.settings.transaction_timeout_ms_max;
    let Some(timeout_ms) = u32::try_from(request.transaction_timeout_ms).ok().filter(|ms| allowed.contains(ms)) else {
        return Started::Done(refuse(cx, ErrorCode::InvalidTransactionTimeout));
    };
    let seen = (request.producer_id != -1).then(|| map::identity((request.producer_id, request.producer_epoch)));
    cx.transact(0, Request::Begin { name: name.into(), timeout_ms, seen });
    Started::Running(())
}

pub fn begun(cx: &Cx<'_>, result: Result<Answer, TransactionError>) -> Outcome {
    match result {
        Ok(Answer::Done(producer)) => answer(cx, ErrorCode::None, producer.id.0, producer.epoch.0),
        Ok(Answer::Listed(_)) => unexpected_reply(),
        Err(error) => refuse(cx, errors::fenced_in(errors::transaction(&error), cx.format.version >= 4)),
    }
}

pub fn reply(cx: &mut Cx<'_>, result: Result<ProducerReady, ProducerError>) -> Outcome {
    match result {
        Ok(ready) => {
            let (producer_id, producer_epoch) = map::producer(ready);
            answer(cx, ErrorCode::None, producer_id, producer_epoch)
        }
        Err(error) => refuse(cx, errors::producer(&error)),
    }
}

fn refuse(cx: &Cx<'_>, code: ErrorCode) -> Outcome {
    answer(cx, code, -1, -1)
}

fn answer(cx: &Cx<'_>, code: ErrorCode, producer_id: i64, producer_epoch: i16) -> Outcome {
    let response =
        InitProducerIdResponse { throttle_time_ms: 0, error_code: code.number(), producer_id, producer_epoch };
    cx.answer(&response, code.number())
}
