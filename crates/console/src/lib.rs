// SPDX-License-Identifier: Apache-2.0
//! The web console: HTML pages and forms that present the operations of `/v1`.
//!
//! ```text
//! admin-http (login, token) -> serve -> pages/ or actions/ -> Backend -> an endpoint of /v1 -> ops::admin
//! ```
//!
//! | files | own |
//! |---|---|
//! | `view.rs`, `fields.rs`, `words.rs` | one visit: its calls, its addresses, and its language |
//! | `list.rs` | the filters, the order and the export of a page's list |
//! | `pages/` | one file for each noun |
//! | `actions/` | every change as a row of data, and the one form that presents such a row |
//! | `parts/` | the frame, tables, charts, and the display of names and numbers |
//! | `assets/` | one style sheet, one script and the icon |
//!
//! Invariants:
//! - Every fact comes from an operation that checks the viewer's rights, so no page checks a right.
//! - Names and payloads are hostile. They appear only through `parts::text`, and in queries, never in paths.
//! - Links and forms work without the script.
//!
//! Must not know: sockets, cookies, how an operation works.

#[macro_use]
mod words;

mod actions;
mod fields;
mod list;
mod pages;
mod parts;
mod view;

pub use fields::Fields;
pub use pages::login::{LoginOffers, LoginProblem, enter_page, failure_page, login_page, terminal_page};
pub use parts::assets::asset;
pub use view::{Backend, Outcome, ROOT, Request, Visit};
pub use words::Look;

use ops::admin::{ErrorKind, Result};
use view::View;

/// Shows a page, or runs the action of a submitted form. The caller has verified the login and the form's token.
pub async fn serve(mut visit: Visit<'_>) -> Outcome {
    visit.form = visit.form.map(actions::with_units);
    let (mut view, entered) = View::open(visit).await;
    let answered = match entered {
        Ok(()) => answer(&mut view).await,
        Err(error) => Err(error),
    };
    if let Some(download) = view.export.take() {
        return download;
    }
    answered.unwrap_or_else(|error| {
        let title = match error.kind {
            ErrorKind::NotFound => view.t(("Not found", "未找到")),
            _ => view.t(("This page is not available", "此页面不可用")),
        };
        let screen = parts::frame::Screen::new("", title, parts::failure(view.look, &error));
        Outcome::Page { html: parts::frame::page(&view, screen), error: Some(error) }
    })
}

async fn answer(view: &mut View<'_>) -> Result<Outcome> {
    if let Some(values) = actions::values_of_copy(view).await? {
        view.fill_form(values);
    }
    let view = &*view;
    let is_export = view.query.find("export").is_some();
    match (view.page(), view.page().strip_prefix("do/")) {
        (_, Some(action)) => actions::run(view, action).await,
        ("download", _) => pages::message::download(view).await,
        ("messages", _) if is_export => pages::messages::export(view).await,
        ("sql/csv", _) => pages::workspace::download(view).await,
        ("definitions", _) => pages::access::download_definitions(view).await,
        _ => Ok(Outcome::Page { html: parts::frame::page(view, pages::show(view).await?), error: None }),
    }
}
