// SPDX-License-Identifier: Apache-2.0
//! The differences between two schemas, and the verdict on their compatibility. Pages and previews share both.

use super::{icon, text};
use crate::view::View;
use icondata_lu as lu;
use maud::{Html, html};
use ops::admin::schemas::shapes::{LineChange, SchemaLine};

/// Unchanged lines stay within this distance of a change, and a longer range folds into one line.
const CONTEXT_LINES: usize = 8;

pub fn lines(view: &View, lines: &[SchemaLine]) -> Html {
    let is_changed = |line: &SchemaLine| line.change != LineChange::Kept;
    let is_near =
        |at: usize| lines[at.saturating_sub(CONTEXT_LINES)..].iter().take(2 * CONTEXT_LINES + 1).any(is_changed);
    html! {
        @if !lines.iter().any(is_changed) { p.muted { (view.t(("The texts are the same.", "两者文本相同。"))) } } @else {
            pre.payload.difference tabindex="0" { @for (at, line) in lines.iter().enumerate() {
                @let shown = text::visible(&line.text, usize::MAX);
                @match line.change {
                    LineChange::Added => ins { "+ " (shown) },
                    LineChange::Removed => del { "− " (shown) },
                    LineChange::Kept => {
                        @if is_near(at) { span { "  " (shown) } }
                        @else if at == 0 || is_near(at - 1) { span.muted { "  …" } }
                    },
                }
            } }
        }
    }
}

/// Says `fits` if there is no problem, and otherwise `breaks` with the problems.
pub fn verdict(problems: &[String], fits: &str, breaks: &str) -> Html {
    html! {
        @if problems.is_empty() { p.notice.good { (icon(lu::LuCircleCheck)) (fits) } } @else {
            div.notice.warn { (icon(lu::LuTriangleAlert)) div {
                (breaks)
                @for problem in problems { p.small lang="en" { (text::long(problem)) } }
            } }
        }
    }
}
