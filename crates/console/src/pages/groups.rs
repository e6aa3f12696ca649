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
use maud::{Markup, html};
use ops::admin::Result;
use ops::admin::groups::{CommittedShape, GroupAnswer, GroupSummary, MemberShape, Unfinished};
use ops::admin::history::History;
use std::cmp::Reverse;
use std::collections::HashMap;

const LAG: Words = ("Lag", "堆积");
const MEMBERS: Words = ("Members", "成员");
/// A group's page shows this many partitions, those with the most lag.
const PARTITIONS_MAX: usize = 200;

pub async fn list(view: &View<'_>) -> Result<Screen> {
    let list = view.ask("groups").page::<GroupSummary>().await?;
    let largest = list.rows.iter().filter_map(|it| it.lag).max().unwrap_or(0);
    let sentence = (
        "A group appears when a Kafka or RocketMQ consumer joins it or commits an offset.",
        "Kafka 或 RocketMQ 消费者加入或提交位点后，消费组会出现在这里。",
    );
    let offer = parts::command(view.look, "polylog consume greetings --group readers");
    let body = Table::new(view, &list.rows)
        .text(("Name", "名称"), |it| link(view, it))
        .text(("Kind", "类型"), |it| kind(&it.protocol, &it.group_type))
        .text(("State", "状态"), |it| state(view, &it.state, it.lag.unwrap_or(0)))
        .number(MEMBERS, |it| text::count(it.member_count))
        .number(LAG, |it| text::maybe(it.lag, text::count))
        .sorts("lag")
        .text(("Against the largest", "相对最大值"), |it| parts::bar(it.lag.unwrap_or(0), largest))
        .listing(&list, parts::nothing(view, lu::LuUsers, ("No groups yet", "还没有消费组"), sentence, offer));
    let state = view.t(("Lag counts the records that a group has not finished.", "堆积是消费组尚未处理完的消息数。"));
    Ok(Screen::new("groups", view.t(("Groups", "消费组")), body).state(state))
}

pub async fn one(view: &View<'_>) -> Result<Screen> {
    let name = view.name();
    let mut group: GroupAnswer = view.ask("group").name(name).passing("protocol", "protocol").get().await?;
    let history: History = chart::history(view).with("group", name).with("protocol", &group.protocol).get().await?;
    group.offsets.sort_by_key(|it| Reverse(it.lag));
    let mut tiles = vec![
        tile(view, LAG, text::count(group.lag_total), series(&history, "lag")),
        tile(view, MEMBERS, text::count(group.members.len() as u64), &[]),
    ];
    let mut tabs = vec![("offsets", ("Offsets", "位点")), ("members", MEMBERS)];
    if let Some(unfinished) = &group.unfinished {
        tiles.push(tile(view, ("Retrying", "重试中"), text::count(unfinished.retrying), &[]));
        tiles.push(tile(view, ("Dead letters", "死信"), text::count(unfinished.dead_letters), &[]));
        tabs.push(("leases", ("Leases", "租约")));
    } else {
        tiles.push(tile(view, ("Partitions", "分区"), text::count(group.offsets.len() as u64), &[]));
        tiles.push(tile(view, ("Generation", "代数"), group.generation_id, &[]));
    }
    let (tabs, tab) = parts::tabs(view, &tabs);
    let content = match (tab, &group.unfinished) {
        ("members", _) => members(view, &group.members),
        ("leases", Some(unfinished)) => leases(view, unfinished),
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

pub fn link(view: &View, group: &GroupSummary) -> Markup {
    let address = view.link("group", &[("name", &group.group_id), ("protocol", &group.protocol)]);
    html! { a href=(address) { (text::name(&group.group_id)) } }
}

fn kind(protocol: &str, group_type: &str) -> Markup {
    html! { span.pairs { (parts::protocol(protocol)) @if group_type != protocol { (parts::badge(group_type)) } } }
}

fn state(view: &View, state: &str, lag: u64) -> Markup {
    let (tone, word) = match state {
        "Stable" => (Tone::Good, ("Stable", "稳定")),
        "Empty" if lag > 0 => (Tone::Warn, ("No members", "无成员")),
        "Empty" => (Tone::Idle, ("No members", "无成员")),
        _ => (Tone::Warn, ("Rebalancing", "再均衡中")),
    };
    parts::state(tone, view.t(word))
}

/// Says where the lag is. The offsets are sorted by lag.
fn diagnosis(view: &View, group: &GroupAnswer) -> String {
    let Some(worst) = group.offsets.first().filter(|_| group.lag_total > 0) else {
        return view.t(("The group has no lag.", "该消费组没有堆积。")).to_owned();
    };
    if group.members.is_empty() {
        return view
            .t(("Records wait, and no consumer has joined the group.", "有消息在等待，但没有消费者加入。"))
            .to_owned();
    }
    let (topic, number) = (text::short(&worst.topic), worst.partition);
    let share = worst.lag.unwrap_or(0).saturating_mul(100) / group.lag_total;
    say!(
        view,
        "Partition {number} of {topic} holds {share} % of the lag.",
        "{topic} 的分区 {number} 占堆积的 {share}%。"
    )
}

fn offsets(view: &View, group: &GroupAnswer) -> Markup {
    let mut readers = HashMap::new();
    for member in &group.members {
        for (topic, partitions) in &member.assigned {
            readers.extend(partitions.iter().map(|number| ((topic.as_str(), i64::from(*number)), &member.client_id)));
        }
    }
    let shown = &group.offsets[..group.offsets.len().min(PARTITIONS_MAX)];
    let largest = shown.first().and_then(|it| it.lag).unwrap_or(0);
    let reader = |it: &CommittedShape| readers.get(&(it.topic.as_str(), it.partition.into())).map(|id| text::name(id));
    let next = |it: &CommittedShape| {
        let (partition, offset) = (it.partition.to_string(), it.committed_offset.to_string());
        let fields = [("name", &*it.topic), ("tab", "records"), ("partition", &partition), ("offset", &offset)];
        html! { a href=(view.link("topic", &fields)) { (text::offset(it.committed_offset)) } }
    };
    let title = match shown.len() < group.offsets.len() {
        true => ("The partitions with the most lag", "堆积最多的分区"),
        false => ("Partitions, by lag", "分区（按堆积排序）"),
    };
    Table::new(view, shown)
        .text(("Topic", "主题"), |it| parts::object(view, "topic", &it.topic))
        .number(("Partition", "分区"), |it| it.partition)
        .text(("Reader", "消费者"), |it| reader(it).unwrap_or_else(text::none))
        .number(("Next offset", "消费位点"), next)
        .number(("End offset", "末尾位点"), |it| text::maybe(it.end_offset, text::offset))
        .number(LAG, |it| text::maybe(it.lag, text::count))
        .text(("Against the largest", "相对最大值"), |it| parts::bar(it.lag.unwrap_or(0), largest))
        .card(title, ("The group has committed no offset.", "该消费组还没有提交位点。"))
}

fn members(view: &View, members: &[MemberShape]) -> Markup {
    let numbers = |partitions: &[i32]| partitions.iter().map(i32::to_string).collect::<Vec<_>>().join(",");
    Table::new(view, members)
        .text(("Client", "客户端"), |it| text::name(&it.client_id))
        .text(("Address", "地址"), |it| text::code(&it.client_host))
        .text(("Member id", "成员 ID"), |it| text::code(it.group_instance_id.as_ref().unwrap_or(&it.member_id)))
        .text(("Partitions", "分区"), |it| parts::pairs(it.assigned.iter().map(|(topic, all)| (topic, numbers(all)))))
        .card(MEMBERS, ("No consumer has joined the group.", "没有消费者加入该消费组。"))
}

fn leases(view: &View, unfinished: &Unfinished) -> Markup {
    let topic = &unfinished.dead_letter_topic;
    let dead = if topic.is_empty() { text::none() } else { parts::object(view, "topic", topic) };
    let facts =
        vec![(("Leased", "租约中"), text::count(unfinished.leased)), (("Dead letters go to", "死信主题"), dead)];
    let table = Table::new(view, &unfinished.leases)
        .text(("Topic", "主题"), |it| parts::object(view, "topic", &it.topic))
        .number(("Partition", "分区"), |it| it.partition)
        .number(("Offset", "位点"), |it| text::offset(it.offset))
        .number(("Deliveries", "投递次数"), |it| it.deliveries)
        .number(("Ends", "到期"), |it| text::moment(view, it.until_ms))
        .card(("Leases", "租约"), ("No consumer holds a message.", "没有消费者持有消息。"));
    html! { (parts::facts(view, ("Unfinished messages", "未完成的消息"), facts)) (table) }
}
