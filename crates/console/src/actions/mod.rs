// SPDX-License-Identifier: Apache-2.0
//! Changes. Each action is a row of `data.rs` or `access.rs`, and this file shows and runs every row as one form.
//!
//! The form is a page at `do/ID`, which the script shows as a dialog. The page's address names the object.
//! Invariants: only a POST changes anything. A refused form keeps its input, except passwords.
//! A form that deletes or skips messages runs only after it has shown their number, and the viewer has typed the name.

mod access;
mod alerts;
mod amounts;
mod data;
mod inbound;
mod input;
mod jobs;
mod links;
mod options;
mod partitions;
mod publish;
mod row;
mod schedules;
mod schemas;
mod selection;
mod settings;
mod sql_jobs;
mod trace;
mod triggers;
mod webhooks;

pub use access::{RESOURCES, RULE_ACTIONS};
pub use amounts::with_units;
pub use input::{quoted, typed};
pub use publish::values_of_copy;
pub use row::WRITE_QUEUES;

use crate::Outcome;
use crate::parts::frame::{self, Screen};
use crate::parts::{self, icon, text};
use crate::view::{Ask, View};
use icondata_lu as lu;
use input::{Fault, Input};
use maud::{Html, html};
use ops::admin::loss::Loss;
use ops::admin::{AdminError, ErrorKind, Result};
use ops::text::query::encoded;
use row::{Action, Control, Field, Risk};
use serde_json::Value;

const CONFIRM: &str = "confirm";
/// A hidden field with the input for which the form shows its loss.
const COUNTED: &str = "counted";

fn find(id: &str) -> Option<&'static Action> {
    data::ACTIONS
        .iter()
        .chain(access::ACTIONS)
        .chain(jobs::ACTIONS)
        .chain(partitions::ACTIONS)
        .chain(publish::ACTIONS)
        .chain(links::ACTIONS)
        .chain(sql_jobs::ACTIONS)
        .chain(alerts::ACTIONS)
        .chain(schedules::ACTIONS)
        .chain(schemas::ACTIONS)
        .chain(settings::ACTIONS)
        .chain(trace::ACTIONS)
        .chain(triggers::ACTIONS)
        .chain(webhooks::ACTIONS)
        .chain(inbound::ACTIONS)
        .find(|action| action.id == id)
}

/// The link to an action's form. A viewer who may not take the action on this object gets nothing.
///
/// # Panics
/// No action has this id, which is a bug.
pub fn button(view: &View, id: &str, fields: &[(&str, &str)]) -> Html {
    link(view, id, fields, false)
}

/// The link to a topic's form **Configure**, which opens with the topic's explicit settings.
pub fn configure_topic(view: &View, topic: &ops::admin::topics::TopicAnswer) -> Html {
    let set = options::TOPIC.iter().filter_map(|it| Some((it.name, topic.settings.set.get(it.name)?.as_str())));
    button(view, "configure-topic", &Vec::from_iter([("name", topic.name.as_str())].into_iter().chain(set)))
}

/// Like [`button`], for the main action of a page.
pub fn primary(view: &View, id: &str, fields: &[(&str, &str)]) -> Html {
    link(view, id, fields, true)
}

fn link(view: &View, id: &str, fields: &[(&str, &str)], is_primary: bool) -> Html {
    let action = find(id).expect("pages name only existing actions");
    html! { @if view.permits(action.operation, fields) {
        a.button.primary[is_primary].risky[action.risk == Risk::DestroysData] data-dialog
            href=(view.link(&format!("do/{id}"), fields)) { (view.t(action.title)) }
    } }
}

/// Confirms the action that led to this page.
pub fn notice(view: &View) -> Html {
    html! { @if let Some(action) = find(view.query.get("done")) {
        @let title = view.t(action.title);
        p.notice.good.toast role="status" { (icon(lu::LuCircleCheck)) (say!(view, "Done: {title}", "已完成：{title}")) }
    } }
}

/// Shows the form of an action, or runs the submitted form.
pub async fn run(view: &View<'_>, id: &str) -> Result<Outcome> {
    let action = find(id).ok_or_else(|| AdminError::not_found("action", id))?;
    if !view.backend.allows(action.operation) {
        return Err(AdminError::forbidden("your roles and tags do not admit this action"));
    }
    let selected = selection::read(view, action)?;
    let input = Input { view, action, address: selected.first().unwrap_or(&view.query), selected: &selected };
    // The script asks for the step `show` to update the command.
    let first_step = action.opens_with_preview.then_some("preview");
    let step = view.form.as_ref().map(|form| form.get("step")).or(first_step);
    let counted = if step == Some("show") { Ok(Loss::default()) } else { count_loss(&input).await };
    let loss = counted.as_ref().copied().unwrap_or_default();
    let (body, error) = match step {
        None | Some("show") => (form(&input, loss, None, html! {}), None),
        Some(step) => {
            let is_preview = action.only_previews || (action.has_preview && step == "preview");
            match (submit(&input, counted, is_preview).await, is_preview) {
                (Err(fault), _) => (form(&input, loss, Some(&fault), html! {}), Some(fault.error)),
                (Ok(answer), true) => (form(&input, loss, None, (action.preview)(view, answer)?), None),
                (Ok(answer), false) if answer["job"].is_object() => {
                    return Ok(Outcome::Redirect(view.link("job", &[("name", &answer["job"]["id"].to_string())])));
                }
                (Ok(answer), false) => match answer["secret"].as_str() {
                    Some(secret) => (issued(&input, secret), None),
                    None => return Ok(Outcome::Redirect(next_page(&input))),
                },
            }
        }
    };
    let html = frame::page(view, Screen::new("", view.t(action.title), body).live(false));
    Ok(Outcome::Page { html, error })
}

/// Begins a request about the form's object.
fn about<'a>(input: &Input<'a>, operation: &'static str) -> Ask<'a> {
    input.action.names.iter().fold(input.view.ask(operation), |ask, name| ask.name(input.get(name)))
}

/// The request that the filled form stands for.
fn request<'a>(input: &Input<'a>) -> std::result::Result<Ask<'a>, Fault> {
    let action = input.action;
    let is_empty = |name| input.get(name).is_empty() && input.entries(name).is_empty();
    if let Some(field) = action.fields.iter().find(|field| field.is_required && is_empty(field.name)) {
        let words = match field.control {
            Control::Options(_) => ("Fill in at least one of these fields.", "请至少填写其中一项。"),
            _ => ("Fill in this field.", "请填写此项。"),
        };
        return Err(input.fault(field.name, words));
    }
    let ask = about(input, action.operation).body((action.body)(input)?);
    let given = action.parameters.iter().filter_map(|name| Some((*name, input.optional(name)?)));
    Ok(given.chain(action.fixed.iter().copied()).fold(ask, |ask, (name, value)| ask.with(name, value)))
}

async fn count_loss(input: &Input<'_>) -> std::result::Result<Loss, Fault> {
    let mut loss = Loss::default();
    for one in input.each() {
        let counted = input.view.backend.loss(request(&one)?.request).await;
        loss += counted.map_err(|error| Fault { field: blame(input, &error), error })?;
    }
    Ok(loss)
}

/// The value of [`COUNTED`].
fn counted_input(input: &Input) -> String {
    let fields = input.action.all_fields().filter(|field| field.control != Control::Password);
    fields.map(|field| encoded(input.get(field.name)) + "&").collect()
}

async fn submit(
    input: &Input<'_>,
    loss: std::result::Result<Loss, Fault>,
    is_preview: bool,
) -> std::result::Result<Value, Fault> {
    let Input { view, action, .. } = *input;
    let mut ask = request(input)?;
    let has_loss = !loss?.is_empty();
    if is_preview && action.has_preview {
        ask.request.body["dry_run"] = true.into();
    } else if has_loss && view.form.as_ref().is_none_or(|form| form.get(COUNTED) != counted_input(input)) {
        return Err(input.fault(CONFIRM, ("Check the number of messages, and confirm.", "请核对消息数量后确认。")));
    } else if (has_loss || action.risk == Risk::DestroysData) && typed_name(view) != name_to_type(input) {
        return Err(input.fault(CONFIRM, ("The typed name differs.", "输入的名称不一致。")));
    }
    if !input.selected.is_empty() {
        return selection::submit(input).await;
    }
    if let Some(operation) = action.new_by
        && about(input, operation).get::<Value>().await.is_ok()
    {
        return Err(input.fault("name", ("This name is taken.", "该名称已存在。")));
    }
    let answer: Value = ask.get().await.map_err(|error| Fault { field: blame(input, &error), error })?;
    if let Some(count @ 1..) = answer["remaining_records"].as_u64() {
        let why =
            say!(view, "{count} records remain. Restore again to continue.", "还剩 {count} 条消息，请再次恢复以继续。");
        return Err(Fault { field: None, error: AdminError::conflict(why) });
    }
    if answer["delivered"] == false {
        return Err(Fault { field: None, error: AdminError::conflict(text::plain(&answer["error"])) });
    }
    if answer["routed"] == false {
        let why = view.t(("No queue or topic took the message.", "没有队列或主题接收这条消息。"));
        return Err(Fault { field: None, error: AdminError::conflict(why) });
    }
    Ok(answer)
}

/// Finds the field that the broker's error speaks of: by a key of its lines, by its name, or by its quoted value.
fn blame(input: &Input, error: &AdminError) -> Option<&'static str> {
    if !matches!(error.kind, ErrorKind::Invalid | ErrorKind::Conflict | ErrorKind::NotFound) {
        return None;
    }
    let filled = || input.action.all_fields().filter(|field| !input.get(field.name).is_empty());
    let has_key = |field: &&Field| {
        let mut keys = input.lines(field.name).filter_map(|line| line.split('=').next());
        let is_option = !input.action.fields.contains(field);
        match field.control {
            Control::Lines | Control::Options(_) => keys.any(|key| error.text.contains(key.trim())),
            _ => is_option && error.text.split([' ', '\'', '"', ':']).any(|word| word == field.name),
        }
    };
    let has_value = |field: &&Field| error.text.contains(&format!("{:?}", input.get(field.name)));
    let has_name = |field: &&Field| error.text.contains(field.name.trim_end_matches('s'));
    let only = filled().next().filter(|_| filled().count() == 1 && error.kind == ErrorKind::Invalid);
    filled().find(has_key).or(filled().find(has_value)).or(filled().find(has_name)).or(only).map(|field| field.name)
}

fn typed_name<'a>(view: &'a View) -> &'a str {
    view.form.as_ref().map_or("", |form| form.get(CONFIRM))
}

/// The object's name as the form shows it, because nobody can type a control character.
/// For a selection, the viewer types the number of objects.
fn name_to_type(input: &Input) -> String {
    if input.selected.len() > 1 {
        return input.selected.len().to_string();
    }
    let first = input.action.names.first().or(input.action.parameters.first());
    text::long(input.get(first.filter(|name| **name != "id" || input.get("name").is_empty()).unwrap_or(&"name")))
}

fn next_page(input: &Input) -> String {
    let (page, fields) = input.action.then.split_once('?').unwrap_or((input.action.then, ""));
    if !input.selected.is_empty() && section_of(page) != page {
        return input.view.link(section_of(page), &[("done", input.action.id)]);
    }
    let fields = fields.split_terminator('&').map(|field| field.split_once('=').unwrap_or((field, input.get(field))));
    let fields: Vec<_> = fields.chain([("done", input.action.id)]).collect();
    input.view.link(page, &fields)
}

fn form(input: &Input, loss: Loss, fault: Option<&Fault>, preview: Html) -> Html {
    let Input { view, action, .. } = *input;
    let is_field = |name: &&&str| action.fields.iter().any(|field| field.name == **name);
    let subject = action.names.iter().chain(action.parameters).chain(&["name", "user"]).filter(|name| !is_field(name));
    let subject = subject.filter_map(|name| input.optional(name)).next().filter(|_| input.selected.is_empty());
    let commands: Option<Vec<_>> = input.each().iter().map(action.command).collect();
    let error_of = |name| fault.filter(|fault| fault.field == name).map(|fault| text::long(&fault.error.text));
    html! { form #action .card.form method="post" action=(view.here(&[])) {
        (parts::hidden(&[("token", view.token)]))
        div {
            h2 #action-title { (view.t(action.title)) @if let Some(subject) = subject { " " (text::code(subject)) } }
            p.muted { (view.t(action.effect)) }
        }
        (selection::names(input))
        @if let Some(error) = error_of(None) { p.notice.bad role="alert" { (icon(lu::LuCircleX)) (error) } }
        @for field in action.fields {
            @if !field.options().is_empty() { div.options { @for option in field.options() { div title=(option.name) {
                (control(view, option, input.get(option.name), error_of(Some(option.name))))
            } } } }
            (control(view, field, input.get(field.name), error_of(Some(field.name))))
        }
        (preview)
        @if !loss.is_empty() {
            @let Loss { deleted, skipped, .. } = loss;
            (parts::hidden(&[(COUNTED, &counted_input(input))]))
            p #loss .notice.bad { (icon(lu::LuTriangleAlert))
                (say!(view, "{loss}", "此操作最多将删除 {deleted} 条消息，跳过 {skipped} 条消息。")) }
        }
        @if action.risk == Risk::DestroysData || !loss.is_empty() {
            @let name = name_to_type(input);
            @let error = error_of(Some(CONFIRM));
            div.field {
                label for=(CONFIRM) { (say!(view, "Type “{name}” to confirm", "输入“{name}”以确认")) }
                input id=(CONFIRM) name=(CONFIRM) value=(typed_name(view)) autocomplete="off"
                    aria-invalid=[error.as_ref().map(|_| "true")] aria-describedby=[error.as_ref().map(|_| "typed")];
                @if let Some(error) = error { p #typed .error role="alert" { (error) } }
            }
        }
        div #equal { @if let Some(line) = commands.map(|lines| lines.join("; ")) {
            p.label { (view.t(("The same on the command line", "等价的命令行"))) } (parts::command(view.look, &line))
        } }
        div.buttons {
            a.button data-close href=(cancel_page(input)) { (view.t(("Cancel", "取消"))) }
            @if action.has_preview && !action.only_previews {
                button.button name="step" value="preview" { (view.t(("Preview", "预览"))) }
            }
            button.button.primary.danger[action.risk != Risk::None] name=[action.only_previews.then_some("step")]
                value=[action.only_previews.then_some("preview")] { (view.t(action.title)) }
        }
    } }
}

/// Without the script, a cancelled form leads to the object's page, or else to the object's list.
fn cancel_page(input: &Input) -> String {
    let page = input.action.then.split('?').next().unwrap_or_default();
    match (input.view.query.find("name"), input.action.then.contains("?name")) {
        (Some(name), true) => input.view.link(page, &[("name", name), ("protocol", input.get("protocol"))]),
        _ => input.view.link(section_of(page), &[]),
    }
}

/// The list to which the page of one object belongs.
fn section_of(page: &str) -> &str {
    match page {
        "topic" => "topics",
        "queue" => "queues",
        "exchange" => "routing",
        "group" => "groups",
        "sql-job" => "sql-jobs",
        "subject" => "schemas",
        "trigger" => "triggers",
        "webhook" => "webhooks",
        "schedule" => "schedules",
        "inbound-webhook" => "inbound-webhooks",
        "link" => "links",
        "user" => "access",
        list => list,
    }
}

fn control(view: &View, field: &Field, value: &str, error: Option<String>) -> Html {
    let id = format!("field-{}", field.name);
    let note = format!("note-{}", field.name);
    let invalid = error.as_ref().map(|_| "true");
    let example = Some(field.example).filter(|text| !text.is_empty());
    html! { div.field {
        @if field.options().is_empty() {
            label for=(id) {
                (view.t(field.label)) @if field.control == Control::Time { " " span.muted { (view.zone.name()) } }
            }
        }
        @match field.control {
            Control::Choice(choices) => select id=(id) name=(field.name) aria-invalid=[invalid]
                aria-describedby=(note) {
                @for choice in choices { option value=(choice) selected[*choice == value] {
                    @if choice.is_empty() { "–" } (choice)
                } }
                // A stored value in another spelling must survive the form.
                @if !value.is_empty() && !choices.contains(&value) { option selected { (value) } }
            },
            Control::Amount(units) => (amounts::control(view, field, units, value, invalid)),
            Control::Number => input id=(id) name=(field.name) value=(value) placeholder=[example] type="number"
                step="any" required[field.is_required] aria-invalid=[invalid] aria-describedby=(note);,
            Control::Options(_) => @if example.is_some() || !value.is_empty() { details open[!value.is_empty()] {
                summary { (view.t(field.label)) }
                textarea id=(id) name=(field.name) rows="3" placeholder=[example] spellcheck="false"
                    aria-label=(view.t(field.label)) aria-invalid=[invalid] aria-describedby=(note) { "\n" (value) }
                p.muted.small { (view.t(("One NAME=VALUE on each line.", "每行一个“名称=值”。"))) }
            } },
            Control::Lines => textarea id=(id) name=(field.name) rows="3" placeholder=[example] spellcheck="false"
                required[field.is_required] aria-invalid=[invalid] aria-describedby=(note) { "\n" (value) },
            Control::Time => (parts::with_time_picker(view, html! {
                input id=(id) name=(field.name) value=(value) placeholder=[example] autocomplete="off"
                    required[field.is_required] aria-invalid=[invalid] aria-describedby=(note);
            })),
            Control::Password => input id=(id) name=(field.name) type="password" autocomplete="new-password"
                required[field.is_required] aria-invalid=[invalid] aria-describedby=(note);,
            Control::Text => input id=(id) name=(field.name) value=(value) placeholder=[example] autocomplete="off"
                spellcheck="false" required[field.is_required] aria-invalid=[invalid] aria-describedby=(note);,
        }
        div id=(note) {
            @if let Some(error) = error { p.error role="alert" { (error) } }
            @if let Some(hint) = field.hint { p.muted.small { (view.t(hint)) } }
        }
    } }
}

fn issued(input: &Input, secret: &str) -> Html {
    let view = input.view;
    html! { div #action .card.form {
        h2 #action-title { (view.t(("Copy the secret now", "请立即复制密钥"))) }
        p.muted { (view.t(("The broker never shows this secret again.", "服务器不会再次显示此密钥。"))) }
        (parts::command(view.look, secret))
        div.buttons { a.button.primary href=(next_page(input)) { (view.t(("Done", "完成"))) } }
    } }
}
