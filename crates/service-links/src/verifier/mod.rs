// SPDX-License-Identifier: Apache-2.0
//! Verifies a mirror or a copy over the link's own connection, at the site whose operator has asked.
//!
//! Owns: the course of a verification, its rate, and its way to the coordinator. Must not know: how a site is read.
//!
//! ```text
//! note what the source holds -> wait until the link claims to have carried that -> read the target
//! ```
//! Clients keep working meanwhile. The link's claim only decides whether a gap is a difference, or is still behind.

mod cursor;
mod objects;
mod partitions;
mod reader;
pub(crate) mod shared_state;

pub(crate) use reader::Reader;

use crate::end::link_task::{Common, Halt, LinkTask, Phase};
use crate::report::{harmless, quoted};
use crate::verification::{Comparison, Options, Outcome, Progress};
use crate::wire::queries::{Query, QueryResult};
use crate::wire::{Frame, Purpose};
use contract::memory::Charge;
use kernel::mirror::{SiteRole, SiteStatus};
use std::convert::Infallible;

const OLD_VERSION: &str = "a verification needs a finalized version 0.3 at both sites";
const MOVING: &str = "the vhost's home is moving, or is at neither of the two sites";

/// One direction's source or target.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Source,
    Target,
}

struct Verifier<'a> {
    link: LinkTask,
    reader: &'a mut Reader,
    id: u64,
    options: Options,
    began_us: u64,
    /// For a mirror: those of both sites at the start.
    site_statuses: [Option<SiteStatus>; 2],
    /// This site's part in the direction that is being compared.
    own_side: Side,
    progress: Progress,
    compared_count: u64,
    /// Pays for the lists of topics and objects.
    charge: Charge,
}

/// Runs one verification after another, for as long as the connection lasts. A failure ends only its verification.
pub(crate) async fn run(mut reader: Reader) -> Infallible {
    let link = reader.link.clone();
    loop {
        let (id, options) = link.until(|common| common.verifier.unfinished()).await;
        let site_statuses = site_statuses(&link.common.lock());
        let mut verifier = Verifier {
            link: link.clone(),
            reader: &mut reader,
            id,
            options,
            began_us: link.now().mono_us,
            site_statuses,
            own_side: Side::Source,
            progress: Progress::default(),
            compared_count: 0,
            charge: link.memory.charge(),
        };
        let end = verifier.compare_all().await.map_err(reason);
        link.change(|common| {
            common.verifier.changed = None;
            if let Some(next) = common.verifier.next_update(id) {
                next.end = Some(end);
            }
        });
    }
}

fn site_statuses(common: &Common) -> [Option<SiteStatus>; 2] {
    [common.stance, common.their_stance()].map(|stance| Some(stance?.site_status))
}

fn reason(halt: Halt) -> String {
    match halt {
        Halt::Outdated => MOVING.to_owned(),
        Halt::Reconnect(why) | Halt::Fault(why) => why,
    }
}

impl Verifier<'_> {
    async fn compare_all(&mut self) -> Result<(), Halt> {
        if !self.link.common.lock().has_evidence() {
            // Operators move the home in order to upgrade a site, so the old version must not hold a switch back.
            let has_order = self.link.common.lock().link.as_ref().is_some_and(|link| link.order.is_some());
            if has_order && self.options.is_quick {
                return self.add(Comparison::of("everything", Outcome::NotComparable, OLD_VERSION)).await;
            }
            return Err(Halt::fault(OLD_VERSION));
        }
        let Purpose::Copy(copying) = self.reader.purpose.clone() else {
            self.own_side = match self.site_statuses.map(|it| Some(it?.role)) {
                [Some(SiteRole::Primary), Some(SiteRole::Mirror)] => Side::Source,
                [Some(SiteRole::Mirror), Some(SiteRole::Primary)] => Side::Target,
                _ => return Err(Halt::Outdated),
            };
            self.compare_objects().await?;
            return self.compare_topics(None).await;
        };
        let detail = "a copy carries only the records of topics";
        self.add(Comparison::of("groups, queues and retained messages", Outcome::NotComparable, detail)).await?;
        for (own_side, at_source) in [(Side::Source, copying.clone()), (Side::Target, copying.reversed())] {
            if at_source.direction.sends() {
                self.own_side = own_side;
                self.compare_topics(Some(&at_source)).await?;
            }
        }
        Ok(())
    }

    async fn ask(&mut self, side: Side, query: Query) -> Result<QueryResult, Halt> {
        let result = if side == self.own_side {
            self.reader.answer(query).await?
        } else {
            self.link.change(|common| {
                common.verifier.awaits_result = true;
                common.exchange.send(&Frame::Query(query));
            });
            self.link.until(|common| common.verifier.result.take()).await
        };
        let mut common = self.link.common.lock();
        common.verifier.next_update(self.id).ok_or(Halt::Outdated)?.progress = self.progress;
        match result {
            _ if common.phase != Phase::Working || site_statuses(&common) != self.site_statuses => Err(Halt::Outdated),
            QueryResult::Failed(why) => Err(Halt::Fault(quoted(why))),
            result => Ok(result),
        }
    }

    /// Waits for the link. Returns the outcome for anything that the source holds now, and the target lacks afterwards.
    async fn wait_for_link(&mut self) -> Result<Outcome, Halt> {
        match self.ask(Side::Source, Query::Level).await? {
            QueryResult::Level(true) => Ok(Outcome::Differs),
            QueryResult::Level(false) => Ok(Outcome::Behind),
            _ => Err(Halt::unfitting()),
        }
    }

    async fn add(&mut self, mut comparison: Comparison) -> Result<(), Halt> {
        let Comparison { object, source, target, detail, .. } = &mut comparison;
        for text in [&mut source.value, &mut target.value, detail].into_iter().flatten().chain([object]) {
            *text = harmless(std::mem::take(text));
        }
        self.link.until(|common| (!common.verifier.is_due()).then_some(())).await;
        self.compared_count += 1;
        self.link.change(|common| {
            let next = common.verifier.next_update(self.id).ok_or(Halt::Outdated)?;
            next.progress = self.progress;
            next.comparisons.push(comparison);
            Ok(())
        })
    }

    /// Counts a read from the source, and waits as long as the rate limit demands.
    async fn has_read(&mut self, record_count: u64, bytes: u64) {
        self.progress.record_count += record_count;
        self.progress.bytes = self.progress.bytes.saturating_add(bytes);
        let due_us =
            self.began_us.saturating_add(self.options.duration_ms_min(self.progress.bytes).saturating_mul(1000));
        if due_us > self.link.now().mono_us {
            self.link.until_or(due_us, |common| common.verifier.id() != Some(self.id)).await;
        }
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), Halt> {
        self.charge
            .try_grow(bytes)
            .map_err(|_| Halt::fault("the link's user has no memory left for the list of objects"))
    }
}
