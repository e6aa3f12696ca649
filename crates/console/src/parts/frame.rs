// SPDX-License-Identifier: Apache-2.0
//! The document around every page: the sidebar, the top bar, and the page's heading.

use super::{Icon, assets, hidden, icon, text};
use crate::actions;
use crate::view::View;
use crate::words::{Look, Theme, Words};
use icondata_lu as lu;
use maud::{DOCTYPE, Html, ToHtml, html};
use ops::docs::{self, Link};

/// A page of the sidebar: its path, title and icon, the operation that the viewer needs, and its help.
pub type Section = (&'static str, Words, Icon, &'static str, Link);

pub static SECTIONS: [(Words, &[Section]); 3] = [
    (
        ("Data", "数据"),
        &[
            ("", ("Overview", "概览"), lu::LuLayoutDashboard, "totals", docs::CONSOLE),
            ("topics", ("Topics", "主题"), lu::LuLayers, "topics", docs::TOPICS),
            ("queues", ("Queues", "队列"), lu::LuInbox, "queues", docs::QUEUES),
            ("routing", ("Routing", "路由"), lu::LuRoute, "exchanges", docs::QUEUES),
            ("triggers", ("Triggers", "触发器"), lu::LuZap, "triggers", docs::EVENTS),
            ("webhooks", ("Webhooks", "Webhook"), lu::LuWebhook, "webhooks", docs::EVENTS),
            ("inbound-webhooks", ("Inbound", "入站 Webhook"), lu::LuGlobe, "inbound_webhooks", docs::INBOUND_WEBHOOKS),
            ("schedules", ("Schedules", "定时计划"), lu::LuClock, "schedules", docs::SCHEDULES),
            ("schemas", ("Schemas", "Schema"), lu::LuBraces, "subjects", docs::SCHEMAS),
            ("messages", ("Messages", "消息"), lu::LuMailSearch, "search", docs::MESSAGES),
            ("sql", ("SQL", "SQL"), lu::LuDatabase, "start_sql_query", docs::SQL),
        ],
    ),
    (
        ("Operate", "运维"),
        &[
            ("alerts", ("Alerts", "告警"), lu::LuBell, "alerts", docs::ALERTS),
            ("groups", ("Groups", "消费组"), lu::LuUsers, "groups", docs::GROUPS),
            ("dead-letters", ("Dead letters", "死信"), lu::LuMailWarning, "letter_sources", docs::DEAD_LETTERS),
            ("transactions", ("Transactions", "事务"), lu::LuArrowLeftRight, "transactions", docs::TRANSACTIONS),
            ("sql-jobs", ("SQL jobs", "SQL 作业"), lu::LuWorkflow, "sql_objects", docs::SQL_JOBS),
            ("clients", ("Clients", "客户端"), lu::LuPlug, "connections", docs::CONNECTIONS),
            ("trace", ("Traces", "消息轨迹"), lu::LuFootprints, "traces", docs::TRACE),
            ("advisor", ("Advisor", "诊断"), lu::LuStethoscope, "advice", docs::ADVISOR),
            ("nodes", ("Nodes", "节点"), lu::LuServer, "nodes", docs::NODES),
            ("balance", ("Balance", "均衡"), lu::LuScale, "partition_balancer", docs::PARTITION_MOVES),
            ("links", ("Links", "站点链接"), lu::LuCable, "links", docs::LINKS),
        ],
    ),
    (
        ("Administer", "管理"),
        &[
            ("access", ("Access", "访问控制"), lu::LuShieldCheck, "policies", docs::PERMISSIONS),
            ("settings", ("Settings", "配置"), lu::LuSlidersHorizontal, "settings", docs::SETTINGS),
            ("audit", ("Audit", "审计"), lu::LuScrollText, "audit", docs::AUDIT),
            ("quotas", ("Quotas", "配额"), lu::LuGauge, "quotas", docs::QUOTAS),
        ],
    ),
];

/// The contents of one page.
pub struct Screen {
    /// The path of the sidebar's entry.
    section: &'static str,
    title: String,
    state: Html,
    buttons: Html,
    body: Html,
    is_live: bool,
}

impl Screen {
    pub fn new(section: &'static str, title: &str, body: Html) -> Screen {
        Screen { section, title: text::visible(title, 96), state: html! {}, buttons: html! {}, body, is_live: true }
    }

    /// The sentence below the title.
    pub fn state(self, state: impl ToHtml) -> Screen {
        Screen { state: state.to_html(), ..self }
    }

    pub fn buttons(self, buttons: Html) -> Screen {
        Screen { buttons, ..self }
    }

    /// The script does not refresh a page that is not live.
    pub fn live(self, is_live: bool) -> Screen {
        Screen { is_live, ..self }
    }
}

pub fn document(look: Look, title: &str, body: Html) -> String {
    let page = html! { (DOCTYPE) html lang=(look.t(("en", "zh-CN"))) class=(look.theme.name()) {
        head {
            meta charset="utf-8";
            meta name="viewport" content="width=device-width, initial-scale=1";
            title { (title) " · Polylog" }
            link rel="icon" href=(assets::address("icon.svg"));
            link rel="stylesheet" href=(assets::address("console.css"));
            script defer src=(assets::address("console.js")) {}
        }
        body { (body) }
    } };
    page.into_string()
}

pub fn logo() -> Html {
    html! { img src=(assets::address("icon.svg")) alt="" width="28" height="28"; }
}

/// The buttons for language and theme, which return to the address `next`.
pub fn look_buttons(look: Look, next: &str) -> Html {
    let (picture, theme, label) = match look.theme {
        Theme::System => (lu::LuSunMoon, Theme::Dark, ("Use the dark theme", "使用深色外观")),
        Theme::Dark => (lu::LuMoon, Theme::Light, ("Use the light theme", "使用浅色外观")),
        Theme::Light => (lu::LuSun, Theme::System, ("Use the system's theme", "跟随系统外观")),
    };
    let other = Look { is_chinese: !look.is_chinese, ..look };
    html! { form.looks method="post" action="/console/look" {
        (hidden(&[("next", next)]))
        button.tool name="look" value=(other.to_string()) lang=(other.t(("en", "zh-CN"))) { (other.t(("EN", "中文"))) }
        button.tool name="look" value=(Look { theme, ..look }.to_string()) aria-label=(look.t(label))
            title=(look.t(label)) { (icon(picture)) }
    } }
}

pub fn page(view: &View, screen: Screen) -> String {
    let section = SECTIONS.iter().flat_map(|group| group.1).find(|section| section.0 == screen.section);
    let parent = section.filter(|section| section.0 != view.page());
    let jump = view.t(("Jump to…", "跳转到…"));
    let help = view.t(("Help for this page", "本页帮助"));
    let leave = view.t(("Log out", "退出登录"));
    let live = screen.is_live && view.form.is_none();
    let body = html! {
        a.skip href="#main" { (view.t(("Skip to the content", "跳到正文"))) }
        (sidebar(view, screen.section))
        header.top {
            button.tool.menu type="button" popovertarget="side" aria-label=(view.t(("Menu", "菜单"))) {
                (icon(lu::LuMenu))
            }
            nav.crumbs aria-label=(view.t(("Breadcrumbs", "当前位置"))) {
                @if let Some(parent) = parent {
                    a href=(view.link(parent.0, &[])) { (view.t(parent.1)) } (icon(lu::LuChevronRight))
                }
                bdi { (screen.title) }
            }
            form #jump role="search" action="/console/search" {
                (hidden(&[("ns", &view.namespace)]))
                label.search {
                    (icon(lu::LuSearch))
                    input type="search" name="q" placeholder=(jump) aria-label=(jump) autocomplete="off";
                    kbd aria-hidden="true" { "/" }
                }
                div #found {}
            }
            div #bell data-live[live] { (bell(view)) }
            a.tool href=(section.map_or(docs::CONSOLE.path(), |section| section.4.path())) aria-label=(help)
                title=(help) { (icon(lu::LuBookOpen)) }
            (look_buttons(view.look, &view.here(&[])))
            form.account method="post" action="/console/logout" {
                (hidden(&[("token", view.token)]))
                span { (text::name(view.user)) }
                button.tool aria-label=(leave) title=(leave) { (icon(lu::LuLogOut)) }
            }
        }
        main #main {
            p #stale .notice.bad role="status" hidden {
                (icon(lu::LuCloudOff))
                (view.t(("The broker does not answer. These figures are old.", "服务器没有响应，以下数据已过时。")))
            }
            (actions::notice(view))
            div.heading {
                div { h1 { bdi { (screen.title) } } div #state .state data-live[live] { (screen.state) } }
                div.buttons { (screen.buttons) }
            }
            div #body .stack data-live[live] { (missing_nodes(view)) (screen.body) }
        }
    };
    document(view.look, &screen.title, body)
}

fn missing_nodes(view: &View) -> Html {
    let nodes: Vec<String> = view.missing_nodes().iter().map(u64::to_string).collect();
    let ids = nodes.join(view.t((", ", "、")));
    let sentence = match nodes.len() {
        0 => return html! {},
        1 => say!(
            view,
            "Node {ids} did not answer. This page lacks its part.",
            "节点 {ids} 没有响应，本页缺少它的数据。"
        ),
        _ => say!(
            view,
            "Nodes {ids} did not answer. This page lacks their parts.",
            "节点 {ids} 没有响应，本页缺少它们的数据。"
        ),
    };
    html! { p.notice.warn { (icon(lu::LuTriangleAlert)) (sentence) } }
}

fn bell(view: &View) -> Html {
    let count = if view.alerts.len() > 99 { "99+".to_owned() } else { view.alerts.len().to_string() };
    let label = say!(view, "Firing alerts: {count}", "{count} 条告警正在触发");
    let tone = view.alerts.first().map(|alert| super::severity_tone(alert.severity).parts().0);
    html! { a class={ "tool " (tone.unwrap_or_default()) } href=(view.link("alerts", &[])) aria-label=(label)
        title=(label) { @if tone.is_some() { (icon(lu::LuBellRing)) (count) } @else { (icon(lu::LuBell)) } }
    }
}

fn sidebar(view: &View, current: &str) -> Html {
    html! { aside #side popover {
        a.brand href=(view.link("", &[])) {
            (logo()) span { strong { "Polylog" } small title=(view.t(("Cluster", "集群"))) { (view.cluster_name) } }
        }
        @if !view.clusters.is_empty() { details.picker {
            summary { span { (view.t(("Switch cluster", "切换集群"))) } (icon(lu::LuChevronsUpDown)) }
            div { @for cluster in &view.clusters {
                a href=(cluster.url) rel="noreferrer" { (icon(lu::LuExternalLink)) (text::name(&cluster.name)) }
            } }
        } }
        details.picker {
            summary {
                span { small { (view.t(("Namespace", "命名空间"))) } (text::name(&view.namespace)) }
                (icon(lu::LuChevronsUpDown))
            }
            div { @for name in &view.namespaces {
                a href=(view.link(current, &[("ns", name)]))
                    aria-current=[(*name == view.namespace).then_some("true")] { (text::name(name)) }
            } }
        }
        nav aria-label=(view.t(("Pages", "页面"))) { @for (title, sections) in &SECTIONS {
            p { (view.t(*title)) }
            @for (path, title, picture, ..) in sections.iter().filter(|section| view.backend.allows(section.3)) {
                a href=(view.link(path, &[])) aria-current=[(*path == current).then_some("page")] {
                    (icon(picture)) (view.t(*title))
                }
            }
        } }
        a.start href=(view.link("start", &[])) { (icon(lu::LuRocket)) (view.t(("Connect a client", "接入客户端"))) }
    } }
}
