// SPDX-License-Identifier: Apache-2.0
//! The card of an unfinished upgrade, on the page of the nodes.

use crate::actions::primary;
use crate::parts::table::Table;
use crate::parts::{self, Tone, text};
use crate::view::View;
use maud::{Html, html};
use ops::admin::Result;
use ops::admin::upgrade::{Upgrade, UpgradeWord};

/// Is empty while the data has the newest format.
pub async fn card(view: &View<'_>) -> Result<Html> {
    let Upgrade { state, format, format_max, nodes } = view.ask("upgrade").get().await?;
    let aside = match state {
        UpgradeWord::Finalized => return Ok(html! {}),
        UpgradeWord::Rolling => parts::state(Tone::Idle, view.t(("Upgrade the other nodes", "请升级其余节点"))),
        UpgradeWord::Ready => primary(view, "finalize-upgrade", &[]),
    };
    let table = Table::new(view, &nodes)
        .text(("Node", "节点"), |it| html! { b { (it.id) } })
        .text(("Version", "版本"), |it| text::name(&it.version))
        .number(("Link version", "链路版本"), |it| html! { (it.link_version) })
        .number(("Reads formats up to", "可读的最高格式"), |it| html! { (it.format_max) });
    let title = say!(view, "Upgrade from format {format} to {format_max}", "从格式 {format} 升级到 {format_max}");
    Ok(parts::card(&title, aside, html! { (table) }))
}
