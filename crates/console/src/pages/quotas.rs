// SPDX-License-Identifier: Apache-2.0
//! Quotas: one row for each limit, with the present use where the broker counts that use.

use crate::actions::{button, primary};
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, text};
use crate::view::{List, View};
use maud::{Markup, html};
use ops::admin::Result;
use ops::admin::limits::Quota;
use serde_json::Number;

struct Limit<'a> {
    /// The fields that name the quota's subject.
    subject: Vec<(&'static str, &'a str)>,
    measure: &'a str,
    amount: &'a Number,
    used: Option<u64>,
}

pub async fn list(view: &View<'_>) -> Result<Screen> {
    let List { rows: quotas, next_after, .. } = view.ask("quotas").page::<Quota>().await?;
    let list = List { rows: quotas.iter().flat_map(limits).collect(), total: None, next_after };
    let create = primary(view, "set-quota", &[]);
    let sentence = (
        "A quota limits a user, a client id, a namespace or an address.",
        "配额用于限制用户、客户端 ID、命名空间或地址。",
    );
    let offer = html! { (create) (parts::command(view.look, "polylog quota set --user ann in_bytes_per_s=10MiB")) };
    let body = Table::new(view, &list.rows)
        .text(("Subject", "对象"), |it| parts::pairs(it.subject.iter().map(|(kind, name)| (kind, name.to_string()))))
        .text(("Measure", "指标"), |it| text::code(it.measure))
        .number(("Limit", "限额"), |it| {
            it.amount.as_u64().map_or_else(|| html! { (it.amount.to_string()) }, |max| it.show(max))
        })
        .number(("Used", "已用"), |it| text::maybe(it.used, |used| it.show(used)))
        .text(("Against the limit", "相对限额"), |it| {
            text::maybe(it.used.zip(it.amount.as_u64()), |(used, max)| parts::bar(used, max))
        })
        .actions(|it| {
            let line = format!("{}={}", it.measure, it.amount);
            button(view, "set-quota", &[&it.subject[..], &[("limits", &line)]].concat())
        })
        .listing(&list, parts::nothing(view, icondata_lu::LuGauge, ("No quotas yet", "还没有配额"), sentence, offer));
    Ok(Screen::new("quotas", view.t(("Quotas", "配额")), body).state(view.t(sentence)).buttons(create))
}

impl Limit<'_> {
    fn show(&self, amount: u64) -> Markup {
        html! {
            @if self.measure.contains("bytes") { (text::bytes(amount)) } @else { (text::count(amount)) }
            @if self.measure.ends_with("_per_s") { span.unit { "/s" } }
        }
    }
}

fn limits(quota: &Quota) -> impl Iterator<Item = Limit<'_>> {
    let Quota { user, client_id, namespace, address, limits, usage } = quota;
    let subject = [("user", user), ("client_id", client_id), ("namespace", namespace), ("address", address)];
    let subject: Vec<_> = subject.into_iter().filter_map(|(kind, name)| Some((kind, name.as_deref()?))).collect();
    limits.iter().map(move |(measure, amount)| Limit {
        subject: subject.clone(),
        measure,
        amount,
        used: usage.get(measure).copied(),
    })
}
