// SPDX-License-Identifier: Apache-2.0
//! Users, rules, permissions, namespaces, policies and definitions. A viewer sees the tabs that its tags admit.

use super::access_check;
use crate::Outcome;
use crate::actions::{button, primary};
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, Tone, text};
use crate::view::View;
use crate::words::Words;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::Result;
use ops::admin::limits::Limits;
use ops::admin::namespaces::Namespace;
use ops::admin::permissions::{KeyPermission, Permission};
use ops::admin::policies::Policy;
use ops::admin::rules::Rule;
use ops::admin::users::User;

const NAME: Words = ("Name", "名称");
const USER: Words = ("User", "用户");
const ROLES: Words = ("Roles", "角色");
const LIMITS: Words = ("Limits", "限额");
/// A tab's id is the operation of its list. The tab's title, sentence and main action follow.
const TABS: [(&str, Words, Words, &str); 6] = [
    (
        "users",
        ("Users", "用户"),
        ("One set of users serves every protocol.", "所有协议共用同一批用户。"),
        "create-user",
    ),
    (
        "rules",
        ("Rules", "规则"),
        ("A rule allows or denies one action in this namespace.", "规则在当前命名空间中允许或拒绝某项操作。"),
        "add-rule",
    ),
    (
        "permissions",
        ("Permissions", "权限"),
        ("A permission admits the names that match its expressions.", "权限允许访问与其表达式匹配的名称。"),
        "set-permission",
    ),
    (
        "namespaces",
        ("Namespaces", "命名空间"),
        ("A namespace, or vhost, separates tenants.", "命名空间（vhost）用于隔离租户。"),
        "create-namespace",
    ),
    (
        "policies",
        ("Policies", "策略"),
        ("A policy configures queues and exchanges by name.", "策略按名称配置队列和交换机。"),
        "set-policy",
    ),
    (
        "import_definitions",
        ("Definitions", "定义"),
        ("One document holds the broker's objects, without messages.", "一份文档包含服务器的全部对象定义，不含消息。"),
        "import-definitions",
    ),
];

pub async fn list(view: &View<'_>) -> Result<Screen> {
    let allowed: Vec<_> = TABS.iter().filter(|tab| view.backend.allows(tab.0)).map(|tab| (tab.0, tab.1)).collect();
    let (tabs, tab) = parts::tabs(view, &allowed);
    let (_, _, sentence, action) = TABS.into_iter().find(|known| known.0 == tab).unwrap_or(TABS[0]);
    let create = primary(view, action, &Vec::from_iter(view.query.find("user").map(|user| ("user", user))));
    let nothing =
        parts::nothing(view, lu::LuShieldCheck, ("Nothing here yet", "这里还是空的"), sentence, create.clone());
    let content = match tab {
        "rules" => {
            let check = access_check::show(view).await;
            view.ask(tab).page().await.map(|list| html! { (check) (rules(view, &list.rows).listing(&list, nothing)) })
        }
        "permissions" => {
            let keys = parts::or_failure(view, key_permissions(view).await);
            let list = view.ask(tab).page().await;
            list.map(|list| html! { (permissions(view, &list.rows).listing(&list, nothing)) (keys) })
        }
        "namespaces" => view.ask(tab).page().await.map(|list| namespaces(view, &list.rows).listing(&list, nothing)),
        "policies" => {
            let limits = parts::or_failure(view, operator_policies(view).await);
            let list = view.ask(tab).page().await;
            list.map(|list| html! { (policies(view, &list.rows, "false").listing(&list, nothing)) (limits) })
        }
        "import_definitions" => Ok(definitions(view)),
        _ => view.ask("users").page().await.map(|list| users(view, &list.rows).listing(&list, nothing)),
    };
    let body = html! { (tabs) (parts::or_failure(view, content)) };
    Ok(Screen::new("access", view.t(("Access", "访问控制")), body).state(view.t(sentence)).buttons(create))
}

pub async fn user(view: &View<'_>) -> Result<Screen> {
    let name = view.name();
    let this = ("name", view.name());
    let user: User = view.ask("user").name(name).get().await?;
    let own: Vec<Rule> = view.ask("rules").with("user", name).with("limit", 1_000).rows().await?;
    let keys = Table::new(view, &user.keys)
        .text(NAME, |key| text::name(key))
        .actions(|key| button(view, "revoke", &[this, ("key", key)]));
    let issue = html! { div.buttons { (button(view, "create-key", &[this])) (button(view, "create-token", &[this])) } };
    let keys = html! {
        @if user.keys.is_empty() { p.nothing { (view.t(("The user has no key and no token.", "该用户没有密钥或令牌。"))) } }
        @else { (keys) }
    };
    let details = vec![
        (ROLES, badges(&user.roles)),
        (("Tags", "标签"), badges(&user.tags)),
        (("Default namespace", "默认命名空间"), text::name(user.namespace.as_deref().unwrap_or("/"))),
        (LIMITS, limits(&user.limits)),
    ];
    let body = html! {
        div.columns {
            (parts::details(view, ("Account", "账户"), details))
            (parts::card(view.t(("Keys and tokens", "密钥和令牌")), issue, keys))
        }
        (rules(view, &own).card(
            ("Rules in this namespace", "当前命名空间中的规则"),
            (
                "No rule names this user. A producer needs “write” on its topic, a consumer “read” on topic and group.",
                "没有针对该用户的规则。生产者需要主题的 write 权限，消费者需要主题和消费组的 read 权限。",
            ),
        ))
    };
    let buttons = html! {
        (button(view, "delete-user", &[this]))
        a.button href=(view.link("access", &[("tab", "rules"), ("user", name)])) { (view.t(("Check access", "检查权限"))) }
        (button(view, "set-roles", &[this, ("roles", &user.roles.join("\n"))]))
        (button(view, "set-tags", &[this, ("tags", &user.tags.join("\n"))]))
        (button(view, "set-password", &[this])) (primary(view, "add-rule", &[("user", name)]))
    };
    Ok(Screen::new("access", name, body).state(view.t(USER)).buttons(buttons))
}

fn badges(names: &[String]) -> Html {
    html! { @if names.is_empty() { (text::none()) } span.pairs { @for name in names { (parts::badge(name)) } } }
}

fn limits(limits: &Limits) -> Html {
    parts::pairs(limits.iter().map(|(measure, amount)| (measure, amount.to_string())))
}

fn users<'a>(view: &'a View, rows: &'a [User]) -> Table<'a, User> {
    Table::new(view, rows)
        .text(NAME, |it| parts::object(view, "user", &it.name))
        .by("name")
        .text(ROLES, |it| badges(&it.roles))
        .by("roles")
        .text(("Tags", "标签"), |it| badges(&it.tags))
        .by("tags")
        .text(LIMITS, |it| limits(&it.limits))
        .by("limits")
        .number(("Keys and tokens", "密钥和令牌"), |it| text::count(it.keys.len() as u64))
        .by("key_count")
        .selects(&["delete-user"], |it| [("name", it.name.clone())])
}

fn rules<'a>(view: &'a View, rows: &'a [Rule]) -> Table<'a, Rule> {
    let conditions = |it: &'a Rule| [("keys", &it.keys), ("source", &it.source)];
    Table::new(view, rows)
        .text(USER, |it| text::name(&it.user))
        .by("user")
        .text(("Effect", "效果"), |it| match it.effect.as_str() {
            "allow" => parts::state(Tone::Good, view.t(("Allow", "允许"))),
            "deny" => parts::state(Tone::Bad, view.t(("Deny", "拒绝"))),
            _ => parts::state(Tone::Warn, view.t(("Deny by default", "默认拒绝"))),
        })
        .by("effect")
        .text(("Action", "操作"), |it| text::name(&it.action))
        .by("action")
        .text(("Kind of object", "对象类型"), |it| text::name(&it.resource))
        .by("resource")
        .text(NAME, |it| text::code(&it.pattern()))
        .by("pattern")
        .text(("Only for", "限定条件"), |it| {
            parts::pairs(conditions(it).into_iter().filter_map(|(name, value)| Some((name, value.clone()?))))
        })
        .by("conditions")
        .actions(|it| {
            let mut fields = vec![("user", &*it.user), ("effect", &it.effect), ("action", &it.action)];
            let optional = [("name", &it.name), ("prefix", &it.prefix)].into_iter().chain(conditions(it));
            fields.push(("resource", &it.resource));
            fields.extend(optional.filter_map(|(name, value)| Some((name, value.as_deref()?))));
            match it.stored {
                true => button(view, "remove-rule", &fields),
                false => html! { span.muted.small { (view.t(("from a permission", "来自权限"))) } },
            }
        })
}

fn permissions<'a>(view: &'a View, rows: &'a [Permission]) -> Table<'a, Permission> {
    Table::new(view, rows)
        .text(USER, |it| text::name(&it.user))
        .by("user")
        .text(("May configure", "可配置"), |it| text::code(&it.configure))
        .by("configure")
        .text(("May write", "可写"), |it| text::code(&it.write))
        .by("write")
        .text(("May read", "可读"), |it| text::code(&it.read))
        .by("read")
        .selects(&["clear-permission"], |it| [("user", it.user.clone())])
        .actions(|it| {
            let fields = [("user", &*it.user), ("configure", &it.configure), ("write", &it.write), ("read", &it.read)];
            html! {
                @if it.stored {
                    (button(view, "set-permission", &fields)) (button(view, "clear-permission", &fields[..1]))
                } @else { span.muted.small { (view.t(("from rules", "来自规则"))) } }
            }
        })
}

fn namespaces<'a>(view: &'a View, rows: &'a [Namespace]) -> Table<'a, Namespace> {
    Table::new(view, rows)
        .text(NAME, |it| html! { a href=(view.link("", &[("ns", &it.name)])) { (text::name(&it.name)) } })
        .by("name")
        .text(("Description", "描述"), |it| text::name(&it.description))
        .by("description")
        .text(LIMITS, |it| limits(&it.limits))
        .by("limits")
        .text(("Pool", "资源池"), |it| text::name(it.pool.as_deref().unwrap_or_default()))
        .by("pool")
        .number(("Shard", "分片"), |it| it.shard)
        .by("shard")
        .selects(&["delete-namespace"], |it| [("name", it.name.clone())])
        .actions(|it| html! { @if it.name != "/" { (button(view, "delete-namespace", &[("name", &it.name)])) } })
}

fn definitions(view: &View) -> Html {
    let sentence = (
        "The export has the whole configuration without any secret, as a file that you can keep in git.",
        "导出内容是不含任何密钥的完整配置，可以保存在 git 中。",
    );
    let offer = html! {
        form action="/console/definitions" {
            button.button { (parts::icon(lu::LuDownload)) (view.t(("Download the definitions", "下载定义"))) }
        }
        (parts::command(view.look, "polylog definitions export > definitions.json"))
        (parts::command(view.look, "polylog definitions apply definitions.json"))
    };
    let title = ("Copy this broker's setup, or move in from RabbitMQ", "复制本服务器的配置，或从 RabbitMQ 迁入");
    html! { section.card { (parts::nothing(view, lu::LuFileText, title, sentence, offer)) } }
}

pub async fn download_definitions(view: &View<'_>) -> Result<Outcome> {
    let mut ask = view.ask("export_configuration");
    // Without a namespace, the export covers the whole broker.
    ask.request.parameters.clear();
    let bytes = ask.get::<ops::admin::definitions::ExportedDefinitions>().await?.to_text().into_bytes();
    Ok(Outcome::Download { name: "definitions.json".to_owned(), bytes })
}

async fn key_permissions(view: &View<'_>) -> Result<Html> {
    let rows: Vec<KeyPermission> = view.ask("key_permissions").with("limit", 1_000).rows().await?;
    let table = Table::new(view, &rows)
        .text(USER, |it| text::name(&it.user))
        .text(("Exchange", "交换机"), |it| text::name(&it.exchange))
        .text(("May write", "可写"), |it| text::code(&it.write))
        .text(("May read", "可读"), |it| text::code(&it.read))
        .actions(|it| button(view, "clear-key-permissions", &[("user", &it.user)]));
    let nothing = ("No user is restricted to some routing keys.", "没有用户被限制路由键。");
    Ok(table.card_with(("Key permissions", "路由键权限"), button(view, "set-key-permission", &[]), nothing))
}

async fn operator_policies(view: &View<'_>) -> Result<Html> {
    let rows: Vec<Policy> = view.ask("policies").with("operator", true).with("limit", 1_000).rows().await?;
    let set = button(view, "set-policy", &[("operator", "true")]);
    let nothing =
        ("An operator policy sets limits that no other policy can lift.", "运维策略设定的限额不会被其他策略放宽。");
    Ok(policies(view, &rows, "true").card_with(("Operator policies", "运维策略"), set, nothing))
}

fn policies<'a>(view: &'a View, rows: &'a [Policy], operator: &str) -> Table<'a, Policy> {
    Table::new(view, rows)
        .text(NAME, |it| text::name(&it.name))
        .by("name")
        .text(("Pattern of names", "名称模式"), |it| text::code(&it.pattern))
        .by("pattern")
        .text(("Applies to", "适用对象"), |it| text::name(&it.apply_to))
        .by("apply_to")
        .text(("Settings", "配置"), |it| parts::arguments(&it.definition))
        .by("definition")
        .number(("Priority", "优先级"), |it| it.priority)
        .by("priority")
        .selects(&["delete-policy"], |it| [("name", it.name.clone())])
        .actions(|it| button(view, "delete-policy", &[("name", &it.name), ("operator", operator)]))
}
