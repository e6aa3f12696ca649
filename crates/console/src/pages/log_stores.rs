// SPDX-License-Identifier: Apache-2.0
//! The card of the log stores on the page of the nodes.

use crate::parts::table::Table;
use crate::parts::{self, Tone, text};
use crate::view::View;
use crate::words::Words;
use maud::{Html, html};
use ops::log_stores::{LogStoreWord, LogStores, LogStoresWord};

const TITLE: Words = ("Log stores", "日志存储");

pub fn card(view: &View, all: &LogStores) -> Html {
    let Some((tone, verdict)) = verdict(all) else {
        let sentence = (
            "Each acknowledgement waits for the bucket. Name a fast store in bucket.log_url to shorten that wait.",
            "每次确认都要等待对象存储。在 bucket.log_url 中配置高速存储，可以缩短等待。",
        );
        return parts::card(view.t(TITLE), html! {}, html! { p.nothing { (view.t(sentence)) } });
    };
    let table = Table::new(view, &all.stores)
        .text(("Store", "存储"), |it| text::code(it.url.split('?').next().unwrap_or_default()))
        .text(("Endpoint", "端点"), |it| text::maybe(endpoint(&it.url), text::code))
        .text(("State", "状态"), |it| {
            let (tone, word) = store_state(it.state);
            parts::state(tone, view.t(word))
        })
        .text(("Nodes", "节点"), |it| text::names(&it.nodes))
        .number(("Shards", "分片"), |it| text::count(it.shard_count))
        .number(("Put", "写入耗时"), |it| {
            text::maybe(it.put_us, |us| html! { (format!("{:.1}", us as f64 / 1e3)) span.unit { "ms" } })
        })
        .number(("Failed requests", "失败的请求"), |it| text::count(it.failures))
        .number(("Cost a month", "每月费用"), |it| format!("${:.2}", it.monthly_request_cents as f64 / 100.0));
    let body = html! { (table) @for finding in &all.findings { p.nothing lang="en" { (text::long(finding)) } } };
    parts::card(view.t(TITLE), parts::state(tone, view.t(verdict)), body)
}

/// `None` without log stores.
fn verdict(all: &LogStores) -> Option<(Tone, Words)> {
    Some(match all.state {
        LogStoresWord::Unused => return None,
        LogStoresWord::Well if all.stores.len() == 1 => (Tone::Good, ("One copy", "单副本")),
        LogStoresWord::Well => (Tone::Good, ("Any one store may fail", "可容忍任一存储故障")),
        LogStoresWord::Changing => (Tone::Warn, ("The log stores are changing", "日志存储变更中")),
        LogStoresWord::Degraded => (Tone::Warn, ("A log store fails", "一个日志存储出现故障")),
        LogStoresWord::Failing => (Tone::Bad, ("Too few log stores answer", "可用的日志存储不足")),
    })
}

fn endpoint(url: &str) -> Option<&str> {
    url.split(['?', '&']).find_map(|option| option.strip_prefix("endpoint="))
}

fn store_state(state: LogStoreWord) -> (Tone, Words) {
    match state {
        LogStoreWord::Well => (Tone::Good, ("Well", "正常")),
        LogStoreWord::Slow => (Tone::Warn, ("Slow", "缓慢")),
        LogStoreWord::Unreachable => (Tone::Bad, ("Not reachable", "无法连通")),
        LogStoreWord::Unusable => (Tone::Bad, ("Unusable", "无法使用")),
        LogStoreWord::Foreign => (Tone::Bad, ("Holds other data", "存有其他数据")),
    }
}
