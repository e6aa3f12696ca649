// SPDX-License-Identifier: Apache-2.0
//! Alerts of all namespaces: the firing alerts for everybody, and rules, channels and silences for administrators.

use crate::actions::{button, primary};
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, Tone, text};
use crate::view::View;
use crate::words::Words;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::Result;
use ops::admin::alerts::AlertChannel;
use ops::alerts::{Alert, AlertRule, AlertSeries, AlertSeverity, AlertSilence, AlertState, ObjectKind, built_in_rules};
use ops::docs::Link;

const NAME: Words = ("Name", "名称");
const RULE: Words = ("Rule", "规则");
const OBJECTS: Words = ("Objects", "对象");
const SEVERITY: Words = ("Severity", "级别");
const STATE: Words = ("State", "状态");
/// A tab's id, the operation of its list, its title and its sentence.
const TABS: [(&str, &str, Words, Words); 5] = [
    (
        "firing",
        "alerts",
        ("Firing", "触发中"),
        ("An alert fires while an object breaks a rule.", "对象违反规则期间，告警会持续触发。"),
    ),
    (
        "history",
        "alerts",
        ("History", "历史"),
        ("The history keeps 1,000 resolved alerts.", "历史中保留 1,000 条已恢复的告警。"),
    ),
    (
        "rules",
        "alert_rules",
        ("Rules", "规则"),
        ("A rule watches one series of many objects.", "一条规则监控多个对象的同一项指标。"),
    ),
    (
        "channels",
        "alert_channels",
        ("Channels", "通知渠道"),
        ("A channel tells a webhook, Slack, DingTalk or Feishu.", "渠道把告警发送到 Webhook、Slack、钉钉或飞书。"),
    ),
    (
        "silences",
        "alert_silences",
        ("Silences", "静默"),
        ("A silence keeps alerts out of the channels for a while.", "静默在一段时间内阻止告警发送通知。"),
    ),
];

pub async fn show(view: &View<'_>) -> Result<Screen> {
    let allowed: Vec<_> = TABS.iter().filter(|tab| view.backend.allows(tab.1)).map(|tab| (tab.0, tab.2)).collect();
    let (tabs, tab) = parts::tabs(view, &allowed);
    let (_, operation, _, sentence) = TABS.into_iter().find(|known| known.0 == tab).unwrap_or(TABS[0]);
    let create = match tab {
        "rules" => primary(view, "add-alert-rule", &[]),
        "silences" => primary(view, "silence", &[("duration", "2h")]),
        _ => primary(view, "set-alert-channel", &[]),
    };
    let nothing = |picture, title, line| {
        parts::nothing(view, picture, title, sentence, html! { (create) (parts::command(view.look, line)) })
    };
    let ask = view.ask(operation);
    let content = match tab {
        "rules" => ask.page().await.map(|list| rules(view, &list.rows).listing(&list, html! {})),
        "history" => {
            let offer = parts::command(view.look, "polylog alert history");
            let title = ("No alert has resolved yet", "还没有已恢复的告警");
            let nothing = parts::no_objects(view, lu::LuClock, title, sentence, offer);
            ask.with("resolved", true).page().await.map(|list| history(view, &list.rows).listing(&list, nothing))
        }
        "channels" => {
            let line = "polylog alert channel set team --kind slack";
            let nothing = nothing(lu::LuSend, ("No channels yet", "还没有通知渠道"), line);
            ask.page().await.map(|list| channels(view, &list.rows).listing(&list, nothing))
        }
        "silences" => {
            let nothing = nothing(lu::LuBellOff, ("No silences", "没有静默"), "polylog alert silence add --for 2h");
            ask.page().await.map(|list| silences(view, &list.rows).listing(&list, nothing))
        }
        _ => {
            let offer = parts::command(view.look, "polylog alert list");
            let nothing = parts::no_objects(view, lu::LuCircleCheck, ("No alert fires", "没有告警"), sentence, offer);
            ask.page().await.map(|list| firing(view, &list.rows).listing(&list, nothing))
        }
    };
    let body = html! { @if allowed.len() > 1 { (tabs) } (problem(view, tab).await) (parts::or_failure(view, content)) };
    Ok(Screen::new("alerts", view.t(("Alerts", "告警")), body).state(view.t(sentence)).buttons(create))
}

/// Warns above the firing alerts if nobody may hear of them.
async fn problem(view: &View<'_>, tab: &str) -> Html {
    if tab != "firing" || !view.backend.allows("alert_channels") {
        return html! {};
    }
    let words = match view.ask("alert_channels").rows::<AlertChannel>().await {
        Ok(all) if all.is_empty() && !view.alerts.is_empty() => {
            ("No channel exists, so nobody gets these alerts.", "还没有通知渠道，没有人会收到这些告警。")
        }
        Ok(all) if all.iter().any(|channel| channel.failing) => ("A channel is failing.", "有通知渠道发送失败。"),
        _ => return html! {},
    };
    let address = view.link("alerts", &[("tab", "channels")]);
    html! { p.notice.warn { (parts::icon(lu::LuTriangleAlert)) a href=(address) { (view.t(words)) } } }
}

fn history<'a>(view: &'a View, alerts: &'a [Alert]) -> Table<'a, Alert> {
    let lasted_ms = |it: &Alert| it.resolved_ms.unwrap_or(view.now_ms).saturating_sub(it.fired_ms);
    Table::new(view, alerts)
        .text(("Object", "对象"), |it| object(view, it))
        .by("name")
        .text(("At its worst", "最严重时"), |it| cause(view, it))
        .by("summary")
        .number(("Fired", "触发时间"), |it| text::moment(view, it.fired_ms))
        .by("fired_ms")
        .number(("Lasted", "持续时间"), |it| text::duration(view, lasted_ms(it)))
        .by("duration_ms")
        .text(SEVERITY, |it| severity(view, it.severity))
        .by("severity")
        .text(RULE, |it| text::code(&it.rule))
        .by("rule")
}

pub fn firing<'a>(view: &'a View, alerts: &'a [Alert]) -> Table<'a, Alert> {
    let table = Table::new(view, alerts)
        .text(STATE, |it| match it.state {
            AlertState::Silenced => parts::state(Tone::Idle, view.t(("Silenced", "已静默"))),
            AlertState::Suppressed => parts::state(Tone::Idle, view.t(("Suppressed", "已抑制"))),
            AlertState::Firing | AlertState::Resolved | AlertState::Pending => severity(view, it.severity),
        })
        .by_words("status", &["critical", "warning", "silenced", "suppressed"])
        .text(("Object", "对象"), |it| object(view, it))
        .by("name")
        .text(("Cause", "原因"), |it| cause(view, it))
        .by("summary")
        .text(RULE, |it| text::code(&it.rule))
        .by("rule")
        .aside(("Help", "帮助"), |it| {
            html! { a href=(Link::remedy(it.series).path()) { (view.t(("Remedy", "处理方法"))) } }
        })
        .number(("Fired", "触发时间"), |it| {
            text::maybe((it.state != AlertState::Pending).then_some(it.fired_ms), |ms| text::moment(view, ms))
        })
        .by("fired_ms");
    if !view.backend.allows("add_alert_silence") {
        return table;
    }
    table.actions(|it| {
        let namespace = it.namespace.as_deref().unwrap_or_default();
        let fields = [("rule", &*it.rule), ("pattern", &*it.name), ("vhost", namespace), ("duration", "2h")];
        html! { @if it.state == AlertState::Firing { (button(view, "silence", &fields)) } }
    })
}

fn object(view: &View, alert: &Alert) -> Html {
    let (kind, page) = match alert.kind {
        ObjectKind::Group => (("Group", "消费组"), "group"),
        ObjectKind::Topic => (("Topic", "主题"), "topic"),
        ObjectKind::Queue => (("Queue", "队列"), "queue"),
        ObjectKind::Job => (("SQL job", "SQL 作业"), "sql-job"),
        ObjectKind::Table => (("Table", "表"), "table"),
        ObjectKind::Trigger => (("Trigger", "触发器"), "trigger"),
        ObjectKind::Webhook => (("Webhook", "Webhook"), "webhook"),
        ObjectKind::Link => (("Link", "站点链接"), "link"),
        ObjectKind::Site => (("Namespace", "命名空间"), "links"),
        ObjectKind::User => (("User", "用户"), "clients"),
        ObjectKind::Node => (("Node", "节点"), "nodes"),
        ObjectKind::Shard => (("Shard", "分片"), "nodes"),
    };
    let mut fields = Vec::new();
    if let Some(namespace) = &alert.namespace {
        fields.extend([("name", alert.name.as_str()), ("ns", namespace.as_str())]);
        fields.extend(alert.protocol.as_deref().map(|protocol| ("protocol", protocol)));
    }
    html! {
        span.muted { (view.t(kind)) " " }
        a href=(view.link(page, &fields)) { (text::name(&alert.name)) }
        @if let Some(other) = alert.namespace.as_ref().filter(|it| **it != view.namespace) { " " (parts::badge(other)) }
    }
}

fn cause(view: &View, alert: &Alert) -> Html {
    html! { div.wraps {
        (detail(view, alert))
        @if let Some(words) = &alert.detail { " " span.muted lang="en" { (text::long(words)) } }
    } }
}

fn detail(view: &View, alert: &Alert) -> String {
    let value = text::rounded(alert.value);
    let age = text::duration(view, (alert.value * 1e3) as u64);
    let node = alert.node.unwrap_or(0);
    match alert.series {
        AlertSeries::Lag => say!(view, "Lag of {value}", "堆积 {value} 条"),
        AlertSeries::LagSeconds => say!(view, "{age} behind", "消费延迟 {age}"),
        AlertSeries::Members => say!(view, "Members: {value}", "{value} 个成员"),
        AlertSeries::Backlog => say!(view, "Backlog of {value}", "堆积 {value} 条"),
        AlertSeries::Unattended => say!(view, "Backlog of {value}, no consumer", "堆积 {value} 条，没有消费者"),
        AlertSeries::InRate => say!(view, "{value} messages a second", "每秒 {value} 条消息"),
        AlertSeries::TrafficPercent => say!(view, "{value} % of yesterday's traffic", "流量为昨天的 {value}%"),
        AlertSeries::DeadLetters => say!(view, "New dead letters: {value}", "新增 {value} 条死信"),
        AlertSeries::QueueDrops => say!(view, "Dropped or refused messages: {value}", "丢弃或拒绝了 {value} 条消息"),
        AlertSeries::NodeDrops => say!(view, "Dropped messages: {value}", "丢弃了 {value} 条消息"),
        AlertSeries::SqlJobFailed => view.t(("The job has failed", "作业已失败")).to_owned(),
        AlertSeries::SqlJobWaiting => view.t(("The job does not run", "作业未在运行")).to_owned(),
        AlertSeries::TriggerStopped | AlertSeries::WebhookStopped => {
            view.t(("The broker has stopped the delivery", "服务器已停止投递")).to_owned()
        }
        AlertSeries::TriggerLost => say!(view, "Records lost to retention: {value}", "{value} 条消息未读即被删除"),
        AlertSeries::WebhookFailing => view.t(("The endpoint fails", "端点调用失败")).to_owned(),
        AlertSeries::LinkLag => say!(view, "{age} behind its source", "落后源端 {age}"),
        AlertSeries::LinkBroken => view.t(("The link does not work", "链接已中断")).to_owned(),
        AlertSeries::LinkMissed => say!(view, "Records lost to retention: {value}", "{value} 条消息未传输即被删除"),
        AlertSeries::LinkIncidents => say!(view, "Open incidents: {value}", "{value} 起事故尚未确认"),
        AlertSeries::LinkSplit => view.t(("Both sites are home", "两个站点都是主站点")).to_owned(),
        AlertSeries::Orphans => say!(view, "Orphans: {value}", "{value} 条孤儿消息"),
        AlertSeries::ShardUnserved => view.t(("No node serves the shard", "没有节点承载该分片")).to_owned(),
        AlertSeries::TakeOvers => say!(view, "Take-overs in ten minutes: {value}", "十分钟内被接管 {value} 次"),
        AlertSeries::NodeLost => view.t(("The node is lost", "节点失联")).to_owned(),
        AlertSeries::Throttled => say!(view, "Throttled on node {node}", "在节点 {node} 上被限流"),
        AlertSeries::DiskPercent => say!(view, "Disk at {value} %", "磁盘已用 {value}%"),
        AlertSeries::DiskHoursLeft => say!(view, "Disk full in {value} h", "磁盘将在 {value} 小时后写满"),
        AlertSeries::DiskFull => view.t(("The disk is full", "磁盘已满")).to_owned(),
        AlertSeries::BucketFailing => view.t(("Requests to the bucket fail", "存储桶请求失败")).to_owned(),
        AlertSeries::ExpiryHeld => {
            say!(view, "Check the clock: expiry resumes within an hour", "请检查时钟：过期清理将在一小时内恢复")
        }
        AlertSeries::PeerUnhealthy => view.t(("Away, lagging or full", "失联、落后或磁盘已满")).to_owned(),
        AlertSeries::PeerUnavailableBytes => say!(view, "No peer can supply {value} bytes", "{value} 字节没有可用副本"),
        AlertSeries::FailureTolerance => say!(view, "Machines that may fail: {value}", "还可容忍 {value} 台机器故障"),
        AlertSeries::LogStoresFailing => say!(view, "Failing log stores: {value}", "{value} 个日志存储出现故障"),
        AlertSeries::BackupAge | AlertSeries::InstantAge => say!(view, "No backup for {age}", "已有 {age}没有备份"),
        AlertSeries::CertificateDaysLeft => say!(view, "Certificate has {value} d left", "证书剩余 {value} 天"),
        AlertSeries::LoginsFailing => view.t(("Logins cannot be verified", "无法验证登录")).to_owned(),
        AlertSeries::NodeDegraded => view.t(("The node is degraded", "节点已降级")).to_owned(),
        AlertSeries::DamagedFiles => say!(view, "Damaged files: {value}", "{value} 个文件损坏"),
        AlertSeries::LogStoresUnused => view.t(("The log stores are not in use yet", "日志存储尚未启用")).to_owned(),
        AlertSeries::PoolEmpty => view.t(("Served outside its pool", "由资源池之外的节点承载")).to_owned(),
        AlertSeries::UnreadNamespaces => say!(view, "Unchecked namespaces: {value}", "{value} 个命名空间未能检查"),
        AlertSeries::ShardZeroUnreachable => view.t(("Shard 0 is unreachable", "无法访问分片 0")).to_owned(),
    }
}

fn severity(view: &View, severity: AlertSeverity) -> Html {
    let word = if severity == AlertSeverity::Critical { ("Critical", "严重") } else { ("Warning", "警告") };
    parts::state(parts::severity_tone(severity), view.t(word))
}

fn objects(view: &View, pattern: &str, namespace: Option<&String>) -> Html {
    html! {
        @if pattern == "*" { span.muted { (view.t(("All", "全部"))) } } @else { (text::code(pattern)) }
        @if let Some(namespace) = namespace { " " (parts::badge(namespace)) }
    }
}

fn rules<'a>(view: &'a View, rules: &'a [AlertRule]) -> Table<'a, AlertRule> {
    let defaults = built_in_rules();
    let actions = move |it: &AlertRule| {
        let units = [(3_600_000, "h"), (60_000, "m"), (1000, "s")];
        let is_whole =
            |unit: &(u64, &str)| it.duration_ms.is_multiple_of(unit.0) && unit.0 <= it.duration_ms.max(1_000);
        let (unit_ms, unit) = units.into_iter().find(is_whole).unwrap_or((1, "ms"));
        let duration = format!("{}{unit}", it.duration_ms / unit_ms);
        let threshold = it.threshold.to_string();
        let [enabled, growing] = [it.enabled, it.growing].map(|switch| switch.to_string());
        let fields = [
            ("name", it.name.as_str()),
            ("enabled", &enabled),
            ("pattern", &it.pattern),
            ("vhost", it.namespace.as_deref().unwrap_or_default()),
            ("side", if it.below { "below" } else { "above" }),
            ("threshold", &threshold),
            ("duration", &duration),
            ("growing", &growing),
            ("severity", it.severity.as_str()),
        ];
        html! {
            @if !it.built_in { (button(view, "delete-alert-rule", &fields[..1])) }
            @else if !defaults.contains(it) { (button(view, "reset-alert-rule", &fields[..1])) }
            (button(view, "change-alert-rule", &fields))
        }
    };
    Table::new(view, rules)
        .text(NAME, |it| text::name(&it.name))
        .by("name")
        .text(("Condition", "条件"), |it| {
            html! {
                code { (it.series.as_str()) (if it.below { " < " } else { " > " }) (it.threshold) }
                @if it.growing { " " (parts::badge(view.t(("growing", "且在增长")))) }
            }
        })
        .by("series")
        .number(("Duration", "持续时间"), |it| text::duration(view, it.duration_ms))
        .by("duration_ms")
        .text(OBJECTS, |it| objects(view, &it.pattern, it.namespace.as_ref()))
        .by("pattern")
        .text(SEVERITY, |it| match it.enabled {
            true => severity(view, it.severity),
            false => parts::state(Tone::Idle, view.t(("Off", "已停用"))),
        })
        .by("severity")
        .actions(actions)
}

fn channels<'a>(view: &'a View, channels: &'a [AlertChannel]) -> Table<'a, AlertChannel> {
    let error = |it: &AlertChannel| {
        text::maybe(it.last_error.as_ref().zip(it.last_error_ms), |(error, at_ms)| {
            html! { div.wraps {
                span lang="en" { (text::long(error)) } " " span.muted { (text::moment(view, at_ms)) }
            } }
        })
    };
    Table::new(view, channels)
        .text(NAME, |it| text::name(&it.name))
        .by("name")
        .text(("Receiver", "接收方"), |it| html! { (parts::badge(it.kind.as_str())) " " (text::code(&it.host)) })
        .by("host")
        .text(("Lowest severity", "最低级别"), |it| {
            view.t(match it.severity_min {
                AlertSeverity::Warning => ("Warning", "警告"),
                AlertSeverity::Critical => ("Critical", "严重"),
            })
        })
        .by("severity_min")
        .text(STATE, |it| match (it.failing, it.last_success_ms) {
            (true, _) => parts::state(Tone::Bad, view.t(("Failing", "发送失败"))),
            (false, Some(_)) => parts::state(Tone::Good, view.t(("Works", "正常"))),
            (false, None) => parts::state(Tone::Idle, view.t(("Untested", "未测试"))),
        })
        .by("failing")
        .text(("Last error", "最近错误"), error)
        .by("last_error")
        .selects(&["delete-alert-channel"], |it| [("name", it.name.clone())])
        .actions(|it| {
            let this = [("name", it.name.as_str())];
            html! { (button(view, "test-alert-channel", &this)) (button(view, "delete-alert-channel", &this)) }
        })
}

fn silences<'a>(view: &'a View, silences: &'a [AlertSilence]) -> Table<'a, AlertSilence> {
    Table::new(view, silences)
        .text(("Rules", "规则"), |it| objects(view, &it.rule, None))
        .by("rule")
        .text(OBJECTS, |it| objects(view, &it.pattern, it.namespace.as_ref()))
        .by("pattern")
        .text(("Reason", "原因"), |it| text::name(&it.comment))
        .by("comment")
        .text(("Author", "创建者"), |it| text::name(&it.author))
        .by("author")
        .number(("Ends", "到期"), |it| text::moment(view, it.until_ms))
        .by("until_ms")
        .selects(&["end-silence"], |it| [("name", it.id.clone())])
        .actions(|it| button(view, "end-silence", &[("name", &it.id)]))
}
