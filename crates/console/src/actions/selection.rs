// SPDX-License-Identifier: Apache-2.0
//! One action for several rows of a list.
//!
//! The form's address has one field `selected` for each object, which holds the fields of that object's own address.
//! The form adds the losses up, and asks once. Invariant: a refusal of one object stops no other object, and is named.

use super::input::{Fault, Input};
use super::row::{Action, Risk};
use super::{button, find, request};
use crate::fields::Fields;
use crate::parts::table::Table;
use crate::parts::{self, text};
use crate::view::View;
use maud::{Html, html};
use ops::admin::{AdminError, Result};
use ops::text::query::encoded;
use serde_json::Value;
use std::collections::BTreeSet;

const SELECTED: &str = "selected";
/// Marks the address of a selection, so that an empty selection is not taken for an object without a name.
const SEVERAL: &str = "several";

impl<T> Table<'_, T> {
    /// Offers these actions for several rows at once. `object` returns the fields that name a row's object.
    pub fn selects<const N: usize>(mut self, ids: &[&str], object: impl Fn(&T) -> [(&'static str, String); N]) -> Self {
        let objects: Vec<_> = self.rows.iter().map(|row| object(row).to_vec()).collect();
        self.selection = controls(self.view, ids, &objects);
        self
    }
}

/// Returns the buttons and a checkbox for each object, unless the viewer may take none of the actions.
fn controls(view: &View, ids: &[&str], objects: &[Vec<(&str, String)>]) -> Option<(Html, Vec<Html>)> {
    let is_offered = |id: &&&str| {
        let mut addresses = objects.iter().map(|it| Vec::from_iter(it.iter().map(|(name, text)| (*name, &**text))));
        addresses.any(|fields| !button(view, id, &fields).into_string().is_empty())
    };
    let actions: Vec<_> = ids.iter().filter(is_offered).filter_map(|id| find(id)).collect();
    debug_assert!(actions.iter().all(|action| action.takes_several), "{ids:?}");
    let buttons = html! { form #selection {
        (parts::hidden(&[("ns", &view.namespace), (SEVERAL, "true")]))
        span.muted { (view.t(("Selected", "已选"))) " " output {} }
        button #select-all .button type="button" hidden { (view.t(("Select all", "全选"))) }
        button.button type="reset" { (view.t(("Select none", "取消选择"))) }
        @for action in &actions {
            button.button.risky[action.risk == Risk::DestroysData]
                formaction=(view.link(&format!("do/{}", action.id), &[])) { (view.t(action.title)) }
        }
    } };
    let checkbox = |object: &Vec<(&str, String)>| {
        let pairs = Vec::from_iter(object.iter().map(|(name, value)| format!("{name}={}", encoded(value))));
        let name = text::short(object.first().map_or("", |(_, name)| name));
        html! {
            input type="checkbox" form="selection" name=(SELECTED) value=(pairs.join("&"))
                aria-label=(say!(view, "Select {name}", "选择 {name}"));
        }
    };
    (!actions.is_empty()).then(|| (buttons, objects.iter().map(checkbox).collect()))
}

/// The selected objects. The form of a single object has none.
pub(super) fn read(view: &View, action: &Action) -> Result<Vec<Fields>> {
    let texts: BTreeSet<_> = view.query.0.iter().filter(|(name, _)| name == SELECTED).map(|(_, text)| text).collect();
    match texts.is_empty() {
        true if view.query.find(SEVERAL).is_some() => Err(AdminError::invalid("select at least one row")),
        false if !action.takes_several => Err(AdminError::invalid("this action takes one object at a time")),
        _ => texts.into_iter().map(|text| Fields::read(text)).collect(),
    }
}

/// The names of the objects, as the requests will use them.
pub(super) fn names(input: &Input) -> Html {
    html! { @if !input.selected.is_empty() {
        p #selected .pairs { @for one in input.each() { (text::code(&label(&one))) } }
    } }
}

pub(super) async fn submit(input: &Input<'_>) -> std::result::Result<Value, Fault> {
    let mut refusals = Vec::new();
    for one in input.each() {
        if let Err(error) = request(&one)?.get::<Value>().await {
            refusals.push((label(&one), error));
        }
    }
    let Some((_, first)) = refusals.first() else { return Ok(Value::Null) };
    let count = input.selected.len();
    let done = count - refusals.len();
    let why = Vec::from_iter(refusals.iter().map(|(name, error)| format!("{name}: {}", error.text))).join("; ");
    let text = say!(input.view, "Done for {done} of {count}. {why}", "{count} 个中已完成 {done} 个。{why}");
    Err(Fault { field: None, error: AdminError::new(first.kind, text) })
}

fn label(one: &Input) -> String {
    let fields = one.action.names.iter().chain(one.action.parameters).filter_map(|name| one.address.find(name));
    fields.collect::<Vec<_>>().join(" ")
}
