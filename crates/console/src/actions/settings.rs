// SPDX-License-Identifier: Apache-2.0
//! The actions on central settings. A form's address names the revision that the viewer saw.

use super::input::{Fault, Input, quoted};
use super::row::{ACTION, Action, Field, Risk};
use ops::admin::AdminError;
use serde_json::{Value, json};

const COMMENT: Field = Field::text("comment", ("Comment", "备注"))
    .hint(("The history shows this reason beside your name.", "历史记录会在你的用户名旁显示此原因。"));
const SETTINGS: Action = Action {
    is_global: true,
    names: &[],
    fields: &[COMMENT],
    operation: "change_settings",
    then: "settings",
    ..ACTION
};

pub static ACTIONS: &[Action] = &[
    Action {
        id: "set-setting",
        title: ("Change", "修改"),
        effect: (
            "The value holds for every node whose own file, environment and flags do not set it.",
            "此值对所有节点生效，除非节点自己的配置文件、环境变量或命令行参数已设置该项。",
        ),
        fields: &[Field::text("value", ("Value", "值")), COMMENT],
        body: |it| change(it, it.get("value").into()),
        command: |it| line(it, &format!("set {}", quoted(&format!("{}={}", it.get("name"), it.get("value"))))),
        ..SETTINGS
    },
    Action {
        id: "unset-setting",
        title: ("Unset", "清除"),
        effect: ("The nodes return to the default.", "各节点将恢复为默认值。"),
        body: |it| change(it, Value::Null),
        command: |it| line(it, &format!("unset {}", quoted(it.get("name")))),
        ..SETTINGS
    },
    Action {
        id: "roll-back-settings",
        title: ("Roll back to this revision", "回滚到此版本"),
        effect: (
            "A new revision restores all central values of this revision. The history keeps every step.",
            "新版本将恢复此版本的全部集中配置，历史记录保留每一步。",
        ),
        risk: Risk::Disrupts,
        operation: "roll_back_settings",
        body: |it| {
            Ok(json!({ "revision": number(it, "revision")?, "to": number(it, "name")?, "comment": it.get("comment") }))
        },
        command: |it| line(it, &format!("rollback {}", quoted(it.get("name")))),
        then: "settings?tab=history",
        ..SETTINGS
    },
];

fn change(input: &Input, value: Value) -> Result<Value, Fault> {
    let values = json!({ input.get("name"): value });
    Ok(json!({ "revision": number(input, "revision")?, "values": values, "comment": input.get("comment") }))
}

fn number(input: &Input, name: &str) -> Result<u64, Fault> {
    let error = || AdminError::invalid("the address of this form names no revision");
    input.get(name).parse().map_err(|_| Fault { field: None, error: error() })
}

fn line(input: &Input, verb: &str) -> Option<String> {
    let options = input.line("--comment={comment}")?;
    Some(options.replacen("polylog", &format!("polylog settings {verb}"), 1))
}
