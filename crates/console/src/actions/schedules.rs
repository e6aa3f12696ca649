// SPDX-License-Identifier: Apache-2.0
//! The actions on schedules.

use super::input::{Fault, Input};
use super::row::{ACTION, Action, Field, NAME, Risk};
use ops::admin::AdminError;
use ops::admin::events::shapes::TriggerTarget;
use serde_json::{Value, json};

const SCHEDULE: Action = Action { then: "schedule?name", ..ACTION };
const EXPRESSION: Field = Field::text("expression", ("Times", "时间表达式")).required().example("30 2 * * *").hint((
    "Five fields of cron, rate(5 minutes), at(2027-01-31T09:00:00), or EventBridge's cron(…).",
    "五段式 cron、rate(5 minutes)、at(2027-01-31T09:00:00)，或 EventBridge 的 cron(…)。",
));
const ZONE: Field = Field::text("zone", ("Time zone", "时区")).example("UTC");
const TARGET: Field = Field::text("target", ("Target", "目标")).required().example("queue:jobs").hint((
    "topic:NAME, queue:NAME, exchange:NAME:KEY or webhook:NAME.",
    "topic:名称、queue:名称、exchange:名称:路由键 或 webhook:名称。",
));
const PAYLOAD: Field = Field::text("payload", ("Payload", "消息内容")).example("{}");
const SAVE: Action = Action {
    operation: "save_schedule",
    body: definition,
    command: |it| {
        it.line(
            "schedule create {name} --expression={expression} --time-zone={zone} --to={target} --payload={payload} \
             --namespace={ns}",
        )
    },
    ..SCHEDULE
};

pub static ACTIONS: &[Action] = &[
    Action {
        id: "create-schedule",
        title: ("Create schedule", "创建定时计划"),
        effect: ("The schedule publishes with your rights.", "定时计划将以你的权限发布事件。"),
        fields: &[NAME, EXPRESSION, ZONE, TARGET, PAYLOAD],
        new_by: Some("schedule"),
        ..SAVE
    },
    Action {
        id: "change-schedule",
        title: ("Change", "修改"),
        effect: ("New times start now. An empty field keeps its value.", "新的时间从现在起生效，留空的字段保持不变。"),
        fields: &[EXPRESSION, ZONE, TARGET, PAYLOAD],
        ..SAVE
    },
    Action {
        id: "pause-schedule",
        takes_several: true,
        title: ("Pause", "暂停"),
        effect: ("The schedule skips the firings of the pause.", "暂停期间的触发将被跳过。"),
        risk: Risk::Disrupts,
        fields: &[Field::text("reason", ("Reason", "原因"))],
        operation: "pause_schedule",
        body: |it| Ok(json!({ "reason": it.optional("reason") })),
        command: |it| it.line("schedule pause {name} --reason={reason} --namespace={ns}"),
        ..SCHEDULE
    },
    Action {
        id: "resume-schedule",
        takes_several: true,
        title: ("Resume", "恢复"),
        effect: ("The schedule continues with its next firing.", "定时计划将从下一次触发继续。"),
        operation: "resume_schedule",
        command: |it| it.line("schedule resume {name} --namespace={ns}"),
        ..SCHEDULE
    },
    Action {
        id: "set-schedule-owner",
        title: ("Change the owner", "更改所有者"),
        effect: (
            "The schedule acts with the new owner's rights, also for the firings that have waited.",
            "定时计划将以新所有者的权限运行，等待中的触发也会发出。",
        ),
        risk: Risk::Disrupts,
        fields: &[Field::text("user", ("New owner", "新所有者")).required()],
        operation: "set_schedule_owner",
        body: |it| Ok(json!({ "user": it.get("user") })),
        command: |it| it.line("schedule set-owner {name} {user} --namespace={ns}"),
        ..SCHEDULE
    },
    Action {
        id: "delete-schedule",
        takes_several: true,
        title: ("Delete", "删除"),
        effect: ("Removes the schedule. Its published events stay.", "删除定时计划，已发布的事件会保留。"),
        risk: Risk::Disrupts,
        operation: "delete_schedule",
        command: |it| it.line("schedule delete {name} --namespace={ns}"),
        then: "schedules",
        ..ACTION
    },
];

fn definition(input: &Input) -> Result<Value, Fault> {
    let target = input.get("target").trim().parse::<TriggerTarget>();
    let target = target.map_err(|why| Fault { field: Some("target"), error: AdminError::invalid(why) })?;
    Ok(json!({
        "expression": input.get("expression"), "time_zone": input.optional("zone"), "target": target,
        "payload": input.optional("payload"),
    }))
}
