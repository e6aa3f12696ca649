// SPDX-License-Identifier: Apache-2.0
//! InitProducerId for idempotent producers. Always returns a new id with epoch 0, because Kafka bumps epochs only for
//! transactional ids.
//!
//! A transactional id fails with UNSUPPORTED_VERSION, which describes the situation and which no client retries.

use super::context::Cx;
use super::outcome::{Outcome, Started};
use crate::errors;
use crate::map;
use crate::wire::ErrorCode;
use crate::wire::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use kernel::auth::{Action, Resource};
use kernel::error::ProducerError;
use kernel::reply::ProducerReady;

pub fn start(cx: &mut Cx<'_>, request: InitProducerIdRequest) -> Started<()> {
    let may_write = |name: &str| cx.who.may(Resource::Transaction { namespace: cx.who.namespace, name }, Action::Write);
    match &request.transactional_id {
        Some(id) if !may_write(id.as_str()) => {
            return Started::Done(refuse(cx, ErrorCode::TransactionalIdAuthorizationFailed));
        }
        Some(id) if id.as_str().is_empty() => return Started::Done(refuse(cx, ErrorCode::InvalidRequest)),
        Some(_) => return Started::Done(refuse(cx, ErrorCode::UnsupportedVersion)),
        None => {}
    }
    // Id and epoch must be both set or both unset.
    if (request.producer_id == -1) != (request.producer_epoch == -1) {
        return Started::Done(refuse(cx, ErrorCode::InvalidRequest));
    }
    cx.send(0, map::init_producer());
    Started::Running(())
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
