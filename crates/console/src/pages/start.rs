// SPDX-License-Identifier: Apache-2.0
//! One publish to copy for each protocol, with this broker's address. A protocol's first message ticks its card.

use crate::actions::quoted;
use crate::parts::chart::series;
use crate::parts::frame::Screen;
use crate::parts::{self, PROTOCOLS, Tone};
use crate::view::View;
use crate::words::Words;
use maud::{Html, html};
use ops::admin::history::History;
use std::net::SocketAddr;

/// The fine steps show a first message soonest, and the coarse steps remember the message for a week.
const RANGES_MS: [u64; 2] = [900_000, 604_800_000];

pub async fn show(view: &View<'_>) -> Screen {
    let state = view.t(("Five protocols reach the same topics and queues.", "五种协议访问同一批主题和队列。"));
    Screen::new("", view.t(("Connect a client", "接入客户端")), lessons(view).await).state(state)
}

pub async fn lessons(view: &View<'_>) -> Html {
    let mut cards = Vec::new();
    for (name, _) in PROTOCOLS {
        let listeners = view.listeners.iter().filter(|listener| listener.protocol == name);
        let Some(listener) = listeners.min_by_key(|listener| listener.tls) else { continue };
        let address = to_dial(&listener.address, &listener.advertised);
        let (host, port) = address.rsplit_once(':').unwrap_or_default();
        let (sentence, line) = lesson(name, &quoted(&address), &quoted(host), port);
        let tick = match has_message(view, name).await {
            Some(true) => parts::state(Tone::Good, view.t(("Message received", "已收到消息"))),
            Some(false) => parts::state(Tone::Idle, view.t(("Waiting for a message", "等待第一条消息"))),
            None => html! {},
        };
        cards.push(html! { section.card {
            header { h2 { (parts::protocol(name)) " " code.muted { (address) } } (tick) }
            div.inside {
                p.muted {
                    (view.t(sentence))
                    @if listener.tls { " " (view.t(("Add your client's options for TLS.", "请加上客户端的 TLS 选项。"))) }
                }
                (parts::command(view.look, &line))
            }
        } });
    }
    let title = ("Send your first message", "发送第一条消息");
    let sentence = (
        "Copy a command into a terminal on the broker's machine, and add your login unless you are guest. Or \
         watch a small shop at work:",
        "把任一命令复制到服务器本机的终端中运行（非 guest 用户请加上登录信息），或者启动一个示例商店：",
    );
    html! {
        section.card.welcoming {
            (parts::nothing(view, icondata_lu::LuRocket, title, sentence, parts::command(view.look, "polylog demo")))
        }
        div.lessons { @for card in cards { (card) } }
    }
}

/// Without a setting, a wildcard listener advertises no address that a command could use.
fn to_dial(bound: &str, advertised: &str) -> String {
    let names_no_host = advertised == bound || advertised.contains(' ');
    match bound.parse::<SocketAddr>() {
        Ok(bound) if bound.ip().is_unspecified() && names_no_host => format!("127.0.0.1:{}", bound.port()),
        _ => advertised.to_owned(),
    }
}

fn lesson(protocol: &str, address: &str, host: &str, port: &str) -> (Words, String) {
    match protocol {
        "kafka" => (
            ("Creates the topic “greetings”, and writes one record.", "创建主题 greetings，并写入一条消息。"),
            format!("echo hello | polylog produce greetings --create --server {address}"),
        ),
        "amqp" => (
            (
                "Declares the queue “tasks” and publishes to it. Needs amqp-tools.",
                "声明队列 tasks 并发送消息，需要 amqp-tools。",
            ),
            format!(
                "amqp-declare-queue -u amqp://{address} -d -q tasks && \
                 amqp-publish -u amqp://{address} -r tasks -b hello"
            ),
        ),
        "rocketmq" => (
            (
                "Sends to the topic “greetings” with RocketMQ's own tool.",
                "用 RocketMQ 自带的工具向主题 greetings 发送消息。",
            ),
            format!("mqadmin sendMessage -n {address} -t greetings -p hello"),
        ),
        "web" => (
            ("Posts to the topic “greetings”, which must exist.", "向主题 greetings 发送消息，该主题须已存在。"),
            format!("curl -d hello {address}/topics/greetings"),
        ),
        _ => (
            ("Leaves a retained message. Needs mosquitto-clients.", "发布一条保留消息，需要 mosquitto-clients。"),
            format!("mosquitto_pub -h {host} -p {port} -q 1 -r -t home/greetings -m hello"),
        ),
    }
}

/// `None` if the viewer may not see the traffic of protocols.
async fn has_message(view: &View<'_>, protocol: &str) -> Option<bool> {
    if !view.backend.allows("node") {
        return None;
    }
    for range_ms in RANGES_MS {
        let history: History =
            view.ask("history").with("protocol", protocol).with("range_ms", range_ms).get().await.ok()?;
        if series(&history, "in").iter().flatten().any(|rate| *rate > 0.0) {
            return Some(true);
        }
    }
    Some(false)
}

#[cfg(test)]
mod tests {
    use super::to_dial;

    #[test]
    fn the_commands_of_a_wildcard_listener_name_a_real_address() {
        assert_eq!(to_dial("0.0.0.0:9092", "the address that the client connected to, port 9092"), "127.0.0.1:9092");
        assert_eq!(to_dial("0.0.0.0:5672", "0.0.0.0:5672"), "127.0.0.1:5672");
        assert_eq!(to_dial("0.0.0.0:9092", "broker.example:19092"), "broker.example:19092");
    }
}
