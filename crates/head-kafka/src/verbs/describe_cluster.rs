// SPDX-License-Identifier: Apache-2.0
//! DescribeCluster: the brokers and the controller.

use super::context::Cx;
use super::outcome::Outcome;
use crate::acl;
use crate::brokers::Broker;
use crate::wire::messages::describe_cluster::{DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse};
use crate::wire::{ErrorCode, Text};

const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

pub fn answer(cx: &Cx<'_>, request: DescribeClusterRequest) -> Outcome {
    let (code, message) = match request.endpoint_type {
        BROKERS => (ErrorCode::None, None),
        CONTROLLERS => (ErrorCode::MismatchedEndpointType, Some("This is a broker's listener, not a controller's.")),
        _ => (ErrorCode::UnsupportedEndpointType, Some("There is no such type of endpoint.")),
    };
    let broker = |Broker { id, host, port, rack }: Broker<'_>| DescribeClusterBroker {
        broker_id: id,
        host: host.into(),
        port: port.into(),
        rack: rack.map(Text::from),
        is_fenced: false,
    };
    let is_refused = code != ErrorCode::None;
    let response = DescribeClusterResponse {
        throttle_time_ms: 0,
        error_code: code.number(),
        error_message: message.map(Text::from),
        endpoint_type: BROKERS,
        cluster_id: if is_refused { Text::EMPTY } else { Text::from(&*cx.settings.cluster_id) },
        controller_id: if is_refused { -1 } else { cx.controller().id },
        brokers: if is_refused { Vec::new() } else { cx.brokers().all().into_iter().map(broker).collect() },
        cluster_authorized_operations: if request.include_cluster_authorized_operations && !is_refused {
            acl::cluster_operations(cx.who)
        } else {
            i32::MIN
        },
    };
    cx.answer(&response, code.number())
}
