// SPDX-License-Identifier: Apache-2.0
//! The actions on inbound webhooks.

use super::input::Input;
use super::row::{ACTION, Action, Control, Field, NAME, Risk};
use super::webhooks::overlap_ms;
use serde_json::json;

const INBOUND: Action = Action { then: "inbound-webhook?name", ..ACTION };
const PROVIDER: Field =
    Field::new("provider", ("Provider", "发送方"), Control::Choice(&["github", "stripe", "standard"]));
const TOPIC: Field = Field::text("topic", ("Topic", "主题")).required();
const SECRET: Field = Field::new("secret", ("The provider's secret", "发送方的密钥"), Control::Password).hint((
    "Without one, the broker makes a secret, and shows it once. Stripe always has its own.",
    "留空则由服务器生成，且只显示一次。Stripe 必须填写其自己的密钥。",
));
const SAVE: Action = Action {
    operation: "save_inbound_webhook",
    body: |it| {
        Ok(json!({ "provider": it.optional("provider"), "topic": it.get("topic"), "secret": it.optional("secret") }))
    },
    command: |it| with_secret(it, "create {name} --provider={provider} --topic={topic}"),
    ..INBOUND
};

pub static ACTIONS: &[Action] = &[
    Action {
        id: "create-inbound-webhook",
        title: ("Create inbound webhook", "创建入站 Webhook"),
        effect: (
            "Whoever knows the secret can write the topic with your rights.",
            "知道密钥的人都能以你的权限写入该主题。",
        ),
        fields: &[NAME, PROVIDER, TOPIC, SECRET],
        new_by: Some("inbound_webhook"),
        ..SAVE
    },
    Action {
        id: "change-inbound-webhook",
        title: ("Change", "修改"),
        effect: ("The webhook keeps its secret.", "Webhook 保留原密钥。"),
        fields: &[TOPIC],
        ..SAVE
    },
    Action {
        id: "rotate-inbound-webhook",
        title: ("Rotate the secret", "轮换密钥"),
        effect: ("Both secrets pass for a while.", "一段时间内新旧两个密钥都有效。"),
        risk: Risk::Disrupts,
        fields: &[
            SECRET,
            Field::new("overlap", ("The old secret passes for", "旧密钥继续有效的时长"), super::row::DURATION)
                .example("24h"),
        ],
        operation: "rotate_inbound_webhook",
        body: |it| Ok(json!({ "secret": it.optional("secret"), "overlap_ms": overlap_ms(it)? })),
        command: |it| with_secret(it, "rotate {name} --overlap={overlap}"),
        ..INBOUND
    },
    Action {
        id: "pause-inbound-webhook",
        takes_several: true,
        title: ("Pause", "暂停"),
        effect: (
            "The provider gets the status 503. GitHub does not try again.",
            "发送方将收到 503，GitHub 不会自动重试。",
        ),
        risk: Risk::Disrupts,
        fields: &[Field::text("reason", ("Reason", "原因"))],
        operation: "pause_inbound_webhook",
        body: |it| Ok(json!({ "reason": it.optional("reason") })),
        command: |it| it.line("inbound-webhook pause {name} --reason={reason} --namespace={ns}"),
        ..INBOUND
    },
    Action {
        id: "resume-inbound-webhook",
        takes_several: true,
        title: ("Resume", "恢复"),
        effect: ("The webhook takes requests again.", "Webhook 将重新接收请求。"),
        operation: "resume_inbound_webhook",
        command: |it| it.line("inbound-webhook resume {name} --namespace={ns}"),
        ..INBOUND
    },
    Action {
        id: "set-inbound-webhook-owner",
        title: ("Change the owner", "更改所有者"),
        effect: (
            "Whoever knows the secret can write the topic with the new owner's rights.",
            "知道密钥的人都能以新所有者的权限写入该主题。",
        ),
        risk: Risk::Disrupts,
        fields: &[Field::text("user", ("New owner", "新所有者")).required()],
        operation: "set_inbound_webhook_owner",
        body: |it| Ok(json!({ "user": it.get("user") })),
        command: |it| it.line("inbound-webhook set-owner {name} {user} --namespace={ns}"),
        ..INBOUND
    },
    Action {
        id: "delete-inbound-webhook",
        takes_several: true,
        title: ("Delete", "删除"),
        effect: ("Removes the webhook and its secret. The topic stays.", "删除 Webhook 及其密钥，主题会保留。"),
        risk: Risk::Disrupts,
        operation: "delete_inbound_webhook",
        command: |it| it.line("inbound-webhook delete {name} --namespace={ns}"),
        then: "inbound-webhooks",
        ..ACTION
    },
];

fn with_secret(input: &Input, verb: &str) -> Option<String> {
    let own = if input.optional("secret").is_some() { "--own-secret" } else { "" };
    input.line(&format!("inbound-webhook {verb} {own} --namespace={{ns}}"))
}
