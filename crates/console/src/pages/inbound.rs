// SPDX-License-Identifier: Apache-2.0
//! The list of inbound webhooks, and one inbound webhook with its counts and its settings.

use crate::actions::{button, primary};
use crate::parts::chart::{tile, tiles};
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, deliveries, text};
use crate::view::View;
use crate::words::Words;
use icondata_lu as lu;
use maud::html;
use ops::admin::Result;
use ops::admin::events::inbound::InboundWebhook;
use ops::admin::events::shapes::DeliveryState;

const PROVIDER: Words = ("Provider", "发送方");
const TOPIC: Words = ("Topic", "主题");
const VERIFIED: Words = ("Verified", "验签通过");
const REFUSED: Words = ("Refused", "验签失败");

pub async fn list(view: &View<'_>) -> Result<Screen> {
    let list = view.ask("inbound_webhooks").page::<InboundWebhook>().await?;
    let create = primary(view, "create-inbound-webhook", &[]);
    let sentence = (
        "An inbound webhook stores the signed requests of GitHub, Stripe and others in a topic.",
        "入站 Webhook 把 GitHub、Stripe 等发来的签名请求存入主题。",
    );
    let command = "polylog inbound-webhook create repo --provider github --topic pushes";
    let offer = html! { (create) (parts::command(view.look, command)) };
    let nothing =
        parts::no_objects(view, lu::LuGlobe, ("No inbound webhooks yet", "还没有入站 Webhook"), sentence, offer);
    let body = Table::new(view, &list.rows)
        .text(("Name", "名称"), |it| parts::object(view, "inbound-webhook", &it.name))
        .by("name")
        .text(("State", "状态"), |it| deliveries::badge(view, it.state))
        .by("state")
        .text(PROVIDER, |it| parts::badge(it.provider.as_str()))
        .by("provider")
        .text(TOPIC, |it| parts::object(view, "topic", &it.topic))
        .by("topic")
        .number(VERIFIED, |it| text::count(it.verified))
        .by("verified")
        .number(REFUSED, |it| text::count(it.refused))
        .by("refused")
        .selects(&["pause-inbound-webhook", "resume-inbound-webhook", "delete-inbound-webhook"], |it| {
            [("name", it.name.clone())]
        })
        .listing(&list, nothing);
    let state = view.t(("A provider gets its answer once the request is durable.", "请求持久化之后才会答复发送方。"));
    let title = view.t(("Inbound webhooks", "入站 Webhook"));
    Ok(Screen::new("inbound-webhooks", title, body).state(state).buttons(create))
}

pub async fn one(view: &View<'_>) -> Result<Screen> {
    let it: InboundWebhook = view.ask("inbound_webhook").name(view.name()).get().await?;
    let moment = |at_ms: Option<u64>| text::maybe(at_ms, |at_ms| text::moment(view, at_ms));
    let stats =
        tiles([tile(view, VERIFIED, text::count(it.verified), &[]), tile(view, REFUSED, text::count(it.refused), &[])]);
    let refusal =
        html! { (moment(it.last_error_ms)) @if let Some(why) = &it.last_error { " " span lang="en" { (why) } } };
    let details = vec![
        (("Path", "路径"), html! { code { (text::long(&it.path)) } }),
        (PROVIDER, parts::badge(it.provider.as_str())),
        (TOPIC, parts::object(view, "topic", &it.topic)),
        (("Last verified request", "最近通过的请求"), moment(it.verified_at_ms)),
        (("Last refusal", "最近的拒绝"), refusal),
        (("The old secret ends", "旧密钥失效"), moment(it.previous_secret_until_ms)),
        (("Acts as", "执行身份"), deliveries::owner(view, it.owner.as_deref())),
    ];
    let this = [("name", it.name.as_str())];
    let buttons = html! {
        (button(view, "delete-inbound-webhook", &this)) (button(view, "set-inbound-webhook-owner", &this))
        (button(view, "rotate-inbound-webhook", &this))
        (button(view, "change-inbound-webhook", &[this[0], ("topic", &it.topic)]))
        @if matches!(it.state, DeliveryState::Paused | DeliveryState::Stopped) {
            (primary(view, "resume-inbound-webhook", &this))
        } @else { (button(view, "pause-inbound-webhook", &this)) }
    };
    let notice = deliveries::pause_notice(view, it.state, it.reason.as_deref());
    let body = html! { (notice) (stats) (parts::details(view, ("Settings", "配置"), details)) };
    Ok(Screen::new("inbound-webhooks", &it.name, body).state(deliveries::badge(view, it.state)).buttons(buttons))
}
