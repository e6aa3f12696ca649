// SPDX-License-Identifier: Apache-2.0
//! ListConfigResources: lists the resources that have configs. A group appears only if it has overrides.

use super::config_changes::{BROKER_LOGGER, CLIENT_METRICS, TOPIC};
use super::task::{self, Finish, VerbTask};
use crate::brokers::Brokers;
use crate::coordinator::configs::{Answer, Ask, BROKER, GROUP, List};
use crate::errors;
use crate::map;
use crate::wire::messages::list_config_resources::{
    ConfigResource, ListConfigResourcesRequest, ListConfigResourcesResponse,
};
use crate::wire::{ErrorCode, Text};
use kernel::Reply;
use kernel::auth::Action;

const KNOWN: [i8; 5] = [GROUP, CLIENT_METRICS, BROKER_LOGGER, BROKER, TOPIC];

pub async fn run(task: VerbTask, request: ListConfigResourcesRequest) -> Finish {
    let types = match (task.version, request.resource_types) {
        // Version 0 covers only client metrics.
        (0, _) => vec![CLIENT_METRICS],
        (_, types) if types.is_empty() => KNOWN.to_vec(),
        (_, types) => types,
    };
    if types.iter().any(|kind| !KNOWN.contains(kind)) {
        return answer(ErrorCode::UnsupportedVersion, Vec::new());
    }
    if !map::may_cluster(&task.who(), Action::DescribeSettings) {
        return answer(ErrorCode::ClusterAuthorizationFailed, Vec::new());
    }
    let catalog = task.catalog();
    let mut resources = Vec::new();
    for kind in KNOWN.into_iter().filter(|kind| types.contains(kind)) {
        match kind {
            TOPIC => {
                // Unchecked: the right on the cluster covers all names here, as in Kafka.
                let broker = task.who().as_system();
                let topics = map::topics(&catalog, &broker);
                resources.extend(topics.map(|topic| resource(Text::from(&*topic.name), TOPIC)));
            }
            BROKER | BROKER_LOGGER => {
                let brokers = Brokers::new(&task.settings, &catalog).all();
                resources.extend(brokers.iter().map(|broker| resource(broker.id.to_string().into(), kind)));
            }
            // The coordinator supplies the groups. No client metrics resources exist.
            _ => {}
        }
    }
    if !types.contains(&GROUP) {
        return answer(ErrorCode::None, resources);
    }
    let (shard, command) = map::configs(&catalog, &task.who(), &Ask::List(List { resource_type: GROUP }));
    let Reply::Coordinated(result) = task.ask(shard, command).await else { return task::unexpected_reply() };
    match result.map(Answer::decode) {
        Ok(Ok(Answer::Listed(listed))) => {
            let groups = listed.names.into_iter().map(|name| resource(name, GROUP));
            answer(ErrorCode::None, groups.chain(resources).collect())
        }
        Ok(_) => answer(ErrorCode::UnknownServerError, Vec::new()),
        Err(error) => answer(errors::configs(&error), Vec::new()),
    }
}

fn resource(resource_name: Text, resource_type: i8) -> ConfigResource {
    ConfigResource { resource_name, resource_type }
}

fn answer(code: ErrorCode, config_resources: Vec<ConfigResource>) -> Finish {
    let error_code = code.number();
    task::answer(ListConfigResourcesResponse { throttle_time_ms: 0, error_code, config_resources }, error_code)
}
