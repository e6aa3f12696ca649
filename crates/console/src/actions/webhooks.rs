// SPDX-License-Identifier: Apache-2.0
//! The actions on webhooks.

use super::input::{Fault, Input};
use super::row::{ACTION, Action, Control, Field, NAME, Risk};
use ops::text::moment::read_duration_ms;
use serde_json::{Value, json};

const WEBHOOK: Action = Action { then: "webhook?name", ..ACTION };
const URL: Field = Field::text("url", ("Address", "地址")).example("https://example.com/in");
const AUTHORIZATION: Field =
    Field::new("authorization", ("Header Authorization", "Authorization 请求头"), Control::Password);
const MODE: Field =
    Field::new("mode", ("Content mode", "内容模式"), Control::Choice(&["binary", "structured"])).hint((
        "binary: the body is the data. structured: the body is the event.",
        "binary：请求体是数据。structured：请求体是整个事件。",
    ));
const ORDERED: Field = Field::new("ordered", ("In order by key", "按键保序"), Control::Choice(&["false", "true"]));
const RATE: Field =
    Field::number("rate", ("Requests in a second; 0 sets no limit", "每秒请求数，0 表示不限")).example("0");
const ATTEMPTS: Field =
    Field::number("attempts", ("Attempts for an event; 0 sets no limit", "每个事件的尝试次数，0 表示不限"))
        .example("0");
const FORWARD: Field = Field::text("forward", ("Forwarded headers", "转发的消息头")).example("tenant,x-request-id");
const REPLY: Field = Field::text("reply", ("Topic for replies", "回复事件的主题"));
const SAVE: Action = Action { operation: "save_webhook", body: definition, command, ..WEBHOOK };

pub static ACTIONS: &[Action] = &[
    Action {
        id: "create-webhook",
        title: ("Create webhook", "创建 Webhook"),
        effect: (
            "The broker makes a signing secret, and shows the secret once.",
            "服务器会生成签名密钥，且只显示一次。",
        ),
        fields: &[
            NAME,
            URL.required()
                .hint(("A private address needs the setting egress.allow.", "内网地址需要加入配置项 egress.allow。")),
            AUTHORIZATION.hint(("Optional. The broker encrypts the value.", "可选，服务器会加密保存。")),
            MODE,
            ORDERED,
            RATE,
            ATTEMPTS,
            FORWARD,
            REPLY,
        ],
        new_by: Some("webhook"),
        ..SAVE
    },
    Action {
        id: "change-webhook",
        title: ("Change", "修改"),
        effect: (
            "The webhook keeps its secret, and acts with your rights.",
            "Webhook 保留原密钥，并改用你的权限执行。",
        ),
        fields: &[
            URL.hint(("An empty field keeps the address.", "留空则保持原地址。")),
            AUTHORIZATION.hint(("A value replaces all further headers.", "填写后将替换全部附加请求头。")),
            MODE,
            ORDERED,
            RATE,
            ATTEMPTS,
            FORWARD,
            REPLY,
        ],
        ..SAVE
    },
    Action {
        id: "set-webhook-oauth",
        title: ("OAuth", "OAuth"),
        effect: (
            "Each request carries an access token of this client. An empty form ends OAuth.",
            "每个请求都会带上该客户端的访问令牌，全部留空则停用 OAuth。",
        ),
        fields: &[
            Field::text("token_url", ("Token URL", "令牌地址")).example("https://example.com/oauth/token"),
            Field::text("client", ("Client id", "客户端 ID")),
            Field::new("secret", ("Client secret", "客户端密钥"), Control::Password),
            Field::text("scopes", ("Scopes", "权限范围")).example("read,write"),
        ],
        body: |it| {
            let scopes = Vec::from_iter(it.get("scopes").split([',', ' ']).filter(|name| !name.is_empty()));
            Ok(json!({
                "oauth_token_url": it.get("token_url").trim(), "oauth_client_id": it.get("client"),
                "oauth_client_secret": it.optional("secret"), "oauth_scopes": scopes,
            }))
        },
        command: |it| {
            let client = "--oauth-token-url={token_url} --oauth-client-id={client} --oauth-scopes={scopes}";
            it.optional("token_url").and(it.line(&format!("webhook create {{name}} {client} --namespace={{ns}}")))
        },
        ..SAVE
    },
    Action {
        id: "test-webhook",
        title: ("Send a test event", "发送测试事件"),
        effect: (
            "The endpoint gets one signed event of the type polylog.test. The attempts show the answer.",
            "端点将收到一个类型为 polylog.test 的签名事件，响应会显示在尝试记录中。",
        ),
        operation: "test_webhook",
        command: |it| it.line("webhook test {name} --namespace={ns}"),
        ..WEBHOOK
    },
    Action {
        id: "pause-webhook",
        takes_several: true,
        title: ("Pause", "暂停"),
        effect: (
            "Events wait in the webhook's queue. An event that grows too old becomes a dead letter.",
            "事件将在 Webhook 的队列中等待，超过最长重试时间的事件会转为死信。",
        ),
        risk: Risk::Disrupts,
        fields: &[Field::text("reason", ("Reason", "原因"))],
        operation: "pause_webhook",
        body: |it| Ok(json!({ "reason": it.optional("reason") })),
        command: |it| it.line("webhook pause {name} --reason={reason} --namespace={ns}"),
        ..WEBHOOK
    },
    Action {
        id: "set-webhook-owner",
        title: ("Change the owner", "更改所有者"),
        effect: (
            "The webhook acts with the new owner's rights, also for the events that a denial has held back.",
            "Webhook 将以新所有者的权限运行，因权限被拒而积压的事件也会发出。",
        ),
        risk: Risk::Disrupts,
        fields: &[Field::text("user", ("New owner", "新所有者")).required()],
        operation: "set_webhook_owner",
        body: |it| Ok(json!({ "user": it.get("user") })),
        command: |it| it.line("webhook set-owner {name} {user} --namespace={ns}"),
        ..WEBHOOK
    },
    Action {
        id: "resume-webhook",
        takes_several: true,
        title: ("Resume", "恢复"),
        effect: ("The endpoint gets the waiting events.", "端点将收到等待中的事件。"),
        operation: "resume_webhook",
        command: |it| it.line("webhook resume {name} --namespace={ns}"),
        ..WEBHOOK
    },
    Action {
        id: "rotate-webhook",
        title: ("Rotate the secret", "轮换密钥"),
        effect: (
            "Requests carry both signatures for a while. Give the endpoint the new secret in that time.",
            "一段时间内请求会同时带有新旧两个签名，请在此期间为端点更换密钥。",
        ),
        risk: Risk::Disrupts,
        fields: &[Field::new("overlap", ("The old secret signs for", "旧密钥继续签名的时长"), super::row::DURATION)
            .example("24h")],
        operation: "rotate_webhook",
        body: |it| Ok(json!({ "overlap_ms": overlap_ms(it)? })),
        command: |it| it.line("webhook rotate {name} --overlap={overlap} --namespace={ns}"),
        ..WEBHOOK
    },
    Action {
        id: "delete-webhook",
        takes_several: true,
        title: ("Delete", "删除"),
        effect: (
            "Removes the webhook, its waiting events and its dead letters.",
            "删除 Webhook 及其等待中的事件和死信。",
        ),
        risk: Risk::DestroysData,
        operation: "delete_webhook",
        command: |it| it.line("webhook delete {name} --namespace={ns}"),
        then: "webhooks",
        ..ACTION
    },
];

pub fn overlap_ms(input: &Input) -> Result<Option<i64>, Fault> {
    let overlap_ms = input.optional("overlap").map(|text| read_duration_ms(text.trim())).transpose();
    let advice = ("Enter a time such as 0s, 30m or 24h.", "请输入时长，例如 0s、30m 或 24h。");
    overlap_ms.map_err(|_| input.fault("overlap", advice))
}

fn definition(input: &Input) -> Result<Value, Fault> {
    Ok(json!({
        "url": input.optional("url").map(str::trim),
        "headers": input.optional("authorization").map(|value| json!({ "authorization": value })),
        "mode": input.optional("mode"),
        "ordered": input.get("ordered") == "true",
        "rate_max": input.number("rate")?.unwrap_or(0),
        "attempts_max": input.number("attempts")?.unwrap_or(0),
        "forwarded_headers": Vec::from_iter(input.get("forward").split([',', ' ']).filter(|name| !name.is_empty())),
        "reply_topic": input.get("reply"),
    }))
}

fn command(input: &Input) -> Option<String> {
    let ordered = input.get("ordered") == "true";
    let header = if input.optional("authorization").is_some() { "--header Authorization" } else { "" };
    input.line(&format!(
        "webhook create {{name}} --url={{url}} {header} --mode={{mode}} --ordered={ordered} --rate={{rate}} \
         --max-attempts={{attempts}} --forward-headers={{forward}} --reply-topic={{reply}} --namespace={{ns}}"
    ))
}
