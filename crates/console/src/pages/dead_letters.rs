// SPDX-License-Identifier: Apache-2.0
//! The sources of dead letters, the letters of one source, and the jobs that redrive, discard or move messages.

use crate::actions::{button, primary};
use crate::parts::chart::{self, tile};
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, Tone, icon, outcomes, text};
use crate::view::{List, View};
use crate::words::Words;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::Result;
use ops::admin::dead_letters::shapes::{
    DeadLetter, DeadLetters, Job, JobKind, JobOutcome, JobResult, JobState, LetterSource, LetterSources, SourceKind,
};

const SECTION: &str = "dead-letters";
const TITLE: Words = ("Dead letters", "死信");
const SOURCE: Words = ("Source", "来源");
const PAGE_LETTERS: usize = 50;
/// A source shows its most frequent reasons in a list, and more of them on its own page.
const LISTED_REASONS_MAX: usize = 3;
const REASONS_MAX: usize = 20;

pub async fn list(view: &View<'_>) -> Result<Screen> {
    let (tabs, tab) = parts::tabs(view, &[("sources", ("Sources", "来源")), ("jobs", ("Jobs", "任务"))]);
    if tab == "jobs" {
        let jobs = view.ask("jobs").page_named("source").await?;
        let state = (
            "Jobs redrive, discard or move messages, and survive a restart.",
            "任务负责重投、丢弃或移动消息，重启后会继续。",
        );
        return Ok(Screen::new(SECTION, view.t(TITLE), html! { (tabs) (job_table(view, &jobs)) }).state(view.t(state)));
    }
    let LetterSources { sources, unsearched_count } = view.ask("letter_sources").get().await?;
    let list = view.page_of(sources.iter().collect(), "name", |it| serde_json::json!(it));
    let table = Table::new(view, &list.rows)
        .text(SOURCE, |it| source_link(view, it.kind, &it.name))
        .by("name")
        .text(("Kind", "类型"), |it| kind_badge(view, it))
        .by("kind")
        .text(("Reasons", "原因"), |it| {
            html! { span.pairs { @for (reason, count) in by_count(it).take(LISTED_REASONS_MAX) {
                span.badge { (reason_word(view, reason)) " · " (text::rounded(count as f64)) }
            } } }
        })
        .by("reasons")
        .number(TITLE, |it| count(view, it, it.count))
        .by("count")
        .number(("Oldest", "最早"), |it| text::moment(view, it.oldest_at_ms))
        .by("oldest_at_ms")
        .actions(|it| button(view, "redrive", &fields(it.kind, &it.name)));
    let sentence = (
        "Messages appear here when consumers reject them, when they expire, or when their retries end.",
        "被消费者拒绝、过期或重试耗尽的消息会出现在这里。",
    );
    let offer = parts::command(view.look, "polylog dead-letters list");
    let body = html! {
        (tabs)
        @if unsearched_count > 0 { p.notice.warn { (icon(lu::LuTriangleAlert)) (say!(
            view,
            "The search left out {unsearched_count} queues and topics. Each queue's page shows its own dead letters.",
            "有 {unsearched_count} 个队列和主题未被搜索。可在队列页面查看各自的死信。"
        )) } }
        (table.listing(&list, parts::no_objects(view, lu::LuMailCheck, ("No dead letters", "没有死信"), sentence, offer)))
    };
    let total = text::grouped(sources.iter().map(|it| it.count).sum());
    let state = match sources.is_empty() {
        true => html! { (view.t(("No message waits for a decision.", "没有等待处理的消息。"))) },
        false => {
            html! { (say!(view, "Messages that wait for your decision: {total}.", "有 {total} 条消息等待处理。")) }
        }
    };
    // The search reads messages, which a refresh every few seconds should not do.
    Ok(Screen::new(SECTION, view.t(TITLE), body).state(state).live(false))
}

pub async fn letters(view: &View<'_>) -> Result<Screen> {
    let kind = if view.query.get("kind") == "topic" { SourceKind::Topic } else { SourceKind::Queue };
    let name = view.name();
    let reason = view.query.get("reason");
    let ask = view.ask("dead_letters").with(word(kind), name).with("limit", PAGE_LETTERS);
    let DeadLetters { letters, next_after } = ask.passing("reason", "reason").passing("after", "after").get().await?;
    let source = summary(view, kind, name).await?;
    let mut this = fields(kind, name).to_vec();
    if !reason.is_empty() {
        this.push(("reason", reason));
    }
    let is_later = view.query.find("after").is_some();
    let aside = html! { @if !reason.is_empty() {
        span.small { (reason_word(view, reason)) " · " a href=(view.link("letters", &fields(kind, name))) {
            (view.t(("Show all reasons", "显示全部原因")))
        } }
    } };
    let rows = html! {
        @if letters.is_empty() { p.nothing { (view.t(("No dead letter waits here.", "这里没有等待处理的死信。"))) } }
        @else { (letter_table(view, kind, name, &letters)) }
        @if is_later || next_after.is_some() { div.pager {
            @if is_later { a.button href=(view.here(&[])) { (view.t(("First page", "第一页"))) } }
            @if let Some(after) = &next_after {
                a.button href=(view.here(&[("after", after)])) { (view.t(("Next page", "下一页"))) }
            }
        } }
    };
    let body = html! {
        @if let Some(source) = &source { (reasons(view, source)) }
        (parts::card(view.t(("Letters", "死信列表")), aside, rows))
    };
    let state = html! {
        @if let Some(source) = &source {
            @let total = text::grouped(source.count);
            (kind_badge(view, source)) (say!(view, "Waiting dead letters: {total}.", "有 {total} 条死信等待处理。"))
        }
        a href=(view.link(word(kind), &[("name", name)])) { (view.t(match kind {
            SourceKind::Queue => ("Open the queue", "查看队列"),
            SourceKind::Topic => ("Open the topic", "查看主题"),
        })) }
    };
    let has_letters = !letters.is_empty() || source.is_some();
    let buttons = html! { @if has_letters { (button(view, "discard", &this)) (primary(view, "redrive", &this)) } };
    Ok(Screen::new(SECTION, name, body).state(state).buttons(buttons).live(false))
}

pub async fn job(view: &View<'_>) -> Result<Screen> {
    let job: Job = view.ask("job").name(view.name()).get().await?;
    let of = |outcome: JobOutcome| job.outcomes.get(outcome.as_str()).copied().unwrap_or(0);
    let taken = of(JobOutcome::Sent) + of(JobOutcome::Discarded);
    let is_running = job.state == JobState::Running;
    let taken_label = if job.kind == JobKind::Discard { ("Discarded", "已丢弃") } else { ("Sent", "已发送") };
    let remaining = if job.state == JobState::Done { 0 } else { job.expected_count.saturating_sub(job.finished_count) };
    let tiles = chart::tiles([
        tile(view, taken_label, text::count(taken), &[]),
        tile(
            view,
            ("Stayed in the source", "留在原处"),
            text::count(job.finished_count - taken - of(JobOutcome::Gone)),
            &[],
        ),
        tile(view, ("Not tried yet", "尚未处理"), text::count(remaining), &[]),
        tile(view, ("Rate limit", "速率上限"), text::rate(job.rate.into()), &[]),
    ]);
    let offsets = |it: &JobResult| {
        html! { (text::offset(it.offset)) @if it.count > 1 { " – " (text::offset(it.offset + it.count - 1)) } }
    };
    let mut results = Table::new(view, &job.results);
    if job.source_kind == SourceKind::Topic {
        results = results.text(("Partition", "分区"), |it| it.partition);
    }
    let results = results
        .text(("Offsets in the source", "来源位点"), offsets)
        .text(("Destination", "去向"), |it| text::maybe(it.destination.as_deref(), text::name))
        .text(("Result", "结果"), |it| outcomes::finished(view, it.outcome))
        .number(("Messages", "消息数"), |it| text::count(it.count))
        .card(("Results", "结果"), ("No message has a result yet.", "还没有消息处理完成。"));
    let unlisted = job.finished_count - job.results.iter().map(|it| it.count).sum::<u64>();
    let details = vec![
        (SOURCE, job_source(view, &job)),
        (("Owner", "发起人"), text::maybe(job.owner.as_deref(), text::name)),
        (("Started", "开始时间"), text::moment(view, job.started_at_ms)),
        (("Ended", "结束时间"), text::maybe(job.ended_at_ms, |at_ms| text::moment(view, at_ms))),
    ];
    let body = html! {
        @if let Some(error) = &job.error {
            p.notice.bad[!is_running].warn[is_running] lang="en" { (icon(lu::LuTriangleAlert)) (text::long(error)) }
        }
        (parts::card(view.t(("Progress", "进度")), fraction(&job), html! { div.inside { (progress(&job)) } }))
        (tiles) (results)
        @if unlisted > 0 {
            p.muted.small { (say!(view, "Further results are only counted: {unlisted}.", "另有 {unlisted} 条结果只计入总数。")) }
        }
        (parts::details(view, ("Job", "任务"), details))
    };
    let id = job.id;
    let kind = view.t(kind_words(job.kind));
    let buttons = html! { @if is_running { (button(view, "cancel-job", &[("name", view.name())])) } };
    let state = html! { (job_state(view, &job)) (job_source(view, &job)) };
    let title = say!(view, "{kind} job {id}", "{kind}任务 {id}");
    Ok(Screen::new(SECTION, &title, body).state(state).buttons(buttons).live(is_running))
}

/// Leads from a queue's own page to its dead letters. Nothing appears without readable dead letters.
pub async fn pointer(view: &View<'_>, name: &str) -> Html {
    let kind = SourceKind::Queue;
    let Ok(Some(source)) = summary(view, kind, name).await else { return html! {} };
    let total = text::grouped(source.count);
    html! { p.notice.warn {
        (icon(lu::LuMailWarning))
        span {
            (say!(view, "Waiting dead letters: {total}.", "有 {total} 条死信等待处理。")) " "
            a href=(view.link("letters", &fields(kind, name))) { (view.t(("See why, and redrive", "查看原因并重投"))) }
        }
    } }
}

async fn summary(view: &View<'_>, kind: SourceKind, name: &str) -> Result<Option<LetterSource>> {
    Ok(view.ask("letter_sources").with(word(kind), name).get::<LetterSources>().await?.sources.pop())
}

fn word(kind: SourceKind) -> &'static str {
    match kind {
        SourceKind::Queue => "queue",
        SourceKind::Topic => "topic",
    }
}

fn fields(kind: SourceKind, name: &str) -> [(&str, &str); 2] {
    [("name", name), ("kind", word(kind))]
}

fn source_link(view: &View, kind: SourceKind, name: &str) -> Html {
    html! { a href=(view.link("letters", &fields(kind, name))) { (text::name(name)) } }
}

/// A queue's dead letters have no protocol, because AMQP, SQS, triggers and webhooks share one form.
fn kind_badge(view: &View, source: &LetterSource) -> Html {
    source.protocol.as_deref().map_or_else(|| parts::badge(view.t(("Queue", "队列"))), parts::protocol)
}

fn count(view: &View, source: &LetterSource, count: u64) -> Html {
    html! {
        @if let Some(size) = source.sample_count { span title=(outcomes::estimate(view, size)) { "≈ " } }
        (text::count(count))
    }
}

fn by_count(source: &LetterSource) -> impl Iterator<Item = (&str, u64)> {
    let mut reasons: Vec<_> = source.reasons.iter().map(|(reason, count)| (reason.as_str(), *count)).collect();
    reasons.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    reasons.into_iter()
}

pub fn reason_word(view: &View, reason: &str) -> Html {
    let words = match reason {
        "rejected" => ("Rejected", "被拒绝"),
        "expired" => ("Expired", "已过期"),
        "overflow" => ("Queue was full", "队列已满"),
        "delivery_limit" => ("Too many deliveries", "投递次数超限"),
        "given_up" => ("Given up", "消费失败"),
        class => {
            return html! { span title=(text::long(class)) { (text::name(class.rsplit('.').next().unwrap_or(class))) } };
        }
    };
    html! { (view.t(words)) }
}

fn reasons(view: &View, source: &LetterSource) -> Html {
    let rows: Vec<_> = by_count(source).take(REASONS_MAX).collect();
    let table = Table::new(view, &rows)
        .text(("Reason", "原因"), |it| html! { a href=(view.here(&[("reason", it.0)])) { (reason_word(view, it.0)) } })
        .text(("Share", "占比"), |it| parts::bar(it.1, source.count))
        .number(TITLE, |it| count(view, source, it.1));
    let aside =
        html! { @if let Some(count) = source.sample_count { span.muted.small { (outcomes::estimate(view, count)) } } };
    parts::card(view.t(("Reasons", "原因")), aside, html! { (table) })
}

/// The fields of an address that name one letter.
type LetterAddress<'a> = &'a [(&'a str, &'a str)];

fn letter_table(view: &View, kind: SourceKind, name: &str, letters: &[DeadLetter]) -> Html {
    let place = |letter: &DeadLetter, show: &dyn Fn(LetterAddress) -> Html| {
        let partition = letter.partition.to_string();
        let offset = letter.offset.to_string();
        let place = [("offset", offset.as_str()), ("partition", partition.as_str())];
        show(if kind == SourceKind::Topic { &place[..] } else { &place[..1] })
    };
    let table = Table::new(view, letters)
        .text(("Offset", "位点"), |it| {
            place(it, &|place| {
                html! { a href=(view.link("message", &[&[(word(kind), name)][..], place].concat())) {
                    code { @if kind == SourceKind::Topic { (it.partition) ":" } (it.offset) }
                } }
            })
        })
        .text(("Body", "消息体"), |it| text::code(&it.excerpt))
        .text(("Reason", "原因"), |it| reason_word(view, &it.reason))
        .text(("Goes back to", "重投目标"), |it| text::maybe(it.destination.as_deref(), text::name))
        .number(("Redrives", "重投次数"), |it| text::count(it.redrives))
        .number(("Died", "失败时间"), |it| text::moment(view, it.died_at_ms))
        .actions(|it| {
            place(it, &|place| {
                let this = [&fields(kind, name)[..], place].concat();
                html! { (button(view, "redrive", &this)) " " (button(view, "discard", &this)) }
            })
        });
    html! { (table) }
}

fn kind_words(kind: JobKind) -> Words {
    match kind {
        JobKind::Redrive => ("Redrive", "重投"),
        JobKind::Discard => ("Discard", "丢弃"),
        JobKind::Move => ("Move", "移动"),
    }
}

fn job_source(view: &View, job: &Job) -> Html {
    match &job.to {
        Some(to) => {
            html! { span { (parts::object(view, "queue", &job.source)) " → " (parts::object(view, "queue", to)) } }
        }
        None => source_link(view, job.source_kind, &job.source),
    }
}

fn job_state(view: &View, job: &Job) -> Html {
    let (tone, words) = match job.state {
        JobState::Running if job.error.is_some() => (Tone::Warn, ("Waiting", "等待中")),
        JobState::Running => (Tone::Idle, ("Running", "运行中")),
        JobState::Done if job.outcomes.keys().all(|it| matches!(it.as_str(), "sent" | "discarded" | "gone")) => {
            (Tone::Good, ("Done", "已完成"))
        }
        JobState::Done => (Tone::Warn, ("Done, but messages stayed", "已完成，部分消息保留")),
        JobState::Cancelled => (Tone::Idle, ("Stopped", "已停止")),
        JobState::Failed => (Tone::Bad, ("Failed", "失败")),
    };
    parts::state(tone, view.t(words))
}

/// The expected count may be an estimate, which a finished job corrects.
fn whole(job: &Job) -> u64 {
    if job.state == JobState::Done { job.finished_count } else { job.expected_count.max(job.finished_count) }
}

fn progress(job: &Job) -> Html {
    parts::bar(job.finished_count, whole(job))
}

fn fraction(job: &Job) -> Html {
    html! { span.muted { (text::grouped(job.finished_count)) " / " (text::grouped(whole(job))) } }
}

fn job_table(view: &View, jobs: &List<Job>) -> Html {
    let table = Table::new(view, &jobs.rows)
        .text(("Job", "任务"), |it| {
            let address = view.link("job", &[("name", &it.id.to_string())]);
            html! { a href=(address) { (view.t(kind_words(it.kind))) " " (it.id) } }
        })
        .by("id")
        .text(SOURCE, |it| job_source(view, it))
        .by("source")
        .text(("State", "状态"), |it| job_state(view, it))
        .by("state")
        .aside(("Progress", "进度"), progress)
        .number(("Messages", "消息数"), fraction)
        .by("finished_count")
        .text(("Owner", "发起人"), |it| text::maybe(it.owner.as_deref(), text::name))
        .by("owner")
        .number(("Started", "开始时间"), |it| text::moment(view, it.started_at_ms))
        .by("started_at_ms");
    let sentence =
        ("Redrive dead letters, or move a queue's messages, to start a job.", "重投死信或移动队列消息即可启动任务。");
    table.listing(jobs, parts::nothing(view, lu::LuListChecks, ("No jobs yet", "还没有任务"), sentence, html! {}))
}
