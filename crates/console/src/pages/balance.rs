// SPDX-License-Identifier: Apache-2.0
//! The balance of partitions: the loads, the plan that would even them out, and each move with its effect.

use super::placement::load;
use crate::actions::{button, primary};
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, Tone, text};
use crate::view::{DEFAULT_NAMESPACE, View};
use crate::words::Words;
use maud::{Html, html};
use ops::admin::Result;
use ops::admin::balancer::shapes::{LoadForecast, PartitionBalancer, PlanCause, PlanPreview, PlanStep};
use ops::admin::balancer::shapes::{RecordedMove, ShardLoads, StepState};

/// The page shows this many of the busiest shards.
const SHARDS_MAX: usize = 64;

pub async fn show(view: &View<'_>) -> Result<Screen> {
    let balancer: PartitionBalancer = view.ask("partition_balancer").get().await?;
    let plan = view.ask("partition_plan").get().await.map(|plan| preview(view, plan));
    let body = html! { (parts::or_failure(view, plan)) (history(view, &balancer.moves)) };
    let (tone, words) = match balancer {
        PartitionBalancer { paused: true, automatic: true, .. } => {
            (Tone::Warn, ("Paused; automatic moves are on", "已暂停；自动迁移已开启"))
        }
        PartitionBalancer { paused: true, .. } => (Tone::Warn, ("Paused", "已暂停")),
        PartitionBalancer { automatic: true, .. } => (Tone::Good, ("Automatic moves are on", "自动迁移已开启")),
        PartitionBalancer { .. } => (Tone::Idle, ("Automatic moves are off", "自动迁移已关闭")),
    };
    let buttons = html! {
        (button(view, if balancer.paused { "resume-balancer" } else { "pause-balancer" }, &[]))
        (button(view, if balancer.automatic { "disable-balancer" } else { "enable-balancer" }, &[]))
    };
    let screen = Screen::new("balance", view.t(("Balance", "均衡")), body);
    Ok(screen.state(parts::state(tone, view.t(words))).buttons(buttons))
}

fn preview(view: &View, mut plan: PlanPreview) -> Html {
    let mut shards_title = ("Load of the shards", "分片负载");
    if plan.shards.len() > SHARDS_MAX {
        plan.shards.sort_by_key(|it| std::cmp::Reverse(it.load));
        plan.shards.truncate(SHARDS_MAX);
        shards_title = ("Load of the busiest shards", "最繁忙分片的负载");
    }
    let moves = Table::new(view, &plan.moves)
        .text(("Partition", "分区"), partition)
        .text(("Shards", "分片"), |it| html! { (it.from) " → " (it.to) })
        .number(("Load", "负载"), |it| text::maybe(it.load, load));
    let apply = html! { @if let Some(id) = &plan.id { (primary(view, "apply-plan", &[("name", id)])) } };
    let even = ("No move would improve the balance. Idle partitions stay.", "没有能改善均衡的迁移。空闲分区保持不动。");
    html! {
        @if let Some(why) = &plan.obstacle { p.notice { (say!(view, "No plan now: {why}.", "暂时无法生成计划：{why}。")) } }
        @if plan.nodes.len() > 1 { (loads(view, ("Load of the nodes", "节点负载"), ("Node", "节点"), &plan.nodes)) }
        @if !plan.shards.is_empty() { (loads(view, shards_title, ("Shard", "分片"), &plan.shards)) }
        @if plan.obstacle.is_none() { (moves.card_with(("Preview of the plan", "计划预览"), apply, even)) }
    }
}

fn loads(view: &View, title: Words, noun: Words, rows: &[LoadForecast]) -> Html {
    let peak = rows.iter().map(|it| it.load.max(it.load_after)).max().unwrap_or(0);
    let table = Table::new(view, rows)
        .text(noun, |it| html! { b { (it.id) } })
        .number(("Now", "当前"), |it| load(it.load))
        .aside(("Now, against the busiest", "当前相对最高负载"), |it| parts::bar(it.load, peak))
        .number(("After the plan", "计划执行后"), |it| load(it.load_after))
        .aside(("After, against the busiest", "执行后相对最高负载"), |it| parts::bar(it.load_after, peak));
    parts::card(view.t(title), html! {}, html! { (table) })
}

fn history(view: &View, moves: &[RecordedMove]) -> Html {
    let list = view.page_of(moves.iter().collect(), "topic", |it| {
        let mut cells = serde_json::json!(it);
        cells["from_load_after"] = it.after.map(|loads| loads.from).into();
        cells["to_load_after"] = it.after.map(|loads| loads.to).into();
        cells
    });
    let change = |it: &RecordedMove, side: fn(ShardLoads) -> u64| {
        html! { (text::maybe(it.before.map(side), load)) " → " (text::maybe(it.after.map(side), load)) }
    };
    let is_first_of_plan = |it: &RecordedMove| list.rows.iter().find(|row| row.plan == it.plan) == Some(&it);
    let table = Table::new(view, &list.rows)
        .text(("Plan", "计划"), |it| html! { b { (it.plan) } " " (parts::badge(view.t(cause(it.cause)))) })
        .by("plan")
        .text(("Partition", "分区"), |it| partition(&it.step))
        .by("topic")
        .text(("Shards", "分片"), |it| html! { (it.step.from) " → " (it.step.to) })
        .by("from")
        .text(("State", "状态"), |it| state(view, it))
        .by("state")
        .number(("Old shard's load", "原分片负载"), |it| change(it, |loads| loads.from))
        .by("from_load_after")
        .number(("New shard's load", "新分片负载"), |it| change(it, |loads| loads.to))
        .by("to_load_after")
        .text(("When", "时间"), |it| text::moment(view, it.planned_ms))
        .by("planned_ms")
        .actions(|it| {
            html! { @if is_first_of_plan(it) { (button(view, "undo-plan", &[("name", &it.plan.to_string())])) } }
        });
    let title = ("Moves, with the load before and after", "迁移记录及前后负载");
    table.titled_listing(&list, title, html! {}, ("No partition has moved yet.", "还没有分区迁移过。"))
}

fn partition(step: &PlanStep) -> Html {
    html! {
        (text::name(&format!("{}-{}", step.topic, step.partition)))
        @if step.namespace != DEFAULT_NAMESPACE { " " (parts::badge(&text::short(&step.namespace))) }
    }
}

fn cause(cause: PlanCause) -> Words {
    match cause {
        PlanCause::Manual => ("manual", "手动迁移"),
        PlanCause::Applied => ("applied", "执行计划"),
        PlanCause::Automatic => ("automatic", "自动"),
        PlanCause::Undo => ("undo", "撤销"),
    }
}

fn state(view: &View, recorded: &RecordedMove) -> Html {
    let (tone, words) = match recorded.state {
        StepState::Waiting => (Tone::Idle, ("Waiting", "等待中")),
        StepState::Moving => (Tone::Warn, ("Moving", "迁移中")),
        StepState::Done => (Tone::Good, ("Done", "已完成")),
        StepState::Cancelled => (Tone::Idle, ("Cancelled", "已取消")),
        StepState::Failed => (Tone::Bad, ("Failed", "失败")),
    };
    html! { (parts::state(tone, view.t(words))) @if let Some(why) = &recorded.error { p.muted { (text::long(why)) } } }
}
