// SPDX-License-Identifier: Apache-2.0
//! The actions on the rules, channels and silences of alerts.

use super::input::{Fault, Input};
use super::row::{ACTION, Action, Control, Field, NAME, Risk};
use ops::alerts::{AlertSeries, ChannelKind};
use ops::text::moment::read_duration_ms;
use serde_json::{Value, json};

const GLOBAL: Action = Action { is_global: true, ..ACTION };
const SEVERITIES: Control = Control::Choice(&["warning", "critical"]);
const PATTERN: Field = Field::text("pattern", ("Objects", "对象"))
    .example("*")
    .hint(("A name, in which * stands for any text.", "对象名称，其中 * 表示任意文本。"));
const NAMESPACE: Field = Field::text("vhost", ("Only in the namespace", "仅限命名空间"));
const SIDE: Field = Field::new("side", ("Fires", "触发方向"), Control::Choice(&["above", "below"]));
const THRESHOLD: Field = Field::number("threshold", ("Threshold", "阈值")).required().example("1000");
const DURATION: Field = Field::new("duration", ("Duration", "持续时间"), super::row::DURATION).required().example("5m");
const GROWING: Field = Field::new("growing", ("Only while growing", "仅在增长时"), Control::Choice(&["false", "true"]));
const SEVERITY: Field = Field::new("severity", ("Severity", "级别"), SEVERITIES);
const ENABLED: Field = Field::new("enabled", ("Enabled", "启用"), Control::Choice(&["true", "false"]));

pub static ACTIONS: &[Action] = &[
    Action {
        id: "add-alert-rule",
        title: ("Add rule", "添加规则"),
        effect: (
            "The rule fires for each object whose series stays beyond the threshold.",
            "对象的指标持续超过阈值时，规则会为该对象触发告警。",
        ),
        fields: &[
            NAME,
            Field::new("series", ("Series", "指标"), Control::Choice(AlertSeries::WORDS)),
            PATTERN,
            NAMESPACE,
            SIDE,
            THRESHOLD,
            DURATION,
            SEVERITY,
        ],
        operation: "save_alert_rule",
        body: rule,
        new_by: Some("alert_rule"),
        command: rule_command,
        then: "alerts?tab=rules",
        ..GLOBAL
    },
    Action {
        id: "change-alert-rule",
        title: ("Change", "修改"),
        effect: ("The next evaluation uses the changed rule.", "下一次评估将使用修改后的规则。"),
        fields: &[ENABLED, PATTERN, NAMESPACE, SIDE, THRESHOLD, DURATION, GROWING, SEVERITY],
        operation: "save_alert_rule",
        body: rule,
        command: rule_command,
        then: "alerts?tab=rules",
        ..GLOBAL
    },
    Action {
        id: "delete-alert-rule",
        title: ("Delete", "删除"),
        effect: ("The rule's alerts resolve.", "该规则的告警将被解除。"),
        risk: Risk::Disrupts,
        operation: "delete_alert_rule",
        command: |it| it.line("alert rule delete {name}"),
        then: "alerts?tab=rules",
        ..GLOBAL
    },
    Action {
        id: "reset-alert-rule",
        title: ("Reset", "恢复默认"),
        effect: ("Restores the defaults of this built-in rule.", "恢复此内置规则的默认设置。"),
        operation: "delete_alert_rule",
        command: |it| it.line("alert rule delete {name}"),
        then: "alerts?tab=rules",
        ..GLOBAL
    },
    Action {
        id: "set-alert-channel",
        title: ("Add channel", "添加渠道"),
        effect: (
            "The broker encrypts the address and the secret. The channel replaces a channel of the same name.",
            "服务器会加密保存地址和密钥，同名渠道会被替换。",
        ),
        fields: &[
            NAME,
            Field::new("kind", ("Kind", "类型"), Control::Choice(ChannelKind::WORDS)),
            Field::new("url", ("Address", "地址"), Control::Password)
                .required()
                .hint(("A private address needs the setting egress.allow.", "内网地址需要加入配置项 egress.allow。")),
            Field::new("secret", ("Signing secret", "签名密钥"), Control::Password).hint((
                "For a DingTalk or Feishu bot that checks signatures. A webhook without a secret gets a new one.",
                "用于开启了加签的钉钉或飞书机器人。Webhook 留空则自动生成。",
            )),
            Field::new("severity", ("Lowest severity", "最低级别"), SEVERITIES),
        ],
        operation: "save_alert_channel",
        body: |it| {
            let kind = it.get("kind");
            let url = it.get("url").trim();
            let secret = it.optional("secret");
            Ok(json!({ "kind": kind, "url": url, "secret": secret, "severity_min": it.get("severity") }))
        },
        command: |it| it.line("alert channel set {name} --kind={kind} --severity={severity}"),
        then: "alerts?tab=channels",
        ..GLOBAL
    },
    Action {
        id: "test-alert-channel",
        title: ("Test", "测试"),
        effect: ("Sends one test notification from this node.", "从当前节点发送一条测试通知。"),
        operation: "test_alert_channel",
        command: |it| it.line("alert channel test {name}"),
        then: "alerts?tab=channels",
        ..GLOBAL
    },
    Action {
        id: "delete-alert-channel",
        takes_several: true,
        title: ("Delete", "删除"),
        effect: ("The channel gets no further notification.", "该渠道将不再收到通知。"),
        risk: Risk::Disrupts,
        operation: "delete_alert_channel",
        command: |it| it.line("alert channel delete {name}"),
        then: "alerts?tab=channels",
        ..GLOBAL
    },
    Action {
        id: "silence",
        title: ("Silence", "静默"),
        effect: (
            "Matching alerts stay in the list, but reach no channel until the silence ends.",
            "静默期间，匹配的告警仍会显示在列表中，但不会发送通知。",
        ),
        fields: &[
            Field::text("rule", ("Rules", "规则")).example("*"),
            PATTERN,
            NAMESPACE,
            DURATION.example("2h"),
            Field::text("comment", ("Reason", "原因")),
        ],
        operation: "add_alert_silence",
        names: &[],
        body: |it| {
            Ok(json!({
                "rule": it.get("rule"), "pattern": it.get("pattern"), "namespace": it.get("vhost"),
                "duration_ms": duration_ms(it)?, "comment": it.get("comment"),
            }))
        },
        command: |it| {
            it.line(
                "alert silence add --for={duration} --rule={rule} --pattern={pattern} --namespace={vhost} \
                 --comment={comment}",
            )
        },
        then: "alerts?tab=silences",
        ..GLOBAL
    },
    Action {
        id: "end-silence",
        takes_several: true,
        title: ("End", "结束"),
        effect: ("Alerts that still fire reach the channels.", "仍在触发的告警将发送通知。"),
        operation: "end_alert_silence",
        command: |it| it.line("alert silence end {name}"),
        then: "alerts?tab=silences",
        ..GLOBAL
    },
];

fn duration_ms(input: &Input) -> Result<i64, Fault> {
    let advice = ("Enter a time such as 30s, 5m or 2h.", "请输入时长，例如 30s、5m 或 2h。");
    read_duration_ms(input.get("duration").trim()).map_err(|_| input.fault("duration", advice))
}

fn rule(input: &Input) -> Result<Value, Fault> {
    let threshold = input.get("threshold").trim().parse().ok().filter(|number: &f64| number.is_finite());
    let switch = |name| input.optional(name).map(|word| word == "true");
    Ok(json!({
        "series": input.optional("series"),
        "pattern": input.optional("pattern").unwrap_or("*"),
        "namespace": input.get("vhost"),
        "below": input.get("side") == "below",
        "threshold": threshold.ok_or_else(|| input.fault("threshold", ("Enter a number.", "请输入数字。")))?,
        "duration_ms": duration_ms(input)?,
        "growing": switch("growing"),
        "severity": input.get("severity"),
        "enabled": switch("enabled"),
    }))
}

fn rule_command(input: &Input) -> Option<String> {
    let side = if input.get("side") == "below" { "below" } else { "above" };
    input.line(&format!(
        "alert rule set {{name}} --series={{series}} --pattern={{pattern}} --namespace={{vhost}} \
         --{side}={{threshold}} \
         --for={{duration}} --growing={{growing}} --severity={{severity}} --enabled={{enabled}}"
    ))
}
