// SPDX-License-Identifier: Apache-2.0
//! AlterConfigs: replaces all of a resource's overrides.

use super::config_changes::{ConfigChanges, ResourceChanges};
use super::task::{Finish, VerbTask};
use crate::config::change::Operation;
use crate::coordinator::configs::AlterOperation;
use crate::wire::messages::alter_configs::AlterConfigsRequest;

pub async fn run(task: VerbTask, request: AlterConfigsRequest) -> Finish {
    let wanted = request.resources.into_iter().map(|resource| ResourceChanges {
        resource_type: resource.resource_type,
        resource_name: resource.resource_name,
        operations: resource
            .configs
            .into_iter()
            .map(|config| AlterOperation { name: config.name, operation: Operation::Set as i8, value: config.value })
            .collect(),
    });
    let changes =
        ConfigChanges { resources: wanted.collect(), is_complete: true, validate_only: request.validate_only };
    changes.run(&task).await
}
