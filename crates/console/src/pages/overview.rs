// SPDX-License-Identifier: Apache-2.0
//! The first page: whether the broker is well, how much flows, and which objects need a look.

use super::{groups, health, start};
use crate::parts::chart::{self, IN, Line, OUT, recent, series, tile_to};
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, PROTOCOLS, Tone, text};
use crate::view::{Ask, View};
use maud::{Html, html};
use ops::admin::Result;
use ops::admin::groups::GroupSummary;
use ops::admin::history::{Busiest, BusyKind, History};
use ops::admin::links::shapes::{Site, SiteRole};
use ops::admin::queues::{Queue, Totals};
use ops::admin::topics::TopicSummary;
use ops::alerts::ClusterHealth;

const TOP_ROWS: usize = 6;
/// A namespace with at most this many topics and queues, and this many messages, still shows how to connect a client.
const YOUNG_MESSAGES_MAX: u64 = 20;
const YOUNG_OBJECTS_MAX: u64 = 4;

pub async fn show(view: &View<'_>) -> Result<Screen> {
    let totals = view.ask("totals").get::<Totals>().await;
    let objects = totals.as_ref().ok().map(|totals| totals.topics + totals.queues);
    let sees_all = view.capabilities().sees_all();
    let sees_node = view.backend.allows("node");
    let health: ClusterHealth = view.ask("health").get().await?;
    let state = html! {
        (health::verdict(view, health.state))
        @if let Ok(Totals { topics, queues, consumers, .. }) = &totals {
            @let [topics, queues, consumers] = [topics, queues, consumers].map(|count| text::grouped(*count));
            @if !sees_all { (view.t(("Visible to you – ", "你可见的："))) }
            (say!(
                view,
                "Topics: {topics} · queues: {queues} · queue consumers: {consumers}",
                "{topics} 个主题 · {queues} 个队列 · {consumers} 个队列消费者"
            ))
        }
    };
    let is_away = is_not_primary(view).await;
    let lessons = match &totals {
        _ if is_away => mirror_notice(view),
        _ if !sees_all => parts::partial_view(view),
        Ok(totals) if view.permits("append", &[]) && is_young(view, totals).await => start::lessons(view).await,
        _ => html! {},
    };
    let stats = match (objects, sees_node) {
        (Some(0), _) if sees_all || !sees_node => html! {},
        (_, true) => parts::or_failure(view, traffic(view).await),
        (_, false) => totals.as_ref().map_or_else(|_| html! {}, |totals| counts(view, totals)),
    };
    let tops = if objects == Some(0) {
        html! {}
    } else {
        parts::or_failure(view, tops(view).await)
    };
    let body = html! { (health::conditions(view, &health)) (health::other_clusters(view)) (lessons) (stats) (tops) };
    Ok(Screen::new("", view.t(("Overview", "概览")), body).state(state))
}

/// Only an administrator may see the namespace's role.
async fn is_not_primary(view: &View<'_>) -> bool {
    view.backend.allows("site") && view.ask("site").get::<Site>().await.is_ok_and(|site| site.role != SiteRole::Primary)
}

fn mirror_notice(view: &View) -> Html {
    let (class, picture) = Tone::Warn.parts();
    let sentence = (
        "This namespace is a read-only mirror here. Clients must connect to its home site.",
        "此命名空间在本站点是只读镜像，客户端需连接其主站点。",
    );
    html! { p class={ "notice " (class) } {
        (parts::icon(picture)) a href=(view.link("links", &[])) { (view.t(sentence)) }
    } }
}

async fn is_young(view: &View<'_>, totals: &Totals) -> bool {
    if totals.topics + totals.queues > YOUNG_OBJECTS_MAX {
        return false;
    }
    let topics = view.ask("topics").rows::<TopicSummary>().await.unwrap_or_default();
    let records: u64 = topics.iter().map(|topic| topic.records).sum();
    records + totals.ready.max(totals.traffic.published) <= YOUNG_MESSAGES_MAX
}

/// The stats of all nodes, over all namespaces.
async fn traffic(view: &View<'_>) -> Result<Html> {
    let now: History = view.ask("history").get().await?;
    let past: History = chart::history(view).get().await?;
    let mut protocols = Vec::new();
    for (name, title) in PROTOCOLS {
        if let Ok(history) = chart::history(view).with("protocol", name).get::<History>().await {
            protocols.push((name, title, history));
        }
    }
    let lines = protocols.iter().map(|(colour, title, it)| Line { title, colour, points: series(it, "in") });
    let lines: Vec<_> = lines.collect();
    let tile = |page, order, label, name, stat: fn(&[Option<f64>]) -> Html| {
        tile_to(view, &view.link(page, &[("sort", order)]), label, stat(series(&now, name)), series(&past, name))
    };
    let rate = |points: &[Option<f64>]| text::maybe(recent(points), text::rate);
    let level = |points: &[Option<f64>]| text::maybe(points.iter().flatten().last(), |it| text::count(*it as u64));
    let tiles = chart::tiles([
        tile("topics", "rate", IN, "in", rate),
        tile("topics", "rate", OUT, "out", rate),
        tile("queues", "ready", ("Backlog in queues", "队列堆积"), "backlog", level),
        tile("groups", "lag", ("Lag of groups", "消费组堆积"), "lag", level),
    ]);
    Ok(html! { (tiles) div.columns {
        (chart::chart(view, ("Publishes per second, by protocol", "各协议每秒写入"), &past, &lines))
        (chart::single(view, ("Publish latency, p99 in ms", "写入延迟 p99（毫秒）"), &past, "publish_p99_ms"))
    } })
}

/// The stats for a viewer who may not see the node.
fn counts(view: &View, totals: &Totals) -> Html {
    let tile = |page, label, count: u64| tile_to(view, &view.link(page, &[]), label, text::count(count), &[]);
    chart::tiles([
        tile("topics", ("Topics", "主题"), totals.topics),
        tile("queues", ("Queues", "队列"), totals.queues),
        tile("queues", ("Ready", "待消费"), totals.ready),
        tile("queues", ("Unacknowledged", "未确认"), totals.unacknowledged),
    ])
}

async fn tops(view: &View<'_>) -> Result<Html> {
    let top =
        |list, order| -> Ask { view.ask(list).with("sort", order).with("descending", true).with("limit", TOP_ROWS) };
    let busiest: Busiest = view.ask("busiest").with("limit", TOP_ROWS).get().await?;
    let mut lagging: Vec<GroupSummary> = top("groups", "lag").rows().await?;
    let mut deepest: Vec<Queue> = top("queues", "ready").rows().await?;
    lagging.retain(|group| group.lag > Some(0));
    deepest.retain(|queue| queue.ready > 0);
    let page = |kind| if kind == BusyKind::Topic { "topic" } else { "queue" };
    let busiest = Table::new(view, &busiest.objects)
        .text(("Name", "名称"), |it| parts::object(view, page(it.kind), &it.name))
        .number(IN, |it| text::rate(it.in_rate))
        .number(OUT, |it| text::rate(it.out_rate));
    let lagging = Table::new(view, &lagging)
        .text(("Group", "消费组"), |it| groups::link(view, it))
        .text(("Protocol", "协议"), |it| parts::protocol(&it.protocol))
        .number(("Lag", "堆积"), |it| text::maybe(it.lag, text::count));
    let deepest = Table::new(view, &deepest)
        .text(("Queue", "队列"), |it| parts::object(view, "queue", &it.name))
        .number(("Consumers", "消费者"), |it| match it.consumers {
            Some(0) if it.out_rate == 0.0 => parts::state(Tone::Warn, view.t(("None", "无"))),
            count => text::maybe(count, text::count),
        })
        .number(("Ready", "待消费"), |it| text::count(it.ready));
    Ok(html! { div.columns {
        (busiest.card(("Busiest", "最繁忙"), ("No message flows at the moment.", "当前没有消息流动。")))
        (lagging.card(("Furthest behind", "堆积最多的消费组"), ("Every group has caught up.", "所有消费组都已追平。")))
        (deepest.card(("Longest queues", "最长的队列"), ("No message waits in a queue.", "队列中没有等待的消息。")))
    } })
}
