// SPDX-License-Identifier: Apache-2.0
//! Consumer groups of every protocol and kind: how far each group is behind, and why.

use crate::actions::{button, primary};
use crate::parts::chart::{self, series, tile};
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, Tone, text};
use crate::view::View;
use crate::words::Words;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::Result;
use ops::admin::groups::{CommittedShape, GroupAnswer, GroupSummary, MemberShape, Unfinished};
use ops::admin::history::History;
use ops::advisor::lag_cause::{LagCause, LagReason};
use serde_json::json;
use std::cmp::Reverse;
use std::collections::HashMap;

const LAG: Words = ("Lag", "堆积");
const LEASES: Words = ("Leases and retries", "租约与重试");
const BEHIND: Words = ("Behind by", "消费延迟");
const MEMBERS: Words = ("Members", "成员");

pub async fn list(view: &View<'_>) -> Result<Screen> {
    let list = view.ask("groups").passing("topic", "topic").page::<GroupSummary>().await?;
    let largest = list.rows.iter().filter_map(|it| it.lag).max().unwrap_or(0);
    let sentence = (
        "A group appears when a Kafka or RocketMQ consumer joins it or commits an offset.",
        "Kafka 或 RocketMQ 消费者加入或提交位点后，消费组会出现在这里。",
    );
    let offer = parts::command(view.look, "polylog consume greetings --group readers");
    let body = Table::new(view, &list.rows)
        .text(("Name", "名称"), |it| link(view, it))
        .by("name")
        .text(("Kind", "类型"), |it| kind(&it.protocol, &it.group_type))
        .by_words("kind", &["kafka", "rocketmq", "web", "share"])
        .text(("State", "状态"), |it| state(view, &it.state, it.lag.unwrap_or(0)))
        .by("state")
        .number(MEMBERS, |it| text::count(it.member_count))
        .by("member_count")
        .number(LAG, |it| text::maybe(it.lag, text::count))
        .by("lag")
        .number(BEHIND, |it| text::maybe(it.lag_seconds, |seconds| age(view, seconds, it.lag_seconds_is_minimum)))
        .by("lag_seconds")
        .aside(("Against the largest", "相对最大值"), |it| parts::bar(it.lag.unwrap_or(0), largest))
        .selects(&["delete-group"], |it| [("name", it.group_id.clone()), ("protocol", it.protocol.clone())])
        .listing(&list, parts::no_objects(view, lu::LuUsers, ("No groups yet", "还没有消费组"), sentence, offer));
    let state = view.t(("Lag counts the records that a group has not finished.", "堆积是消费组尚未处理完的消息数。"));
    let state = html! { (state) @if let Some(topic) = view.query.find("topic") {
        span { (view.t(("Only the readers of", "仅显示读取此主题的消费组："))) " " (parts::object(view, "topic", topic)) }
    } };
    Ok(Screen::new("groups", view.t(("Groups", "消费组")), body).state(state))
}

pub async fn one(view: &View<'_>) -> Result<Screen> {
    let name = view.name();
    let mut group: GroupAnswer = view.ask("group").name(name).passing("protocol", "protocol").get().await?;
    let history: History = chart::history(view).with("group", name).with("protocol", &group.protocol).get().await?;
    group.offsets.sort_by_key(|it| Reverse(it.lag));
    let mut tiles = vec![
        tile(view, LAG, text::count(group.lag_total), series(&history, "lag")),
        tile(view, BEHIND, age(view, group.lag_seconds, false), series(&history, "lag_seconds")),
        tile(view, MEMBERS, text::count(group.members.len() as u64), &[]),
    ];
    let tabs = [("offsets", ("Offsets", "位点")), ("members", MEMBERS), ("leases", LEASES)];
    if let Some(unfinished) = &group.unfinished {
        tiles.push(tile(view, ("Dead letters", "死信"), text::count(unfinished.dead_letters), &[]));
    } else {
        tiles.push(tile(view, ("Partitions", "分区"), text::count(group.offsets.len() as u64), &[]));
    }
    let (tabs, tab) = parts::tabs(view, &tabs);
    let content = match (tab, &group.unfinished) {
        ("members", _) => members(view, &group),
        ("leases", Some(unfinished)) => leases(view, unfinished),
        ("leases", None) => no_leases(view),
        _ => html! { (chart::single(view, LAG, &history, "lag")) (offsets(view, &group)) },
    };
    let sentence = html! {
        (kind(&group.protocol, &group.group_type)) (state(view, &group.state, group.lag_total))
        (diagnosis(view, &group))
    };
    let this = [("name", name), ("protocol", group.protocol.as_str())];
    let has_letters = group.protocol == "rocketmq" && group.unfinished.as_ref().is_some_and(|it| it.dead_letters > 0);
    let buttons = html! {
        (button(view, "delete-group", &this))
        @if has_letters {
            @let topic = group.unfinished.as_ref().map_or("", |it| it.dead_letter_topic.as_str());
            a.button href=(view.link("letters", &[("name", topic), ("kind", "topic")])) {
                (view.t(("Dead letters", "死信")))
            }
        }
        (primary(view, "reset-group", &this))
    };
    let body = html! { (chart::tiles(tiles)) (tabs) (content) };
    Ok(Screen::new("groups", name, body).state(sentence).buttons(buttons))
}

pub fn link(view: &View, group: &GroupSummary) -> Html {
    let address = view.link("group", &[("name", &group.group_id), ("protocol", &group.protocol)]);
    html! { a href=(address) { (text::name(&group.group_id)) } }
}

/// The age of the oldest unread record.
fn age(view: &View, seconds: u64, is_minimum: bool) -> Html {
    html! { span.muted[seconds == 0] { @if is_minimum { "≥ " } (text::duration(view, seconds * 1000)) } }
}

fn kind(protocol: &str, group_type: &str) -> Html {
    html! { span.pairs { (parts::protocol(protocol)) @if group_type != protocol { (parts::badge(group_type)) } } }
}

fn state(view: &View, state: &str, lag: u64) -> Html {
    let (tone, word) = match state {
        "Stable" => (Tone::Good, ("Stable", "稳定")),
        "Empty" if lag > 0 => (Tone::Warn, ("No members", "无成员")),
        "Empty" => (Tone::Idle, ("No members", "无成员")),
        _ => (Tone::Warn, ("Rebalancing", "再均衡中")),
    };
    parts::state(tone, view.t(word))
}

/// Says in one sentence why the group lags.
fn diagnosis(view: &View, group: &GroupAnswer) -> String {
    let Some(cause) = &group.lag_cause else {
        return view.t(("The group has no lag.", "该消费组没有堆积。")).to_owned();
    };
    let topic = text::short(&cause.topic);
    let number = cause.partition;
    if !view.look.is_chinese {
        return LagCause { topic, ..cause.clone() }.sentence();
    }
    let time = text::duration(view, cause.stuck_ms);
    let rate = text::rounded(cause.growth_per_s.abs());
    match cause.reason {
        LagReason::NoMembers => "有消息在等待，但没有消费者加入。".to_owned(),
        LagReason::Rebalancing => "成员正在重新分配分区，消费暂时停顿。".to_owned(),
        LagReason::StuckPartition => format!("{topic} 的分区 {number} 卡住了：已有 {time}没有提交位点。"),
        LagReason::TooSlow => format!("消费慢于生产：堆积每秒增加 {rate} 条。"),
        LagReason::CatchingUp => format!("消费组正在追赶：堆积每秒减少 {rate} 条。"),
        LagReason::Steady => "消费与生产速度相当，堆积保持稳定。".to_owned(),
        LagReason::Unknown => format!("{topic} 的分区 {number} 堆积最多，趋势尚不明确。"),
    }
}

fn offsets(view: &View, group: &GroupAnswer) -> Html {
    let mut readers = HashMap::new();
    for member in &group.members {
        for (topic, partitions) in &member.assigned {
            readers.extend(partitions.iter().map(|number| ((topic.as_str(), i64::from(*number)), &member.client_id)));
        }
    }
    let largest = group.offsets.first().and_then(|it| it.lag).unwrap_or(0);
    let list = view.page_of(group.offsets.clone(), "topic|reader", |it| {
        let mut cells = json!(it);
        cells["reader"] = json!(readers.get(&(it.topic.as_str(), it.partition.into())));
        cells
    });
    let next = |it: &CommittedShape| {
        let partition = it.partition.to_string();
        let offset = it.committed_offset.to_string();
        let fields = [("name", &*it.topic), ("tab", "records"), ("partition", &partition), ("offset", &offset)];
        html! { a href=(view.link("topic", &fields)) { (text::offset(it.committed_offset)) } }
    };
    // A group with leases gives a bad record up by itself, and a reset would forget the group's acknowledgements.
    let skip = |it: &CommittedShape| {
        let [partition, offset] = [it.partition.into(), it.committed_offset].map(|number: u64| number.to_string());
        let fields = [
            ("name", &*group.group_id),
            ("protocol", &group.protocol),
            ("topic", &it.topic),
            ("partition", &partition),
            ("offset", &offset),
        ];
        html! { @if it.lag > Some(0) && group.unfinished.is_none() { (button(view, "skip-record", &fields)) } }
    };
    Table::new(view, &list.rows)
        .text(("Topic", "主题"), |it| parts::object(view, "topic", &it.topic))
        .by("topic")
        .number(("Partition", "分区"), |it| it.partition)
        .by("partition")
        .text(("Reader", "消费者"), |it| {
            text::maybe(readers.get(&(it.topic.as_str(), it.partition.into())), |id| text::name(id))
        })
        .by("reader")
        .number(("Next offset", "消费位点"), next)
        .by("committed_offset")
        .number(LAG, |it| text::maybe(it.lag, text::count))
        .by("lag")
        .number(BEHIND, |it| text::maybe(it.lag_seconds, |seconds| age(view, seconds, false)))
        .by("lag_seconds")
        .aside(("Against the largest", "相对最大值"), |it| parts::bar(it.lag.unwrap_or(0), largest))
        .actions(skip)
        .titled_listing(
            &list,
            ("Partitions", "分区"),
            html! {},
            ("The group has committed no offset.", "该消费组还没有提交位点。"),
        )
}

fn members(view: &View, group: &GroupAnswer) -> Html {
    let numbers = |partitions: &[i32]| partitions.iter().map(i32::to_string).collect::<Vec<_>>().join(",");
    let is_assigned = group.members.iter().any(|it| !it.assigned.is_empty());
    let is_shared = group.unfinished.is_some();
    let partitions = |it: &MemberShape| match (it.assigned.values().all(Vec::is_empty), is_assigned) {
        (false, _) => parts::pairs(it.assigned.iter().map(|(topic, all)| (topic, numbers(all)))),
        (true, true) => parts::state(Tone::Idle, view.t(("Idle", "空闲"))),
        (true, false) if is_shared => html! { span.muted { (view.t(("Chosen by the client", "由客户端自行分配"))) } },
        (true, false) => text::none(),
    };
    let lag_of: HashMap<_, _> =
        group.offsets.iter().map(|it| ((it.topic.as_str(), it.partition as i32), it.lag)).collect();
    let lag = |it: &MemberShape| {
        let own = it.assigned.iter().flat_map(|(topic, all)| all.iter().map(move |number| (topic.as_str(), *number)));
        own.filter_map(|key| *lag_of.get(&key)?).reduce(|sum, lag| sum + lag)
    };
    let list = view.page_of(group.members.clone(), "client_id|member_id", |it| {
        let mut cells = json!(it);
        cells["member_id"] = json!(it.group_instance_id.as_ref().unwrap_or(&it.member_id));
        cells["lag"] = lag(it).into();
        cells
    });
    Table::new(view, &list.rows)
        .text(("Client", "客户端"), |it| text::name(&it.client_id))
        .by("client_id")
        .text(("Address", "地址"), |it| text::code(it.client_host.trim_start_matches('/')))
        .by("client_host")
        .text(("Member id", "成员 ID"), |it| text::code(it.group_instance_id.as_ref().unwrap_or(&it.member_id)))
        .by("member_id")
        .text(("Partitions", "分区"), partitions)
        .by("assigned")
        .number(("Lag of these partitions", "这些分区的堆积"), |it| text::maybe(lag(it), text::count))
        .by("lag")
        .titled_listing(&list, MEMBERS, html! {}, ("No consumer has joined the group.", "没有消费者加入该消费组。"))
}

fn no_leases(view: &View) -> Html {
    let sentence = (
        "Each member holds whole partitions, and retries by itself from its last commit. A share group leases records.",
        "每个成员持有整个分区，并从上次提交的位点自行重试。共享消费组才会逐条租用消息。",
    );
    let title = ("This kind of group has no leases", "此类消费组没有租约");
    html! { section.card { (parts::nothing(view, lu::LuUsers, title, sentence, html! {})) } }
}

fn leases(view: &View, unfinished: &Unfinished) -> Html {
    let topic = &unfinished.dead_letter_topic;
    let dead = if topic.is_empty() { text::none() } else { parts::object(view, "topic", topic) };
    let details = vec![
        (("Leased", "租约中"), text::count(unfinished.leased)),
        (("Failed, and waiting for a retry", "失败后等待重试"), text::count(unfinished.retrying)),
        (("Dead letters go to", "死信主题"), dead),
    ];
    let table = Table::new(view, &unfinished.leases)
        .text(("Topic", "主题"), |it| parts::object(view, "topic", &it.topic))
        .number(("Partition", "分区"), |it| it.partition)
        .number(("Offset", "位点"), |it| text::offset(it.offset))
        .number(("Deliveries", "投递次数"), |it| {
            html! {
                @if it.deliveries > 1 { (parts::state(Tone::Warn, view.t(("Retry", "重试")))) " " } (it.deliveries)
            }
        })
        .number(("Ends", "到期"), |it| text::moment(view, it.until_ms))
        .card(("Leases", "租约"), ("No consumer holds a message.", "没有消费者持有消息。"));
    html! { (parts::details(view, ("Unfinished messages", "未完成的消息"), details)) (table) }
}
