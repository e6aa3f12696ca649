// SPDX-License-Identifier: Apache-2.0
//! FindCoordinator: returns the leader of the namespace's home shard. Every other broker forwards its requests there.

use super::context::Cx;
use super::outcome::{Outcome, first_error};
use crate::wire::messages::find_coordinator::{Coordinator, FindCoordinatorRequest, FindCoordinatorResponse};
use crate::wire::{ErrorCode, Text};
use kernel::auth::{Action, Resource};

const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
/// From version 6.
const SHARE: i8 = 2;

pub fn answer(cx: &mut Cx<'_>, request: FindCoordinatorRequest) -> Outcome {
    let find = |key| coordinator(cx, request.key_type, key);
    let coordinators: Vec<_> = request.coordinator_keys.into_iter().map(find).collect();
    let Coordinator { node_id, host, port, error_code, error_message, .. } = find(request.key);
    let first = match cx.format.version {
        ..4 => error_code,
        _ => first_error(coordinators.iter().map(|coordinator| coordinator.error_code)),
    };
    let response =
        FindCoordinatorResponse { throttle_time_ms: 0, error_code, error_message, node_id, host, port, coordinators };
    cx.answer(&response, first)
}

fn coordinator(cx: &Cx<'_>, key_type: i8, key: Text) -> Coordinator {
    let code = check(cx, key_type, key.as_str());
    let broker = cx.controller();
    let (node_id, host, port) = match code {
        ErrorCode::None => (broker.id, broker.host, i32::from(broker.port)),
        _ => (-1, "", -1),
    };
    let message = (code == ErrorCode::InvalidRequest).then(|| Text::from("There are no coordinators of that type."));
    Coordinator { key, node_id, host: Text::from(host), port, error_code: code.number(), error_message: message }
}

fn check(cx: &Cx<'_>, key_type: i8, name: &str) -> ErrorCode {
    let transaction = Resource::Transaction { namespace: cx.who.namespace, name };
    match key_type {
        GROUP if !cx.who.may_group(name, Action::Describe) => ErrorCode::GroupAuthorizationFailed,
        TRANSACTION if !cx.who.may(transaction, Action::Describe) => ErrorCode::TransactionalIdAuthorizationFailed,
        SHARE if cx.format.version < 6 => ErrorCode::InvalidRequest,
        SHARE if !cx.who.may(Resource::Namespace, Action::Replicate) => ErrorCode::ClusterAuthorizationFailed,
        GROUP | TRANSACTION | SHARE => ErrorCode::None,
        _ => ErrorCode::InvalidRequest,
    }
}
