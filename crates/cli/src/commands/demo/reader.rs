// SPDX-License-Identifier: Apache-2.0
//! A consumer group of the shop, with one member that works at a fixed pace.
//!
//! Bound: the member holds the offsets of one fetch, and fetches again only after finishing those orders.

use super::ORDERS;
use crate::outcome::CommandError;
use crate::terminal::interrupt;
use kafka_client::fetcher::{Fetcher, Visit};
use kafka_client::member::{Member, Membership};
use kafka_client::{Client, ClientError};
use std::collections::BTreeMap;
use std::time::Duration;

const ROUND: Duration = Duration::from_secs(1);

pub struct Reader {
    client: Client,
    group: &'static str,
    member: Member,
    orders_per_round: usize,
}

impl Reader {
    pub fn new(client: Client, group: &'static str, orders_per_second: usize) -> Reader {
        Reader { client, group, member: Member::new(group, ORDERS), orders_per_round: orders_per_second }
    }

    /// Reads until the interrupt, and leaves the group.
    pub fn run(mut self) -> Result<(), CommandError> {
        let mut outcome = Ok(());
        while outcome.is_ok() && !interrupt::happened() {
            outcome = self.read_generation();
        }
        let left = self.member.leave(&mut self.client);
        match outcome {
            Ok(()) | Err(ClientError::Cancelled) => Ok(left?),
            Err(error) => Err(error.into()),
        }
    }

    fn read_generation(&mut self) -> Result<(), ClientError> {
        let Reader { client, group, member, orders_per_round } = self;
        let partitions = member.join(client, interrupt::flag())?;
        let topic = client.topic(ORDERS)?;
        let committed = client.committed(group)?;
        // The fetcher moves a position that retention has passed.
        let position = |index| committed.get(&(ORDERS.to_owned(), index)).map_or(0, |at| at.committed_offset.max(0));
        let mut fetcher = Fetcher::new(topic, partitions.iter().map(|index| (*index, position(*index))));
        // Offset and partition, the oldest order last.
        let mut waiting: Vec<(i64, i32)> = Vec::new();
        while !interrupt::happened() && member.beat(client)? == Membership::Member {
            if waiting.is_empty() && !partitions.is_empty() {
                for chunk in fetcher.poll(client, Duration::ZERO, &mut drop)? {
                    fetcher.walk::<ClientError>(&chunk, |offset, _| {
                        waiting.push((offset, chunk.partition));
                        Ok(Visit::Taken)
                    })?;
                }
                waiting.sort_unstable_by(|one, other| other.cmp(one));
            }
            let finished = waiting.drain(waiting.len().saturating_sub(*orders_per_round)..).rev();
            let offsets: BTreeMap<i32, i64> = finished.fold(BTreeMap::new(), |mut offsets, (offset, partition)| {
                offsets.insert(partition, offset + 1);
                offsets
            });
            if member.commit(client, &offsets)? != Membership::Member {
                break;
            }
            std::thread::sleep(ROUND);
        }
        Ok(())
    }
}
