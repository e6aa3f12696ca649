// SPDX-License-Identifier: Apache-2.0
//! The actions that start and cancel jobs, and the preview of a job.
//!
//! The address names the source with `name` and `kind`, and may choose one message with `partition` and `offset`.

use super::input::{Fault, Input};
use super::row::{ACTION, Action, Control, Field, Risk};
use crate::parts::table::Table;
use crate::parts::{icon, outcomes, text};
use crate::view::View;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::dead_letters::shapes::{JobWarning, StartedJob};
use ops::admin::{AdminError, Result};
use serde_json::{Value, json};

const RATE: Field = Field::number("rate", ("Messages in a second", "每秒消息数")).example("500");
const DESTINATIONS: Field =
    Field::text("destinations", ("Only to these destinations", "仅限这些去向")).example("orders,refunds");
const FORCE: Field = Field::new(
    "force",
    ("Include letters with three earlier redrives", "包含已重投三次的死信"),
    Control::Choice(&["no", "yes"]),
);

const JOB: Action =
    Action { names: &[], body, has_preview: true, opens_with_preview: true, preview, then: "dead-letters", ..ACTION };

pub static ACTIONS: &[Action] = &[
    Action {
        id: "redrive",
        title: ("Redrive", "重投"),
        effect: (
            "Starts a job that sends the dead letters back to where they died.",
            "启动一个任务，把死信送回它们失败的地方。",
        ),
        fields: &[DESTINATIONS, RATE, FORCE],
        operation: "redrive",
        command: |it| match it.get("force") {
            "yes" => command(it, "redrive --force --destination={destinations}"),
            _ => command(it, "redrive --destination={destinations}"),
        },
        ..JOB
    },
    Action {
        id: "discard",
        title: ("Discard", "丢弃"),
        effect: (
            "A queue loses the dead letters for good. A topic keeps its records, but they wait no longer.",
            "队列中的死信将被永久删除。主题会保留消息，但它们不再列为待处理。",
        ),
        risk: Risk::DestroysData,
        operation: "discard",
        command: |it| command(it, "discard"),
        ..JOB
    },
    Action {
        id: "move-messages",
        title: ("Move", "移动"),
        effect: (
            "Starts a job that moves the ready messages to another queue, each exactly once.",
            "启动一个任务，把待消费的消息移动到另一个队列，每条恰好一次。",
        ),
        fields: &[Field::text("to", ("To the queue", "目标队列")).required(), RATE],
        operation: "move_messages",
        names: &["name"],
        opens_with_preview: false,
        command: |it| it.line("queue move {name} {to} --offset={offset} --rate={rate} --namespace={ns}"),
        then: "queue?name",
        ..JOB
    },
    Action {
        id: "cancel-job",
        title: ("Stop the job", "停止任务"),
        effect: ("The remaining messages stay in the source.", "剩余的消息将留在原处。"),
        risk: Risk::Disrupts,
        operation: "cancel_job",
        command: |it| it.line("dead-letters cancel {name} --namespace={ns}"),
        then: "job?name",
        ..ACTION
    },
];

fn kind(input: &Input) -> &'static str {
    if input.get("kind") == "topic" { "topic" } else { "queue" }
}

fn body(input: &Input) -> std::result::Result<Value, Fault> {
    let offset = input.optional("offset").map(str::parse::<u64>).transpose();
    let offset = offset.map_err(|_| Fault { field: None, error: AdminError::invalid("the offset is no number") })?;
    Ok(json!({
        (kind(input)): input.get("name"),
        "to": input.optional("to"),
        "reason": input.optional("reason"),
        "destinations": input.optional("destinations").map(|list| Vec::from_iter(list.split(',').map(str::trim))),
        "partition": input.number("partition")?,
        "offsets": offset.map(|offset| [offset]),
        "rate": input.number("rate")?,
        "force": input.get("force") == "yes",
    }))
}

fn command(input: &Input, verb: &str) -> Option<String> {
    let options = "--reason={reason} --partition={partition} --offset={offset} --rate={rate} --namespace={ns}";
    input.line(&format!("dead-letters {verb} --{}={{name}} {options}", kind(input)))
}

fn preview(view: &View, answer: Value) -> Result<Html> {
    let StartedJob { preview, .. } = serde_json::from_value(answer).map_err(|_| AdminError::wrong_reply())?;
    let table = Table::new(view, &preview.plan)
        .text(("Destination", "去向"), |it| text::maybe(it.destination.as_deref(), text::name))
        .text(("Expected", "预计结果"), |it| outcomes::planned(view, it.outcome))
        .number(("Messages", "消息数"), |it| text::count(it.count))
        .card(
            ("Preview: nothing has changed yet", "预览：尚未做任何更改"),
            ("No message matches.", "没有匹配的消息。"),
        );
    let sentence = |warning: &JobWarning| match warning {
        JobWarning::EveryGroupReadsAgain => {
            ("Every group of the destination reads these messages again.", "目标主题的所有消费组都会再次读到这些消息。")
        }
        JobWarning::MayRepeat => {
            ("A crash during the job can repeat some messages.", "任务期间若发生崩溃，部分消息可能重复。")
        }
        JobWarning::UnverifiedDestinations => (
            "Clients can forge these destinations. Enter the ones that may get letters.",
            "客户端可以伪造这些去向。请填写允许接收死信的去向。",
        ),
        JobWarning::NoConsumer => ("A destination has no consumer.", "有目标队列没有消费者。"),
        JobWarning::MayNotFit => (
            "A destination's length limit is too low. The rest stays here.",
            "目标队列的长度上限不足，多余的消息将留在原处。",
        ),
    };
    Ok(html! {
        (table)
        @if let Some(count) = preview.sample_count { p.muted.small { (outcomes::estimate(view, count)) } }
        @for warning in &preview.warnings { p.notice.warn { (icon(lu::LuTriangleAlert)) (view.t(sentence(warning))) } }
    })
}
