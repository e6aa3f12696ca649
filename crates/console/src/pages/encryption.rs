// SPDX-License-Identifier: Apache-2.0
//! The card on encryption at rest, for the page of the nodes.

use crate::actions::button;
use crate::parts::table::Table;
use crate::parts::{self, Tone, text};
use crate::view::View;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::Result;
use ops::admin::encryption::{Encryption, EncryptionWord};

pub async fn card(view: &View<'_>) -> Result<Html> {
    let Encryption { state, nodes, .. } = view.ask("encryption").get().await?;
    let title = view.t(("Encryption at rest", "静态加密"));
    let state = match state {
        EncryptionWord::Off => return Ok(parts::card(title, html! {}, offer(view))),
        EncryptionWord::On => parts::state(Tone::Good, view.t(("Encrypted", "已加密"))),
        EncryptionWord::Rotating => {
            parts::state(Tone::Warn, view.t(("Rotating: keep the previous key", "正在轮换：请保留上一个密钥")))
        }
    };
    let table = Table::new(view, &nodes)
        .text(("Node", "节点"), |it| html! { b { (it.id) } })
        .text(("Outer key", "外层密钥"), |it| text::code(&it.fingerprint))
        .text(("Last rotation", "上次轮换"), |it| text::moment(view, it.rotated_at_ms))
        .number(("Data key", "数据密钥"), |it| text::count(it.key_version))
        .number(("Failed reads", "校验失败的读取"), |it| text::count(it.failed_reads));
    Ok(parts::card(title, html! { div { (state) " " (button(view, "rotate-keys", &[])) } }, html! { (table) }))
}

fn offer(view: &View<'_>) -> Html {
    let sentence = (
        "A new broker can encrypt every file and object, so that a stolen disk, bucket or backup reveals nothing.",
        "新建的 broker 可以加密所有文件和对象，磁盘、存储桶或备份被盗也不会泄露数据。",
    );
    let command = parts::command(view.look, "polylog --data-dir new-data --encryption-key-file polylog.key");
    parts::nothing(view, lu::LuLockKeyholeOpen, ("The data is not encrypted", "数据未加密"), sentence, command)
}
