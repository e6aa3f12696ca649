// SPDX-License-Identifier: Apache-2.0
//! The SQL workspace: an editor, the tables at the side, and the result.
//!
//! Only a submitted form runs a statement; an address merely fills the editor. One request fetches for a short time.
//! An unfinished result carries the form for its next step, which the script submits by itself.

use crate::fields::Fields;
use crate::parts::frame::Screen;
use crate::parts::{self, Tone, hidden, icon, text};
use crate::view::{Outcome, View};
use crate::words::Words;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::queries::SqlPage;
use ops::admin::{AdminError, Result};
use ops::text::sql::{cell, csv_line, identifier, inert, is_number};
use serde_json::{Value, json};

/// The page shows this many rows, and then cancels the query. A subscription goes on, and shows its newest rows.
const ROWS_MAX: usize = 1000;
const CELL_CHARS_MAX: usize = 2000;
/// The node holds a download in memory, and so refuses a larger one.
const CSV_BYTES_MAX: usize = 8 << 20;
/// The script asks again after this time, to show the progress. A browser without the script waits longer.
const SCRIPT_WAIT_MS: u64 = 500;
const WAIT_MS: u64 = 15_000;

/// The link from a topic's page.
pub fn button(view: &View, topic: &str) -> Html {
    html! { a.button href=(link(view, &first_rows(topic))) { (view.t(("Query", "查询"))) } }
}

pub async fn show(view: &View<'_>) -> Screen {
    let given = view.form.as_ref().unwrap_or(&view.query);
    // The script needs only one part of the page.
    let is_script = given.get("script") == "yes";
    let body = match &view.form {
        Some(form) if form.get("step") == "describe" => columns(view, form.get("table")).await,
        Some(form) if is_script => result(view, form, SCRIPT_WAIT_MS).await,
        form => match listed(view, "SHOW TABLES").await {
            Err(error) if error.text == sql_api::NO_WORKER => no_worker(view),
            tables => {
                let shown = match form {
                    Some(form) => result(view, form, WAIT_MS).await,
                    None => examples(view, tables.as_deref().ok().and_then(|tables| tables.first()?.first())),
                };
                html! { div.workspace {
                    div.stack { (editor(view, given.get("statement"))) div #outcome { (shown) } }
                    (side(view, tables))
                } }
            }
        },
    };
    let state = ("Every topic is a table. A query reads with your rights.", "每个主题都是一张表，查询以你的权限读取。");
    Screen::new("sql", "SQL", body).state(view.t(state)).live(false)
}

/// Runs the form's statement once more, for all its rows.
///
/// # Errors
/// The statement fails, or its result is too large.
pub async fn download(view: &View<'_>) -> Result<Outcome> {
    let form = view.form.as_ref().ok_or_else(|| AdminError::invalid("a download needs the workspace's button"))?;
    let mut page = start(view, form.get("statement"), WAIT_MS).await?;
    let mut lines = String::new();
    loop {
        if let Some(failure) = page.failure {
            return Err(AdminError::invalid(failure.message));
        }
        if page.subscribed {
            cancel(view, &mut page).await;
            return Err(AdminError::invalid("a subscription has no end to download; use `polylog sql --csv`"));
        }
        if let Some(columns) = page.columns.as_ref().filter(|_| lines.is_empty()) {
            lines += &csv_line(columns.iter().map(|column| Some(inert(column.name.clone()))));
        }
        lines.extend(page.rows.iter().map(|row| csv_line(row.iter().map(|value| cell(value).map(inert)))));
        if lines.len() > CSV_BYTES_MAX {
            cancel(view, &mut page).await;
            return Err(AdminError::invalid("the result exceeds 8 MiB; `polylog sql --csv` has no such limit"));
        }
        match page.next_page {
            Some(number) => page = fetch(view, &page.id, number, WAIT_MS).await?,
            None => return Ok(Outcome::Download { name: "result.csv".to_owned(), bytes: lines.into_bytes() }),
        }
    }
}

fn link(view: &View, statement: &str) -> String {
    view.link("sql", &[("statement", statement)])
}

fn first_rows(table: &str) -> String {
    format!("SELECT * FROM {} LIMIT 100", identifier(table))
}

async fn start(view: &View<'_>, statement: &str, wait_ms: u64) -> Result<SqlPage> {
    view.ask("start_sql_query").body(json!({ "statement": statement, "wait_ms": wait_ms })).get().await
}

async fn fetch(view: &View<'_>, id: &str, page: u64, wait_ms: u64) -> Result<SqlPage> {
    view.ask("fetch_sql_query").name(id).body(json!({ "page": page, "wait_ms": wait_ms })).get().await
}

async fn cancel(view: &View<'_>, page: &mut SqlPage) {
    if page.next_page.take().is_some() {
        // The query may have ended meanwhile, and the node ends an abandoned query by itself.
        let _ = view.ask("cancel_sql_query").name(&page.id).get::<Value>().await;
    }
}

/// The first rows of a statement about the catalog, as texts.
async fn listed(view: &View<'_>, statement: &str) -> Result<Vec<Vec<String>>> {
    let mut page = start(view, statement, WAIT_MS).await?;
    let is_late = page.rows.is_empty() && page.next_page.is_some();
    cancel(view, &mut page).await;
    match page.failure {
        Some(failure) => Err(AdminError::invalid(failure.message)),
        None if is_late => Err(AdminError::unavailable("the SQL worker did not answer in time")),
        None => Ok(page.rows.iter().take(ROWS_MAX).map(|row| row.iter().map(text::plain).collect()).collect()),
    }
}

fn no_worker(view: &View) -> Html {
    let title = ("SQL is not installed", "尚未安装 SQL");
    let sentence = (
        "SQL needs the program polylog-sql beside the broker's binary. The broker starts it without a restart.",
        "SQL 需要与服务器程序位于同一目录的 polylog-sql。服务器会自动启动它，无需重启。",
    );
    html! { section.card {
        (parts::nothing(view, lu::LuDatabase, title, sentence, parts::command(view.look, "cargo xtask sql")))
    } }
}

fn editor(view: &View, statement: &str) -> Html {
    html! { form #editor .card method="post" action=(view.link("sql", &[])) {
        (hidden(&[("token", view.token)]))
        textarea name="statement" rows="7" required spellcheck="false" autocapitalize="off"
            aria-label=(view.t(("Statement", "SQL 语句"))) placeholder="SELECT * FROM orders LIMIT 100" { (statement) }
        div.toolbar.left {
            button.button.primary { (icon(lu::LuPlay)) (view.t(("Run", "运行"))) }
            span.muted.small { kbd { "Ctrl" } " + " kbd { "Enter" } }
        }
    } }
}

fn side(view: &View, tables: Result<Vec<Vec<String>>>) -> Html {
    let body = match tables {
        Err(error) => html! { p.nothing lang="en" { (text::long(&error.text)) } },
        Ok(tables) if tables.is_empty() => {
            html! { p.nothing { (view.t(("This namespace has no topic yet.", "该命名空间还没有主题。"))) } }
        }
        Ok(tables) => html! { div.tables { @for name in tables.iter().filter_map(|row| row.first()) {
            details data-table=(name) {
                summary { (icon(lu::LuChevronRight)) (text::name(name)) }
                div.described {}
                a.small data-statement=(first_rows(name)) href=(link(view, &first_rows(name))) {
                    (view.t(("Query this table", "查询该表")))
                }
            }
        } } },
    };
    parts::card(view.t(("Tables", "表")), html! {}, body)
}

async fn columns(view: &View<'_>, table: &str) -> Html {
    let described = listed(view, &format!("DESCRIBE {}", identifier(table))).await;
    html! { div.described { @match described {
        Ok(rows) => { @for row in rows { @if let [name, kind, ..] = &row[..] {
            p { (text::code(name)) small.muted { (text::name(kind)) } }
        } } }
        Err(error) => { p.error lang="en" { (text::long(&error.text)) } }
    } } }
}

fn examples(view: &View, table: Option<&String>) -> Html {
    let table = identifier(table.map_or("orders", String::as_str));
    let examples: [(Words, String); 3] = [
        (("The first records", "最早的消息"), format!("SELECT * FROM {table} LIMIT 100")),
        (
            ("Records in each minute of the last hour", "最近一小时每分钟的消息数"),
            format!(
                "SELECT date_trunc('minute', _timestamp) AS minute, count(*) AS records\nFROM {table}\n\
                 WHERE _timestamp > now() - INTERVAL '1' HOUR\nGROUP BY 1 ORDER BY 1"
            ),
        ),
        (
            ("The busiest keys", "消息最多的键"),
            format!("SELECT _key, count(*) AS records FROM {table}\nGROUP BY _key ORDER BY records DESC LIMIT 10"),
        ),
    ];
    let list = html! { @for (title, statement) in &examples {
        a.example data-statement=(statement) href=(link(view, statement)) {
            strong { (view.t(*title)) } code { (text::long(&statement.replace('\n', " "))) }
        }
    } };
    parts::card(view.t(("Start from an example", "从示例开始")), html! {}, list)
}

/// Takes one step of a query: `run`, `fetch` or `cancel`.
async fn result(view: &View<'_>, form: &Fields, wait_ms: u64) -> Html {
    let number = |name| form.get(name).parse::<u64>().unwrap_or(0);
    let id = form.get("id");
    let earlier_count = number("shown") as usize;
    let page = match form.get("step") {
        "fetch" => fetch(view, id, number("page"), wait_ms).await,
        "cancel" => {
            let subscribed = form.get("subscribed") == "true";
            let mut page = SqlPage { id: id.to_owned(), next_page: Some(0), subscribed, ..SqlPage::default() };
            cancel(view, &mut page).await;
            Ok(page)
        }
        _ => start(view, form.get("statement"), wait_ms).await,
    };
    let mut page = match page {
        Ok(page) => page,
        Err(error) => return html! { div #result { (parts::failure(view.look, &error)) } },
    };
    let is_cut = !page.subscribed && earlier_count.saturating_add(page.rows.len()) > ROWS_MAX;
    if is_cut {
        page.rows.truncate(ROWS_MAX.saturating_sub(earlier_count));
        cancel(view, &mut page).await;
    }
    let count = earlier_count.saturating_add(page.rows.len());
    page.rows.drain(..page.rows.len().saturating_sub(ROWS_MAX));
    let stop = if page.subscribed { ("Stop", "停止") } else { ("Cancel", "取消") };
    let kept = hidden(&[("token", view.token), ("statement", form.get("statement"))]);
    html! { section #result .card data-rows-max=[page.subscribed.then_some(ROWS_MAX)] {
        header {
            div.actor role="status" { (summary(view, &page, count, is_cut)) }
            @if let Some(next_page) = page.next_page {
                form #next .buttons method="post" action=(view.link("sql", &[])) {
                    (kept)
                    (hidden(&[("id", &page.id), ("page", &next_page.to_string()), ("shown", &count.to_string())]))
                    (hidden(&[("subscribed", &page.subscribed.to_string())]))
                    button.button name="step" value="fetch" { (view.t(("Continue", "继续"))) }
                    button.button name="step" value="cancel" { (view.t(stop)) }
                }
            } @else if page.columns.is_some() && page.failure.is_none() && !page.subscribed {
                form method="post" action=(view.link("sql/csv", &[])) {
                    (kept) button.button { (icon(lu::LuDownload)) (view.t(("Download CSV", "下载 CSV"))) }
                }
            }
        }
        @if let Some(failure) = &page.failure {
            div.inside { pre lang="en" {
                @for line in failure.message.lines() { (text::visible(line, CELL_CHARS_MAX)) "\n" }
            } }
        }
        div.notices { @for notice in &page.notices {
            p.muted.small lang="en" { (icon(lu::LuInfo)) span { (text::visible(notice, CELL_CHARS_MAX)) } }
        } }
        (rows(&page))
    } }
}

fn summary(view: &View, page: &SqlPage, count: usize, is_cut: bool) -> Html {
    let kept_count = (count > ROWS_MAX).then(|| text::grouped(ROWS_MAX as u64));
    let count = text::grouped(count as u64);
    let progress = page.progress;
    let read = text::grouped(progress.offsets_read);
    let total = text::grouped(progress.offsets_total);
    let size = ops::text::bytes(progress.bytes_read);
    let (tone, word) = match (&page.failure, &page.tag, page.next_page) {
        (Some(_), ..) => (Tone::Bad, view.t(("Failed", "失败")).to_owned()),
        _ if is_cut => (Tone::Warn, say!(view, "The first {count} rows", "前 {count} 行")),
        (_, Some(tag), _) if page.columns.is_none() => (Tone::Good, text::short(tag)),
        (_, Some(_), _) => (Tone::Good, say!(view, "Rows: {count}", "{count} 行")),
        (_, _, Some(_)) if page.subscribed => {
            (Tone::Good, say!(view, "Subscribed. Rows: {count}", "订阅中，{count} 行"))
        }
        (_, _, None) if page.subscribed => (Tone::Idle, say!(view, "Stopped. Rows: {count}", "已停止，{count} 行")),
        (_, _, Some(_)) => (Tone::Idle, view.t(("Running", "运行中")).to_owned()),
        (None, None, None) => (Tone::Warn, view.t(("Cancelled", "已取消")).to_owned()),
    };
    html! {
        (parts::state(tone, &word))
        @if let Some(failure) = &page.failure { code.muted { (text::short(&failure.code)) } }
        @if let Some(kept) = kept_count {
            span.muted.small { (say!(view, "The page keeps the newest {kept}", "页面只保留最新的 {kept} 行")) }
        }
        @if progress.bad_records > 0 {
            @let bad = text::grouped(progress.bad_records);
            (parts::state(Tone::Warn, &say!(view, "Undecodable: {bad}. See _error", "{bad} 条无法解码，见 _error 列")))
        }
        @if progress.offsets_total > 0 {
            @if page.next_page.is_some() { (parts::bar(progress.offsets_read, progress.offsets_total)) }
            span.muted.small {
                (say!(view, "Read {read} of {total} offsets, {size}", "已读取 {read} / {total} 个位点，{size}"))
            }
        }
    }
}

fn rows(page: &SqlPage) -> Html {
    let Some(columns) = page.columns.as_ref().filter(|_| page.failure.is_none()) else { return html! {} };
    html! { div.scroll tabindex="0" { table {
        thead { tr { @for column in columns {
            th.number[is_number(column)] scope="col" {
                b { (text::name(&column.name)) } " " small { (text::short(&column.sql_type)) }
            }
        } } }
        tbody { @for row in &page.rows { tr { @for (column, value) in columns.iter().zip(row) {
            td.number[is_number(column)] { @match cell(value) {
                Some(shown) => { bdi { (lines(&shown)) } }
                None => { span.muted { "NULL" } }
            } }
        } } } }
    } } }
}

/// A plan keeps its line breaks.
fn lines(cell: &str) -> String {
    let start: String = cell.chars().take(CELL_CHARS_MAX).collect();
    let lines: Vec<_> = start.split('\n').map(|line| text::visible(line, usize::MAX)).collect();
    lines.join("\n") + if start.len() < cell.len() { "…" } else { "" }
}
