// SPDX-License-Identifier: Apache-2.0
//! A committed reader that follows one partition with long polls, or that visits random offsets.
//!
//! Must not know: any wire format, or whether a page is right.

use super::port::{Answer, Caller, Port, Request};
use super::scene::{Scene, Topic};
use crate::checker::transactions::Partition;
use crate::scenarios::drive::Checked;

/// The only limit on a poll's wait, so a lost wake delays a follower noticeably.
const WAIT_MS: u32 = 4_000;
/// A follower's pause after an empty page, for ports that cannot wait.
const IDLE_US: u64 = 200_000;
/// A watcher's pause grows by this much with each page, so its pages span 9 ms.
const WATCH_US: u64 = 20;
const WATCHED_PAGES: u32 = 30;

pub struct Reader {
    pub caller: Caller,
    pub partition: Partition,
    pub position: u64,
    bytes_max: u32,
    /// `None` for a follower.
    pages_left: Option<u32>,
}

impl Reader {
    pub fn follower(port: Box<dyn Port>, partition: Partition, bytes_max: u32) -> Reader {
        Reader { caller: Caller::new(port), partition, position: 0, bytes_max, pages_left: None }
    }

    /// A reader that reads one page.
    pub fn visitor(scene: &mut Scene, port: Box<dyn Port>, partition: Partition, from: u64, bytes_max: u32) -> Reader {
        let mut reader = Reader { position: from, pages_left: Some(1), ..Reader::follower(port, partition, bytes_max) };
        reader.read(scene, 0);
        reader
    }

    /// A reader that polls in quick succession, to meet the moment between a decision and its sync.
    pub fn watcher(scene: &mut Scene, port: Box<dyn Port>, partition: Partition, from: u64) -> Reader {
        Reader { pages_left: Some(WATCHED_PAGES), ..Reader::visitor(scene, port, partition, from, 1 << 20) }
    }

    pub fn is_done(&self) -> bool {
        self.pages_left == Some(0) && self.caller.is_idle()
    }

    fn read(&mut self, scene: &mut Scene, pause_us: u64) {
        let Reader { partition, position: from, bytes_max, .. } = *self;
        let wait_ms = if self.pages_left.is_none() { WAIT_MS } else { 0 };
        self.caller.call(scene, Request::Read { partition, from, bytes_max, wait_ms }, pause_us);
    }

    pub fn act(&mut self, scene: &mut Scene) -> Checked {
        let mut pause_us = 0;
        match self.caller.poll(scene)? {
            None => {}
            Some((request, Answer::Retry | Answer::Lost)) => self.caller.call(scene, request, 0),
            Some((Request::Read { partition, from, .. }, Answer::Page(page))) => {
                page.record(scene, partition, from, None);
                match &mut self.pages_left {
                    Some(left) => {
                        *left -= 1;
                        pause_us = WATCH_US * u64::from(WATCHED_PAGES - *left);
                    }
                    None if page.next == from => pause_us = IDLE_US,
                    None => {}
                }
                self.position = page.next;
            }
            Some((Request::Read { partition, .. }, Answer::OutOfRange))
                if scene.locate(partition).0 == Topic::Brief =>
            {
                self.caller.call(scene, Request::Start { partition }, 0);
            }
            Some((_, Answer::Start(start))) => {
                self.position = start;
                self.read(scene, 0);
            }
            Some((request, answer)) => return Err(format!("unexpected {answer:?} to {request:?}")),
        }
        if self.is_done() {
            self.caller.port.hang_up(scene);
        } else if self.caller.is_idle() {
            self.read(scene, pause_us);
        }
        Ok(())
    }
}
