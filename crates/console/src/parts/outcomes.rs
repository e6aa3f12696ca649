// SPDX-License-Identifier: Apache-2.0
//! The words for the outcome of a message in a job, which previews and results share.

use super::{Tone, state, text};
use crate::view::View;
use maud::Html;
use ops::admin::dead_letters::shapes::JobOutcome;

pub fn finished(view: &View, outcome: JobOutcome) -> Html {
    let (tone, words) = match outcome {
        JobOutcome::Sent => (Tone::Good, ("Sent", "已发送")),
        JobOutcome::Discarded => (Tone::Idle, ("Discarded", "已丢弃")),
        JobOutcome::Gone => (Tone::Idle, ("Taken by a consumer", "已被取走")),
        JobOutcome::TooManyRedrives => (Tone::Warn, ("Stays: three earlier redrives", "保留：已重投三次")),
        JobOutcome::NoDestination => (Tone::Bad, ("Stays: no such destination", "保留：目标不存在")),
        JobOutcome::Denied => (Tone::Bad, ("Stays: no right to write", "保留：没有写权限")),
        JobOutcome::Full => (Tone::Warn, ("Stays: the destination is full", "保留：目标已满")),
        JobOutcome::Refused => (Tone::Bad, ("Stays: refused", "保留：被拒绝")),
    };
    state(tone, view.t(words))
}

pub fn planned(view: &View, outcome: JobOutcome) -> Html {
    match outcome {
        JobOutcome::Sent => state(Tone::Good, view.t(("Will be sent", "将发送"))),
        JobOutcome::Discarded => state(Tone::Warn, view.t(("Will be discarded", "将丢弃"))),
        other => finished(view, other),
    }
}

pub fn estimate(view: &View, sample_count: u64) -> String {
    let count = text::grouped(sample_count);
    say!(view, "The counts are estimates from the first {count} messages.", "数量是根据前 {count} 条消息估算的。")
}
