// SPDX-License-Identifier: Apache-2.0
//! The links of a namespace with the namespace's role, its orphans and its kept topics; and one link.

use super::topics::kept;
use crate::actions::{button, primary};
use crate::parts::chart::{tile, tiles};
use crate::parts::deliveries::{notice, owner};
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, Tone, text};
use crate::view::{DEFAULT_NAMESPACE, View};
use crate::words::Words;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::Result;
use ops::admin::links::shapes::LinkIncidentKind;
use ops::admin::links::shapes::{Link, LinkDirection, LinkKind, LinkRecord, LinkState, Site, SiteRole};
use ops::admin::links::verification::{ComparisonOutcome, LinkComparisons, LinkVerification, VerificationState};
use ops::admin::links::{OrphanKind, OrphanSet};
use ops::text::shell::quoted;

/// The command line lists all comparisons.
const COMPARISONS_MAX: usize = 50;
const CAUGHT_UP: Words = ("Caught up", "已追平");
const OBJECT: Words = ("Object", "对象");
const DETAIL: Words = ("Detail", "详情");
const LAG: Words = ("Lag", "延迟");
const BEHIND: Words = ("Records behind", "落后消息数");
const OTHER_SIDE: Words = ("Other side", "对端");
const THIS_SITE: Words = ("This site", "本站点");

pub async fn list(view: &View<'_>) -> Result<Screen> {
    let list = view.ask("links").page::<Link>().await?;
    let site = view.ask("site").get::<Site>().await;
    let create = primary(view, "create-mirror", &[]);
    let sentence = (
        "A link mirrors this namespace to a standby, copies topics between sites, or imports from another broker.",
        "站点链接可以把此命名空间镜像到备用站点、在站点之间复制主题，或从其他消息服务器导入数据。",
    );
    let example = "polylog link create dr --kind mirror --from home:7072 --remote-user linker";
    let offer = html! { (create) (parts::command(view.look, example)) };
    let table = Table::new(view, &list.rows)
        .text(("Name", "名称"), |it| parts::object(view, "link", &it.name))
        .by("name")
        .text(("State", "状态"), |it| badge(view, it.state))
        .by("state")
        .text(CAUGHT_UP, |it| parts::yes_no(view, it.caught_up))
        .by("caught_up")
        .text(("Kind", "类型"), |it| view.t(kind(it)))
        .by("kind")
        .text(OTHER_SIDE, |it| other_side(view, it))
        .by("definition.addresses")
        .number(LAG, |it| lag(view, it))
        .by("lag_ms")
        .number(BEHIND, |it| text::maybe(it.lag_records, text::count))
        .by("lag_records")
        .selects(&["pause-link", "resume-link"], |it| [("name", it.name.clone())])
        .listing(&list, parts::nothing(view, lu::LuCable, ("No links yet", "还没有站点链接"), sentence, offer));
    let orphans = match &site {
        Ok(site) if site.orphan_records > 0 => parts::or_failure(view, orphans(view, site).await),
        _ => html! {},
    };
    let line = match &site {
        Ok(site) if site.term > 0 || site.role != SiteRole::Primary => html! {
            (view.t(THIS_SITE)) " " (site_status(view, site.role, site.term))
        },
        _ => html! { (view.t(("Mirrors, copies and imports.", "镜像、复制与导入。"))) },
    };
    let buttons = html! {
        @if site.as_ref().is_ok_and(|site| site.role != SiteRole::Primary) { (button(view, "promote-site", &[])) }
        (button(view, "create-import", &[])) (button(view, "create-copy", &[])) (create)
    };
    let body = html! { (table) (orphans) (parts::or_failure(view, site.map(|site| kept(view, &site.kept_topics)))) };
    Ok(Screen::new("links", view.t(("Links", "站点链接")), body).state(line).buttons(buttons))
}

pub async fn one(view: &View<'_>) -> Result<Screen> {
    let it: Link = view.ask("link").name(view.name()).get().await?;
    let this = [("name", it.name.as_str())];
    let stats = tiles([
        tile(view, LAG, lag(view, &it), &[]),
        tile(view, BEHIND, text::maybe(it.lag_records, text::count), &[]),
        tile(view, ("Records in", "接收消息数"), text::count(it.records_in), &[]),
        tile(view, ("Records out", "发送消息数"), text::count(it.records_out), &[]),
    ]);
    let is_import = matches!(it.kind, LinkKind::Kafka | LinkKind::RocketMq) && !it.cut_over;
    let is_verifying = it.verification.as_ref().is_some_and(|it| it.state == VerificationState::Running);
    let works = matches!(it.state, LinkState::CatchingUp | LinkState::Running | LinkState::Switching);
    let buttons = html! {
        (button(view, "delete-link", &this))
        @if !it.accepted { (button(view, "change-link", &this)) }
        @if it.state == LinkState::Paused { (primary(view, "resume-link", &this)) }
        @else { (button(view, "pause-link", &this)) }
        (button(view, if is_verifying { "cancel-link-verification" } else { "verify-link" }, &this))
        @if is_import && it.order.is_some() { (button(view, "cancel-link-switch", &this)) }
        @match (it.role, works) {
            (Some(SiteRole::Mirror), true) => (primary(view, "switch-link", &this)),
            (Some(SiteRole::Primary), true) => (primary(view, "switch-link-away", &this)),
            (Some(SiteRole::Mirror | SiteRole::Stopped), false) => (button(view, "promote-link", &this)),
            (Some(SiteRole::Primary), false) if it.state == LinkState::Split => (button(view, "promote-link", &this)),
            (None, true) if is_import => (primary(view, "cut-over-link", &this)),
            (None, false) if is_import => (button(view, "promote-link", &this)),
            _ => {}
        }
    };
    let behind: Vec<_> = it.parts.iter().filter(|part| part.lag_records > 0).collect();
    let verified = match &it.verification {
        Some(last) => parts::or_failure(view, verification(view, last).await),
        None => html! {},
    };
    let body = html! {
        (notices(view, &it)) (stats) (diagram(view, &it))
        @if !it.incidents.is_empty() { (incidents(view, &it)) }
        (verified)
        @if !it.refused.is_empty() {
            (records(view, &it.refused)
                .actions(|record| skip_button(view, &it, record))
                .card(("Records that stop the import", "阻塞导入的消息"), ("None.", "无。")))
        }
        @if !it.skipped.is_empty() {
            (records(view, &it.skipped).card(("Skipped records", "已跳过的消息"), ("None.", "无。")))
        }
        @if !behind.is_empty() {
            (Table::new(view, &behind)
                .text(("Topic or queue", "主题或队列"), |part| text::name(&part.name))
                .number(BEHIND, |part| text::count(part.lag_records))
                .card(("Furthest behind", "落后最多"), ("Nothing is behind.", "没有落后的对象。")))
        }
        (settings(view, &it))
    };
    let (tone, verdict) =
        if it.caught_up { (Tone::Good, CAUGHT_UP) } else { (Tone::Warn, ("Not caught up", "未追平")) };
    let line = html! { (badge(view, it.state)) " " (parts::state(tone, view.t(verdict))) " " (view.t(kind(&it))) };
    Ok(Screen::new("links", &it.name, body).state(line).buttons(buttons))
}

fn incidents(view: &View, link: &Link) -> Html {
    let up_to = link.open_incidents().last().map(|last| last.id.to_string());
    let accept = html! {
        @if let Some(up_to) = &up_to {
            (button(view, "accept-link-incidents", &[("name", &link.name), ("up_to", up_to)]))
        }
    };
    let kind = |kind| match kind {
        LinkIncidentKind::Lost => ("Lost", "已丢失"),
        LinkIncidentKind::Dropped => ("Dropped", "已丢弃"),
        LinkIncidentKind::Diverged => ("Diverged", "已分叉"),
        LinkIncidentKind::Differs => ("Differs", "不一致"),
    };
    Table::new(view, &link.incidents)
        .text(OBJECT, |it| english(&it.object))
        .text(("Kind", "类型"), |it| {
            parts::state(if it.accepted { Tone::Idle } else { Tone::Bad }, view.t(kind(it.kind)))
        })
        .number(("Records", "消息数"), |it| text::maybe(it.record_count, text::count))
        .text(("Time", "时间"), |it| text::moment(view, it.at_ms))
        .text(("Accepted", "已确认"), |it| parts::yes_no(view, it.accepted))
        .text(DETAIL, |it| english(&it.detail))
        .card_with(("Incidents", "事故"), accept, ("None.", "无。"))
}

/// Lists only the failed comparisons, if there are any.
async fn verification(view: &View<'_>, it: &LinkVerification) -> Result<Html> {
    let has_failed = it.differs + it.unknown + it.behind > 0;
    let mut page: LinkComparisons =
        view.ask("link_comparisons").name(view.name()).with("failed", has_failed).get().await?;
    page.comparisons.sort_by_key(|comparison| comparison.outcome == ComparisonOutcome::Equal);
    page.comparisons.truncate(COMPARISONS_MAX);
    let (tone, state) = match it.state {
        VerificationState::Running => (Tone::Idle, ("Running", "进行中")),
        VerificationState::Passed if it.quick => (Tone::Good, ("Samples passed", "抽样通过")),
        VerificationState::Passed => (Tone::Good, ("Passed", "通过")),
        VerificationState::Failed => (Tone::Bad, ("Failed", "未通过")),
    };
    let [compared, read] = [it.compared, it.records_read].map(text::grouped);
    let shown = page.comparisons.len();
    let totals = say!(
        view,
        "{shown} of {compared} objects; {read} records read",
        "{compared} 个对象中的 {shown} 个；已读取 {read} 条消息"
    );
    let head = html! {
        span { (parts::state(tone, view.t(state))) " " span.muted { (totals) " · " (text::moment(view, it.id)) } }
    };
    let outcome = |outcome| match outcome {
        ComparisonOutcome::Differs => parts::state(Tone::Bad, view.t(("Differs", "不一致"))),
        ComparisonOutcome::Unknown => parts::state(Tone::Warn, view.t(("Unknown", "未知"))),
        ComparisonOutcome::Behind => parts::state(Tone::Warn, view.t(("Behind", "落后"))),
        ComparisonOutcome::NotComparable => parts::state(Tone::Idle, view.t(("Not comparable", "无法比较"))),
        ComparisonOutcome::Equal => parts::state(Tone::Good, view.t(("Equal", "一致"))),
    };
    let table = Table::new(view, &page.comparisons)
        .text(OBJECT, |it| english(&it.object))
        .text(("Result", "结果"), |it| outcome(it.outcome))
        .text(DETAIL, |it| english(it.detail.as_deref().unwrap_or_default()))
        .text(("Source", "源端"), |it| english(&it.source.to_string()))
        .text(("Target", "目标端"), |it| english(&it.target.to_string()))
        .card_with(("Verification", "校验"), head, ("No object has been compared.", "尚未比较任何对象。"));
    let early_end = it.failure.as_deref().filter(|_| !has_failed);
    Ok(html! {
        @if early_end.is_some() { (notice(Tone::Bad, view.t(("Not verified:", "校验未完成：")), early_end)) }
        (table)
    })
}

/// The broker's own sentences have no translation.
fn english(sentence: &str) -> Html {
    html! { span.wraps lang="en" { (sentence) } }
}

fn records<'a>(view: &'a View<'a>, rows: &'a [LinkRecord]) -> Table<'a, LinkRecord> {
    Table::new(view, rows)
        .text(("Topic", "主题"), |record| text::name(&record.topic))
        .number(("Partition", "分区"), |record| record.partition)
        .number(("Offset", "位点"), |record| record.offset)
        .number(("Records", "消息数"), |record| text::count(record.offset_count))
        .text(("Reason", "原因"), |record| &record.reason)
}

fn skip_button(view: &View, link: &Link, record: &LinkRecord) -> Html {
    let partition = record.partition.to_string();
    let offset = record.offset.to_string();
    let fields = [("name", &*link.name), ("topic", &record.topic), ("partition", &partition), ("offset", &offset)];
    button(view, "skip-link-record", &fields)
}

fn badge(view: &View, state: LinkState) -> Html {
    let (tone, word) = match state {
        LinkState::Split => (Tone::Bad, ("Diverged", "站点已分叉")),
        LinkState::Broken => (Tone::Bad, ("Broken", "已中断")),
        LinkState::Connecting => (Tone::Idle, ("Connecting", "连接中")),
        LinkState::CatchingUp => (Tone::Warn, ("Catching up", "追赶中")),
        LinkState::Switching => (Tone::Warn, ("Switching", "切换中")),
        LinkState::Paused => (Tone::Idle, ("Paused", "已暂停")),
        LinkState::Running => (Tone::Good, ("Running", "运行中")),
        LinkState::Idle => (Tone::Idle, ("Standing by", "待命")),
        LinkState::Finished => (Tone::Good, ("Cut over", "已切换")),
    };
    parts::state(tone, view.t(word))
}

fn kind(it: &Link) -> Words {
    match (it.kind, it.direction) {
        (LinkKind::Mirror, LinkDirection::In) => ("Mirror of the other site", "镜像对端站点"),
        (LinkKind::Mirror, _) => ("Mirror to the other site", "镜像到对端站点"),
        (LinkKind::Copy, LinkDirection::In) => ("Copy from the other site", "从对端站点复制"),
        (LinkKind::Copy, LinkDirection::Out) => ("Copy to the other site", "复制到对端站点"),
        (LinkKind::Copy, LinkDirection::Both) => ("Copy in both directions", "双向复制"),
        (LinkKind::Kafka, _) => ("Import from Kafka", "从 Kafka 导入"),
        (LinkKind::RocketMq, _) => ("Import from RocketMQ", "从 RocketMQ 导入"),
        (LinkKind::RabbitMq, LinkDirection::In) => ("Queues from RabbitMQ", "从 RabbitMQ 迁入队列"),
        (LinkKind::RabbitMq, _) => ("Queues to RabbitMQ", "向 RabbitMQ 迁出队列"),
        (LinkKind::Mqtt, _) => ("MQTT bridge", "MQTT 桥接"),
    }
}

fn role(role: SiteRole) -> (Tone, Words) {
    match role {
        SiteRole::Primary => (Tone::Good, ("Home", "主站点")),
        SiteRole::Stopped => (Tone::Warn, ("Stopped", "已停止服务")),
        SiteRole::Mirror => (Tone::Idle, ("Read-only mirror", "只读镜像")),
    }
}

fn site_status(view: &View, of: SiteRole, term: u64) -> Html {
    let (tone, word) = role(of);
    html! { (parts::state(tone, view.t(word))) " " (say!(view, "in term {term}", "第 {term} 任期")) }
}

fn lag(view: &View, it: &Link) -> Html {
    text::maybe(it.lag_ms, |ms| match ms {
        ..10_000 => html! { (format!("{:.1} {}", ms as f64 / 1e3, view.t(("s", "秒")))) },
        _ => html! { (text::duration(view, ms)) },
    })
}

fn other_side(view: &View, it: &Link) -> Html {
    match &it.definition.addresses {
        Some(addresses) => text::code(&addresses.join(", ")),
        None => html! { span.muted { (view.t(("Dials this site", "由对端发起连接"))) } },
    }
}

fn notices(view: &View, it: &Link) -> Html {
    let problem = match it.state {
        LinkState::Split => ("The sites have diverged. Choose one home:", "两个站点已分叉，请选定一个主站点："),
        _ => ("The link does not work, and keeps trying:", "链接不可用，正在重试："),
    };
    let clear =
        ("The password and the records cross the network without TLS.", "密码和消息未经 TLS 加密即通过网络传输。");
    html! {
        @if let Some(error) = &it.error { (notice(Tone::Bad, view.t(problem), Some(error))) }
        @if let Some(warning) = &it.warning { (notice(Tone::Warn, view.t(("Warning:", "警告：")), Some(warning))) }
        @if let Some(reason) = it.further_reason() {
            (notice(Tone::Warn, view.t(("The link waits:", "链接正在等待：")), Some(reason)))
        }
        @if it.is_exposed() { (notice(Tone::Warn, view.t(clear), None)) }
    }
}

fn diagram(view: &View, it: &Link) -> Html {
    let note = |of: Option<SiteRole>, term: Option<u64>, otherwise: Html| {
        of.zip(term).map_or(otherwise, |(of, term)| {
            html! { (view.t(role(of).1)) " · " (say!(view, "term {term}", "第 {term} 任期")) }
        })
    };
    let other = it.other_site.as_ref();
    let here =
        || parts::node(lu::LuServer, html! { (view.t(THIS_SITE)) }, note(it.role, it.term, text::name(&it.namespace)));
    let there = || {
        let note = note(other.and_then(|it| it.role), other.and_then(|it| it.term), other_side(view, it));
        parts::node(lu::LuGlobe, html! { (view.t(OTHER_SIDE)) }, note)
    };
    let (from, to) = match it.direction {
        LinkDirection::In => (vec![there()], vec![here()]),
        LinkDirection::Out => (vec![here()], vec![there()]),
        LinkDirection::Both => (vec![here(), there()], vec![there(), here()]),
    };
    let centre = parts::node(lu::LuCable, html! { b { (text::name(&it.name)) } }, view.t(("Link", "站点链接")));
    parts::flow(view, (from, ("No source", "没有来源")), centre, (to, ("No target", "没有目标")))
}

fn settings(view: &View, it: &Link) -> Html {
    let given = &it.definition;
    let names = |all: &Option<Vec<String>>| all.as_ref().map(text::names);
    let name = |one: &Option<String>| one.as_deref().map(text::name);
    let last_error = it.last_error.as_ref().zip(it.last_error_ms).filter(|_| it.error.is_none());
    let details = [
        (OTHER_SIDE, Some(other_side(view, it))),
        (("TLS", "TLS"), given.tls.map(|has_tls| parts::yes_no(view, has_tls))),
        (("Version there", "对端版本"), it.other_site.as_ref().map(|other| text::name(&other.version))),
        (("Namespace there", "对端命名空间"), name(&given.remote_namespace)),
        (("User there", "对端用户"), name(&given.remote_user)),
        (("Acts as", "执行身份"), Some(owner(view, given.local_user.as_deref()))),
        (("Topics", "主题"), names(&given.topics)),
        (("Groups", "消费组"), names(&given.groups)),
        (("Queues", "队列"), names(&given.queues)),
        (("Filters", "主题过滤器"), names(&given.filters)),
        (
            ("Retained there, here, different", "保留消息：对端、本端、不一致"),
            it.retained.map(|it| html! { ([it.remote, it.local, it.different].map(text::grouped).join(" / ")) }),
        ),
        (("Links that a record may cross", "最大转发跳数"), given.hops_max.map(text::count)),
        (
            ("Bytes in and out", "接收与发送字节数"),
            Some(html! { (text::bytes(it.bytes_in)) " / " (text::bytes(it.bytes_out)) }),
        ),
        (("Created", "创建时间"), Some(text::moment(view, it.created_at_ms))),
        (
            ("Last error", "最近的错误"),
            last_error.map(
                |(why, at_ms)| html! { (text::moment(view, at_ms)) " " span.muted lang="en" { (text::long(why)) } },
            ),
        ),
    ];
    parts::details(
        view,
        ("Settings", "配置"),
        details.into_iter().filter_map(|(label, value)| Some((label, value?))).collect(),
    )
}

async fn orphans(view: &View<'_>, site: &Site) -> Result<Html> {
    let sets: Vec<OrphanSet> = view.ask("orphans").rows().await?;
    let namespace = match view.namespace.as_str() {
        DEFAULT_NAMESPACE => String::new(),
        name => format!(" --namespace {}", quoted(name)),
    };
    let (advice, line) = match site.role {
        SiteRole::Primary => {
            (("Publish them again here:", "可在本站点重新发布："), format!("polylog link orphans republish{namespace}"))
        }
        SiteRole::Stopped | SiteRole::Mirror => (
            ("Export them, and republish the file at the home site:", "请先导出，再到主站点重新发布该文件："),
            format!("polylog link orphans export{namespace} > orphans.jsonl"),
        ),
    };
    let count = text::grouped(site.orphan_records);
    let sentence = say!(
        view,
        "Only this site has some records that it accepted as a former home (at most {count}).",
        "本站点作为旧主站点时接受的最多 {count} 条消息只保存在本站点。"
    );
    let table = Table::new(view, &sets)
        .text(("Topic or queue", "主题或队列"), |it| match it.topic.as_ref().or(it.queue.as_ref()) {
            Some(name) => text::name(name),
            None if it.kind == OrphanKind::Definitions => {
                html! { (view.t(("Definitions, users and retained messages", "定义、用户和保留消息"))) }
            }
            None => html! { (view.t(("Delayed or half messages", "延迟消息或半消息"))) },
        })
        .number(("Partition", "分区"), |it| text::maybe(it.partition, |index| html! { (index) }))
        .number(("Records", "消息数"), |it| text::count(it.record_count));
    Ok(html! {
        (notice(Tone::Warn, &format!("{sentence} {}", view.t(advice)), None))
        (parts::command(view.look, &line))
        (table.card(("Orphans", "孤儿消息"), ("No orphans.", "没有孤儿消息。")))
    })
}
