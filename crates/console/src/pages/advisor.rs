// SPDX-License-Identifier: Apache-2.0
//! The advisor's findings: one card for each check, with the objects, the evidence and the commands.
//!
//! The English evidence and remedies come from `/v1`. The Chinese sentences are built here from the same stats.

use super::health;
use crate::actions::button;
use crate::parts::frame::Screen;
use crate::parts::{self, Tone, text};
use crate::view::View;
use crate::words::Words;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::Result;
use ops::advisor::{Advice, Code, Finding, Gap, Object, ObjectKind, Severity, Unchecked, word};
use ops::alerts::HealthWord;

pub async fn show(view: &View<'_>) -> Result<Screen> {
    let advice: Advice = view.ask("advice").passing("unused_ms", "unused_ms").get().await?;
    let sentence = (
        "The advisor looks for skew, lag near retention, unused objects, misused clients and exposure.",
        "诊断会检查负载倾斜、临近保留期的堆积、闲置对象、客户端误用和安全暴露。",
    );
    let command = parts::command(view.look, "polylog doctor");
    let body = html! {
        (health::conditions(view, &advice.health))
        @if advice.findings.is_empty() && advice.health.state == HealthWord::Well {
            section.card.good {
                (parts::no_objects(view, lu::LuCircleCheck, ("Nothing to mend", "没有需要处理的问题"), sentence, command))
            }
        }
        @for alike in advice.findings.chunk_by(|one, other| one.code == other.code) {
            (check(view, alike, advice.omitted.get(&word(&alike[0].code)).copied()))
        }
        @if !advice.unchecked.is_empty() { (unchecked(view, &advice.unchecked)) }
    };
    let state = html! {
        (health::verdict(view, advice.health.state))
        @for severity in [Severity::Serious, Severity::Warning, Severity::Notice] {
            @let count = advice.findings.iter().filter(|finding| finding.severity == severity).count();
            @let (tone, title) = look(severity);
            @if count > 0 { (parts::state(tone, &format!("{} · {count}", view.t(title)))) }
        }
        (view.t(("The advisor only looks, and changes nothing.", "诊断只做检查，不做任何更改。")))
    };
    let again = html! { a.button.primary href=(view.here(&[])) { (view.t(("Check again", "重新检查"))) } };
    // A run asks every partition, so the page does not refresh by itself.
    Ok(Screen::new("advisor", view.t(("Advisor", "诊断")), body).state(state).buttons(again).live(false))
}

fn look(severity: Severity) -> (Tone, Words) {
    match severity {
        Severity::Serious => (Tone::Bad, ("Serious", "严重")),
        Severity::Warning => (Tone::Warn, ("Warning", "警告")),
        Severity::Notice => (Tone::Idle, ("Notice", "提示")),
    }
}

/// The findings of one code, of which there is at least one.
fn check(view: &View, findings: &[Finding], omitted: Option<u64>) -> Html {
    let Finding { code, severity, remedy, .. } = &findings[0];
    let (title, chinese_remedy) = words(*code);
    let (tone, urgency) = look(*severity);
    let aside = html! { span.pairs { code.muted { (word(code)) } (parts::state(tone, view.t(urgency))) } };
    let body = html! {
        p.remedy { @if view.look.is_chinese { (chinese_remedy) } @else { (remedy) } }
        @for finding in findings { div.finding {
            div {
                div.pairs { (subject(view, &finding.object)) }
                p { @if view.look.is_chinese { (chinese_evidence(view, finding)) } @else { (finding.evidence) } }
                @if let Some(change) = &finding.change {
                    p { span.muted { (view.t(("Change: ", "需要修改："))) } code { (change) } }
                }
            }
            div.cure { (parts::command(view.look, &finding.command)) (action(view, finding)) }
        } }
        @if let Some(count) = omitted {
            @let count = text::grouped(count);
            p.finding.muted { (say!(view, "And {count} more of this kind.", "另有 {count} 项同类问题。")) }
        }
    };
    parts::card(view.t(title), aside, body)
}

fn subject(view: &View, object: &Object) -> Html {
    let name = ("name", object.name.as_str());
    let id = object.connection_id.map(|id| id.to_string());
    let address = match (object.kind, &id) {
        (ObjectKind::Node | ObjectKind::Listener | ObjectKind::Storage, _) => view.link("nodes", &[]),
        (ObjectKind::User, _) => view.link("user", &[name]),
        (ObjectKind::Topic, _) => view.link("topic", &[name]),
        (ObjectKind::Queue, _) => view.link("queue", &[name]),
        (ObjectKind::Group, _) => view.link("group", &[name, ("protocol", object.protocol.as_deref().unwrap_or(""))]),
        (ObjectKind::Link, _) => view.link("link", &[name]),
        (ObjectKind::Site, _) => view.link("links", &[]),
        (ObjectKind::Session, _) => view.link("session", &[name]),
        (ObjectKind::Client, Some(id)) => view.link("connection", &[("name", id)]),
        (ObjectKind::Client, None) => view.link("clients", &[("q", &object.name)]),
    };
    let kind = match object.kind {
        ObjectKind::Node => ("Node", "节点"),
        ObjectKind::Listener => ("Listener", "监听器"),
        ObjectKind::Storage => ("Storage", "存储"),
        ObjectKind::User => ("User", "用户"),
        ObjectKind::Topic => ("Topic", "主题"),
        ObjectKind::Queue => ("Queue", "队列"),
        ObjectKind::Group => ("Group", "消费组"),
        ObjectKind::Link => ("Link", "站点链接"),
        ObjectKind::Site => ("Namespace", "命名空间"),
        ObjectKind::Session => ("Session", "会话"),
        ObjectKind::Client => ("Client", "客户端"),
    };
    html! {
        span.muted { (view.t(kind)) } a href=(address) { b { (text::name(&object.name)) } }
        @if let Some(topic) = &object.topic {
            span.muted { (view.t(("in topic", "· 主题"))) } (parts::object(view, "topic", topic))
        }
        @if let Some(user) = &object.user { span.muted { (view.t(("of user", "· 用户"))) } (text::name(user)) }
        @if let Some(protocol) = &object.protocol { (parts::protocol(protocol)) }
    }
}

/// The form that does the same as the finding's command, if the console has one.
fn action(view: &View, finding: &Finding) -> Html {
    let Finding { object, stats, .. } = finding;
    let this = ("name", object.name.as_str());
    let topic = ("name", object.topic.as_deref().unwrap_or(&object.name));
    match finding.code {
        Code::UnusedTopic => button(view, "delete-topic", &[this]),
        Code::UnusedQueue => button(view, "delete-queue", &[this]),
        Code::UnusedGroup => {
            button(view, "delete-group", &[this, ("protocol", object.protocol.as_deref().unwrap_or(""))])
        }
        Code::GuestExists => button(view, "delete-user", &[this]),
        Code::IdleMembers | Code::PartitionSkew | Code::OversizePartition => button(view, "grow-topic", &[topic]),
        Code::LagNearRetention => {
            let limit = [("retention_ms", "retention.ms"), ("retention_bytes", "retention.bytes")].into_iter();
            let doubled =
                limit.filter_map(|(stat, name)| Some(format!("{name}={}", stats.get(stat)?.saturating_mul(2))));
            button(view, "configure-topic", &[topic, ("settings", &doubled.collect::<String>())])
        }
        _ => html! {},
    }
}

fn unchecked(view: &View, all: &[Unchecked]) -> Html {
    let gaps = all.chunk_by(|one, other| one.gap == other.gap).map(|alike| {
        let why = match alike[0].gap {
            Gap::Unavailable => ("A shard or a node did not answer", "分片或节点没有响应"),
            Gap::History => ("Too little history yet", "历史数据尚不足"),
            Gap::Bound => ("Too many objects", "对象过多"),
            Gap::Right => ("No permission", "没有权限"),
        };
        (why, html! { span.pairs { @for it in alike { (parts::badge(view.t(words(it.code).0))) } } })
    });
    parts::details(view, ("Not fully checked", "未完全检查"), gaps.collect())
}

/// The title of a check, and its remedy in Chinese.
fn words(code: Code) -> (Words, &'static str) {
    const CHOICE: &str = "如果没有应用需要它，请将其删除。删除前会要求确认。";
    match code {
        Code::LagNearRetention => (
            ("Lag near retention", "堆积临近保留期"),
            "先将保留期加倍以争取时间，再启动或增加消费者。已废弃的消费组请删除。",
        ),
        Code::PlaintextListener => (
            ("Public listener without TLS", "对外监听器未启用 TLS"),
            "在配置文件中为监听器配置证书，或将其绑定到 127.0.0.1，然后重启。",
        ),
        Code::LinkProblem => (("Link in trouble", "站点链接异常"), "查看链接的状态，其中给出了错误原因和处理办法。"),
        Code::Orphans => (("Orphans", "存在孤儿消息"), "导出孤儿消息并在主站点重新发布，或将其丢弃。"),
        Code::Unmirrored => (("No mirror", "虚拟主机没有镜像"), "在另一站点创建该虚拟主机，并为其建立镜像链接。"),
        Code::NoStandbyAdministrator => {
            (("Standby without an administrator", "备用站点没有管理员"), "在本站点创建一名管理员。")
        }
        Code::PlaintextLink => {
            (("Link without TLS", "站点链接未启用 TLS"), "为对端的监听器配置证书，并让链接使用 TLS。")
        }
        Code::WeakReplication => (
            ("The data has too few copies", "数据副本不足"),
            "恢复该机器或释放磁盘空间。若机器已损毁，请启动新机器并运行 polylog node replace。",
        ),
        Code::BucketFailing => (("The bucket fails", "对象存储出错"), "请在磁盘写满之前恢复对象存储。"),
        Code::DamagedFiles => (("Damaged files", "文件损坏"), "检查磁盘；若数量继续增长，请更换磁盘。"),
        Code::StalePeers => (("Outdated list of peers", "成员列表已过时"), "在下次启动前更正 --peers。"),
        Code::WeakLog => (
            ("The log has too few copies", "日志副本不足"),
            "恢复出故障的存储，或在 bucket.log_url 中配置三个可用的存储。空的存储会自动加入。",
        ),
        Code::GuestExists => {
            (("The user guest exists", "guest 用户仍然存在"), "先创建自己的管理员和用户，再删除该用户。")
        }
        Code::NoBackup => (("No backup", "没有备份"), "以分层存储方式重启，备份会保存在你的存储桶中。"),
        Code::OldKey => (("Old encryption key", "加密密钥过旧"), "在每个节点的密钥文件第一行写入新密钥，然后轮换。"),
        Code::NodeSkew => (("Uneven nodes", "节点负载倾斜"), "将一个分片迁移到最空闲的节点。"),
        Code::PartitionSkew => {
            (("Hot partition", "分区负载倾斜"), "让消息的键更分散。只有多个热点键落在同一分区时，增加分区才有效。")
        }
        Code::OversizePartition => {
            (("Oversize partition", "分区过大"), "增加分区以分散新消息，或缩短保留期。同一个键可能改写到其他分区。")
        }
        Code::RepeatedRebalances => {
            (("Repeated rebalances", "频繁再均衡"), "有成员反复崩溃，或两次拉取之间处理过久。该命令会列出成员。")
        }
        Code::SharedClientId => (
            ("Clients share one id", "多个客户端使用同一 ID"),
            "为每个客户端分配独立的 ID。该命令会显示当前占用会话的地址。",
        ),
        Code::ConnectionPerMessage => (
            ("A connection for each message", "每条消息新建一个连接"),
            "请复用长连接。在此之前，可用新建连接的配额保护服务器。",
        ),
        Code::NoAcks => (
            ("Publishing without acknowledgements", "发送时不要求确认"),
            "故障时消息会丢失且没有任何报错，请开启确认。该命令可找到此客户端。",
        ),
        Code::UnlimitedPrefetch => (
            ("Unlimited prefetch", "预取数量不受限"),
            "这样的消费者可能独占整个队列，请设置上限。关闭连接会释放它持有的消息。",
        ),
        Code::Polling => {
            (("Polling for messages", "轮询获取消息"), "改为订阅后，服务器会立即推送消息。该命令可找到此客户端。")
        }
        Code::TinyBatches => (
            ("One record in each batch", "每个批次只有一条消息"),
            "让生产者攒批发送。在此之前，可用请求配额迫使批次变大。",
        ),
        Code::IdleMembers => (("Idle members", "空闲成员"), "停止多余的成员，或增加分区。同一个键可能改写到其他分区。"),
        Code::UnusedTopic => (("Unused topics", "闲置的主题"), CHOICE),
        Code::UnusedQueue => (("Unused queues", "闲置的队列"), CHOICE),
        Code::UnusedGroup => (("Unused groups", "闲置的消费组"), CHOICE),
    }
}

fn chinese_evidence(view: &View, finding: &Finding) -> String {
    let stat = |name: &str| finding.stats.get(name).copied().unwrap_or(0);
    let n = |name: &str| text::grouped(stat(name));
    let size = |name: &str| ops::text::bytes(stat(name));
    let partition = stat("partition");
    let time = |name: &str| text::duration(view, stat(name));
    match finding.code {
        Code::LagNearRetention if stat("old_records") > 0 => {
            format!(
                "分区 {partition} 有 {} 条未读消息已用掉保留期（{}）的 80%。",
                n("old_records"),
                time("retention_ms")
            )
        }
        Code::LagNearRetention => {
            format!("分区 {partition} 约有 {} 未读，而保留上限只有 {}。", size("unread_bytes"), size("retention_bytes"))
        }
        Code::PlaintextListener => "其他机器无需 TLS 即可连接，密码和消息以明文经过网络。".to_owned(),
        Code::LinkProblem if stat("homes") > 1 => "两个站点都认为自己是主站点，或主站点已回退到旧数据。".to_owned(),
        Code::LinkProblem if stat("missed_records") > 0 => {
            format!("{} 条消息在传输前已被删除。", n("missed_records"))
        }
        Code::LinkProblem if stat("incidents") > 0 => format!("{} 起事故尚未确认。", n("incidents")),
        Code::LinkProblem if stat("broken_s") > 0 => format!("链接已中断 {} 秒。", n("broken_s")),
        Code::LinkProblem => format!("目标端落后源端 {} 秒。", n("lag_s")),
        Code::Orphans => format!("最多 {} 条消息只保存在本站点。", n("records")),
        Code::Unmirrored => "本站点使用了镜像，但没有镜像覆盖该虚拟主机。".to_owned(),
        Code::NoStandbyAdministrator => "镜像不复制管理员，因此没有管理员能从其他机器登录本站点。".to_owned(),
        Code::PlaintextLink => "链接的密码和消息以明文经过网络。".to_owned(),
        Code::WeakReplication => {
            format!("{} 个成员异常，还可容忍 {} 台机器故障。", n("unhealthy"), n("failure_tolerance"))
        }
        Code::BucketFailing => "段文件无法写入对象存储，或无法从中读取。".to_owned(),
        Code::DamagedFiles => format!("该节点自启动以来发现了 {} 个损坏的文件。", n("files")),
        Code::StalePeers => "该节点启动时的 --peers 与集群的实际成员不一致。".to_owned(),
        Code::WeakLog if stat("failing") == 0 => "最新的消息只在一个日志存储中保存了一份。".to_owned(),
        Code::WeakLog => format!("{} 个日志存储中，本节点有 {} 个无法使用。", n("stores"), n("failing")),
        Code::GuestExists => "新服务器的默认用户仍然存在，本机的任何程序都能使用它。".to_owned(),
        Code::NoBackup => "消息、用户和位点只在这台机器上保存了一份。".to_owned(),
        Code::OldKey => format!("加密密钥已使用 {} 天。", n("days")),
        Code::NodeSkew => {
            format!("该节点承载 {}/s，所有节点的平均值为 {}/s。", size("bytes_per_s"), size("mean_bytes_per_s"))
        }
        Code::PartitionSkew => {
            let count = n("partitions");
            let share = n("share_percent");
            let rate = size("bytes_per_s");
            format!("{count} 个分区中，分区 {partition} 收到了 {share}% 的消息，约 {rate}/s。")
        }
        Code::OversizePartition => format!("分区 {partition} 存有 {}，只能由一个消费者读取。", size("stored_bytes")),
        Code::RepeatedRebalances => format!("10 分钟内再均衡了 {} 次，现有 {} 个成员。", n("rebalances"), n("members")),
        Code::SharedClientId => format!("10 分钟内，使用此 ID 的新连接 {} 次挤掉了旧连接。", n("take_overs")),
        Code::ConnectionPerMessage => format!("10 分钟内，有 {} 个连接只发送了一两条消息就断开。", n("connections")),
        Code::NoAcks => format!("该生产者不要求确认，已发送 {} 条消息。", n("records")),
        Code::UnlimitedPrefetch => format!("有 {} 个需要确认的消费者没有预取上限。", n("consumers")),
        Code::Polling => format!("该消费者逐条请求消息，每秒 {} 次。", n("polls_per_s")),
        Code::TinyBatches => format!("该生产者每秒发送 {} 个批次，大多只含一条消息。", n("batches_per_s")),
        Code::IdleMembers => format!("该消费组有 {} 个成员，其中只有 {} 个能分到分区。", n("members"), n("partitions")),
        Code::UnusedTopic => format!("已有 {}无人写入或读取，该主题存有 {}。", time("unused_ms"), size("stored_bytes")),
        Code::UnusedQueue => format!("已有 {}没有流量和消费者，队列中有 {} 条消息。", time("unused_ms"), n("messages")),
        Code::UnusedGroup => format!("已有 {}没有成员，也没有新的位点提交。", time("unused_ms")),
    }
}
