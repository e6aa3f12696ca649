// SPDX-License-Identifier: Apache-2.0
//! The body and the headers of a message, in a row of the viewer and on the message's own page.

use super::text;
use crate::view::View;
use maud::{Html, html};
use ops::admin::Fields;
use ops::admin::inspect::StoredMessage;
use ops::admin::messages::{Encoding, Payload};
use ops::admin::schemas::Decoded;
use ops::text::body::{Form, forms, show};

/// Deeper levels of JSON fold only with their parent.
const FOLDS_MAX: usize = 16;

/// Shows the stored bytes in the `wanted` form. The default is the decoded value, or else the most fitting form.
pub fn body(view: &View, payload: &Payload, wanted: Option<Form>) -> Html {
    let (shown, is_cut) = match (wanted, &payload.decoded) {
        (None, Some(Decoded { json: Some(json), truncated, .. })) => (folding(json.as_bytes()), *truncated),
        (None, Some(Decoded { text: Some(text), truncated, .. })) => (lines(text), *truncated),
        _ => {
            let bytes = payload.to_bytes();
            match wanted.or(forms(&bytes).first().copied()).unwrap_or(Form::Hex) {
                Form::Json => (folding(&bytes), payload.is_cut()),
                form => (lines(&show(&bytes, form)), payload.is_cut()),
            }
        }
    };
    html! {
        div.payload tabindex="0" { (shown) }
        p.muted.small {
            @if is_cut { (start_of(view, payload)) } @else { (ops::text::bytes(payload.bytes)) }
            @if let Some(decoded) = &payload.decoded { " · " (text::schema(view, decoded)) }
        }
    }
}

/// The headers with their line breaks. Says so where a value has more than `bytes_max`, or where headers are missing.
pub fn headers(view: &View, message: &StoredMessage, bytes_max: usize) -> Html {
    let rows = message.headers.iter().map(|header| {
        let Some(value) = &header.value else { return (header.name.as_str(), super::badge("null")) };
        let start = &value.data[..value.data.floor_char_boundary(bytes_max)];
        let shown = html! {
            @if value.encoding == Encoding::Base64 { (super::badge("base64")) " " }
            @if header.typed { (folding(start.as_bytes())) } @else { (lines(start)) }
            @if value.is_cut() || start.len() < value.data.len() { p.muted.small { (start_of(view, value)) } }
        };
        (header.name.as_str(), shown)
    });
    let more = message.header_count.saturating_sub(message.headers.len());
    html! { (fields(rows)) @if more > 0 { p.nothing { (say!(view, "and {more} more", "另有 {more} 个")) } } }
}

/// A protocol's properties, or the attributes of an event. The names in `first` lead.
pub fn properties(view: &View, properties: &Fields, first: &[&str]) -> Html {
    let mut rows: Vec<_> = properties.iter().collect();
    rows.sort_by_key(|(name, _)| first.iter().position(|it| it == name).unwrap_or(first.len()));
    fields(rows.into_iter().map(|(name, value)| match value.as_i64() {
        Some(at_ms) if name.ends_with("_at_ms") => (name.as_str(), text::time(view, at_ms)),
        _ => (name.as_str(), lines(&text::plain(value))),
    }))
}

fn fields<'a>(rows: impl ExactSizeIterator<Item = (&'a str, Html)>) -> Html {
    html! { @if rows.len() > 0 {
        dl.fields { @for (name, value) in rows { div { dt { (text::name(name)) } dd { (value) } } } }
    } }
}

fn start_of(view: &View, payload: &Payload) -> String {
    let size = ops::text::bytes(payload.bytes);
    say!(view, "The start of {size}", "共 {size}，仅显示开头")
}

/// Keeps line breaks and tabs, and spells out every other hidden character.
fn lines(value: &str) -> Html {
    let line = |line: &str| line.split('\t').map(|it| text::visible(it, usize::MAX)).collect::<Vec<_>>().join("\t");
    html! { bdi { (value.split('\n').map(line).collect::<Vec<_>>().join("\n")) } }
}

/// Indented JSON, in which each object and each array folds. The text may lack its end.
fn folding(json: &[u8]) -> Html {
    let mut out = String::new();
    let mut depth = 0;
    for line in show(json, Form::Json).lines() {
        let escaped = html! { (text::visible(line, usize::MAX)) }.into_string();
        let opens = line.ends_with(['{', '[']);
        let closes = !opens && depth > 0 && line.trim_start().starts_with(['}', ']']);
        depth += usize::from(opens);
        out += &match depth <= FOLDS_MAX {
            true if opens => format!("<details open><summary>{escaped}</summary>"),
            true if closes => format!("{escaped}</details>"),
            _ => escaped + "\n",
        };
        depth -= usize::from(closes);
    }
    html! { div.json { (Html::from_already_escaped(out + &"</details>".repeat(depth.min(FOLDS_MAX)))) } }
}
