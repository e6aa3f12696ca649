// SPDX-License-Identifier: Apache-2.0
//! The list of webhooks, and one webhook with its backlog, its latest attempts and its settings.

use crate::actions::{button, primary};
use crate::parts::chart::{tile, tile_to, tiles};
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, Tone, deliveries, text};
use crate::view::View;
use crate::words::Words;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::Result;
use ops::admin::events::Kind;
use ops::admin::events::shapes::{AttemptOutcome, DeliveryState, Trigger, Webhook};
use ops::admin::events::shapes::{WebhookAttempt, WebhookAttempts, WebhookMode};

const BACKLOG: Words = ("Backlog", "堆积");
const DELIVERED: Words = ("Delivered", "已送达");
const FAILED: Words = ("Failed requests", "失败请求");
const DEAD: Words = ("Dead letters", "死信");
const ADDRESS: Words = ("Address", "地址");
/// The diagram looks for a webhook's sources among this many triggers.
const TRIGGERS_MAX: usize = 1_000;

pub async fn list(view: &View<'_>) -> Result<Screen> {
    let list = view.ask("webhooks").page::<Webhook>().await?;
    let create = primary(view, "create-webhook", &[]);
    let sentence = (
        "A webhook posts signed events to your service, and tries again until the service has them.",
        "Webhook 把带签名的事件推送到你的服务，失败时会自动重试。",
    );
    let offer =
        html! { (create) (parts::command(view.look, "polylog webhook create shop --url https://example.com/in")) };
    let body = Table::new(view, &list.rows)
        .text(("Name", "名称"), |it| parts::object(view, "webhook", &it.name))
        .by("name")
        .text(("State", "状态"), |it| deliveries::badge(view, it.state))
        .by("state")
        .text(ADDRESS, |it| text::code(&it.url))
        .by("url")
        .number(BACKLOG, |it| text::count(it.backlog))
        .by("backlog")
        .number(DELIVERED, |it| text::count(it.delivered))
        .by("delivered")
        .number(DEAD, |it| text::count(it.dead_letters))
        .by("dead_letters")
        .number(("Last attempt", "最近尝试"), |it| {
            text::maybe(it.last_attempt.as_ref(), |last| text::moment(view, last.at_ms))
        })
        .by("last_attempt.at_ms")
        .selects(&["pause-webhook", "resume-webhook", "delete-webhook"], |it| [("name", it.name.clone())])
        .listing(&list, parts::no_objects(view, lu::LuWebhook, ("No webhooks yet", "还没有 Webhook"), sentence, offer));
    let state = view.t(("Each event reaches its endpoint at least once.", "每个事件至少送达端点一次。"));
    Ok(Screen::new("webhooks", view.t(("Webhooks", "Webhook")), body).state(state).buttons(create))
}

pub async fn one(view: &View<'_>) -> Result<Screen> {
    let it: Webhook = view.ask("webhook").name(view.name()).get().await?;
    let queue = Kind::Webhook.queue(&it.name);
    let dead_queue = Kind::Webhook.dead_queue(&it.name);
    let this = [("name", it.name.as_str())];
    let letters = [("name", dead_queue.as_str()), ("kind", "queue")];
    let waiting = view.link("queue", &[("name", &queue), ("tab", "messages")]);
    let stats = tiles([
        tile_to(view, &waiting, BACKLOG, text::count(it.backlog), &[]),
        tile(view, DELIVERED, text::count(it.delivered), &[]),
        tile(view, FAILED, text::count(it.failed), &[]),
        tile_to(view, &view.link("letters", &letters), DEAD, text::count(it.dead_letters), &[]),
    ]);
    let (tabs, tab) = parts::tabs(view, &[("attempts", ("Attempts", "尝试记录")), ("settings", ("Settings", "配置"))]);
    let content = match tab {
        "settings" => html! { (parts::or_failure(view, flow(view, &it).await)) (settings(view, &it)) },
        _ => attempts(view, &view.ask("webhook_attempts").name(&it.name).get::<WebhookAttempts>().await?.attempts),
    };
    let buttons = html! {
        (button(view, "delete-webhook", &this)) (button(view, "set-webhook-owner", &this))
        @if it.dead_letters > 0 { (button(view, "redrive", &letters)) }
        (button(view, "rotate-webhook", &this)) (oauth(view, &it)) (change(view, &it))
        @if matches!(it.state, DeliveryState::Paused | DeliveryState::Stopped) {
            (primary(view, "resume-webhook", &this))
        } @else { (button(view, "pause-webhook", &this)) (primary(view, "test-webhook", &this)) }
    };
    let line = html! { (deliveries::badge(view, it.state)) " " (text::code(&it.url)) };
    let body = html! { (notices(view, &it)) (stats) (tabs) (content) };
    Ok(Screen::new("webhooks", &it.name, body).state(line).buttons(buttons))
}

/// The form starts from the present values. The address stays empty, because answers hide parts of the address.
fn change(view: &View, it: &Webhook) -> Html {
    let ordered = it.ordered.to_string();
    let rate = it.rate_max.unwrap_or(0).to_string();
    let mode = mode(it);
    let reply_topic = it.reply_topic.as_deref().unwrap_or_default();
    let attempts = it.attempts_max.unwrap_or(0).to_string();
    let forward = it.forwarded_headers.join(",");
    let fields = [
        ("name", &*it.name),
        ("mode", mode),
        ("ordered", &ordered),
        ("rate", &rate),
        ("attempts", &attempts),
        ("forward", &forward),
        ("reply", reply_topic),
    ];
    button(view, "change-webhook", &fields)
}

fn oauth(view: &View, it: &Webhook) -> Html {
    let scopes = it.oauth_scopes.join(",");
    let token_url = it.oauth_token_url.as_deref().unwrap_or_default();
    let client = it.oauth_client_id.as_deref().unwrap_or_default();
    button(
        view,
        "set-webhook-oauth",
        &[("name", &it.name), ("token_url", token_url), ("client", client), ("scopes", &scopes)],
    )
}

fn mode(it: &Webhook) -> &'static str {
    if it.mode == WebhookMode::Binary { "binary" } else { "structured" }
}

fn notices(view: &View, it: &Webhook) -> Html {
    let count = it.failure_streak;
    let failing =
        say!(view, "Failures in a row: {count}. The webhook keeps trying.", "已连续失败 {count} 次，仍在重试。");
    html! {
        (deliveries::pause_notice(view, it.state, it.reason.as_deref()))
        @if it.state == DeliveryState::Failing { (deliveries::notice(Tone::Warn, &failing, None)) }
    }
}

fn attempts(view: &View, attempts: &[WebhookAttempt]) -> Html {
    let outcome = |it: &WebhookAttempt| {
        let (tone, word) = match it.outcome {
            AttemptOutcome::Delivered => (Tone::Good, DELIVERED),
            AttemptOutcome::Retried => (Tone::Warn, ("Will retry", "将重试")),
            AttemptOutcome::Dead => (Tone::Bad, ("Dead letter", "转为死信")),
            AttemptOutcome::Stopped => (Tone::Bad, ("Stopped", "已停止")),
        };
        parts::state(tone, view.t(word))
    };
    let list = view.page_of(attempts.to_vec(), "event_id", |it| {
        let mut cells = serde_json::json!(it);
        cells["answer"] = serde_json::json!([it.status, it.detail()]);
        cells
    });
    Table::new(view, &list.rows)
        .text(("Time", "时间"), |it| text::moment(view, it.at_ms))
        .by("at_ms")
        .text(("Outcome", "结果"), outcome)
        .by("outcome")
        .text(("Answer", "响应"), |it| {
            html! {
                @if let Some(status) = it.status { code { (status) } " " }
                @if let Some(error) = it.detail() { div.wraps.muted lang="en" { (text::long(error)) } }
            }
        })
        .by("answer")
        .text(("Event", "事件"), |it| html! { span title=(it.id) { (text::code(&it.event_id)) } })
        .by("event_id")
        .number(("Attempt", "第几次"), |it| it.number)
        .by("number")
        .number(("Duration", "耗时"), |it| html! { (text::grouped(it.took_ms)) span.unit { " ms" } })
        .by("took_ms")
        .titled_listing(
            &list,
            ("The latest attempts", "最近的尝试"),
            html! {},
            (
                "No request since the broker started. Send a test event.",
                "服务器启动以来还没有请求，可以发送一个测试事件。",
            ),
        )
}

async fn flow(view: &View<'_>, it: &Webhook) -> Result<Html> {
    let queue = Kind::Webhook.queue(&it.name);
    let mut triggers: Vec<Trigger> = view.ask("triggers").with("limit", TRIGGERS_MAX).rows().await?;
    triggers.retain(|trigger| trigger.targets.iter().any(|target| target.webhook.as_ref() == Some(&it.name)));
    let node =
        |picture, page, name: &str, note: Words| parts::node(picture, parts::object(view, page, name), view.t(note));
    let mut sources: Vec<_> =
        triggers.iter().map(|it| node(lu::LuZap, "trigger", &it.name, ("Trigger", "触发器"))).collect();
    sources.push(node(lu::LuInbox, "queue", &queue, ("Any protocol sends here", "任何协议都可发送到此队列")));
    let mut ends = vec![parts::node(lu::LuGlobe, text::name(&it.url), view.t(("Endpoint", "端点")))];
    ends.extend(it.reply_topic.iter().map(|name| node(lu::LuLayers, "topic", name, ("Replies", "回复事件"))));
    let centre = parts::node(lu::LuWebhook, html! { b { (text::name(&it.name)) } }, "Webhook");
    Ok(parts::flow(view, (sources, ("No source", "没有来源")), centre, (ends, ("No endpoint", "没有端点"))))
}

fn settings(view: &View, it: &Webhook) -> Html {
    let unlimited = || html! { (view.t(("No limit", "不限"))) };
    let mut details = vec![
        (ADDRESS, html! { code { (text::long(&it.url)) } }),
        (("Content mode", "内容模式"), parts::badge(mode(it))),
        (("Further headers", "附加请求头"), text::names(&it.headers)),
        (("Forwarded headers", "转发的消息头"), text::names(&it.forwarded_headers)),
        (("OAuth token URL", "OAuth 令牌地址"), text::maybe(it.oauth_token_url.as_deref(), text::code)),
        (("OAuth client", "OAuth 客户端"), text::maybe(it.oauth_client_id.as_deref(), text::name)),
        (("In order by key", "按键保序"), parts::yes_no(view, it.ordered)),
        (("Requests in a second", "每秒请求数"), it.rate_max.map_or_else(unlimited, text::count)),
        (("Requests in flight", "并发请求数"), text::count(it.in_flight_max)),
        (("Timeout", "超时"), html! { (text::grouped(it.timeout_ms)) span.unit { " ms" } }),
        (("Attempts for an event", "每个事件的尝试次数"), it.attempts_max.map_or_else(unlimited, text::count)),
        (("Gives up after", "最长重试时间"), html! { (text::duration(view, it.age_ms_max)) }),
        (
            ("Size of the backlog", "堆积大小"),
            html! { (text::bytes(it.backlog_bytes)) " / " (text::bytes(it.queue_bytes_max)) },
        ),
        (("Acts as", "执行身份"), deliveries::owner(view, it.owner.as_deref())),
        (("Created", "创建时间"), text::moment(view, it.created_at_ms)),
    ];
    details.extend(
        it.previous_secret_until_ms.map(|at_ms| (("The old secret ends", "旧密钥失效"), text::moment(view, at_ms))),
    );
    parts::details(view, ("Settings", "配置"), details)
}
