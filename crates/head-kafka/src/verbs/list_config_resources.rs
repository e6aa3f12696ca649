// SPDX-License-Identifier: Apache-2.0
//! ListConfigResources: lists the resources that have configs. A group appears only if it has overrides.

use super::config_changes::{BROKER_LOGGER, CLIENT_METRICS, TOPIC};
use super::context::Cx;
use super::outcome::{Outcome, Started};
use crate::coordinator::configs::{Answer, Ask, BROKER, GROUP, List};
use crate::errors;
use crate::map;
use crate::wire::messages::list_config_resources::{
    ConfigResource, ListConfigResourcesRequest, ListConfigResourcesResponse,
};
use crate::wire::{ErrorCode, Text};
use bytes::Bytes;
use kernel::api::error::CoordinatorError;
use kernel::auth::Action;

/// A ListConfigResources request in flight.
pub struct Running {
    resources: Vec<ConfigResource>,
}

const KNOWN: [i8; 5] = [GROUP, CLIENT_METRICS, BROKER_LOGGER, BROKER, TOPIC];

pub fn start(cx: &mut Cx<'_>, request: ListConfigResourcesRequest) -> Started<Running> {
    let types = match (cx.format.version, request.resource_types) {
        // Version 0 covers only client metrics.
        (0, _) => vec![CLIENT_METRICS],
        (_, types) if types.is_empty() => KNOWN.to_vec(),
        (_, types) => types,
    };
    if types.iter().any(|kind| !KNOWN.contains(kind)) {
        return Started::Done(answer(cx, ErrorCode::UnsupportedVersion, Vec::new()));
    }
    if !map::may_cluster(cx.who, Action::DescribeSettings) {
        return Started::Done(answer(cx, ErrorCode::ClusterAuthorizationFailed, Vec::new()));
    }
    let mut resources = Vec::new();
    for kind in KNOWN.into_iter().filter(|kind| types.contains(kind)) {
        match kind {
            TOPIC => {
                // Unchecked: the right on the cluster covers all names here, as in Kafka.
                let broker = cx.who.as_system();
                let topics = map::topics(cx.catalog, &broker);
                resources.extend(topics.map(|topic| resource(Text::from(&*topic.name), TOPIC)));
            }
            BROKER | BROKER_LOGGER => {
                resources.extend(cx.brokers().all().iter().map(|broker| resource(broker.id.to_string().into(), kind)));
            }
            // The coordinator supplies the groups. No client metrics resources exist.
            _ => {}
        }
    }
    if !types.contains(&GROUP) {
        return Started::Done(answer(cx, ErrorCode::None, resources));
    }
    cx.send(0, map::configs(cx.catalog, cx.who, &Ask::List(List { resource_type: GROUP })));
    Started::Running(Running { resources })
}

fn resource(resource_name: Text, resource_type: i8) -> ConfigResource {
    ConfigResource { resource_name, resource_type }
}

fn answer(cx: &Cx<'_>, code: ErrorCode, config_resources: Vec<ConfigResource>) -> Outcome {
    let error_code = code.number();
    cx.answer(&ListConfigResourcesResponse { throttle_time_ms: 0, error_code, config_resources }, error_code)
}

impl Running {
    pub fn reply(&mut self, cx: &mut Cx<'_>, result: Result<Bytes, CoordinatorError>) -> Option<Outcome> {
        Some(match result.map(Answer::decode) {
            Ok(Ok(Answer::Listed(listed))) => {
                let groups = listed.names.into_iter().map(|name| resource(name, GROUP));
                answer(cx, ErrorCode::None, groups.chain(std::mem::take(&mut self.resources)).collect())
            }
            Ok(_) => answer(cx, ErrorCode::UnknownServerError, Vec::new()),
            Err(error) => answer(cx, errors::configs(&error), Vec::new()),
        })
    }
}
