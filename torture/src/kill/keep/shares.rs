// SPDX-License-Identifier: Apache-2.0
//! Keeper of one partition and two share groups. The first group has one member, and the second group has none.
//!
//! Checked across every fault:
//! - An accepted record never comes again, and the start offset passes no record that nobody has accepted.
//! - The member stays in its group.
//! - The second group has the start offset of its last reset, or none after a deletion.

use super::super::shared::Shared;
use super::writer::Writer;
use super::{ChangeOutcome, Keeper, told};
use bytes::Bytes;
use checker::rng::Rng;
use model::batch::NewRecord;
use model::compression::Compression;
use rig::kafka::admin::{Change, Resource};
use rig::kafka::share::{Ranges, Sharer};
use rig::kafka::{Code, Connection, LATEST, WireError};
use rig::now_ms;
use std::collections::BTreeSet;

const CONFIGS: [(&str, &str); 3] = [
    ("share.auto.offset.reset", "earliest"),
    // A kill leaves locks behind, and the lowest start offset waits for them.
    ("share.record.lock.duration.ms", "1000"),
    ("share.delivery.count.limit", "25"),
];
/// A slow broker has let a lock run out.
const INVALID_RECORD_STATE: Code = Code(121);

pub struct Shares {
    name: String,
    writer: Writer,
    /// The member, once its group has its configs.
    sharer: Option<Sharer>,
    /// Every record below has been accepted, or may have been.
    floor: i64,
    /// Accepted offsets from `floor` on, and the offsets whose acknowledgement got no answer.
    accepted: BTreeSet<i64>,
    in_doubt: BTreeSet<i64>,
    /// The second group's start offset, and the start offset of a change without an answer.
    idle_start: (i64, Option<i64>),
}

impl Shares {
    pub fn new(named: u32) -> Shares {
        let name = format!("shares-{named}");
        Shares {
            writer: Writer::new(&name, &[]),
            name,
            sharer: None,
            floor: 0,
            accepted: Default::default(),
            in_doubt: Default::default(),
            idle_start: (-1, None),
        }
    }

    fn idle_group(&self) -> String {
        format!("{}-idle", self.name)
    }

    fn consume(&mut self, connection: &mut Connection, shared: &Shared) -> Result<(), WireError> {
        // A copy of the joined member starts a new session.
        let Some(mut sharer) = self.sharer.clone() else { return Ok(()) };
        let acquired = connection.share_fetch(&mut sharer, &Ranges::new(), 0)?;
        if let Some(again) = acquired.offsets().find(|offset| *offset < self.floor || self.accepted.contains(offset)) {
            shared.broken(format!("share group {} got the accepted offset {again} again", self.name));
        }
        if acquired.count() == 0 {
            return Ok(());
        }
        self.in_doubt.extend(acquired.offsets());
        match connection.share_accept(&mut sharer, &acquired.ranges) {
            Ok(()) => self.accepted.extend(acquired.offsets()),
            Err(WireError::Refused { code: INVALID_RECORD_STATE, .. }) => {}
            Err(error) => return Err(error),
        }
        shared.changed();
        self.in_doubt.retain(|offset| !acquired.offsets().any(|decided| decided == *offset));
        Ok(())
    }

    fn move_idle(&mut self, connection: &mut Connection, shared: &Shared, rng: &mut Rng) -> Result<(), WireError> {
        let end = connection.list_offset(&self.name, 0, LATEST)?.0;
        let start =
            if self.idle_start.0 >= 0 && rng.once_in(3) { -1 } else { rng.below(end.unsigned_abs() + 1) as i64 };
        self.idle_start.1 = Some(start);
        let answer = match start {
            -1 => connection.delete_share_start(&self.idle_group(), &self.name),
            _ => connection.set_share_start(&self.idle_group(), &self.name, start),
        };
        // The coordinator's codes leave the outcome open, so the next verification decides.
        if matches!(&answer, Err(WireError::Refused { code, .. }) if code.coordinator_busy()) {
            return answer;
        }
        let is_done = matches!(told(answer, "a change of a share group's offset", shared)?, ChangeOutcome::Done);
        self.idle_start = (if is_done { start } else { self.idle_start.0 }, None);
        Ok(())
    }
}

impl Keeper for Shares {
    type Link = Connection;

    fn verify(&mut self, connection: &mut Connection, shared: &Shared) -> Result<(), WireError> {
        self.writer.ready(connection, shared)?;
        self.writer.settle(connection)?;
        if self.sharer.is_none() {
            for (config, value) in CONFIGS {
                connection.change_setting(Resource::Group, &self.name, config, Change::Set(value))?;
            }
        } else if connection.share_members(&self.name)?.is_empty() {
            shared.broken(format!("share group {} has lost its member", self.name));
        }
        let mut sharer = Sharer::new(&self.name, "keeper", &self.name);
        connection.share_heartbeat(&mut sharer)?;
        self.sharer = Some(sharer);
        let start = connection.share_start(&self.name, &self.name)?.max(0);
        let is_open = |offset: &i64| !self.accepted.contains(offset) && !self.in_doubt.contains(offset);
        if start < self.floor || self.accepted.contains(&start) || (self.floor..start).any(|offset| is_open(&offset)) {
            shared.broken(format!("share group {} starts at {start}, after the floor {}", self.name, self.floor));
        }
        self.floor = start;
        (self.accepted, self.in_doubt) = (self.accepted.split_off(&start), self.in_doubt.split_off(&start));
        let idle_start = connection.share_start(&self.idle_group(), &self.name)?;
        if idle_start != self.idle_start.0 && Some(idle_start) != self.idle_start.1 {
            shared.broken(format!(
                "share group {} starts at {idle_start}, not {:?}",
                self.idle_group(),
                self.idle_start
            ));
        }
        self.idle_start = (idle_start, None);
        Ok(())
    }

    fn change(&mut self, connection: &mut Connection, shared: &Shared, rng: &mut Rng) -> Result<(), WireError> {
        match rng.below(10) {
            0 => self.move_idle(connection, shared, rng),
            1..5 => self.consume(connection, shared),
            _ => {
                let record = NewRecord {
                    timestamp_ms: now_ms() as i64,
                    key: None,
                    value: Some(Bytes::from("work")),
                    headers: Vec::new(),
                };
                let records = vec![record; 1 + rng.below(3) as usize];
                self.writer.write(connection, shared, &records, Compression::None).map(drop)
            }
        }
    }
}
