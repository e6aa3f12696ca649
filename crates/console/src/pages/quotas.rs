// SPDX-License-Identifier: Apache-2.0
//! Quotas: one row for each limit with its use on all nodes, and the reason for the present limit of each active rate.

use crate::actions::{button, primary};
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, Tone, text};
use crate::view::View;
use crate::words::Words;
use maud::{Html, html};
use ops::admin::Result;
use ops::admin::limits::{LimitReason, Quota, QuotaUse};
use serde_json::{Number, json};

const BURST: &str = "burst";
/// The page explains this many rates, the throttled ones first.
const EXPLAINED_MAX: usize = 12;
const USED: Words = ("Used", "已用");

struct Limit<'a> {
    /// The fields that name the quota's subject.
    subject: Vec<(&'static str, &'a str)>,
    measure: &'a str,
    amount: &'a Number,
    burst: Option<&'a Number>,
    used: Option<f64>,
    /// The holder that uses most.
    top: Option<&'a QuotaUse>,
}

pub async fn list(view: &View<'_>) -> Result<Screen> {
    let quotas: Vec<Quota> = view.ask("quotas").all_rows().await?;
    let list = view.page_of(quotas.iter().flat_map(limits).collect(), "subject", |it| {
        let subject = Vec::from_iter(it.subject.iter().map(|(kind, name)| format!("{kind}={name}")));
        let state = state(it).map(|(_, word)| view.t(word));
        json!({ "subject": subject, "measure": it.measure, "quota": it.amount, "used": it.used, "state": state })
    });
    let create = primary(view, "set-quota", &[]);
    let sentence = (
        "A quota limits a user, a client id, a namespace or an address, on all nodes together.",
        "配额用于限制用户、客户端 ID、命名空间或地址，对整个集群生效。",
    );
    let offer = html! { (create) (parts::command(view.look, "polylog quota set --user ann in_bytes_per_s=10MiB")) };
    let table = Table::new(view, &list.rows)
        .text(("Subject", "对象"), |it| parts::pairs(it.subject.iter().map(|(kind, name)| (kind, name.to_string()))))
        .by("subject")
        .text(("Measure", "指标"), |it| text::code(it.measure))
        .by("measure")
        .number(("Quota", "配额"), |it| {
            html! {
                @if let Some(burst) = it.burst { (parts::badge(&say!(view, "burst ×{burst}", "突发 ×{burst}"))) " " }
                (amount(it.measure, it.amount.as_f64().unwrap_or(0.0)))
            }
        })
        .by("quota")
        .number(USED, |it| text::maybe(it.used, |used| amount(it.measure, used)))
        .by("used")
        .aside(("Against the present limit", "相对当前限额"), |it| {
            let limit = it.top.map(|top| top.limit).or(it.amount.as_f64());
            text::maybe(it.used.zip(limit), |(used, limit)| parts::bar((1e3 * used / limit) as u64, 1000))
        })
        .text(("State", "状态"), |it| text::maybe(state(it), |(tone, word)| parts::state(tone, view.t(word))))
        .by("state")
        .actions(|it| {
            let burst = it.burst.map(Number::to_string).unwrap_or_default();
            let amount = it.amount.to_string();
            button(view, "set-quota", &[&it.subject[..], &[(it.measure, &amount), (BURST, &burst)]].concat())
        })
        .listing(&list, parts::nothing(view, icondata_lu::LuGauge, ("No quotas yet", "还没有配额"), sentence, offer));
    let mut rates: Vec<_> = quotas.iter().flat_map(|quota| &quota.uses).filter(|it| is_rate(&it.measure)).collect();
    rates.sort_by_key(|it| it.throttled_for_ms.is_none());
    let body = html! {
        (table)
        @if !rates.is_empty() {
            div.columns { @for rate in rates.iter().take(EXPLAINED_MAX) { (explain(view, rate)) } }
        }
    };
    Ok(Screen::new("quotas", view.t(("Quotas", "配额")), body).state(view.t(sentence)).buttons(create))
}

fn explain(view: &View, it: &QuotaUse) -> Html {
    let show = |value| amount(&it.measure, value);
    let detail = |label: &str, value: Html| html! { div { dt { (label) } dd { (value) } } };
    let is_shared = it.nodes.len() > 1 || it.nodes.iter().any(|node| node.node != 0);
    let details = html! { dl {
        (detail(view.t(USED), show(it.used)))
        (detail(view.t(("Present limit", "当前限额")), html! { b { (show(it.limit)) } }))
        (detail(view.t(("Why", "原因")), html! { (view.t(why(it.reason))) }))
        @if it.ceiling > it.guarantee {
            (detail(view.t(("Guarantee", "保底速率")), show(it.guarantee)))
            (detail(view.t(("Ceiling", "突发上限")), show(it.ceiling)))
        }
        @if let Some(ms) = it.throttled_for_ms {
            (detail(view.t(("Throttled for", "已限流")), html! { (text::duration(view, ms)) }))
        }
        @for node in it.nodes.iter().filter(|_| is_shared) {
            @let id = node.node;
            @let percent = (100.0 * node.share).round();
            (detail(&say!(view, "Node {id}, share {percent} %", "节点 {id}，份额 {percent}%"), html! {
                (show(node.used)) span.muted { " ≤ " } (show(node.limit))
                @if node.reason != it.reason { br; small { (view.t(why(node.reason))) } }
            }))
        }
    } };
    parts::card(&text::short(&it.applies_to), text::code(&it.measure), details)
}

fn why(reason: LimitReason) -> Words {
    match reason {
        LimitReason::Fixed => ("The quota has no burst.", "该配额未设置突发。"),
        LimitReason::Enough => ("No client waits, so the limit need not rise.", "没有客户端在等待，无需提高限额。"),
        LimitReason::Rising => ("Rising: the node has headroom.", "正在提高：节点尚有余量。"),
        LimitReason::Ceiling => ("The limit has reached the ceiling.", "已达到突发上限。"),
        LimitReason::NoHeadroom => ("Held: the node has no more headroom.", "保持不变：节点已无余量。"),
        LimitReason::StorageBehind => ("Lowered: publishes waited for storage.", "已下调：写入在等待存储。"),
        LimitReason::ThreadsBusy => ("Lowered: the node's threads were busy.", "已下调：节点线程繁忙。"),
        LimitReason::OthersSlowed => ("Lowered: other users became slower.", "已下调：其他用户的写入变慢。"),
    }
}

fn state(it: &Limit) -> Option<(Tone, Words)> {
    Some(match (it.top, it.used) {
        (Some(top), _) if top.throttled_for_ms.is_some() => (Tone::Warn, ("Throttled", "限流中")),
        (Some(top), _) if top.limit > top.guarantee => (Tone::Good, ("Bursting", "突发中")),
        (_, None) => return None,
        _ if !is_rate(it.measure) && it.used >= it.amount.as_f64() => (Tone::Warn, ("Full", "已满")),
        (_, Some(used)) if used > 0.0 => (Tone::Good, ("Within", "未超限")),
        _ => (Tone::Idle, ("Idle", "空闲")),
    })
}

fn is_rate(measure: &str) -> bool {
    !measure.ends_with("_max") && measure != BURST
}

fn amount(measure: &str, amount: f64) -> Html {
    html! {
        @if measure.contains("bytes") { (text::bytes(amount as u64)) } @else { (text::rounded(amount)) }
        @if measure.ends_with("_per_s") { span.unit { "/s" } }
    }
}

/// A burst stands beside the rates, and has a row of its own only without a rate.
fn limits(quota: &Quota) -> impl Iterator<Item = Limit<'_>> {
    let Quota { user, client_id, namespace, address, limits, usage, uses } = quota;
    let subject = [("user", user), ("client_id", client_id), ("namespace", namespace), ("address", address)];
    let subject: Vec<_> = subject.into_iter().filter_map(|(kind, name)| Some((kind, name.as_deref()?))).collect();
    let has_rate = limits.keys().any(|measure| is_rate(measure));
    limits.iter().filter(move |(measure, _)| *measure != BURST || !has_rate).map(move |(measure, amount)| {
        let top = uses.iter().find(|it| it.measure == *measure);
        let is_metered = is_rate(measure) || matches!(measure.as_str(), "connections_max" | "channels_max");
        let stored = usage.get(measure).map(|used| *used as f64);
        let used = if is_metered { Some(top.map_or(0.0, |top| top.used)) } else { stored };
        let burst = limits.get(BURST).filter(|_| is_rate(measure));
        Limit { subject: subject.clone(), measure, amount, burst, used, top }
    })
}
