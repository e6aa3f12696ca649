// SPDX-License-Identifier: Apache-2.0
//! The actions on triggers.

use super::input::{Fault, Input, quoted};
use super::row::{ACTION, Action, Control, Field, NAME, Risk};
use crate::parts::deliveries;
use crate::view::View;
use maud::Html;
use ops::admin::events::shapes::{TestedEvents, TriggerTarget, TriggerTransform};
use ops::admin::{AdminError, Fields, Result};
use ops::text::moment::read_time;
use serde_json::{Value, json};

const TRIGGER: Action = Action { then: "trigger?name", ..ACTION };
const PATTERN: Field = Field::new("pattern", ("Pattern", "模式"), Control::Lines)
    .example(r#"{"type": ["order.paid"], "data": {"total": [{"numeric": [">", 100]}]}}"#)
    .hint((
        "EventBridge's language. An empty pattern matches every event.",
        "使用 EventBridge 的语法，留空则匹配所有事件。",
    ));
const TARGETS: Field =
    Field::new("targets", ("Targets", "目标"), Control::Lines).required().example("webhook:shop").hint((
        "One on each line: topic:NAME, queue:NAME, exchange:NAME:KEY, webhook:NAME, or JSON with a transform.",
        "每行一个：topic:名称、queue:名称、exchange:名称:路由键、webhook:名称，或带转换的 JSON。",
    ));
const PATH: Field = Field::text("path", ("Send only this part", "只发送此部分")).example("$.data.order");
const SAVE: Action = Action {
    operation: "save_trigger",
    body: definition,
    has_preview: true,
    preview,
    command: |it| with_json(it, "trigger create {name} --topic={topic} --to={targets} --path={path} --namespace={ns}"),
    ..TRIGGER
};

pub static ACTIONS: &[Action] = &[
    Action {
        id: "create-trigger",
        title: ("Create trigger", "创建触发器"),
        effect: (
            "The trigger starts at the topic's end, with your rights. The preview tests the newest records.",
            "触发器以你的权限从主题末尾开始读取。预览会用最新的消息进行测试。",
        ),
        fields: &[NAME, Field::text("topic", ("Topic", "主题")).required().example("orders"), PATTERN, TARGETS, PATH],
        new_by: Some("trigger"),
        ..SAVE
    },
    Action {
        id: "change-trigger",
        title: ("Change", "修改"),
        effect: (
            "The trigger keeps its position, and acts with your rights.",
            "触发器保留当前位置，并改用你的权限执行。",
        ),
        fields: &[PATTERN, TARGETS, PATH],
        ..SAVE
    },
    Action {
        id: "test-trigger",
        title: ("Test", "测试"),
        effect: (
            "Shows the match and each target's data, and sends nothing.",
            "显示是否匹配以及各目标将收到的数据，不会实际发送。",
        ),
        fields: &[Field::new("event", ("Sample event", "示例事件"), Control::Lines)
            .example(r#"{"specversion": "1.0", "id": "1", "source": "/shop", "type": "order.paid", "data": {}}"#)
            .hint(("Without a sample, the topic's newest records serve.", "留空则使用主题中最新的消息。"))],
        operation: "test_trigger",
        body: |it| Ok(json!({ "event": object(it, "event")? })),
        only_previews: true,
        opens_with_preview: true,
        preview,
        command: |it| with_json(it, "trigger test {name} --namespace={ns}"),
        ..TRIGGER
    },
    Action {
        id: "pause-trigger",
        takes_several: true,
        title: ("Pause", "暂停"),
        effect: (
            "New events wait in the topic, for as long as its retention allows.",
            "新事件将留在主题中等待，直到超出保留期限。",
        ),
        risk: Risk::Disrupts,
        fields: &[Field::text("reason", ("Reason", "原因"))],
        operation: "pause_trigger",
        body: |it| Ok(json!({ "reason": it.optional("reason") })),
        command: |it| it.line("trigger pause {name} --reason={reason} --namespace={ns}"),
        ..TRIGGER
    },
    Action {
        id: "set-trigger-owner",
        title: ("Change the owner", "更改所有者"),
        effect: (
            "The trigger acts with the new owner's rights, also for the events that a denial has held back.",
            "触发器将以新所有者的权限运行，因权限被拒而积压的事件也会发出。",
        ),
        risk: Risk::Disrupts,
        fields: &[Field::text("user", ("New owner", "新所有者")).required()],
        operation: "set_trigger_owner",
        body: |it| Ok(json!({ "user": it.get("user") })),
        command: |it| it.line("trigger set-owner {name} {user} --namespace={ns}"),
        ..TRIGGER
    },
    Action {
        id: "resume-trigger",
        takes_several: true,
        title: ("Resume", "恢复"),
        effect: ("The trigger continues where it stopped.", "触发器将从停止的位置继续。"),
        operation: "resume_trigger",
        command: |it| it.line("trigger resume {name} --namespace={ns}"),
        ..TRIGGER
    },
    Action {
        id: "replay-trigger",
        title: ("Replay", "重放"),
        effect: (
            "The targets get the matching events since this time once more.",
            "各目标将再次收到此时间以来匹配的事件。",
        ),
        risk: Risk::Disrupts,
        fields: &[Field::new("from", ("From", "起始时间"), Control::Time).required().example("10m").hint((
            "An age such as 10m, a time such as 2026-11-25 08:00, or earliest.",
            "时长（如 10m）、时间（如 2026-11-25 08:00）或 earliest。",
        ))],
        operation: "replay_trigger",
        body: replay,
        command: |it| it.line("trigger replay {name} --from={from} --namespace={ns}"),
        ..TRIGGER
    },
    Action {
        id: "delete-trigger",
        takes_several: true,
        title: ("Delete", "删除"),
        effect: ("Removes the trigger and its dead letters. The topic stays.", "删除触发器及其死信，主题会保留。"),
        risk: Risk::DestroysData,
        operation: "delete_trigger",
        command: |it| it.line("trigger delete {name} --namespace={ns}"),
        then: "triggers",
        ..ACTION
    },
];

fn object(input: &Input, name: &'static str) -> std::result::Result<Option<Fields>, Fault> {
    let parsed = Some(input.get(name).trim()).filter(|text| !text.is_empty()).map(serde_json::from_str).transpose();
    parsed.map_err(|_| input.fault(name, ("Enter a JSON object.", "请输入 JSON 对象。")))
}

/// Adds the form's field of JSON to a command. That field spans lines, but is one argument.
fn with_json(input: &Input, template: &str) -> Option<String> {
    let name = if input.action.only_previews { "event" } else { "pattern" };
    let line = input.line(template)?;
    let given = object(input, name).ok()?;
    Some(match given.or_else(|| (input.action.id == "change-trigger").then(Fields::new)) {
        Some(fields) => format!("{line} --{name} {}", quoted(&json!(fields).to_string())),
        None => line,
    })
}

fn definition(input: &Input) -> std::result::Result<Value, Fault> {
    let targets = input.lines("targets").map(str::parse).collect::<std::result::Result<Vec<TriggerTarget>, _>>();
    let mut targets = targets.map_err(|why| Fault { field: Some("targets"), error: AdminError::invalid(why) })?;
    let path = input.optional("path").map(|path| TriggerTransform { path: Some(path.into()), ..Default::default() });
    for target in targets.iter_mut().filter(|target| target.transform.is_none()) {
        target.transform.clone_from(&path);
    }
    let pattern = object(input, "pattern")?.unwrap_or_default();
    Ok(json!({ "topic": input.optional("topic"), "pattern": pattern, "targets": targets }))
}

fn replay(input: &Input) -> std::result::Result<Value, Fault> {
    let from_ms = match input.time("from").as_str() {
        "earliest" => Ok(0),
        text => read_time(text, input.view.now_ms as i64),
    };
    Ok(json!({ "from_ms": from_ms.map_err(|why| Fault { field: Some("from"), error: AdminError::invalid(why) })? }))
}

fn preview(view: &View, answer: Value) -> Result<Html> {
    let TestedEvents { events } = serde_json::from_value(answer).map_err(|_| AdminError::wrong_reply())?;
    Ok(deliveries::tested(view, &events))
}
