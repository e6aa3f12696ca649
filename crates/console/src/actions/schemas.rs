// SPDX-License-Identifier: Apache-2.0
//! The actions on subjects and schemas.

use super::input::{Fault, Input};
use super::row::{ACTION, Action, Control, Field, Risk};
use crate::parts::difference;
use crate::view::View;
use maud::{Html, html};
use ops::admin::schemas::read_reference;
use ops::admin::schemas::shapes::SchemaOutcome;
use ops::admin::{AdminError, Result};
use serde_json::{Value, json};

const LEVELS: &[&str] =
    &["BACKWARD", "BACKWARD_TRANSITIVE", "FORWARD", "FORWARD_TRANSITIVE", "FULL", "FULL_TRANSITIVE", "NONE"];
const MODES: &[&str] = &["READWRITE", "READONLY", "READONLY_OVERRIDE", "IMPORT"];

const OFFER: Action = Action {
    id: "add-schema",
    title: ("Register a schema", "注册 Schema"),
    effect: (
        "The schema becomes the subject's next version, if the schema is compatible.",
        "若满足兼容性要求，该 Schema 将成为此 Subject 的下一个版本。",
    ),
    fields: &[
        Field::text("name", ("Subject", "Subject"))
            .required()
            .example("orders-value")
            .hint(("TOPIC-value describes the values of a topic.", "“主题名-value”描述该主题的消息值。")),
        Field::new("format", ("Format", "格式"), Control::Choice(&["AVRO", "PROTOBUF", "JSON"])),
        Field::new("schema", ("Schema", "Schema"), Control::Lines)
            .required()
            .example(r#"{"type": "record", "name": "Order", "fields": [{"name": "id", "type": "string"}]}"#),
        Field::new("uses", ("References", "引用"), Control::Lines)
            .example("money.proto=shop.Money:1")
            .hint(("One NAME=SUBJECT:VERSION on each line.", "每行一个“名称=Subject:版本”。")),
    ],
    operation: "add_schema",
    body: offer,
    has_preview: true,
    preview: outcome,
    command: |it| it.line("schema add {name} FILE --format={format} --reference={uses} --namespace={ns}"),
    then: "subject?name",
    ..ACTION
};
const CONFIGURE: Action = Action {
    fields: &[
        Field::new("compatibility", ("Compatibility", "兼容性"), Control::Choice(LEVELS)).hint((
            "BACKWARD: consumers upgrade first. FORWARD: producers upgrade first. FULL: either order.",
            "BACKWARD：先升级消费者。FORWARD：先升级生产者。FULL：顺序不限。",
        )),
        Field::new("mode", ("Mode", "模式"), Control::Choice(MODES)),
    ],
    operation: "change_schema_config",
    names: &[],
    body: |it| Ok(json!({ "compatibility": it.get("compatibility"), "mode": it.get("mode") })),
    command: |it| it.line("schema config {subject} --compatibility={compatibility} --mode={mode} --namespace={ns}"),
    ..ACTION
};
const DELETE: Action = Action {
    effect: (
        "Serializers no longer find the schema in this subject. Old records still decode.",
        "序列化器将无法在此 Subject 中找到该 Schema，已有消息仍可解码。",
    ),
    risk: Risk::Disrupts,
    command: |it| it.line("schema delete {name} {version} --namespace={ns}"),
    ..ACTION
};
const PURGE: Action = Action {
    effect: (
        "Records with the schema no longer decode, unless another subject has the same schema.",
        "除非其他 Subject 含有相同的 Schema，使用它的消息将无法再解码。",
    ),
    risk: Risk::DestroysData,
    fixed: &[("permanent", "true")],
    command: |it| it.line("schema delete {name} {version} --permanent --namespace={ns}"),
    then: "schemas",
    ..ACTION
};

pub static ACTIONS: &[Action] = &[
    OFFER,
    Action {
        id: "check-schema",
        title: ("Check a schema", "检查 Schema"),
        effect: (
            "The broker compares the schema with the subject, and changes nothing.",
            "仅与此 Subject 比较，不做任何更改。",
        ),
        only_previews: true,
        command: |it| it.line("schema check {name} FILE --format={format} --reference={uses} --namespace={ns}"),
        ..OFFER
    },
    Action {
        id: "configure-subject",
        title: ("Configure", "配置"),
        effect: ("The values apply to this subject's future versions.", "这些值适用于此 Subject 今后的版本。"),
        parameters: &["subject"],
        then: "subject?name",
        ..CONFIGURE
    },
    Action {
        id: "configure-registry",
        title: ("Change the defaults", "修改默认配置"),
        effect: (
            "The values apply to every subject without values of its own.",
            "这些值适用于所有未单独配置的 Subject。",
        ),
        then: "schemas",
        ..CONFIGURE
    },
    Action {
        id: "delete-subject",
        takes_several: true,
        title: ("Delete", "删除"),
        operation: "delete_subject",
        then: "schemas",
        ..DELETE
    },
    Action {
        id: "delete-version",
        title: ("Delete", "删除"),
        operation: "delete_subject_version",
        names: &["name", "version"],
        then: "subject?name&tab=versions",
        ..DELETE
    },
    Action { id: "purge-subject", title: ("Delete for good", "永久删除"), operation: "delete_subject", ..PURGE },
    Action {
        id: "purge-version",
        title: ("Delete for good", "永久删除"),
        operation: "delete_subject_version",
        names: &["name", "version"],
        ..PURGE
    },
];

fn offer(input: &Input) -> std::result::Result<Value, Fault> {
    let references: Option<Vec<_>> = input.lines("uses").map(read_reference).collect();
    let wrong = ("Write one NAME=SUBJECT:VERSION on each line.", "每行填写一个“名称=Subject:版本”。");
    let references = references.ok_or_else(|| input.fault("uses", wrong))?;
    Ok(json!({ "schema": input.get("schema"), "format": input.get("format"), "references": references }))
}

fn outcome(view: &View, answer: Value) -> Result<Html> {
    let outcome: SchemaOutcome = serde_json::from_value(answer).map_err(|_| AdminError::wrong_reply())?;
    let fits = match outcome.version.map(|there| there.version) {
        Some(number) => say!(view, "Version {number} has this schema already.", "版本 {number} 已是此 Schema。"),
        None => view.t(("The schema is compatible.", "该 Schema 兼容。")).to_owned(),
    };
    let breaks = view.t(("The schema is incompatible.", "该 Schema 不兼容。"));
    Ok(html! { (difference::verdict(&outcome.problems, &fits, breaks)) (difference::lines(view, &outcome.lines)) })
}
