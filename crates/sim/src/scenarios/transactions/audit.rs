// SPDX-License-Identifier: Apache-2.0
//! The end of a run: the faults stop, all timeouts pass, and clients read everything once more.
//!
//! Owns: the deadlines for a blocked partition, for compaction and for subscribers.

use super::plan::{Dialect, Job};
use super::port::{Answer, Caller, Page, Port, Request};
use super::scene::Topic;
use super::subscribers::{AmqpWire, listener};
use super::{ARCHIVE, Run};
use crate::checker::transactions::{self, Cursor, Event, Partition, Rule, Violation};
use crate::scenarios::drive::{Checked, Drive};
use kernel::Reply;
use kernel::api::find::Found;
use std::collections::BTreeSet;

/// No partition may stay blocked for this long beyond the timeout of its transactions.
const GRACE_US: u64 = 10_000_000;
/// Compaction and the subscribers each get this long.
const CATCH_UP_US_MAX: u64 = 60_000_000;

impl Run<'_> {
    pub(super) fn finish(&mut self) -> Checked {
        self.end_faults()?;
        self.run_for(1_000 * u64::from(self.options.timeout_ms) + GRACE_US)?;
        let mut is_blocked = false;
        let mut uncompacted = Ok(());
        for partition in 0..self.scene.places.len() as Partition {
            let port = self.reading_port();
            is_blocked |= self.read_whole(partition, port)?.marks.is_some_and(|marks| marks.stable < marks.high);
        }
        if !is_blocked {
            uncompacted = self.scene.partitions(Topic::Table).try_for_each(|table| self.await_compaction(table));
        }
        self.drain()?;
        uncompacted?;
        self.commit_once_more()?;
        self.scene.world.track_stats();
        Ok(())
    }

    pub(super) fn first_violation(&self) -> Option<Violation> {
        transactions::check(&self.scene.history).into_iter().next()
    }

    /// The seed's last crash meets the work that the plan has left open.
    fn end_faults(&mut self) -> Checked {
        self.scene.is_healed = true;
        self.scene.world.heal();
        self.scene.kafka.heal();
        self.listeners.iter_mut().for_each(|listener| listener.heal());
        self.options.around.last_death.map_or(Ok(()), |death| self.die(death))?;
        self.await_clients()
    }

    fn await_clients(&mut self) -> Checked {
        self.wait(100_000, 2 * CATCH_UP_US_MAX, |run| {
            let busy = run.writers.iter().find(|writer| !writer.is_idle());
            let unrest = run.scene.world.fleet.as_ref().filter(|_| run.scene.world.is_cluster());
            (busy.map(|writer| format!("writer {} still works", writer.name)))
                .or((run.appends.len() + run.errands.len() > 0).then(|| "a request has no answer".into()))
                .or(unrest.and_then(|fleet| fleet.find_unrest()).map(Into::into))
        })
    }

    /// Repeats a request until the broker answers.
    fn ask(&mut self, caller: &mut Caller, request: Request) -> Result<Answer, String> {
        let what = format!("{request:?}");
        let end_us = self.scene.now_us() + CATCH_UP_US_MAX;
        caller.call(&mut self.scene, request, 0);
        while self.scene.now_us() < end_us {
            match caller.poll(&mut self.scene)? {
                None => self.run_for(5_000)?,
                Some((request, Answer::Retry | Answer::Lost | Answer::Pending)) => {
                    caller.call(&mut self.scene, request, 0)
                }
                Some((_, answer)) => return Ok(answer),
            }
        }
        Err(format!("stuck: no answer to {what}"))
    }

    /// Returns all pages in one. A new connection has no old marks.
    fn read_whole(&mut self, partition: Partition, port: Box<dyn Port>) -> Result<Page, String> {
        let mut caller = Caller::new(port);
        let mut whole = Page::default();
        loop {
            let from = whole.next;
            match self.ask(&mut caller, Request::Read { partition, from, bytes_max: 1 << 20, wait_ms: 0 })? {
                Answer::Page(page) => {
                    page.record(&mut self.scene, partition, from, None);
                    whole.records.extend(page.records);
                    whole.aborted_count += page.aborted_count;
                    (whole.next, whole.marks) = (page.next, page.marks.or(whole.marks));
                    if page.next == from {
                        break;
                    }
                }
                Answer::OutOfRange if self.scene.locate(partition).0 == Topic::Brief => {
                    let Answer::Start(start) = self.ask(&mut caller, Request::Start { partition })? else { continue };
                    // An empty page may have no marks, and the checker needs the start.
                    let marks = transactions::Marks { start, stable: start, high: start };
                    self.scene.record(Event::Marks { partition, asked: 0, marks });
                    whole.next = start;
                }
                answer => return Err(format!("unexpected {answer:?} to a read of partition {partition} at {from}")),
            }
        }
        caller.port.hang_up(&mut self.scene);
        match whole.marks {
            Some(marks) if whole.next < marks.stable => {
                Err(format!("a reader is stuck at {} of {marks:?}", whole.next))
            }
            _ => Ok(whole),
        }
    }

    /// Waits until the partition holds no aborted batch, and each key once. The last batch always stays.
    fn await_compaction(&mut self, partition: Partition) -> Checked {
        let end_us = self.scene.now_us() + CATCH_UP_US_MAX;
        loop {
            // Only Kafka's readers get aborted batches.
            let port = Dialect::NewKafka.port(&mut self.scene);
            let Page { records, aborted_count, .. } = self.read_whole(partition, port)?;
            let keys = self.scene.history.iter().filter_map(|event| match event {
                Event::Write(write) if records.iter().any(|(_, value)| *value == write.value) => write.key,
                _ => None,
            });
            let superseded_count = records.len() - keys.collect::<BTreeSet<_>>().len();
            if superseded_count + aborted_count == 0 {
                return Ok(());
            }
            if self.scene.now_us() > end_us {
                return Err(format!(
                    "compaction keeps {superseded_count} old records and {aborted_count} aborted batches"
                ));
            }
            self.run_for(3_000_000)?;
        }
    }

    fn drain(&mut self) -> Checked {
        let mut partitions = Vec::new();
        self.scene.record(Event::Drain);
        for partition in 0..self.scene.places.len() as Partition {
            let port = self.reading_port();
            partitions.push(self.read_whole(partition, port)?);
        }
        self.search_some(&partitions)?;
        if self.first_violation().is_none_or(|violation| violation.rule > Rule::Blocked) {
            (0..self.options.dialects.len()).try_for_each(|name| self.recall(name))?;
        }
        self.listeners.push(listener::<AmqpWire>(&mut self.scene, ARCHIVE.0, ARCHIVE.1, &self.options.profiles));
        self.wait(3_000_000, CATCH_UP_US_MAX, |run| {
            let behind = run.readers.iter().find(|reader| reader.position < partitions[reader.partition as usize].next);
            let behind = behind.map(|reader| format!("a waiting reader stays at offset {}", reader.position));
            // Only a missing record can still arrive.
            run.first_violation().map_or(behind, |first| (first.rule > Rule::Blocked).then_some(first.text))
        })?;
        self.first_violation().map_or(Ok(()), |violation| Err(violation.to_string()))
    }

    fn recall(&mut self, name: usize) -> Checked {
        let mut caller = Caller::new(self.options.dialects[name].port(&mut self.scene));
        let Answer::Position(found) = self.ask(&mut caller, Request::Recall { name })? else {
            return Err(format!("group {name} tells no position"));
        };
        self.scene.record(Event::Recalled { cursor: name as Cursor, found: found.map(|found| found.staged_by) });
        caller.port.hang_up(&mut self.scene);
        Ok(())
    }

    /// A search must find exactly the records that a committed read returns.
    fn search_some(&mut self, partitions: &[Page]) -> Checked {
        let orders = self.written().filter(|(partition, _)| *partition < self.scene.width);
        for (partition, value) in orders.step_by(11).collect::<Vec<_>>() {
            let accept = |reply| if let Reply::Found(found) = reply { found.ok() } else { None };
            let found: Found = self.insist(&self.search(partition, value), accept)?;
            self.track_found(&found);
            if found.records.is_empty() && partitions[partition as usize].records.iter().any(|(_, of)| *of == value) {
                return Err(format!("a search misses the committed record {value}"));
            }
        }
        Ok(())
    }

    /// Every name must still be able to commit. The checker has had its last word, so the history gets no more.
    fn commit_once_more(&mut self) -> Checked {
        let history_length = self.scene.history.len();
        self.writers.clear();
        for name in 0..self.options.dialects.len() {
            self.start_writer(name, 60_000).jobs.push_back(Job::PLAIN);
        }
        let ended = self.await_clients();
        self.scene.history.truncate(history_length);
        let failed = self.writers.iter().find(|writer| writer.commit_count == 0);
        failed.map_or(ended, |writer| Err(format!("writer {} cannot commit on a healthy broker", writer.name)))
    }
}
