// SPDX-License-Identifier: Apache-2.0
//! The chunks that triggers and webhooks share: their state, the reason of a pause, and the results of a test.

use super::{Tone, icon, state, text};
use crate::view::View;
use maud::{Html, html};
use ops::admin::events::shapes::{DeliveryState, TestedEvent};
use ops::admin::messages::Payload;

pub fn badge(view: &View, of: DeliveryState) -> Html {
    let (tone, word) = match of {
        DeliveryState::Running => (Tone::Good, ("Running", "运行中")),
        DeliveryState::Failing => (Tone::Warn, ("Failing", "调用失败")),
        DeliveryState::Paused => (Tone::Idle, ("Paused", "已暂停")),
        DeliveryState::Finished => (Tone::Idle, ("Finished", "已结束")),
        DeliveryState::Stopped => (Tone::Bad, ("Stopped", "已停止")),
    };
    state(tone, view.t(word))
}

pub fn owner(view: &View, user: Option<&str>) -> Html {
    user.map_or_else(|| html! { (view.t(("The operator, with every right", "运维者（拥有全部权限）"))) }, text::name)
}

/// A sentence in the viewer's language, and the broker's own words behind that sentence.
pub fn notice(tone: Tone, sentence: &str, detail: Option<&str>) -> Html {
    let (class, picture) = tone.parts();
    html! { p class={ "notice " (class) } {
        (icon(picture))
        span { (sentence) @if let Some(detail) = detail { " " span lang="en" { (text::long(detail)) } } }
    } }
}

pub fn pause_notice(view: &View, of: DeliveryState, reason: Option<&str>) -> Html {
    match of {
        DeliveryState::Stopped => {
            notice(Tone::Bad, view.t(("The broker has stopped the delivery:", "服务器已停止投递：")), reason)
        }
        DeliveryState::Paused if reason.is_some() => notice(Tone::Idle, view.t(("Paused:", "暂停原因：")), reason),
        DeliveryState::Failing if reason.is_some() => notice(Tone::Warn, view.t(("Waiting:", "等待原因：")), reason),
        DeliveryState::Paused | DeliveryState::Running | DeliveryState::Failing | DeliveryState::Finished => html! {},
    }
}

/// Each event with its verdict, and the data for each target.
pub fn tested(view: &View, events: &[TestedEvent]) -> Html {
    let code = |payload: &Payload| html! { pre { (text::visible(&payload.data, usize::MAX)) } };
    html! {
        @if events.is_empty() {
            (notice(Tone::Idle, view.t(("The topic has no records to test with.", "主题中没有可用于测试的消息。")), None))
        }
        @for tested in events { div.tested {
            p {
                @match (&tested.error, tested.matched) {
                    (Some(_), _) => (state(Tone::Bad, view.t(("No verdict", "无法判定")))),
                    (None, true) => (state(Tone::Good, view.t(("Matches", "匹配")))),
                    (None, false) => (state(Tone::Idle, view.t(("Does not match", "不匹配")))),
                }
                @if let Some((partition, offset)) = tested.partition.zip(tested.offset) { " " span.muted.small {
                    (say!(view, "Partition {partition}, offset {offset}", "分区 {partition}，位点 {offset}"))
                } }
            }
            @if let Some(why) = &tested.error { p.error lang="en" { (text::long(why)) } }
            (code(&tested.event))
            @for output in &tested.outputs {
                p.label { "→ " span lang="en" { (text::name(&output.target)) } }
                @if let Some(data) = &output.data { (code(data)) }
                @if let Some(why) = &output.error { p.error lang="en" { (text::long(why)) } }
            }
        } }
    }
}
