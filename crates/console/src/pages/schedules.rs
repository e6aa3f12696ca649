// SPDX-License-Identifier: Apache-2.0
//! The list of schedules, and one schedule with its counts and its settings.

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
use ops::admin::events::schedules::Schedule;
use ops::admin::events::shapes::DeliveryState;

const TIMES: Words = ("Times", "时间表达式");
const TARGET: Words = ("Target", "目标");
const FIRED: Words = ("Fired", "已触发");
const SKIPPED: Words = ("Skipped", "已跳过");
const NEXT: Words = ("Next firing", "下次触发");

pub async fn list(view: &View<'_>) -> Result<Screen> {
    let list = view.ask("schedules").page::<Schedule>().await?;
    let create = primary(view, "create-schedule", &[]);
    let sentence = (
        "A schedule publishes an event by cron, at a rate or at one time.",
        "定时计划按 cron、固定间隔或指定时间发布事件。",
    );
    let command = "polylog schedule create nightly --expression '30 2 * * *' --to queue:jobs";
    let offer = html! { (create) (parts::command(view.look, command)) };
    let body = Table::new(view, &list.rows)
        .text(("Name", "名称"), |it| parts::object(view, "schedule", &it.name))
        .by("name")
        .text(("State", "状态"), |it| deliveries::badge(view, it.state))
        .by("state")
        .text(TIMES, |it| text::code(&it.expression))
        .by("expression")
        .text(TARGET, |it| text::code(&it.target.to_string()))
        .by("target")
        .number(FIRED, |it| text::count(it.fired))
        .by("fired")
        .number(SKIPPED, |it| text::count(it.skipped))
        .by("skipped")
        .number(NEXT, |it| text::maybe(it.next_at_ms, |at_ms| text::moment(view, at_ms)))
        .by("next_at_ms")
        .selects(&["pause-schedule", "resume-schedule", "delete-schedule"], |it| [("name", it.name.clone())])
        .listing(&list, parts::no_objects(view, lu::LuClock, ("No schedules yet", "还没有定时计划"), sentence, offer));
    let state = view.t(("Each firing reaches its target exactly once.", "每次触发恰好送达目标一次。"));
    Ok(Screen::new("schedules", view.t(("Schedules", "定时计划")), body).state(state).buttons(create))
}

pub async fn one(view: &View<'_>) -> Result<Screen> {
    let it: Schedule = view.ask("schedule").name(view.name()).get().await?;
    let moment = |at_ms: Option<u64>| text::maybe(at_ms, |at_ms| text::moment(view, at_ms));
    let target = it.target.to_string();
    let stats = tiles([
        tile(view, NEXT, moment(it.next_at_ms), &[]),
        tile(view, FIRED, text::count(it.fired), &[]),
        tile(view, SKIPPED, text::count(it.skipped), &[]),
    ]);
    let details = vec![
        (TIMES, text::code(&it.expression)),
        (("Time zone", "时区"), text::name(&it.time_zone)),
        (TARGET, text::code(&target)),
        (("Payload", "消息内容"), html! { code { (text::long(&it.payload)) } }),
        (("Skips a firing after", "最长延迟"), html! { (text::duration(view, it.age_ms_max)) }),
        (("Last firing", "最近触发"), moment(it.fired_at_ms)),
        (("Last skipped firing", "最近跳过"), moment(it.skipped_at_ms)),
        (("Acts as", "执行身份"), deliveries::owner(view, it.owner.as_deref())),
    ];
    let this = [("name", it.name.as_str())];
    let present = [this[0], ("expression", &it.expression), ("zone", &it.time_zone), ("target", &target)];
    let buttons = html! {
        (button(view, "delete-schedule", &this)) (button(view, "set-schedule-owner", &this))
        (button(view, "change-schedule", &present))
        @if matches!(it.state, DeliveryState::Paused | DeliveryState::Stopped) {
            (primary(view, "resume-schedule", &this))
        } @else { (button(view, "pause-schedule", &this)) }
    };
    let notice = deliveries::pause_notice(view, it.state, it.reason.as_deref());
    let body = html! { (notice) (stats) (parts::details(view, ("Settings", "配置"), details)) };
    Ok(Screen::new("schedules", &it.name, body).state(deliveries::badge(view, it.state)).buttons(buttons))
}
