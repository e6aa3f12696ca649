// SPDX-License-Identifier: Apache-2.0
//! Checks that records fed from a log into queues keep their origin and headers, which scripts cannot show.

use super::route_script;
use super::script::Line;
use super::system::{Out, System};
use crate::api::command::{Command, DeclareTopic, Origin, Publish, TopicSettings};
use crate::api::queue::{DeclareQueue, Delivery};
use crate::api::reply::Reply;
use bytes::Bytes;
use model::batch::{NewRecord, Numbering, Record, build};
use model::{PartitionId, ShardId, TopicId};
use std::sync::Arc;

type Headers = Vec<(Bytes, Option<Bytes>)>;

fn headers_of(delivery: &Delivery) -> Headers {
    let record = Record::of(&delivery.record, delivery.timestamp_ms).expect("a record");
    let owned = |bytes: &[u8]| Bytes::copy_from_slice(bytes);
    record.headers().map(|(name, value)| (owned(name), value.map(owned))).collect()
}

/// Takes the next record of `q`.
fn take(system: &mut System) -> Delivery {
    system.out.clear();
    system.submit(ShardId(0), 1, 9, Command::Take { queue: "q".into(), no_ack: true });
    system.pump();
    let taken = system.out.drain(..).find_map(|out| match out {
        Out::Reply(.., Reply::Taken(Ok(Some(taken)))) => Some(taken.delivery),
        _ => None,
    });
    taken.expect("a record")
}

#[test]
fn reserved_headers_from_a_log_client_are_never_trusted() {
    let mut system = System::new(1, 1 << 20);
    let topic = DeclareTopic {
        topic: TopicId([1; 16]),
        name: "t".into(),
        partition_count: 1,
        settings: TopicSettings::default(),
        validate_only: false,
    };
    let queue = DeclareQueue { name: "q".into(), settings: Some(Arc::default()), by_policy: false };
    let bind = route_script::command(&Line::of("bind t queue=q key=#"), 3).expect("a command");
    for command in [Command::DeclareTopic(topic), Command::DeclareQueue(queue), bind] {
        system.submit(ShardId(0), 1, 1, command);
        system.pump();
    }
    let of = |names: &[&'static str]| -> Headers {
        names.iter().map(|name| (Bytes::from_static(name.as_bytes()), Some(Bytes::from_static(&[1, 2, 3])))).collect()
    };
    let written = [of(&["polylog", "polylog"]), of(&["other"]), of(&[]), of(&["polylog"])];
    for _ in 0..2 {
        let record = |headers: &Headers| NewRecord { headers: headers.clone(), ..NewRecord::default() };
        let records: Vec<NewRecord> = written.iter().map(record).collect();
        let batch = build(&records, Numbering::NONE);
        let publish = Publish {
            partition: PartitionId(0),
            leader_epoch: None,
            batch,
            has_keys: false,
            origin: Origin::VERBATIM,
            feeds_queues: true,
            needs_sync: false,
            transaction: None,
        };
        system.submit(ShardId(0), 1, 5, Command::Publish(publish));
        system.pump();
    }
    for is_stored in [false, true] {
        if is_stored {
            system.checkpoint();
            system.pump();
            assert_eq!(system.members[0].shard.journal().tail().frames(), 0);
        }
        for headers in &written {
            let delivery = take(&mut system);
            assert_eq!((delivery.origin, headers_of(&delivery)), (Origin::COPIED, headers.clone()));
        }
    }
}
