// SPDX-License-Identifier: Apache-2.0
//! IncrementalAlterConfigs: changes the named configs and keeps the rest.

use super::config_changes::{ConfigChanges, ResourceChanges};
use super::task::{Finish, VerbTask};
use crate::coordinator::configs::AlterOperation;
use crate::wire::messages::incremental_alter_configs::IncrementalAlterConfigsRequest;

pub async fn run(task: VerbTask, request: IncrementalAlterConfigsRequest) -> Finish {
    let wanted = request.resources.into_iter().map(|resource| ResourceChanges {
        resource_type: resource.resource_type,
        resource_name: resource.resource_name,
        operations: resource
            .configs
            .into_iter()
            .map(|config| AlterOperation { name: config.name, operation: config.config_operation, value: config.value })
            .collect(),
    });
    let changes =
        ConfigChanges { resources: wanted.collect(), is_complete: false, validate_only: request.validate_only };
    changes.run(&task).await
}
