// SPDX-License-Identifier: Apache-2.0
//! The list of subjects, one subject with its versions and their differences, and the schemas of a topic.

use crate::actions::{button, primary};
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, Tone, difference, text};
use crate::view::View;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::schemas::shapes::{
    SchemaAnswer, SchemaConfig, SchemaDiff, SchemaVersion, SubjectAnswer, SubjectSummary,
};
use ops::admin::{ErrorKind, Result};

pub async fn list(view: &View<'_>) -> Result<Screen> {
    let with_deleted = view.query.get("deleted") == "true";
    let list = view.ask("subjects").with("deleted", with_deleted).page::<SubjectSummary>().await?;
    let config = view.ask("schema_config").get::<SchemaConfig>().await.ok();
    let register = primary(view, "add-schema", &[]);
    let sentence = (
        "A subject keeps the versions of one schema. Serializers register theirs at /registry, or on port 8081.",
        "Subject 保存一个 Schema 的各个版本。序列化器通过 /registry 或 8081 端口自动注册。",
    );
    let offer = html! { (register) (parts::command(view.look, "polylog schema add orders-value order.avsc")) };
    let table = Table::new(view, &list.rows)
        .text(("Subject", "Subject"), |it| {
            html! {
                (parts::object(view, "subject", &it.name)) @if it.version_count == 0 { " " (deleted(view)) }
            }
        })
        .by("name")
        .text(("Format", "格式"), |it| format(&it.latest.format))
        .by("latest.format")
        .number(("Latest version", "最新版本"), |it| it.latest.version)
        .by("latest.version")
        .number(("Id", "ID"), |it| it.latest.id)
        .by("latest.id")
        .text(("Compatibility", "兼容性"), |it| text::code(&it.compatibility))
        .by("compatibility")
        .text(("Registered", "注册时间"), |it| text::moment(view, it.latest.registered_at_ms))
        .by("latest.registered_at_ms")
        .selects(&["delete-subject"], |it| [("name", it.name.clone())])
        .listing(&list, parts::no_objects(view, lu::LuBraces, ("No schemas yet", "还没有 Schema"), sentence, offer));
    let (other, words) = if with_deleted {
        ("", ("Hide deleted subjects", "隐藏已删除的 Subject"))
    } else {
        ("true", ("Show deleted subjects", "显示已删除的 Subject"))
    };
    let body = html! { (table) p.small { a href=(view.here(&[("deleted", other)])) { (view.t(words)) } } };
    let buttons = html! {
        @if let Some(it) = &config {
            (button(view, "configure-registry", &[("compatibility", &it.compatibility), ("mode", &it.mode)]))
        }
        (register)
    };
    let state = view
        .t(("The shapes of records, in Avro, Protobuf or JSON Schema.", "消息的结构：Avro、Protobuf 或 JSON Schema。"));
    Ok(Screen::new("schemas", view.t(("Schemas", "Schema")), body).state(state).buttons(buttons))
}

/// The address has `name`, and may have `version`, and `from` for the differences.
pub async fn one(view: &View<'_>) -> Result<Screen> {
    let subject: SubjectAnswer = view.ask("subject").name(view.name()).get().await?;
    let name = subject.name.as_str();
    let latest = subject.versions.iter().rfind(|it| !it.deleted);
    let chosen = view.query.get("version").parse().ok();
    let chosen = chosen.or(latest.or(subject.versions.last()).map(|it| it.version)).unwrap_or(1);
    let (tabs, tab) = parts::tabs(
        view,
        &[("schema", ("Schema", "Schema")), ("versions", ("Versions", "版本")), ("changes", ("Differences", "差异"))],
    );
    let content = match tab {
        "versions" => versions(view, &subject),
        "changes" => parts::or_failure(view, changes(view, &subject, chosen).await),
        _ => version(view, &view.ask("subject_version").name(name).name(&chosen.to_string()).get().await?),
    };
    let this = ("name", name);
    let config = [this, ("subject", name), ("compatibility", &subject.compatibility), ("mode", &subject.mode)];
    let format_name = subject.versions.last().map_or("", |it| &it.format);
    let buttons = html! {
        (button(view, if latest.is_some() { "delete-subject" } else { "purge-subject" }, &[this]))
        (button(view, "configure-subject", &config))
        (button(view, "check-schema", &[this, ("format", format_name)]))
        (primary(view, "add-schema", &[this, ("format", format_name)]))
    };
    let state = html! {
        (format(format_name))
        @if latest.is_none() { (deleted(view)) }
        @if subject.mode != "READWRITE" { (parts::state(Tone::Warn, &subject.mode)) }
        @if let Some(topic) = &subject.topic { (parts::object(view, "topic", topic)) }
        span { (promise(view, &subject.compatibility)) }
    };
    Ok(Screen::new("schemas", name, html! { (tabs) (content) }).state(state).buttons(buttons).live(false))
}

/// The schema that a message names. The address has its id as `name`.
pub async fn by_id(view: &View<'_>) -> Result<Screen> {
    let schema: SchemaAnswer = view.ask("schema").name(view.name()).get().await?;
    let id = schema.id;
    let body = html! {
        (parts::card(view.t(("Text", "文本")), html! {}, source(&schema)))
        (parts::details(view, ("Details", "详情"), details(view, &schema)))
    };
    Ok(Screen::new("schemas", &say!(view, "Schema {id}", "Schema {id}"), body)
        .state(format(&schema.format))
        .live(false))
}

/// The tab of a topic.
pub async fn of_topic(view: &View<'_>, topic: &str) -> Result<Html> {
    let mut cards = Vec::new();
    for (suffix, title) in [("value", ("Values", "消息值")), ("key", ("Keys", "消息键"))] {
        let ask = view.ask("subject_version").name(&format!("{topic}-{suffix}")).name("latest");
        match ask.get::<SchemaVersion>().await {
            Ok(SchemaVersion { subject, version, schema, .. }) => {
                let number = version.version;
                let aside = html! { span {
                    (format(&schema.format)) " " (parts::object(view, "subject", &subject))
                    span.muted { " · " (say!(view, "version {number}", "版本 {number}")) }
                } };
                cards.push(parts::card(view.t(title), aside, source(&schema)));
            }
            Err(error) if error.kind == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    let sentence = (
        "With a schema, the console shows records as JSON, and SQL knows their columns.",
        "有了 Schema，控制台可将消息显示为 JSON，SQL 也能识别各列。",
    );
    let title = ("This topic has no schema", "该主题没有 Schema");
    let offer = primary(view, "add-schema", &[("name", &format!("{topic}-value"))]);
    Ok(html! {
        @if cards.is_empty() {
            section.card { (parts::nothing(view, lu::LuBraces, title, sentence, offer)) }
        }
        @for card in cards { (card) }
    })
}

fn format(name: &str) -> Html {
    parts::badge(match name {
        "AVRO" => "Avro",
        "PROTOBUF" => "Protobuf",
        "JSON" => "JSON Schema",
        other => other,
    })
}

fn deleted(view: &View) -> Html {
    parts::state(Tone::Idle, view.t(("Deleted", "已删除")))
}

/// The meaning of a level of compatibility.
fn promise(view: &View, level: &str) -> &'static str {
    view.t(match level {
        "BACKWARD" => ("Each version reads the records of the version before.", "每个版本都能读取上一版本的消息。"),
        "BACKWARD_TRANSITIVE" => ("Each version reads all earlier records.", "每个版本都能读取此前所有版本的消息。"),
        "FORWARD" => ("Each version reads the records of the next version.", "每个版本都能读取下一版本的消息。"),
        "FORWARD_TRANSITIVE" => ("Each version reads all later records.", "每个版本都能读取此后所有版本的消息。"),
        "FULL" => ("Neighbouring versions read each other's records.", "相邻版本可互相读取消息。"),
        "FULL_TRANSITIVE" => ("All versions read each other's records.", "所有版本可互相读取消息。"),
        _ => ("A new version may change anything.", "新版本可以任意变更。"),
    })
}

fn source(schema: &SchemaAnswer) -> Html {
    html! { div.inside { pre.payload tabindex="0" {
        @for line in schema.schema.lines() { (text::visible(line, usize::MAX)) "\n" }
    } } }
}

fn link(view: &View, subject: &str, version: u32, words: Html) -> Html {
    html! { a href=(view.link("subject", &[("name", subject), ("version", &version.to_string())])) { (words) } }
}

fn details(view: &View, schema: &SchemaAnswer) -> Vec<(crate::words::Words, Html)> {
    let mut summary = vec![(("Id", "ID"), html! { (schema.id) }), (("Guid", "GUID"), text::code(&schema.guid))];
    if !schema.references.is_empty() {
        summary.push((
            ("Refers to", "引用"),
            html! { @for it in &schema.references {
                div { (link(view, &it.subject, it.version.unwrap_or(1), text::name(&it.name))) }
            } },
        ));
    }
    for (title, fields) in [(("Metadata", "元数据"), &schema.metadata), (("Rules", "规则"), &schema.rule_set)] {
        summary.extend(fields.as_ref().map(|fields| (title, parts::arguments(fields))));
    }
    summary
}

fn version(view: &View, shown: &SchemaVersion) -> Html {
    let number = shown.version.version;
    let mut summary = details(view, &shown.schema);
    summary.push((("Registered", "注册时间"), text::moment(view, shown.version.registered_at_ms)));
    summary.push((("By", "注册者"), text::maybe(shown.version.registered_by.as_deref(), text::name)));
    if !shown.referenced_by.is_empty() {
        let ids = html! { @for id in &shown.referenced_by { (parts::object(view, "schema", &id.to_string())) " " } };
        summary.push((("Used by the schemas", "被以下 Schema 引用"), ids));
    }
    let state = html! { @if shown.version.deleted { (deleted(view)) } };
    html! {
        (parts::card(&say!(view, "Version {number}", "版本 {number}"), state, source(&shown.schema)))
        (parts::details(view, ("Details", "详情"), summary))
    }
}

fn versions(view: &View, subject: &SubjectAnswer) -> Html {
    let name = subject.name.as_str();
    let list = view.page_of(subject.versions.iter().rev().collect(), "version", |it| serde_json::json!(it));
    let first = subject.versions.first().map(|it| it.version);
    Table::new(view, &list.rows)
        .text(("Version", "版本"), |it| {
            html! {
                (link(view, name, it.version, html! { (it.version) })) @if it.deleted { " " (deleted(view)) }
            }
        })
        .by("version")
        .number(("Id", "ID"), |it| it.id)
        .by("id")
        .text(("Format", "格式"), |it| format(&it.format))
        .by("format")
        .text(("Registered", "注册时间"), |it| text::moment(view, it.registered_at_ms))
        .by("registered_at_ms")
        .text(("By", "注册者"), |it| text::maybe(it.registered_by.as_deref(), text::name))
        .by("registered_by")
        .actions(|it| {
            let this = [("name", name), ("version", &it.version.to_string())];
            html! {
                @if Some(it.version) != first {
                    a.button href=(view.link("subject", &[this[0], this[1], ("tab", "changes")])) {
                        (view.t(("Differences", "差异")))
                    }
                }
                (button(view, if it.deleted { "purge-version" } else { "delete-version" }, &this))
            }
        })
        .titled_listing(&list, ("Versions", "版本"), html! {}, ("None.", "无。"))
}

async fn changes(view: &View<'_>, subject: &SubjectAnswer, chosen: u32) -> Result<Html> {
    let [_, second, ..] = &subject.versions[..] else {
        let sentence = ("The differences appear with the second version.", "注册第二个版本后即可查看差异。");
        let nothing = parts::nothing(view, lu::LuGitCompare, ("Only one version", "只有一个版本"), sentence, html! {});
        return Ok(html! { section.card { (nothing) } });
    };
    let to = if view.query.get("from").is_empty() { chosen.max(second.version) } else { chosen };
    let diff: SchemaDiff =
        view.ask("schema_diff").name(&subject.name).with("to", to).passing("from", "from").get().await?;
    let SchemaDiff { from, to, .. } = diff;
    let verdict = |reader: u32, writer: u32, problems: &[String]| {
        let fits = say!(
            view,
            "Version {reader} reads the records of version {writer}.",
            "版本 {reader} 能读取版本 {writer} 的消息。"
        );
        let breaks = say!(
            view,
            "Version {reader} cannot read all records of version {writer}.",
            "版本 {reader} 无法读取版本 {writer} 的全部消息。"
        );
        difference::verdict(problems, &fits, &breaks)
    };
    let choices = [("from", ("Old version", "旧版本"), from), ("version", ("New version", "新版本"), to)];
    let body = html! {
        form class="question" action=(view.path) {
            (parts::hidden(&view.fields_without(&["from", "version"])))
            @for (name, label, chosen) in choices {
                div.field {
                    label for=(name) { (view.t(label)) }
                    select id=(name) name=(name) {
                        @for it in subject.versions.iter().rev() {
                            option selected[it.version == chosen] { (it.version) }
                        }
                    }
                }
            }
            button.button { (view.t(("Compare", "比较"))) }
        }
        div.inside {
            (verdict(to, from, &diff.backward_problems))
            (verdict(from, to, &diff.forward_problems))
            (difference::lines(view, &diff.lines))
        }
    };
    Ok(parts::card(&say!(view, "From version {from} to version {to}", "从版本 {from} 到版本 {to}"), html! {}, body))
}
