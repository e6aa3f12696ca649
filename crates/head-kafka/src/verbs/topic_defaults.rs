// SPDX-License-Identifier: Apache-2.0
//! Fetches the broker configs that topics inherit. The kernel stores resolved settings, so creating or altering a topic
//! needs these defaults first.
//!
//! A changed default reaches existing topics one by one (`config_changes.rs`). A topic created concurrently may keep
//! the old default until its next change.

use super::context::Cx;
use super::task::VerbTask;
use crate::config::topic::Defaults;
use crate::coordinator::configs::{Answer, Ask, BROKER, Get, Resource, Stored};
use crate::errors;
use crate::map;
use crate::wire::{ErrorCode, Text};
use bytes::Bytes;
use contract::tasks::Asked;
use kernel::api::error::CoordinatorError;

/// The `part` number of this lookup.
const PART: u32 = u32::MAX;

/// Requests the defaults from the config coordinator.
pub fn ask(cx: &mut Cx<'_>) {
    cx.send(PART, map::configs(cx.catalog, cx.who, &query(cx.settings.node_id)));
}

/// Like [`ask`], for a task.
pub fn fetch(task: &VerbTask) -> Asked {
    let (shard, command) = map::configs(&task.catalog(), &task.who(), &query(task.settings.node_id));
    task.ask(shard, command)
}

/// Asks for the settings of this broker and for the settings of all brokers.
pub fn query(node_id: i32) -> Ask {
    let named = |name: &str| Resource { resource_type: BROKER, resource_name: Text::from(name) };
    Ask::Get(Get { resources: vec![named(&node_id.to_string()), named("")] })
}

/// Decodes the coordinator's answer.
pub fn read(result: Result<Bytes, CoordinatorError>) -> Result<Defaults, ErrorCode> {
    match result.map(Answer::decode) {
        Ok(Ok(Answer::Got(got))) => {
            let mut found = got.found.iter();
            let broker = found.next();
            let all_brokers = found.next();
            Ok(Defaults::of(|name| value(broker, name), |name| value(all_brokers, name)))
        }
        Ok(_) => Err(ErrorCode::UnknownServerError),
        Err(error) => Err(errors::configs(&error)),
    }
}

fn value<'a>(stored: Option<&'a Stored>, name: &str) -> Option<&'a str> {
    let settings = stored.map_or(&[][..], |stored| &stored.settings);
    settings.iter().find(|setting| setting.name.as_str() == name).map(|setting| setting.value.as_str())
}
