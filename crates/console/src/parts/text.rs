// SPDX-License-Identifier: Apache-2.0
//! Names, payloads and numbers as people read them. A shortened value keeps its exact form in the tooltip.

use crate::view::View;
use maud::{Html, html};
use ops::admin::messages::{Encoding, Payload};
use ops::admin::schemas::Decoded;
use ops::text::moment::write_rfc3339;
pub use ops::text::shell::is_hidden;
use serde_json::Value;

const NAME_CHARS_MAX: usize = 48;
const TOOLTIP_CHARS_MAX: usize = 512;

/// Spells out hidden characters, and cuts the middle out of a text of more than `chars_max` characters.
pub fn visible(text: &str, chars_max: usize) -> String {
    let count = text.chars().count();
    let mut shown = String::new();
    let cut = if count > chars_max { chars_max / 2..count - chars_max / 2 } else { 0..0 };
    for (index, letter) in text.chars().enumerate() {
        if cut.contains(&index) {
            if index == cut.start {
                shown.push('…');
            }
        } else if is_hidden(letter) {
            shown.extend(letter.escape_default());
        } else {
            shown.push(letter);
        }
    }
    shown
}

pub fn short(text: &str) -> String {
    visible(text, NAME_CHARS_MAX)
}

pub fn long(text: &str) -> String {
    visible(text, TOOLTIP_CHARS_MAX)
}

pub fn none() -> Html {
    html! { span.muted { "–" } }
}

pub fn name(text: &str) -> Html {
    let is_cut = text.chars().count() > NAME_CHARS_MAX;
    html! { @if text.is_empty() { (none()) } @else { bdi title=[is_cut.then(|| long(text))] { (short(text)) } } }
}

pub fn code(text: &str) -> Html {
    html! { code { (name(text)) } }
}

pub fn maybe<T>(value: Option<T>, show: impl FnOnce(T) -> Html) -> Html {
    value.map_or_else(none, show)
}

pub fn names<T: ToString>(values: impl IntoIterator<Item = T>) -> Html {
    name(&values.into_iter().map(|value| value.to_string()).collect::<Vec<_>>().join(", "))
}

/// A JSON value, with a string unquoted.
pub fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// `1,234,567`.
pub fn grouped(number: u64) -> String {
    if number < 1000 { number.to_string() } else { format!("{},{:03}", grouped(number / 1000), number % 1000) }
}

/// `0.4`, `1,234` or `48.2 k`.
pub fn rounded(number: f64) -> String {
    match [(1e12, "T"), (1e9, "G"), (1e6, "M"), (1e3, "k")].into_iter().find(|(unit, _)| number >= *unit) {
        Some((unit, letter)) if number >= 1e4 => format!("{:.1} {letter}", number / unit),
        _ if number < 10.0 && number.fract() != 0.0 => format!("{number:.1}"),
        _ => grouped(number.round() as u64),
    }
}

pub fn count(number: impl Into<u64>) -> Html {
    let number = number.into();
    html! { span.muted[number == 0] title=[(number >= 10_000).then(|| grouped(number))] { (rounded(number as f64)) } }
}

pub fn rate(per_s: f64) -> Html {
    html! { span.muted[per_s == 0.0] { (rounded(per_s)) span.unit { "/s" } } }
}

pub fn bytes(number: u64) -> Html {
    html! { span.muted[number == 0] title={ (grouped(number)) " B" } { (ops::text::bytes(number)) } }
}

pub fn offset(number: u64) -> Html {
    html! { code { (number) } }
}

pub fn duration(view: &View, ms: u64) -> String {
    let units = [(86_400_000, ("d", "天")), (3_600_000, ("h", "小时")), (60_000, ("min", "分钟"))];
    let (unit_ms, word) = units.into_iter().find(|(unit_ms, _)| ms >= 2 * unit_ms).unwrap_or((1000, ("s", "秒")));
    format!("{} {}", ms / unit_ms, view.t(word))
}

/// A moment as its distance from now.
pub fn moment(view: &View, at_ms: u64) -> Html {
    let span = duration(view, view.now_ms.abs_diff(at_ms));
    let exact = write_rfc3339(at_ms as i64);
    let text = match at_ms > view.now_ms {
        true => say!(view, "in {span}", "{span}后"),
        false => say!(view, "{span} ago", "{span}前"),
    };
    html! { time datetime=[&exact] title=[view.zone.write(at_ms as i64)] { (text) } }
}

/// A moment in the viewer's time zone. Every time field takes this text.
pub fn time(view: &View, at_ms: i64) -> Html {
    maybe(view.zone.write(at_ms), |text| {
        html! { time datetime=[write_rfc3339(at_ms)] title=(view.zone.name()) { (text) } }
    })
}

/// The start of a payload, on one line.
pub fn preview(payload: &Payload) -> Html {
    let decoded = payload.decoded.as_ref().and_then(Decoded::value);
    let start: String = payload.readable().chars().take(160).collect();
    html! {
        @if payload.encoding == Encoding::Base64 && decoded.is_none() { span.badge { "base64" } " " }
        code { (long(&start)) }
    }
}

/// Links to the schema that a payload names, and says why the payload does not fit.
pub fn schema(view: &View, decoded: &Decoded) -> Html {
    let Some(id) = decoded.schema_id.map(|id| id.to_string()) else {
        return html! { (view.t(("decompressed", "已解压"))) };
    };
    html! {
        a href=(view.link("schema", &[("name", &id)])) { (say!(view, "schema {id}", "Schema {id}")) }
        @if let Some(why) = &decoded.error { " " (view.t(("does not fit: ", "不匹配："))) span lang="en" { (long(why)) } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_shows_markup_and_hidden_characters_as_text() {
        assert_eq!(name("<b>\u{202e}\n").into_string(), r"<bdi>&lt;b&gt;\u{202e}\n</bdi>");
        assert_eq!(visible("abcdefgh", 4), "ab…gh");
    }

    #[test]
    fn numbers_shorten_from_ten_thousand() {
        assert_eq!([0.0, 0.42, 9_999.0, 48_200.0, 3.1e9].map(rounded), ["0", "0.4", "9,999", "48.2 k", "3.1 G"]);
    }
}
