// SPDX-License-Identifier: Apache-2.0
//! SQL's jobs and sources with their workers, one job, and the table of a topic.

use crate::actions::{button, primary};
use crate::parts::chart::{tile, tile_to, tiles};
use crate::parts::frame::Screen;
use crate::parts::table::Table;
use crate::parts::{self, Tone, text};
use crate::view::View;
use crate::words::Words;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::sql_jobs::{SqlWorker, duckdb_line, errors_topic, pyiceberg_line};
use ops::admin::{ErrorKind, Result};
use sql_api::job::{Kind, Object, State, Status};

const TITLE: Words = ("SQL jobs", "SQL 作业");
const STATE: Words = ("State", "状态");
const LAG: Words = ("Lag", "堆积");
const WATERMARK: Words = ("Watermark", "水位线");
const LATE: Words = ("Late records", "迟到消息");
const BAD: Words = ("Bad records", "错误消息");
const WORKER: Words = ("Worker", "工作进程");

pub async fn list(view: &View<'_>) -> Result<Screen> {
    let (tabs, tab) =
        parts::tabs(view, &[("jobs", ("Jobs and sources", "作业与源")), ("workers", ("Workers", "工作进程"))]);
    let content = if tab == "workers" { workers(view).await? } else { objects(view).await? };
    let sentence =
        ("A job keeps the result of a statement up to date, exactly once.", "作业持续更新一条语句的结果，恰好一次。");
    Ok(Screen::new("sql-jobs", view.t(TITLE), html! { (tabs) (content) }).state(view.t(sentence)))
}

async fn objects(view: &View<'_>) -> Result<Html> {
    let list = view.ask("sql_objects").page::<Object>().await?;
    let sentence = (
        "CREATE SINK and CREATE MATERIALIZED VIEW start a job. So does keeping a topic as a table.",
        "CREATE SINK 和 CREATE MATERIALIZED VIEW 会启动作业，把主题保存为表也会。",
    );
    let offer = parts::command(view.look, "polylog sql \"CREATE SINK big AS SELECT * FROM orders WHERE amount > 100\"");
    let page = |job: &Object| if job.definition.kind == Kind::Table { "table" } else { "sql-job" };
    Ok(Table::new(view, &list.rows)
        .text(("Name", "名称"), |it| parts::object(view, page(it), &it.name))
        .by("name")
        .text(("Kind", "类型"), |it| parts::badge(view.t(kind(it))))
        .by("definition.kind")
        .text(STATE, |it| state(view, it))
        .by("state")
        .number(LAG, |it| stat(it, |status| text::count(status.lag)))
        .by("status.lag")
        .number(WATERMARK, |it| time(view, it, |status| status.watermark_ms))
        .by("status.watermark_ms")
        .number(("Size", "大小"), |it| stat(it, |status| text::bytes(status.state_bytes)))
        .by("status.state_bytes")
        .number(LATE, |it| stat(it, |status| text::count(status.late_records)))
        .by("status.late_records")
        .number(BAD, |it| stat(it, |status| text::count(status.bad_records)))
        .by("status.bad_records")
        .text(WORKER, |it| text::maybe(it.worker.as_deref(), text::name))
        .by("worker")
        .listing(
            &list,
            parts::no_objects(view, lu::LuWorkflow, ("No SQL jobs yet", "还没有 SQL 作业"), sentence, offer),
        ))
}

async fn workers(view: &View<'_>) -> Result<Html> {
    let list = view.ask("sql_workers").page::<SqlWorker>().await?;
    let sentence = (
        "Jobs need the program polylog-sql, beside the broker's binary or on another machine.",
        "作业需要 polylog-sql 程序，它可以位于服务器程序旁，也可以在其他机器上运行。",
    );
    let offer = parts::command(view.look, "cargo xtask sql");
    Ok(Table::new(view, &list.rows)
        .text(("Name", "名称"), |it| text::name(&it.name))
        .by("name")
        .text(STATE, |it| match it.alive {
            true => parts::state(Tone::Good, view.t(("Alive", "在线"))),
            false => parts::state(Tone::Bad, view.t(("Silent", "失联"))),
        })
        .by("alive")
        .text(("Runs the jobs of", "服务对象"), |it| {
            it.user.as_deref().map_or_else(|| html! { (view.t(("All users", "所有用户"))) }, text::name)
        })
        .by("user")
        .text(("Keeps tables", "可写入表"), |it| parts::yes_no(view, it.keeps_tables))
        .by("keeps_tables")
        .text(("Sandbox", "沙箱"), |it| text::maybe(it.sandboxed, |is_on| html! { (parts::yes_no(view, is_on)) }))
        .by("sandboxed")
        .number(("Jobs", "作业数"), |it| format!("{} / {}", it.job_count, it.jobs_max))
        .by("job_count")
        .number(("Last heartbeat", "最近心跳"), |it| text::moment(view, view.now_ms.saturating_sub(it.silent_ms)))
        .by("silent_ms")
        .listing(&list, parts::nothing(view, lu::LuCpu, ("No worker runs", "没有工作进程"), sentence, offer)))
}

/// The page of a sink, a view or a source.
pub async fn one(view: &View<'_>) -> Result<Screen> {
    let job: Object = view.ask("sql_object").name(view.name()).get().await?;
    let this = [("name", job.name.as_str()), ("owner", &job.owner)];
    let lines =
        html! { pre { @for line in job.definition.statement.lines() { (text::visible(line, usize::MAX)) "\n" } } };
    let statement = parts::card(view.t(("Statement", "语句")), html! {}, html! { div.inside { (lines) } });
    let is_job = job.state.is_some();
    let body = html! {
        @if is_job { (notices(&job)) (stats(view, &job)) }
        (statement)
        @if is_job { (flow(view, &job)) }
        (details(view, &job))
    };
    let buttons = html! {
        (button(view, "drop-sql-job", &this))
        @if is_job { (button(view, "replay-sql-job", &this)) (switch(view, &job, ["pause-sql-job", "resume-sql-job"])) }
    };
    let line = html! { @if is_job { (state(view, &job)) " " } (parts::badge(view.t(kind(&job)))) };
    Ok(Screen::new("sql-jobs", &job.name, body).state(line).buttons(buttons))
}

/// The page of a table. A tab of the topic's page shows the same.
pub async fn table(view: &View<'_>) -> Result<Screen> {
    let body = of_topic(view, view.name()).await?;
    let line = html! {
        (view.t(("The Iceberg table of the topic", "Iceberg 表，来自主题"))) " " (parts::object(view, "topic", view.name()))
    };
    Ok(Screen::new("sql-jobs", view.name(), body).state(line))
}

pub async fn of_topic(view: &View<'_>, topic: &str) -> Result<Html> {
    let this = [("name", topic)];
    let job: Object = match view.ask("topic_table").name(topic).get().await {
        Err(error) if error.kind == ErrorKind::NotFound => {
            let sentence = (
                "A table keeps every record of the topic in Parquet files, which DuckDB, PyIceberg and Spark read.",
                "表把主题的每条消息保存为 Parquet 文件，供 DuckDB、PyIceberg 和 Spark 读取。",
            );
            let title = ("This topic has no table", "该主题还没有表");
            let offer = primary(view, "enable-table", &this);
            return Ok(html! { section.card { (parts::nothing(view, lu::LuTable, title, sentence, offer)) } });
        }
        found => found?,
    };
    let location = &job.definition.plan;
    let buttons = html! { div.buttons {
        (button(view, "disable-table", &[this[0], ("owner", &job.owner)]))
        (switch(view, &job, ["pause-table", "resume-table"]))
    } };
    let readers = html! { div.inside {
        div { p.label { (view.t(("Location", "位置"))) } (parts::command(view.look, location)) }
        div { p.label { "DuckDB" } (parts::command(view.look, &duckdb_line(location))) }
        div { p.label { "PyIceberg" } (parts::command(view.look, &pyiceberg_line(location))) }
    } };
    let table = parts::card(view.t(("Iceberg table", "Iceberg 表")), buttons, readers);
    Ok(html! { (notices(&job)) (table) (details(view, &job)) })
}

/// The button that pauses a job, or the button that resumes the job.
fn switch(view: &View, job: &Object, [pause, resume]: [&str; 2]) -> Html {
    match job.state {
        Some(State::Paused | State::Failed) => primary(view, resume, &[("name", &job.name), ("owner", &job.owner)]),
        _ => button(view, pause, &[("name", &job.name), ("owner", &job.owner)]),
    }
}

fn notices(job: &Object) -> Html {
    let reason = job.reason.as_ref().filter(|_| matches!(job.state, Some(State::Waiting | State::Failed)));
    let (class, picture) = if job.state == Some(State::Failed) { Tone::Bad } else { Tone::Warn }.parts();
    html! { @if let Some(reason) = reason {
        p class={ "notice " (class) } { (parts::icon(picture)) span lang="en" { (text::visible(reason, usize::MAX)) } }
    } }
}

fn stats(view: &View, job: &Object) -> Html {
    let errors = view.link("topic", &[("name", &errors_topic(&job.name)), ("tab", "records")]);
    tiles([
        tile(view, LAG, stat(job, |it| text::count(it.lag)), &[]),
        tile(view, WATERMARK, time(view, job, |it| it.watermark_ms), &[]),
        tile_to(view, &errors, LATE, stat(job, |it| text::count(it.late_records)), &[]),
        tile_to(view, &errors, BAD, stat(job, |it| text::count(it.bad_records)), &[]),
    ])
}

fn flow(view: &View, job: &Object) -> Html {
    let topic =
        |picture, name: &str, note: Words| parts::node(picture, parts::object(view, "topic", name), view.t(note));
    let inputs = job.definition.inputs.iter().map(|name| topic(lu::LuLayers, name, ("Input", "输入"))).collect();
    let outputs = vec![
        topic(lu::LuLayers, &job.definition.topic, ("Output", "输出")),
        topic(lu::LuMailWarning, &errors_topic(&job.name), ("Late and bad records", "迟到和错误的消息")),
    ];
    let centre = parts::node(lu::LuWorkflow, html! { b { (text::name(&job.name)) } }, view.t(kind(job)));
    let none = ("No topic", "没有主题");
    parts::flow(view, (inputs, none), centre, (outputs, none))
}

fn details(view: &View, job: &Object) -> Html {
    let mut details = match job.definition.kind {
        Kind::Source => vec![(("Topic", "主题"), parts::object(view, "topic", &job.definition.topic))],
        Kind::PlainView => vec![(("Inputs", "输入"), html! { (text::long(&job.definition.inputs.join(", "))) })],
        Kind::Sink | Kind::View => vec![
            (("Size of the state", "状态大小"), stat(job, |it| text::bytes(it.state_bytes))),
            (("Records read", "已读消息"), stat(job, |it| text::count(it.records_in))),
        ],
        Kind::Table => vec![
            (STATE, state(view, job)),
            (LAG, stat(job, |it| text::count(it.lag))),
            (("Size of the files", "文件大小"), stat(job, |it| text::bytes(it.state_bytes))),
            (BAD, stat(job, |it| text::count(it.bad_records))),
        ],
    };
    if let Some(state) = job.state {
        let cause = job.reason.as_deref().filter(|_| matches!(state, State::Starting | State::Running));
        let restarts = html! {
            (text::count(job.restarts)) @if let Some(cause) = cause { span.muted { " · " (text::long(cause)) } }
        };
        details.extend([
            (("Rows written", "已写行数"), stat(job, |it| text::count(it.records_out))),
            (("Last commit", "最近提交"), time(view, job, |it| it.committed_at_ms)),
            (WORKER, text::maybe(job.worker.as_deref(), text::name)),
            (("Restarts", "重启次数"), restarts),
        ]);
    }
    if let Some(note) = job.status.as_ref().and_then(|status| status.note.as_deref()) {
        details.push((("Note", "备注"), html! { span lang="en" { (text::long(note)) } }));
    }
    details.push((("Owner", "所有者"), text::name(&job.owner)));
    details.push((("Created", "创建时间"), text::moment(view, job.created_at_ms as u64)));
    parts::details(view, ("Details", "详情"), details)
}

fn kind(job: &Object) -> Words {
    match job.definition.kind {
        Kind::Source => ("Source", "源"),
        Kind::Sink => ("Sink", "输出流"),
        Kind::View => ("View", "物化视图"),
        Kind::PlainView => ("Plain view", "普通视图"),
        Kind::Table => ("Table", "表"),
    }
}

fn state(view: &View, job: &Object) -> Html {
    text::maybe(job.state, |state| {
        let (tone, word) = match state {
            State::Waiting => (Tone::Warn, ("Waiting", "等待中")),
            State::Starting => (Tone::Idle, ("Starting", "启动中")),
            State::Running => (Tone::Good, ("Running", "运行中")),
            State::Paused => (Tone::Idle, ("Paused", "已暂停")),
            State::Failed => (Tone::Bad, ("Failed", "已失败")),
        };
        parts::state(tone, view.t(word))
    })
}

fn stat(job: &Object, show: fn(&Status) -> Html) -> Html {
    text::maybe(job.status.as_ref(), show)
}

fn time(view: &View, job: &Object, pick: fn(&Status) -> Option<i64>) -> Html {
    let at_ms = job.status.as_ref().and_then(pick).and_then(|at_ms| u64::try_from(at_ms).ok());
    text::maybe(at_ms, |at_ms| text::moment(view, at_ms))
}
