// SPDX-License-Identifier: Apache-2.0
//! The actions on users, permissions, rules, namespaces, policies and quotas.

use super::input::{Input, quoted, typed};
use super::options;
use super::row::{ACTION, Action, Control, Field, NAME, Risk};
use serde_json::{Value, json};

const GLOBAL: Action = Action { is_global: true, ..ACTION };
const USER: Field = Field::text("user", ("User", "用户")).required();
const PASSWORD: Field = Field::new("password", ("Password", "密码"), Control::Password).required();
const TAGS: Field = Field::new("tags", ("Tags", "标签"), Control::Lines).example("management").hint((
    "One on each line: management, monitoring, policymaker or administrator. Applications need no tag.",
    "每行一个：management、monitoring、policymaker 或 administrator。应用程序不需要标签。",
));
const ROLES: Field = Field::new("roles", ("Roles", "角色"), Control::Lines).example("developer@shop").hint((
    "One on each line: viewer, viewer@NAMESPACE, developer@NAMESPACE, operator or administrator.",
    "每行一个：viewer、viewer@命名空间、developer@命名空间、operator 或 administrator。",
));
const KEY_NAME: Field = Field::text("key", ("Name of the secret", "密钥名称")).required();
const EFFECTS: [&str; 3] = ["allow", "deny", "deny_by_default"];
pub const RESOURCES: [&str; 5] = ["topic", "group", "mqtt", "transaction", "namespace"];
pub const RULE_ACTIONS: [&str; 10] =
    ["read", "write", "all", "browse", "describe", "create", "delete", "alter", "describe_settings", "alter_settings"];
const TARGETS: [&str; 6] = ["all", "queues", "exchanges", "classic_queues", "quorum_queues", "streams"];

pub static ACTIONS: &[Action] = &[
    Action {
        id: "create-user",
        title: ("Create user", "创建用户"),
        effect: (
            "A new user may do nothing until a role, a rule or a permission allows it.",
            "新用户在获得角色、规则或权限之前不能做任何操作。",
        ),
        fields: &[NAME, PASSWORD, ROLES, TAGS],
        operation: "save_user",
        body: |it| {
            let roles = Some(Vec::from_iter(it.lines("roles"))).filter(|roles| !roles.is_empty());
            Ok(json!({ "password": it.get("password"), "roles": roles, "tags": Vec::from_iter(it.lines("tags")) }))
        },
        new_by: Some("user"),
        command: |it| it.line("user create {name} --role={roles} --tag={tags}"),
        then: "user?name",
        ..GLOBAL
    },
    Action {
        id: "set-password",
        title: ("Change password", "修改密码"),
        effect: ("The user's logins to the console end at once.", "该用户在控制台的登录会立即失效。"),
        fields: &[PASSWORD],
        operation: "save_user",
        body: |it| Ok(json!({ "password": it.get("password") })),
        command: |it| it.line("user password {name}"),
        then: "user?name",
        ..GLOBAL
    },
    Action {
        id: "set-roles",
        title: ("Change roles", "修改角色"),
        effect: (
            "Replaces the user's roles. A rule that denies wins over a role.",
            "替换该用户的角色。拒绝规则优先于角色。",
        ),
        fields: &[ROLES],
        operation: "save_user",
        body: |it| Ok(json!({ "roles": Vec::from_iter(it.lines("roles")) })),
        command: |it| it.line("user role {name} {roles}"),
        then: "user?name",
        ..GLOBAL
    },
    Action {
        id: "set-tags",
        title: ("Change tags", "修改标签"),
        effect: ("Replaces the user's administrative rights.", "替换该用户的管理权限。"),
        fields: &[TAGS],
        operation: "save_user",
        body: |it| Ok(json!({ "tags": it.lines("tags").collect::<Vec<_>>() })),
        command: |it| it.line("user tag {name} {tags}"),
        then: "user?name",
        ..GLOBAL
    },
    Action {
        id: "create-key",
        title: ("Create access key", "创建访问密钥"),
        effect: (
            "The key works like a password. It replaces a secret of the same name.",
            "访问密钥可代替密码，同名密钥会被替换。",
        ),
        fields: &[KEY_NAME],
        operation: "create_key",
        names: &["name", "key"],
        command: |it| it.line("user key create {name} {key}"),
        then: "user?name",
        ..GLOBAL
    },
    Action {
        id: "create-token",
        title: ("Create token", "创建令牌"),
        effect: (
            "The token works for 30 days. It replaces a secret of the same name.",
            "令牌有效期为 30 天，同名密钥会被替换。",
        ),
        fields: &[KEY_NAME],
        operation: "create_token",
        names: &["name", "key"],
        command: |it| it.line("user token {name} {key}"),
        then: "user?name",
        ..GLOBAL
    },
    Action {
        id: "revoke",
        title: ("Revoke", "吊销"),
        effect: ("Nobody can log in with this secret any more.", "此密钥将无法再用于登录。"),
        risk: Risk::Disrupts,
        operation: "delete_key",
        names: &["name", "key"],
        command: |it| it.line("user key delete {name} {key}"),
        then: "user?name",
        ..GLOBAL
    },
    Action {
        id: "delete-user",
        takes_several: true,
        title: ("Delete", "删除"),
        effect: ("Deletes the user with all permissions and secrets.", "删除该用户及其全部权限和密钥。"),
        risk: Risk::DestroysData,
        operation: "delete_user",
        command: |it| it.line("user delete {name}"),
        then: "access?tab=users",
        ..GLOBAL
    },
    Action {
        id: "set-permission",
        title: ("Set permission", "设置权限"),
        effect: (
            "Three regular expressions over the names in this namespace. An empty expression allows nothing.",
            "三个正则表达式，匹配当前命名空间中的名称。留空表示不允许。",
        ),
        fields: &[
            USER,
            Field::text("configure", ("May configure", "可配置")).example(".*"),
            Field::text("write", ("May write", "可写")).example(".*"),
            Field::text("read", ("May read", "可读")).example(".*"),
        ],
        operation: "set_permission",
        names: &["user"],
        body: |it| Ok(json!({ "configure": it.get("configure"), "write": it.get("write"), "read": it.get("read") })),
        command: |it| {
            let options = ["configure", "write", "read"].map(|name| format!(" --{name}={}", quoted(it.get(name))));
            Some(it.line("permission set {user} --namespace={ns}")? + &options.concat())
        },
        then: "access?tab=permissions",
        ..ACTION
    },
    Action {
        id: "clear-permission",
        takes_several: true,
        title: ("Withdraw", "收回"),
        effect: (
            "Withdraws the user's permission in this namespace. Rules stay.",
            "收回该用户在当前命名空间的权限，规则保留。",
        ),
        risk: Risk::Disrupts,
        operation: "clear_permission",
        names: &["user"],
        command: |it| it.line("permission clear {user} --namespace={ns}"),
        then: "access?tab=permissions",
        ..ACTION
    },
    Action {
        id: "set-key-permission",
        title: ("Restrict keys", "限制路由键"),
        effect: (
            "On this exchange, the user may then use only the routing keys that match these regular expressions.",
            "此后该用户在这个交换机上只能使用与正则表达式匹配的路由键。",
        ),
        fields: &[
            USER,
            Field::text("exchange", ("Exchange", "交换机")).required().example("amq.topic"),
            Field::text("write", ("May write", "可写")).example("^eu\\."),
            Field::text("read", ("May read", "可读")).example("^eu\\."),
        ],
        operation: "set_key_permission",
        names: &["user"],
        body: |it| Ok(json!({ "exchange": it.get("exchange"), "write": it.get("write"), "read": it.get("read") })),
        then: "access?tab=permissions",
        ..ACTION
    },
    Action {
        id: "clear-key-permissions",
        title: ("Lift", "解除"),
        effect: (
            "The user may again use every routing key, on all exchanges of this namespace.",
            "该用户将恢复使用当前命名空间所有交换机的全部路由键。",
        ),
        operation: "clear_key_permissions",
        names: &["user"],
        then: "access?tab=permissions",
        ..ACTION
    },
    Action {
        id: "import-definitions",
        title: ("Import definitions", "导入定义"),
        effect: (
            "Creates the users, namespaces, policies, exchanges, queues and bindings of a document. Others stay.",
            "创建文档中的用户、命名空间、策略、交换机、队列和绑定，其他对象保持不变。",
        ),
        fields: &[Field::new("document", ("Document", "文档"), Control::Lines)
            .required()
            .hint(("The JSON of an export, from Polylog or from RabbitMQ.", "由 Polylog 或 RabbitMQ 导出的 JSON。"))],
        operation: "import_definitions",
        names: &[],
        body: |it| {
            let fault = |_| it.fault("document", ("This text is not JSON.", "这段文本不是 JSON。"));
            serde_json::from_str(it.get("document")).map_err(fault)
        },
        command: |it| it.line("definitions import definitions.json"),
        then: "access?tab=import_definitions",
        ..GLOBAL
    },
    Action {
        id: "add-rule",
        title: ("Add rule", "添加规则"),
        effect: (
            "The rule applies to every protocol, and a denial always wins. A consumer also needs “read” on its group.",
            "规则对所有协议生效，拒绝规则总是优先。消费者还需要对其消费组的 read 权限。",
        ),
        fields: &[
            USER.hint(("* means all users.", "* 表示所有用户。")),
            Field::new("effect", ("Effect", "效果"), Control::Choice(&EFFECTS)),
            Field::new("action", ("Action", "操作"), Control::Choice(&RULE_ACTIONS)),
            Field::new("resource", ("Kind of object", "对象类型"), Control::Choice(&RESOURCES)),
            Field::text("name", ("Name", "名称")).example("orders*").hint((
                "A final * covers a prefix. “topic” includes queues and exchanges.",
                "以 * 结尾表示前缀。topic 也包括队列和交换机。",
            )),
        ],
        operation: "add_rule",
        names: &[],
        body: |it| {
            if it.get("name").is_empty() && it.get("resource") != "namespace" {
                return Err(it.fault("name", ("Give a name, or * for all names.", "请填写名称，* 表示全部。")));
            }
            let prefix = it.get("name").strip_suffix('*').filter(|_| it.get("resource") != "mqtt");
            Ok(rule(it, it.optional("name").filter(|_| prefix.is_none()), prefix))
        },
        command: |it| rule_line(it, "add", it.optional("name").unwrap_or("NAME")),
        then: "access?tab=rules&user",
        ..ACTION
    },
    Action {
        id: "remove-rule",
        title: ("Remove", "移除"),
        effect: ("Removes exactly this rule.", "仅移除这一条规则。"),
        risk: Risk::Disrupts,
        operation: "remove_rule",
        names: &[],
        body: |it| Ok(rule(it, it.view.query.find("name"), it.view.query.find("prefix"))),
        command: |it| {
            rule_line(it, "remove", &it.view.query.find("name").map_or(format!("{}*", it.get("prefix")), str::to_owned))
        },
        then: "access?tab=rules",
        ..ACTION
    },
    Action {
        id: "create-namespace",
        title: ("Create namespace", "创建命名空间"),
        effect: (
            "A namespace, or vhost, separates tenants. You get every permission in it.",
            "命名空间（vhost）用于隔离租户，你将获得其全部权限。",
        ),
        fields: &[
            NAME,
            Field::text("pool", ("Pool", "资源池")).hint((
                "Optional. The queues and topics stay on the shards of this pool.",
                "可选。队列和主题将放在该资源池的分片上。",
            )),
        ],
        operation: "save_namespace",
        body: |it| Ok(json!({ "pool": it.optional("pool") })),
        new_by: Some("namespace"),
        command: |it| it.line("namespace create {name} --pool={pool}"),
        then: "access?tab=namespaces",
        ..GLOBAL
    },
    Action {
        id: "delete-namespace",
        takes_several: true,
        title: ("Delete", "删除"),
        effect: (
            "Deletes the namespace with all its topics, queues and messages, for good.",
            "永久删除该命名空间及其全部主题、队列和消息。",
        ),
        risk: Risk::DestroysData,
        operation: "delete_namespace",
        command: |it| it.line("namespace delete {name}"),
        then: "access?tab=namespaces&ns=/",
        ..GLOBAL
    },
    Action {
        id: "set-policy",
        title: ("Set policy", "设置策略"),
        effect: (
            "The settings apply at once to every object whose name matches.",
            "配置立即应用于名称匹配的所有对象。",
        ),
        fields: &[
            NAME,
            Field::text("pattern", ("Pattern of names", "名称模式")).required().example("^logs\\."),
            Field::new("target", ("Applies to", "适用对象"), Control::Choice(&TARGETS)),
            Field::number("priority", ("Priority", "优先级")).example("0"),
            Field::new("settings", ("Other settings", "其他配置"), Control::Options(options::POLICY))
                .required()
                .example("max-age=7D"),
        ],
        operation: "set_policy",
        parameters: &["operator"],
        body: |it| {
            let pattern = it.get("pattern");
            let target = it.get("target");
            let priority = it.number("priority")?;
            let definition = it.pairs("settings", typed)?;
            Ok(json!({ "pattern": pattern, "apply_to": target, "priority": priority, "definition": definition }))
        },
        command: |it| {
            let set =
                "policy set {name} {pattern} {settings} --apply-to={target} --priority={priority} --namespace={ns}";
            policy_line(it, set)
        },
        then: "access?tab=policies",
        ..ACTION
    },
    Action {
        id: "delete-policy",
        takes_several: true,
        title: ("Delete", "删除"),
        effect: ("The matching objects lose the policy's settings.", "匹配的对象将不再使用该策略的配置。"),
        risk: Risk::Disrupts,
        operation: "delete_policy",
        parameters: &["operator"],
        command: |it| policy_line(it, "policy clear {name} --namespace={ns}"),
        then: "access?tab=policies",
        ..ACTION
    },
    Action {
        id: "set-quota",
        title: ("Set quota", "设置配额"),
        effect: (
            "Name one subject, or a user with a client id. <default> stands for each subject without a quota.",
            "填写一个对象，或同时填写用户和客户端 ID。<default> 表示所有未单独设置的对象。",
        ),
        fields: &[
            Field::text("user", ("User", "用户")),
            Field::text("client_id", ("Client id", "客户端 ID")),
            Field::text("namespace", ("Namespace", "命名空间")),
            Field::text("address", ("IP address", "IP 地址")),
            Field::new("limits", ("Limits", "限额"), Control::Options(options::QUOTA)).required().hint((
                "To lift a limit, open this form in its row, and empty its field.",
                "要取消限额，请在其所在行打开此表单并清空该项。",
            )),
        ],
        operation: "change_quota",
        names: &[],
        body: |it| {
            let [user, client, namespace, ip] = ["user", "client_id", "namespace", "address"].map(|f| it.optional(f));
            let limits = ops::text::units::resolved(it.pairs("limits", typed)?);
            if limits.values().any(|amount| !amount.is_number() && !amount.is_null()) {
                return Err(it.fault("limits", ("Each amount is a number or a size.", "每个限额都必须是数字或大小。")));
            }
            Ok(json!({ "user": user, "client_id": client, "namespace": namespace, "address": ip, "limits": limits }))
        },
        command: |it| {
            let set =
                "quota set --user={user} --client-id={client_id} --namespace={namespace} --address={address} {limits}";
            it.line(set).filter(|_| it.entries("limits").iter().all(|line| !line.ends_with('=')))
        },
        then: "quotas",
        ..GLOBAL
    },
];

fn policy_line(input: &Input, template: &str) -> Option<String> {
    Some(input.line(template)? + if input.get("operator") == "true" { " --operator" } else { "" })
}

fn rule(input: &Input, name: Option<&str>, prefix: Option<&str>) -> Value {
    let mut rule = json!({ "name": name, "prefix": prefix });
    for field in ["user", "effect", "action", "resource", "keys", "source"] {
        rule[field] = input.optional(field).into();
    }
    rule
}

fn rule_line(input: &Input, verb: &str, name: &str) -> Option<String> {
    let effect = EFFECTS.iter().find(|effect| **effect == input.get("effect"))?.replace('_', "-");
    let line =
        format!("rule {verb} {{user}} --{effect}={{action}} --keys={{keys}} --source={{source}} --namespace={{ns}}");
    let object = match *RESOURCES.iter().find(|resource| **resource == input.get("resource"))? {
        "namespace" => " --cluster".to_owned(),
        resource => format!(" --{resource}={}", quoted(if name.is_empty() { "*" } else { name })),
    };
    Some(input.line(&line)? + &object)
}
