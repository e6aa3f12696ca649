// SPDX-License-Identifier: Apache-2.0
//! One namespace at two or three fully linked sites, through switches, forced promotions, failbacks and crashes.
//!
//! ```text
//! topic log --> queue fed        queue work -- rejected --> queue dead        topics table (compacted) and brief
//! ```
//! Owns: the course of a run, and the operator. Must not know: the clients (`work.rs`), the guarantees (`judge.rs`).
//!
//! After the faults, the sites must agree by themselves, except on a split or a notice. All sites then lose power, and
//! no record may cross again. A last switch shows that the mirror can serve everything that the primary site had.

mod judge;
mod plan;
mod work;

use super::drive::{Checked, Planned};
use super::run::{Outcome, Setup};
use super::sites;
use crate::sites::client::{Client, Stage};
use judge::Book;
use kernel::api::command::TopicSettings;
use kernel::api::queue::{DeadLetter, QueueSettings};
use kernel::mirror::{self, SiteRole, SiteStatus, logs};
use kernel::{Command, Reply, ledger::queue};
use model::{ShardId, TopicId};
use plan::{At, Crash, Options, Step};
use service_links::definitions::{Direction, Kind, Mirroring, Order};
use service_links::incidents::Incident;
use service_links::report::State;
use service_links::requests::{Request, Verb};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

const LOG: TopicId = TopicId([1; 16]);
/// An order lapses unless the primary site stops within this time.
const ORDER_MS: u64 = 3_000;
/// In the order of their creation. Two sites have only the first link.
const LINKS: [&str; 3] = ["mirror-1", "mirror-2", "between-mirrors"];

#[derive(Clone)]
struct Run {
    stage: Stage,
    options: Rc<Options>,
    book: Rc<RefCell<Book>>,
    /// Every mirror has been level with the first primary site, and so has the namespace's objects.
    is_linked: Rc<Cell<bool>>,
}

pub fn run(setup: &Setup) -> Outcome {
    let (options, plan) = plan::draw(setup);
    let shared = Rc::new(options.clone());
    sites::play(setup, (&options.sites, &options), plan, async move |stage, plan| {
        Run { stage, options: shared, book: Rc::default(), is_linked: Rc::default() }.whole(plan).await
    })
}

async fn ask_mirror(client: &Client, shard: ShardId, request: mirror::Request) -> Option<mirror::Answer> {
    let reply = client.ask(shard, Command::Mirror(Box::new(request))).await;
    if let Some(Reply::Mirror(Ok(answer))) = reply { Some(*answer) } else { None }
}

async fn ask_site_status(client: &Client, request: logs::Request) -> Option<SiteStatus> {
    let home_shard = client.catalog()?.home_shard(client.ctx.namespace);
    match ask_mirror(client, home_shard, mirror::Request::Logs(request)).await? {
        mirror::Answer::Logs(Ok(logs::Answer::SiteStatus { site_status, .. })) => Some(site_status),
        _ => None,
    }
}

impl Run {
    async fn whole(self, plan: Vec<(usize, Planned<Step>)>) -> Checked {
        let stage = &self.stage;
        let dead_letter = Some(DeadLetter { topic: "".into(), key: Some((*b"dead").into()) });
        let ledger = Arc::new(queue::Settings { has_dead_letters: true, ..Default::default() });
        let mut commands = vec![
            sites::topic(LOG, "log", self.options.partition_count, TopicSettings::default()),
            sites::topic(TopicId([2; 16]), "table", 1, sites::compacted()),
            sites::queue("work", QueueSettings { priority_max: 2, ledger, dead_letter, ..QueueSettings::default() }),
            sites::queue("dead", QueueSettings::default()),
            sites::queue("fed", QueueSettings::default()),
        ];
        commands.extend(sites::fan_out(TopicId([3; 16]), "log", &["fed"]));
        sites::declare(stage, 0, commands).await?;
        stage.spawn(self.clone().link());
        sites::carry_out(stage, &plan, |step| stage.spawn(self.clone().step(step))).await?;
        stage.sleep(ORDER_MS * 1000).await;
        self.settle().await?;
        // The last delays and the last transactions end at the primary site.
        stage.sleep(1000 << plan::DELAY_MS_BITS).await;
        let primary = stage.insist(async || self.judge().await).await?;
        sites::crash_all(stage).await;
        let carried_count =
            stage.insist(async || sites::level_links(stage, primary, stage.site_count() - 1).await).await?;
        if carried_count > 0 && self.options.sites.cluster.is_none() {
            return Err(format!("{carried_count} records cross again after a restart"));
        }
        stage
            .insist(async || {
                if self.settle().await? != primary {
                    return Ok(());
                }
                self.order_switch(primary, 0).await;
                stage.sleep(1_000_000).await;
                Err("a switch does not move the home".to_owned())
            })
            .await?;
        stage.insist(async || self.judge().await).await?;
        // A former primary site does not get back the records that only it has trimmed.
        // And a site with orphans follows no trim beyond them, so it keeps records that a lagging site never gets.
        let is_expected = |Incident { object, detail, .. }: &Incident| {
            let is_one_sided =
                ["only the mirror has a record", "the mirror lacks the record"].map(|it| detail.contains(it));
            let is_untrimmed = object.starts_with("topic brief,") && is_one_sided.contains(&true);
            self.options.has_promotions && (is_untrimmed || detail.contains("lacks the offsets before"))
        };
        sites::verify_links(stage, is_expected).await
    }

    async fn link(self) -> Checked {
        let stage = &self.stage;
        stage.sleep(self.options.unlinked_us).await;
        let kind = |direction| Kind::Mirror(Mirroring { direction });
        for site in 1..stage.site_count() {
            let (direction, both) =
                if self.options.mirrors_dial { (Direction::In, [site, 0]) } else { (Direction::Out, [0, site]) };
            stage.create_link(LINKS[site - 1], kind(direction), both).await?;
        }
        stage.insist(async || self.level_links(0).await).await?;
        if stage.site_count() == 3 {
            stage.create_link(LINKS[2], kind(Direction::Out), [1, 2]).await?;
        }
        self.is_linked.set(true);
        Ok(())
    }

    /// The site status in a site's catalog. `None` while the site is down.
    fn site_status(&self, site: usize) -> Option<SiteStatus> {
        self.stage.with_site(site, |site| {
            let namespace = site.namespace.1;
            site.broker().map(|broker| broker.catalog().site_status(namespace))
        })
    }

    fn sites_with(&self, role: SiteRole) -> Vec<usize> {
        let has_role = |site: &usize| self.site_status(*site).is_some_and(|site_status| site_status.role == role);
        (0..self.stage.site_count()).filter(has_role).collect()
    }

    /// Until the first contact, every site believes that it is the primary of an empty namespace.
    fn choose(&self, at: At) -> usize {
        let primaries = self.sites_with(SiteRole::Primary);
        match at {
            _ if !self.is_linked.get() => 0,
            At::Primary(choice) if !primaries.is_empty() => primaries[choice % primaries.len()],
            At::Primary(site) | At::Site(site) => site % self.stage.site_count(),
        }
    }

    async fn step(self, step: Step) -> Checked {
        let stage = &self.stage;
        match step {
            Step::Work(at, work) => return self.work(at, work).await,
            Step::Mishap(mishap) => sites::strike(stage, mishap),
            _ if !self.is_linked.get() => {}
            Step::Switch { site, link, crash } => {
                self.order_switch(site, link).await;
                if let Some(crash) = crash {
                    self.crash_in_switch(crash).await;
                }
            }
            Step::Disaster { death, ms, after_ms, promotion_count } => {
                let primary = self.choose(At::Primary(0));
                stage.sites().isolate(primary, ms * 1000);
                stage.sleep(after_ms * 1000).await;
                death.into_iter().for_each(|death| stage.sites().crash(primary, death, 0, ms * 1000));
                for site in (0..stage.site_count()).filter(|site| *site != primary).take(promotion_count) {
                    self.promote(site).await?;
                }
            }
            Step::Promote { site } => self.promote(site).await?,
        }
        Ok(())
    }

    async fn order_switch(&self, site: usize, link: usize) {
        let client = self.stage.connect(site);
        let (Some(links), Some(site_status)) = (client.links().await, self.site_status(site)) else { return };
        let Some(shown) = links.get(link % links.len().max(1)) else { return };
        // A trim of `brief` can overtake the link. An accepted difference stays on record for the last check.
        if !shown.link.incidents.is_empty() {
            let name = shown.link.definition.name.clone();
            client.ask_home_shard(Request::Control { name, verb: Verb::AcceptIncidents(u64::MAX) }.command()).await;
        }
        let order = Order::Switch { term: site_status.term, until_ms: self.stage.now_ms() + ORDER_MS };
        let control = Request::Control { name: shown.link.definition.name.clone(), verb: Verb::Order(Some(order)) };
        client.ask_home_shard(control.command()).await;
    }

    async fn crash_in_switch(&self, Crash { site, death, after_operations }: Crash) {
        for _ in 0..ORDER_MS / 2 {
            if !self.sites_with(SiteRole::Stopped).is_empty() {
                return self.stage.sites().crash(site, death, after_operations, 0);
            }
            self.stage.sleep(2_000).await;
        }
    }

    /// Takes the steps of `polylog link promote --force`. A step that fails ends the attempt.
    async fn promote(&self, site: usize) -> Checked {
        let client = self.stage.connect(site);
        let Some(links) = client.links().await else { return Ok(()) };
        for shown in links.iter().filter(|shown| shown.link.order.is_some()) {
            let withdrawal = Request::Control { name: shown.link.definition.name.clone(), verb: Verb::Order(None) };
            client.ask_home_shard(withdrawal.command()).await;
        }
        let Some(seen) = ask_site_status(&client, logs::Request::SiteStatus).await else { return Ok(()) };
        let reports = links.iter().map(|shown| &shown.status.report);
        let terms = reports.clone().filter_map(|report| report.other_site.as_ref()?.term);
        let term = terms.fold(seen.term, u64::max) + 1;
        let primary = self.stage.with_site(site, |site| site.id);
        let next = SiteStatus { role: SiteRole::Primary, term, primary };
        let (to, gap_offsets) = match seen.role {
            SiteRole::Mirror => (next, Some(logs::gap_offsets(u64::MAX))),
            SiteRole::Primary if reports.clone().any(|report| report.state == State::Split) => (next, None),
            SiteRole::Stopped => (SiteStatus { role: SiteRole::Primary, ..seen }, None),
            SiteRole::Primary => return Ok(()),
        };
        self.book.borrow_mut().promotion_count += 1;
        if ask_site_status(&client, logs::Request::SetSiteStatus { seen, to, gap_offsets }).await.is_none() {
            return Ok(());
        }
        self.stage.saw_if(gap_offsets.is_some(), "mirror promoted by force");
        self.judge_promoted(site, to).await
    }

    /// Fails unless every mirror is level with this site.
    ///
    /// A site with a full disk cannot record that a trim has overtaken its link. It blocks the link with a notice
    /// instead, until the operator pauses and resumes the link. These sites have no runner that would obey a pause, so
    /// the operator closes the connection, as that runner does.
    async fn level_links(&self, site: usize) -> Result<u64, String> {
        let stage = &self.stage;
        for shown in stage.connect(site).links().await.unwrap_or_default() {
            let has_notice = shown.status.report.blocker.is_some_and(|it| it.ends_with("to end this notice"));
            let link = LINKS.iter().position(|name| **name == *shown.link.definition.name);
            link.filter(|_| has_notice).into_iter().for_each(|link| stage.sites().cut(link, 0));
        }
        sites::level_links(stage, site, stage.site_count() - 1).await
    }

    /// Waits until all sites follow one primary site, and returns that site. A split or a notice needs an operator.
    async fn settle(&self) -> Result<usize, String> {
        let stage = &self.stage;
        let attempt = async || {
            let standings: Vec<_> = (0..stage.site_count()).map(|site| self.site_status(site)).collect();
            let primaries = self.sites_with(SiteRole::Primary);
            let mut has_order = false;
            for site in primaries.iter().copied().chain(0..stage.site_count()) {
                let links = stage.connect(site).links().await.unwrap_or_default();
                has_order |= links.iter().any(|shown| shown.link.order.is_some());
                if self.options.has_promotions && links.iter().any(|shown| shown.status.report.state == State::Split) {
                    stage.saw_if(true, "two home sites in one term");
                    self.promote(site).await?;
                    // The other sites' reports are a second old.
                    stage.sleep(2_000_000).await;
                    return Err("a split does not end".to_owned());
                }
            }
            let is_order_gone = self.options.has_promotions || !has_order;
            if let Some(site) = self.sites_with(SiteRole::Stopped).first().filter(|_| is_order_gone) {
                // A failed promotion withdraws an order, and a long outage outlasts one. A repeat finishes the switch.
                self.order_switch(*site, 0).await;
            }
            let term = |site_status: &Option<SiteStatus>| {
                site_status.map(|site_status| (site_status.term, site_status.primary))
            };
            match primaries[..] {
                [primary] if standings.iter().all(|site_status| term(site_status) == term(&standings[primary])) => {
                    self.level_links(primary).await.map(|_| primary)
                }
                _ => Err(format!("the sites do not agree on a home: {standings:?}")),
            }
        };
        let primary = stage.insist(attempt).await?;
        stage.saw_if(
            !self.options.has_promotions && self.site_status(primary).is_some_and(|it| it.term > 2),
            "home switched",
        );
        Ok(primary)
    }
}
