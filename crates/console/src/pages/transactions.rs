// SPDX-License-Identifier: Apache-2.0
//! Open transactions. An open transaction holds back the readers of committed records.

use crate::actions::button;
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, text};
use crate::view::View;
use maud::html;
use ops::admin::Result;
use ops::admin::transactions::Transaction;

const TOPICS_MAX: usize = 4;

pub async fn list(view: &View<'_>) -> Result<Screen> {
    let list = view.ask("transactions").page::<Transaction>().await?;
    let title = ("No transaction is open", "没有进行中的事务");
    let sentence = (
        "A Kafka producer's transaction appears here from its first record until its commit or abort.",
        "Kafka 生产者的事务从第一条消息起显示在这里，直到提交或中止。",
    );
    let offer = parts::command(view.look, "polylog transaction list");
    let body = Table::new(view, &list.rows)
        .text(("Transactional id", "事务 ID"), |it| text::name(&it.transactional_id))
        .by("transactional_id")
        .text(("Topics", "主题"), |it| {
            html! {
                @for topic in it.topics.keys().take(TOPICS_MAX) { (parts::object(view, "topic", topic)) " " }
                @if it.topics.len() > TOPICS_MAX { "…" }
            }
        })
        .by("topics")
        .number(("Partitions", "分区"), |it| text::count(it.partition_count))
        .by("partition_count")
        .number(("Open for", "已持续"), |it| text::duration(view, it.age_ms))
        .by("age_ms")
        .number(("Timeout", "超时"), |it| text::duration(view, it.timeout_ms.into()))
        .by("timeout_ms")
        .aside(("Against the timeout", "相对超时"), |it| parts::bar(it.age_ms, it.timeout_ms.into()))
        .selects(&["abort"], |it| [("name", it.transactional_id.clone())])
        .actions(|it| button(view, "abort", &[("name", &it.transactional_id)]))
        .listing(&list, parts::no_objects(view, icondata_lu::LuArrowLeftRight, title, sentence, offer));
    let state =
        ("Readers of committed records wait behind an open transaction.", "未结束的事务会阻塞只读已提交消息的消费者。");
    Ok(Screen::new("transactions", view.t(("Transactions", "事务")), body).state(view.t(state)))
}
