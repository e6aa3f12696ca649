// SPDX-License-Identifier: Apache-2.0
//! A connection whose home shard changes its owner.

use crate::rig::Rig;
use contract::Event;
use head_mqtt::Settings;
use kernel::Reply;
use kernel::api::error::CoordinatorError;
use model::nodes::{NodeEntry, NodeTable};
use model::{RequestId, ShardId};
use std::sync::Arc;

#[test]
fn the_first_sign_of_a_lost_home_shard_closes_the_connection_with_server_shutting_down() {
    let in_doubt = Event::Reply(RequestId(0), Reply::Coordinated(Err(CoordinatorError::LogFailed)));
    for sign in [in_doubt, Event::ShardLost(ShardId::META)] {
        let mut rig = Rig::new(5, Settings::default());
        let table = NodeTable { nodes: vec![NodeEntry::default()], ..NodeTable::default() };
        rig.shards.catalog = rig.shards.catalog.with_nodes(Arc::new(table));
        rig.ask("a", "connect id=a");
        rig.event("a", sign);
        let heard = rig.take("a");
        assert!(heard.len() == 2 && heard[0].starts_with("disconnect 8b") && heard[1] == "closed", "{heard:?}");
    }
}
