// SPDX-License-Identifier: Apache-2.0
//! A card with a small form that changes nothing, and with the answer below the form. The address holds the question.

use super::{hidden, icon, text};
use crate::view::View;
use crate::words::Words;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::Result;

/// One field of a question.
pub struct Entry<'a> {
    pub name: &'static str,
    label: Words,
    example: &'static str,
    /// Empty for free text.
    choices: &'a [&'a str],
}

impl<'a> Entry<'a> {
    pub fn text(name: &'static str, label: Words, example: &'static str) -> Entry<'a> {
        Entry { name, label, example, choices: &[] }
    }

    pub fn choice(name: &'static str, label: Words, choices: &'a [&'a str]) -> Entry<'a> {
        Entry { name, label, example: "", choices }
    }
}

/// `answer` is `None` until the viewer has asked.
pub fn card(view: &View, title: Words, entries: &[Entry], verb: Words, answer: Option<Result<Html>>) -> Html {
    let names: Vec<&str> = entries.iter().map(|entry| entry.name).collect();
    let body = html! {
        form class="question" action={ (view.path) "#question" } {
            (hidden(&view.fields_without(&names)))
            @for Entry { name, label, example, choices } in entries {
                @let id = format!("ask-{name}");
                @let value = view.query.get(name);
                div.field {
                    label for=(id) { (view.t(*label)) }
                    @if choices.is_empty() {
                        input id=(id) name=(name) value=(value) placeholder=(example) autocomplete="off"
                            spellcheck="false";
                    } @else { select id=(id) name=(name) {
                        @for choice in *choices { option selected[*choice == value] { (choice) } }
                    } }
                }
            }
            button.button { (view.t(verb)) }
        }
        @match answer {
            None => {},
            Some(Ok(answer)) => div.answer role="status" { (answer) },
            Some(Err(error)) => div.answer { p.notice.bad role="alert" lang="en" {
                (icon(lu::LuCircleX)) (text::long(&error.text))
            } },
        }
    };
    html! { div id="question" { (super::card(view.t(title), html! {}, body)) } }
}
