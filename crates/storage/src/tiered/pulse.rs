// SPDX-License-Identifier: Apache-2.0
//! Shows a second directory that a node runs, so that a drill or a booted snapshot does not take the bucket.
//!
//! Owns: the object `tier/pulse`, which holds the name of the writer's lock, a line feed and random bytes.
//! Must not know: the claims, which alone keep the data safe.
//!
//! A starting node compares no clocks. The node watches the pulse, and a pulse that changes has a living writer.

use super::formats::PULSE;
use super::io::DOWNLOADS_MAX;
use super::{Refusal, Shared};
use crate::bucket::store::{Request, Span};
use bytes::Bytes;

const BEAT_US: u64 = 3_000_000;
/// A pulse that stands still for two beats and a slow put has no writer.
pub const WATCH_US: u64 = 2 * BEAT_US + 1_000_000;
const POLL_US: u64 = 500_000;

impl Shared {
    /// Waits until no other node can be running on the bucket.
    pub(super) async fn await_silence(&self) -> Result<(), Refusal> {
        let mut read_us = self.io.now_us();
        let Some(first) = self.read_pulse().await.filter(|pulse| !self.is_own(pulse)) else { return Ok(()) };
        self.state().has_watched = true;
        let until_us = self.io.now_us() + WATCH_US;
        while read_us < until_us {
            self.io.sleep(POLL_US).await;
            let before_us = std::mem::replace(&mut read_us, self.io.now_us());
            match self.read_pulse().await {
                Some(pulse) if pulse == first => {}
                Some(_) => return Err(Refusal::InUse { age_s: (self.io.now_us() - before_us).div_ceil(1_000_000) }),
                None => break,
            }
        }
        Ok(())
    }

    /// Beats while the directory owns the bucket. Another writer's pulse means a take-over, which a claim then reveals.
    pub(super) async fn keep_pulse(&self) {
        loop {
            self.io.until(|| self.owns_bucket()).await;
            self.io.sleep(BEAT_US).await;
            let is_foreign = self.read_pulse().await.is_some_and(|pulse| !self.is_own(&pulse));
            if is_foreign && self.owns_bucket() && !self.config.lock.is_empty() {
                self.renew_claim(None).await;
            }
            if self.owns_bucket() {
                self.beat().await;
            }
        }
    }

    pub(super) async fn beat(&self) {
        let pulse = format!("{}\n{:016x}", self.config.lock, self.io.random());
        self.io.store(Request::Overwrite { key: PULSE.to_owned(), parts: vec![pulse.into()] }).await;
    }

    /// Lets the next directory start without a wait.
    pub(super) async fn end_pulse(&self) {
        self.io.store(Request::Delete { keys: vec![PULSE.to_owned()] }).await;
    }

    /// A read may be damaged on its way, so a foreign pulse counts once two reads in a row agree.
    async fn read_pulse(&self) -> Option<Bytes> {
        let mut last = None;
        for _ in 0..DOWNLOADS_MAX {
            let (pulse, _) = self.io.get(PULSE, Span::Range { at: 0, len: 4096 }).await?;
            if self.is_own(&pulse) || last.replace(pulse.clone()).as_ref() == Some(&pulse) {
                return Some(pulse);
            }
        }
        last
    }

    /// A writer that held this process's lock is this process, or has certainly ended.
    fn is_own(&self, pulse: &[u8]) -> bool {
        let lock = self.config.lock.as_bytes();
        !lock.is_empty() && pulse.strip_prefix(lock).is_some_and(|rest| rest.starts_with(b"\n"))
    }
}
