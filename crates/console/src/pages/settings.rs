// SPDX-License-Identifier: Apache-2.0
//! Settings: each value with its source, the history of the central values, and one revision with its rollback.

use crate::actions::{button, primary};
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, Tone, icon, text};
use crate::view::View;
use crate::words::Words;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::cluster::ClusterNode;
use ops::admin::settings::{NodeSettings, Revision, Setting, SettingsDiff, ValueChange};
use ops::admin::{AdminError, Result};

const TABS: [(&str, Words); 3] =
    [("central", ("Central", "集中配置")), ("local", ("Local", "本地配置")), ("history", ("History", "历史"))];
/// A row of the history shows this many changes, and counts the rest.
const CHANGES_MAX: usize = 3;

pub async fn show(view: &View<'_>) -> Result<Screen> {
    let node: NodeSettings = view.ask("settings").passing("node", "node").get().await?;
    let members: Vec<ClusterNode> = view.ask("nodes").rows().await?;
    let running: Vec<u32> = members.iter().filter(|it| it.is_running()).map(|it| it.id).collect();
    let chosen = view.query.get("node").parse().ok().or(members.iter().find(|it| it.is_local).map(|it| it.id));
    let (tabs, tab) = parts::tabs(view, &TABS);
    let body = match tab {
        "history" => history(view, &view.ask("settings_revisions").rows().await?),
        tab => html! { (super::nodes::choice(view, &running, chosen)) (values(view, &node, tab == "local")) },
    };
    let revision = node.revision;
    let count = node.settings.iter().filter(|it| it.central.is_some()).count();
    let pending = node.settings.iter().filter(|it| it.pending.is_some()).count();
    let state = html! {
        @if revision == 0 {
            (view.t(("A central value holds for all nodes. None is set yet.", "集中配置对所有节点生效，目前尚未设置。")))
        } @else {
            (say!(view, "Revision {revision}. Central values: {count}.", "当前版本 {revision}，共 {count} 项集中配置。"))
        }
        @if pending > 0 {
            (parts::state(Tone::Warn, &say!(view, "{pending} pending until this node restarts", "{pending} 项等待本节点重启")))
        }
        @if node.ignores_central {
            (parts::state(Tone::Warn, view.t(("This node ignores central values", "本节点已忽略集中配置"))))
        }
    };
    Ok(Screen::new("settings", view.t(("Settings", "配置")), html! { (tabs) (body) }).state(state))
}

pub async fn revision(view: &View<'_>) -> Result<Screen> {
    let number: u64 = view.name().parse().map_err(|_| AdminError::not_found("revision", view.name()))?;
    let since: SettingsDiff = view.ask("diff_settings").with("from", number).get().await?;
    let revisions: Vec<Revision> = view.ask("settings_revisions").rows().await?;
    let revision = revisions.iter().find(|it| it.number == number);
    let undone = Table::new(view, &since.changes)
        .text(("Setting", "配置项"), |it| text::code(&it.name))
        .text(("Now", "当前值"), |it| central_value(view, it.to.as_deref()))
        .text(("After the rollback", "回滚后"), |it| central_value(view, it.from.as_deref()));
    let body = html! {
        (undone.card(
            ("A rollback to this revision", "回滚到此版本"),
            ("The central values equal this revision.", "当前的集中配置与此版本相同。"),
        ))
        @if let Some(revision) = revision {
            (Table::new(view, &revision.changes)
                .text(("Setting", "配置项"), |it| text::code(&it.name))
                .text(("Before", "修改前"), |it| central_value(view, it.from.as_deref()))
                .text(("After", "修改后"), |it| central_value(view, it.to.as_deref()))
                .card(("Changes in this revision", "此版本的修改"), ("No changes.", "没有修改。")))
        }
    };
    let state = html! { @if let Some(revision) = revision {
        (text::name(&revision.author)) (text::moment(view, revision.at_ms)) (reason(view, revision))
    } @else { (view.t(("The values before the oldest revision in the history.", "历史记录中最早版本之前的配置。"))) } };
    let fields = [("name", view.name()), ("revision", &since.to.to_string())];
    let buttons = html! { @if !since.changes.is_empty() { (primary(view, "roll-back-settings", &fields)) } };
    Ok(Screen::new("settings", &say!(view, "Revision {number}", "版本 {number}"), body).state(state).buttons(buttons))
}

/// A search covers the settings of both tabs.
fn values(view: &View, node: &NodeSettings, is_local: bool) -> Html {
    let revision = node.revision.to_string();
    let is_shown = |it: &&Setting| view.is_filtered() || (it.scope == "local") == is_local;
    let mut rows: Vec<_> = node.settings.iter().filter(is_shown).collect();
    rows.sort_by_key(|it| (it.central.is_none() && it.pending.is_none(), it.scope == "local", it.scope != "live"));
    let list = view.page_of(rows, "name|meaning", |it| serde_json::json!(it));
    Table::new(view, &list.rows)
        .text(("Setting", "配置项"), |it| {
            html! { div.setting {
                strong { (it.name) }
                small.muted lang="en" { (it.meaning) }
                @if !it.scope_remark.is_empty() { small lang="en" { (it.scope_remark) } }
            } }
        })
        .by("name")
        .text(("Value", "值"), |it| value(view, it))
        .by("value")
        .text(("Source", "来源"), |it| source(view, &it.source))
        .by("source")
        .text(("A change acts", "生效时机"), |it| {
            view.t(match it.scope.as_str() {
                "live" => ("Without a restart", "无需重启"),
                "restart" => ("After a restart", "重启后"),
                _ => ("Set on each node", "在各节点设置"),
            })
        })
        .by("scope")
        .actions(|it| {
            let fields = [("name", it.name.as_str()), ("revision", &revision)];
            let value = [("value", it.central.as_deref().unwrap_or(&it.value))];
            html! {
                @if it.central.is_some() { (button(view, "unset-setting", &fields)) }
                @if it.scope != "local" { (button(view, "set-setting", &[&fields[..], &value].concat())) }
            }
        })
        .listing(&list, html! {})
}

fn value(view: &View, setting: &Setting) -> Html {
    let unused = setting.central.as_ref().filter(|central| **central != setting.value);
    html! { div.value {
        span title=(setting.allowed) { (text::code(&setting.value)) }
        @if let Some(next) = setting.pending.as_deref().map(text::short) {
            (parts::state(Tone::Warn, &say!(view, "Pending: {next}", "待生效：{next}")))
        } @else if let Some(central) = unused.map(|it| text::short(it)) {
            (parts::state(Tone::Idle, &say!(view, "Overrides central {central}", "已覆盖集中值 {central}")))
        }
    } }
}

fn source(view: &View, source: &str) -> Html {
    match (source, source.strip_prefix("file, line ")) {
        ("default", _) => html! { span.muted { (view.t(("Default", "默认值"))) } },
        ("central", _) => html! { span.badge.accent { (view.t(("Central", "集中配置"))) } },
        ("environment", _) => parts::badge(view.t(("Environment", "环境变量"))),
        ("flag", _) => parts::badge(view.t(("Flag", "命令行参数"))),
        (_, Some(line)) => parts::badge(&say!(view, "File, line {line}", "配置文件第 {line} 行")),
        (other, None) => parts::badge(other),
    }
}

fn history(view: &View, revisions: &[Revision]) -> Html {
    if revisions.is_empty() {
        let sentence = (
            "Each change of a central value becomes a revision, which you can compare and roll back.",
            "每次修改集中配置都会生成一个版本，可用于对比和回滚。",
        );
        let offer = parts::command(view.look, "polylog settings set log.level=debug");
        let nothing = parts::nothing(view, lu::LuHistory, ("No revisions yet", "还没有版本"), sentence, offer);
        return html! { section.card { (nothing) } };
    }
    let link = |number: u64| view.link("revision", &[("name", &number.to_string())]);
    let list = view.page_of(revisions.to_vec(), "changes", |it| serde_json::json!(it));
    Table::new(view, &list.rows)
        .text(("Revision", "版本"), |it| html! { a href=(link(it.number)) { (it.number) } })
        .by("number")
        .text(("Changes", "修改"), |it| changes(view, &it.changes))
        .by("changes")
        .text(("Comment", "备注"), |it| reason(view, it))
        .by("comment")
        .text(("Author", "修改人"), |it| text::name(&it.author))
        .by("author")
        .text(("Time", "时间"), |it| text::moment(view, it.at_ms))
        .by("at_ms")
        .actions(|it| {
            let (number, label) = match Some(it) == revisions.first() {
                true => (it.number - 1, ("Undo…", "撤销…")),
                false => (it.number, ("Restore…", "恢复…")),
            };
            html! { a.button href=(link(number)) { (view.t(label)) } }
        })
        .titled_listing(
            &list,
            ("The last 100 revisions", "最近 100 个版本"),
            html! {},
            ("No revisions yet.", "还没有版本。"),
        )
}

fn changes(view: &View, changes: &[ValueChange]) -> Html {
    let more = changes.len().saturating_sub(CHANGES_MAX);
    html! { div.value {
        @for ValueChange { name, from, to } in changes.iter().take(CHANGES_MAX) { span.change {
            strong.small { (text::name(name)) } span.muted { (central_value(view, from.as_deref())) }
            (icon(lu::LuArrowRight)) (central_value(view, to.as_deref()))
        } }
        @if more > 0 { small.muted { (say!(view, "and {more} more", "另有 {more} 项")) } }
    } }
}

fn reason(view: &View, revision: &Revision) -> Html {
    html! {
        @if let Some(number) = revision.restores {
            (parts::badge(&say!(view, "Rollback to {number}", "回滚到版本 {number}"))) " "
        }
        @if !revision.comment.is_empty() { bdi.wraps { (text::long(&revision.comment)) } }
    }
}

fn central_value(view: &View, value: Option<&str>) -> Html {
    html! { @match value {
        Some(value) => code.wraps { bdi { (text::long(value)) } },
        None => small.muted { (view.t(("unset", "未设置"))) },
    } }
}
