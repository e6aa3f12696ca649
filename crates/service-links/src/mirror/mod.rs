// SPDX-License-Identifier: Apache-2.0
//! A mirror's two ends. Each end keeps deciding its site's role, and the primary site's end sends.
//!
//! Owns: the loop around the decision, and the memory of the first contact. Must not know: the content of a round.

mod asking;
mod partitions;
mod receiver;
mod roles;
mod rounds;

pub(crate) use asking::{ancestries, ask_state, extents, placement, site_status};
pub(crate) use receiver::receive;

use crate::definitions::Mirroring;
use crate::end::link_task::{Halt, LinkTask, Phase, Sites};
use crate::requests::{Answer, Change, MET};
use crate::wire::Stance;
use kernel::api::query::QueueQuery;
use kernel::api::queue::QueueError;
use kernel::mirror::{SiteRole, SiteStatus};
use kernel::{Command, Reply};
use roles::{Meeting, Step};
use std::convert::Infallible;

/// A site that does not lead looks at its own site status this often, to notice a forced promotion.
const LOOK_MS: u64 = 250;
const ROLES: &str = "roles";

/// Takes this site's steps for as long as the connection lasts.
pub(crate) async fn conduct(link: LinkTask, sites: Sites, mirroring: Mirroring) -> Result<Infallible, Halt> {
    let other_id = sites.other.id.to_string();
    let refused = |refusal| Halt::refused("the mirror cannot begin", &refusal);
    let Answer::Progress(progress) = link.run(Change::Progress).await.map_err(refused)? else {
        return Err(Halt::unfitting());
    };
    let mut has_met = progress.get(MET) == Some(&other_id);
    loop {
        receiver::review_fresh_copy(&link).await;
        let (own, theirs) = exchange_stances(&link, has_met).await?;
        let meeting = Meeting {
            own_id: sites.own.id,
            other_id: sites.other.id,
            own,
            other: theirs.site_status,
            direction: mirroring.direction,
            has_met: has_met || theirs.has_met,
            is_rolled_back: link.common.lock().rolled_back_term == Some(own.term),
        };
        let step = meeting.step();
        if matches!(step, Step::Join(_)) {
            require_empty(&link).await?;
        }
        if !has_met && !matches!(step, Step::Wait | Step::Split | Step::Refuse(_)) {
            link.run(Change::Meet(other_id.clone())).await.map_err(refused)?;
            has_met = true;
        }
        show(&link, &meeting, &step);
        let outcome = match step {
            Step::Refuse(why) => Err(Halt::Fault(why)),
            Step::Join(to) | Step::Become(to) => asking::change_site_status(&link, own, to).await,
            Step::Lead => rounds::lead(&link, &sites, own, theirs.site_status).await,
            Step::Wait | Step::Follow | Step::Idle | Step::Split => Err(Halt::Outdated),
        };
        match outcome {
            Ok(()) => {}
            // A request fails in many ways while the site status changes under it.
            Err(halt @ (Halt::Reconnect(_) | Halt::Fault(_)))
                if asking::site_status(&link).await?.0 == stance(&link).site_status =>
            {
                return Err(halt);
            }
            Err(_) => {
                let due_us = link.now().mono_us_after_ms(LOOK_MS);
                link.until_or(due_us, |common| common.their_stance() != Some(theirs)).await;
            }
        }
    }
}

/// Tells the other end this site's site status, and returns that site status with the other site's stance.
async fn exchange_stances(link: &LinkTask, has_met: bool) -> Result<(SiteStatus, Stance), Halt> {
    let (site_status, producer_prefix) = asking::site_status(link).await?;
    let own = Stance { site_status, producer_prefix, has_met, ..stance(link) };
    link.change(|common| common.stance = Some(own));
    let theirs = link.until(|common| common.their_stance()).await;
    if theirs.producer_prefix == producer_prefix {
        return Err(Halt::fault(
            "both sites issue the same producer ids, so new records could pass for duplicates; \
             begin the mirror's site again with an empty data directory or bucket",
        ));
    }
    Ok((site_status, theirs))
}

fn stance(link: &LinkTask) -> Stance {
    link.common.lock().stance.unwrap_or_default()
}

/// A mirror drops everything that its primary site lacks, so a namespace with its own data must not become a mirror.
async fn require_empty(link: &LinkTask) -> Result<(), Halt> {
    let report = match link.ask(link.home_shard(), Command::DescribeQueues(QueueQuery::Usage)).await {
        Reply::QueuesDescribed(Ok(report)) => report,
        Reply::QueuesDescribed(Err(QueueError::NotOwner)) => {
            return Err(Halt::Reconnect("the vhost's shard has moved".to_owned()));
        }
        _ => return Err(Halt::fault("the vhost's shard is not available")),
    };
    let usage = report.usage.ok_or_else(|| Halt::fault(kernel::mirror::MirrorError::Denied))?;
    let topic_count = link.catalog().topics(&link.ctx()).count();
    if topic_count == 0 && usage.queue_count == 0 {
        return Ok(());
    }
    Err(Halt::Fault(format!(
        "the vhost is in use here (topics: {topic_count}, queues: {}), and only an empty vhost can become a mirror; \
         use a new vhost, or reverse the link",
        usage.queue_count
    )))
}

fn show(link: &LinkTask, meeting: &Meeting, step: &Step) {
    let Meeting { own, other, other_id, own_id, .. } = *meeting;
    let has_given_term = own.role == SiteRole::Mirror && own.primary == other_id && own.term > other.term;
    let takes_term = other.term > own.term && other.primary == own_id;
    let phase = match step {
        Step::Follow if other.role == SiteRole::Stopped => Phase::Switching,
        Step::Lead | Step::Follow => Phase::Working,
        Step::Idle => Phase::Idle,
        Step::Split => Phase::Split(meeting.split()),
        _ if has_given_term || takes_term => Phase::Switching,
        _ => Phase::Meeting,
    };
    let advice = || format!("neither site is home; each mirror needs a link to the home site, {}", own.primary);
    link.warn(ROLES, (phase == Phase::Idle).then(advice));
    link.change(|common| common.phase = phase);
}
