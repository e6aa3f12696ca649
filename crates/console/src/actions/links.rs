// SPDX-License-Identifier: Apache-2.0
//! The actions on links, and on a namespace's role.

use super::input::{Input, typed};
use super::row::{ACTION, Action, Control, Field, NAME, Risk};
use serde_json::{Value, json};

const LINK: Action = Action { then: "link?name", ..ACTION };
const SAVE: Action = Action { operation: "save_link", ..LINK };
const CREATE: Action = Action { new_by: Some("link"), ..SAVE };
const ADDRESSES: Field = Field::text("addresses", ("Addresses of the other side", "对端地址")).example("site-b:7072");
const SITE_ADDRESSES: Field = ADDRESSES.required().hint((
    "The setting links.bind of the other site. Put commas between several nodes.",
    "即对端站点的配置项 links.bind。多个节点用逗号分隔。",
));
const USER: Field = Field::text("user", ("User there", "对端用户"));
const PASSWORD: Field = Field::new("password", ("Password there", "对端密码"), Control::Password);
const TLS: Field = Field::new("tls", ("TLS", "TLS"), Control::Choice(&["true", "false"]));
const CA: Field = Field::new("ca", ("Trusted authority, as PEM", "信任的 CA 证书（PEM）"), Control::Lines)
    .hint(("Optional. By default the link trusts the system's authorities.", "可选，默认信任系统的 CA。"));
const PROMOTE: Action = Action {
    title: ("Promote by force", "强制提升"),
    effect: (
        "This site takes writes at once. Records that have not arrived stay behind at the other side.",
        "本站点立即开始接受写入。尚未到达的消息将留在对端。",
    ),
    risk: Risk::Disrupts,
    body: |_| Ok(json!({ "force": true })),
    ..LINK
};
const SWITCH: Action = Action { risk: Risk::Disrupts, operation: "switch_link", ..LINK };

pub static ACTIONS: &[Action] = &[
    Action {
        id: "create-mirror",
        title: ("Create mirror", "创建镜像"),
        effect: (
            "One site stays the home. The same namespace at the other site must be empty, and becomes read-only.",
            "一个站点保持为主站点。另一站点的同名命名空间必须为空，并将变为只读。",
        ),
        fields: &[
            NAME,
            Field::new("direction", ("Direction", "方向"), Control::Choice(&["in", "out"])).hint((
                "in: this site becomes the mirror. out: the other site does.",
                "in：本站点成为镜像。out：对端成为镜像。",
            )),
            SITE_ADDRESSES,
            USER.hint((
                "An administrator with every permission in the namespace.",
                "需为管理员，且拥有该命名空间的全部权限。",
            )),
            PASSWORD,
            TLS,
            CA,
        ],
        body: |it| Ok(definition(it, "mirror")),
        command: |it| command(it, "--kind mirror"),
        ..CREATE
    },
    Action {
        id: "create-copy",
        title: ("Create copy", "创建复制"),
        effect: (
            "Each record of the topics reaches the other side exactly once. Both sites keep taking writes.",
            "所选主题的每条消息恰好一次到达对端，两个站点都继续接受写入。",
        ),
        fields: &[
            NAME,
            Field::new("direction", ("Direction", "方向"), Control::Choice(&["out", "in", "both"])).hint((
                "out: from this site to the other site. in: the reverse.",
                "out：从本站点到对端。in：从对端到本站点。both：双向。",
            )),
            Field::new("topics", ("Topics, one on each line", "主题，每行一个"), Control::Lines)
                .required()
                .example("orders\nsensors.*=edge7.*"),
            SITE_ADDRESSES,
            USER,
            PASSWORD,
            TLS,
            CA,
        ],
        body: |it| Ok(with_names(definition(it, "copy"), "topics", it, "topics")),
        command: |it| command(it, "--kind copy --topic={topics}"),
        ..CREATE
    },
    Action {
        id: "create-import",
        title: ("Create import", "创建导入"),
        effect: ("Messages move in from a running broker.", "从正在运行的消息服务器迁入消息。"),
        fields: &[
            NAME,
            Field::new("kind", ("Broker", "服务器类型"), Control::Choice(&["kafka", "rocketmq", "rabbitmq", "mqtt"])),
            Field::new(
                "sources",
                ("Topics, queues or MQTT filters, one on each line", "主题、队列或 MQTT 过滤器，每行一个"),
                Control::Lines,
            )
            .required()
            .example("orders"),
            ADDRESSES.required().example("old-broker:9092"),
            USER,
            PASSWORD,
            TLS,
            CA,
        ],
        body: |it| Ok(with_names(definition(it, it.get("kind")), &format!("{}s", source_noun(it)), it, "sources")),
        command: |it| command(it, &format!("--kind={{kind}} --{}={{sources}}", source_noun(it))),
        ..CREATE
    },
    Action {
        id: "change-link",
        title: ("Change", "修改"),
        effect: (
            "The link keeps its position, and connects again. An empty field changes nothing.",
            "链接保留当前进度并重新连接。留空的项保持不变。",
        ),
        fields: &[ADDRESSES, USER, PASSWORD, Field { control: Control::Choice(&["keep", "true", "false"]), ..TLS }, CA],
        body: |it| Ok(access(it)),
        ..SAVE
    },
    Action {
        id: "pause-link",
        takes_several: true,
        title: ("Pause", "暂停"),
        effect: (
            "The link keeps its position. Retention at the source goes on, and can overtake the link.",
            "链接保留当前进度。源端的保留策略照常执行，可能删除尚未传输的消息。",
        ),
        risk: Risk::Disrupts,
        operation: "pause_link",
        command: |it| it.line("link pause {name} --namespace={ns}"),
        ..LINK
    },
    Action {
        id: "resume-link",
        takes_several: true,
        title: ("Resume", "恢复"),
        effect: ("The link continues at its position.", "链接将从原有进度继续。"),
        operation: "resume_link",
        command: |it| it.line("link resume {name} --namespace={ns}"),
        ..LINK
    },
    Action {
        id: "skip-link-record",
        title: ("Skip", "跳过"),
        effect: (
            "The import goes on without this record, which stays only at the source.",
            "导入将跳过这条消息继续进行，该消息只保留在源端。",
        ),
        risk: Risk::Disrupts,
        operation: "skip_link_record",
        body: |it| {
            let number = |name| typed(it.get(name));
            Ok(json!({ "topic": it.get("topic"), "partition": number("partition"), "offset": number("offset") }))
        },
        command: |it| {
            it.line("link skip {name} --topic={topic} --partition={partition} --offset={offset} --namespace={ns}")
        },
        fields: &[
            Field::text("topic", ("Topic", "主题")).required(),
            Field::number("partition", ("Partition", "分区")).required().example("0"),
            Field::number("offset", ("Offset", "位点")).required().example("17"),
        ],
        ..LINK
    },
    Action {
        id: "verify-link",
        title: ("Verify", "校验"),
        effect: (
            "Reads both sides anew and compares them. Nothing changes at either side.",
            "重新读取两端的数据并逐项比较，不会改动任何一端。",
        ),
        operation: "verify_link",
        fields: &[
            Field::new("records", ("Records to compare", "比较的消息"), Control::Choice(&["samples", "all"])),
            Field::number("rate", ("Bytes a second, at most", "每秒最多读取的字节数")).example("20000000"),
        ],
        body: |it| Ok(json!({ "quick": it.get("records") != "all", "bytes_per_s_max": it.number("rate")? })),
        command: |it| {
            let quick = if it.get("records") == "all" { "" } else { "--quick" };
            it.line(&format!("link verify {{name}} {quick} --rate={{rate}} --namespace={{ns}}"))
        },
        ..LINK
    },
    Action {
        id: "cancel-link-verification",
        title: ("Stop verifying", "停止校验"),
        effect: ("The verification ends without a result.", "校验将中止，不产生结果。"),
        operation: "cancel_link_verification",
        command: |it| it.line("link verify {name} --cancel --namespace={ns}"),
        ..LINK
    },
    Action {
        id: "accept-link-incidents",
        title: ("Accept", "确认"),
        effect: (
            "Nothing comes back. The link can count as caught up again, and an ordered switch goes on.",
            "数据不会因此恢复。确认后链接可再次视为已追平，已下达的切换将继续。",
        ),
        risk: Risk::Disrupts,
        operation: "accept_link_incidents",
        fields: &[Field::number("up_to", ("Up to the incident", "确认至事故编号")).required().example("1")],
        body: |it| Ok(json!({ "up_to": typed(it.get("up_to")) })),
        command: |it| it.line("link accept {name} --namespace={ns}"),
        ..LINK
    },
    Action {
        id: "cancel-link-switch",
        title: ("Cancel the cut-over", "取消切换"),
        effect: ("The link keeps importing, and its topics stay read-only.", "链接继续导入，其主题保持只读。"),
        operation: "cancel_link_switch",
        command: |it| it.line("link switch {name} --cancel --namespace={ns}"),
        ..LINK
    },
    Action {
        id: "switch-link",
        title: ("Make this site the home", "切换到本站点"),
        effect: (
            "The other site closes its clients, and hands over everything. Clients must then connect here.",
            "对端站点将断开客户端并移交全部数据，之后客户端需连接本站点。",
        ),
        command: |it| it.line("link switch {name} --namespace={ns}"),
        ..SWITCH
    },
    Action {
        id: "switch-link-away",
        title: ("Move the home away", "切换到对端站点"),
        effect: (
            "This site closes its clients, and hands over everything. Clients must then connect to the other site.",
            "本站点将断开客户端并移交全部数据，之后客户端需连接对端站点。",
        ),
        body: |_| Ok(json!({ "away": true })),
        command: |it| it.line("link switch {name} --away --namespace={ns}"),
        ..SWITCH
    },
    Action {
        id: "cut-over-link",
        title: ("Cut over", "完成切换"),
        effect: (
            "Stop the source's producers first. The link drains the source, and the topics then take writes here.",
            "请先停止源端的生产者。链接取完剩余消息后，这些主题将在本站点接受写入。",
        ),
        command: |it| it.line("link switch {name} --namespace={ns}"),
        ..SWITCH
    },
    Action {
        id: "promote-link",
        operation: "promote_link",
        command: |it| it.line("link promote {name} --force --namespace={ns}"),
        ..PROMOTE
    },
    Action {
        id: "promote-site",
        operation: "promote_site",
        names: &[],
        command: |it| it.line("link promote --force --namespace={ns}"),
        then: "links",
        ..PROMOTE
    },
    Action {
        id: "delete-link",
        title: ("Delete", "删除"),
        effect: (
            "Removes a link that has caught up. Records stay, and a mirror stays read-only until its promotion.",
            "在链接追平后将其删除。所有消息都会保留，镜像在被提升之前仍为只读。",
        ),
        risk: Risk::DestroysData,
        operation: "delete_link",
        fields: &[Field::new(
            "force",
            ("Even if records stay behind", "即使仍有消息未传输"),
            Control::Choice(&["false", "true"]),
        )],
        parameters: &["force"],
        command: |it| {
            let force = if it.get("force") == "true" { "--force" } else { "" };
            it.line(&format!("link delete {{name}} {force} --namespace={{ns}}"))
        },
        then: "links",
        ..ACTION
    },
];

fn access(input: &Input) -> Value {
    json!({
        "addresses": input.optional("addresses").map(|text| text.split(',').map(str::trim).collect::<Vec<_>>()),
        "remote_user": input.optional("user"),
        "remote_password": input.optional("password"),
        "tls": input.get("tls").parse::<bool>().ok(),
        "tls_ca": input.optional("ca"),
    })
}

fn definition(input: &Input, kind: &str) -> Value {
    let mut definition = access(input);
    (definition["kind"], definition["tls"]) = (kind.into(), (input.get("tls") != "false").into());
    definition["direction"] = input.optional("direction").into();
    definition
}

fn with_names(mut definition: Value, key: &str, input: &Input, field: &str) -> Value {
    definition[key] = input.lines(field).collect();
    definition
}

fn source_noun(input: &Input) -> &'static str {
    match input.get("kind") {
        "rabbitmq" => "queue",
        "mqtt" => "filter",
        _ => "topic",
    }
}

fn command(input: &Input, contents: &str) -> Option<String> {
    let way = match input.get("direction") {
        "out" => "to",
        "both" => "with",
        _ => "from",
    };
    let tls = match (input.get("tls"), input.optional("ca")) {
        ("false", _) => "--plaintext",
        (_, Some(_)) => "--remote-ca FILE",
        (_, None) => "--remote-tls",
    };
    input.line(&format!(
        "link create {{name}} {contents} --{way}={{addresses}} --remote-user={{user}} {tls} --namespace={{ns}}"
    ))
}
