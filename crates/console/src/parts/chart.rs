// SPDX-License-Identifier: Apache-2.0
//! Line charts and figure tiles, as inline SVG. Classes set every colour, so the charts follow the theme.
//!
//! Invariants: the baseline is zero. A missing sample is a gap. Only a single line has a fill.

use super::text;
use crate::view::{Ask, View};
use crate::words::Words;
use maud::{Html, ToHtml, html};
use ops::admin::history::History;
use serde_json::json;
use std::fmt::Write;

const WIDTH: f64 = 1000.0;
const HEIGHT: f64 = 100.0;
/// A longer series shows the means of neighbouring points.
const POINTS_MAX: usize = 180;
/// A young series fills the width, but the chart covers at least this many points.
const POINTS_MIN: usize = 13;
/// The value of `range` in an address, the range in milliseconds, and its title.
const RANGES: [(&str, u64, Words); 4] = [
    ("15m", 900_000, ("15 min", "15 分钟")),
    ("3h", 10_800_000, ("3 h", "3 小时")),
    ("24h", 86_400_000, ("24 h", "24 小时")),
    ("7d", 604_800_000, ("7 d", "7 天")),
];

pub const IN: Words = ("In", "写入");
pub const OUT: Words = ("Out", "读取");

/// One series of a chart.
pub struct Line<'a> {
    pub title: &'static str,
    /// The class that sets the colour.
    pub colour: &'static str,
    pub points: &'a [Option<f64>],
}

/// Asks for the history of the range that the page's address selects.
pub fn history<'a>(view: &'a View) -> Ask<'a> {
    view.ask("history").with("range_ms", range(view).1)
}

pub fn series<'a>(history: &'a History, name: &str) -> &'a [Option<f64>] {
    history.series.get(name).map_or(&[], Vec::as_slice)
}

/// The mean of the last three points, which covers the same 15 seconds as the rates of a list.
pub fn recent(points: &[Option<f64>]) -> Option<f64> {
    mean(&points[points.len().saturating_sub(3)..])
}

pub fn tiles(tiles: impl IntoIterator<Item = Html>) -> Html {
    html! { div.tiles { @for tile in tiles { (tile) } } }
}

/// A figure with the trend of `points`.
pub fn tile(view: &View, label: Words, stat: impl ToHtml, points: &[Option<f64>]) -> Html {
    html! { div.card.tile { (tile_body(view, label, stat, points)) } }
}

/// Like [`tile`], with a link to the figure's cause.
pub fn tile_to(view: &View, address: &str, label: Words, stat: impl ToHtml, points: &[Option<f64>]) -> Html {
    html! { a.card.tile href=(address) { (tile_body(view, label, stat, points)) } }
}

/// The chart of arriving and delivered messages.
pub fn traffic(view: &View, history: &History) -> Html {
    let line = |title, colour, name| Line { title: view.t(title), colour, points: series(history, name) };
    chart(
        view,
        ("Messages per second", "每秒消息数"),
        history,
        &[line(IN, "accent", "in"), line(OUT, "idle dashed", "out")],
    )
}

/// The chart of one series.
pub fn single(view: &View, title: Words, history: &History, name: &str) -> Html {
    chart(view, title, history, &[Line { title: view.t(title), colour: "accent", points: series(history, name) }])
}

/// A card with lines that share the steps of `history`.
pub fn chart(view: &View, title: Words, history: &History, lines: &[Line]) -> Html {
    let count = lines.iter().map(|line| span(line.points)).max().unwrap_or(POINTS_MIN);
    let shown: Vec<_> = lines.iter().map(|line| thinned(line.points, count)).collect();
    let step_ms = history.step_ms * count.div_ceil(POINTS_MAX) as u64;
    let top = ceiling(shown.iter().flatten());
    let described = lines.iter().zip(&shown);
    let described = described.map(|(it, values)| json!({ "title": it.title, "colour": it.colour, "values": values }));
    let data = json!({ "end": history.end_ms, "step": step_ms, "lines": described.collect::<Vec<_>>() });
    let age = text::duration(view, history.step_ms * (count as u64 - 1));
    let ranges = html! { div.ranges { @for (id, _, words) in RANGES {
        a href=(view.here(&[("range", id)])) aria-current=[(id == range(view).0).then_some("true")] { (view.t(words)) }
    } } };
    let body = html! { div.chart {
        div.scale { @for share in [1.0, 0.5, 0.0] { span { (text::rounded(top * share)) } } }
        div.plot data-points=(data.to_string()) {
            svg viewBox="0 0 1000 100" preserveAspectRatio="none" role="img" aria-label=(view.t(title)) {
                path.grid d="M0 0H1000M0 50H1000M0 100H1000" {}
                @for (line, points) in lines.iter().zip(&shown).rev() {
                    g class=(line.colour) { (curve(points, top, lines.len() == 1)) }
                }
            }
        }
        div.times { span { (say!(view, "{age} ago", "{age}前")) } span { (view.t(("now", "现在"))) } }
        @if lines.len() > 1 {
            div.legend { @for line in lines { span class={ "key " (line.colour) } { (line.title) } } }
        }
    } };
    super::card(view.t(title), ranges, body)
}

fn range(view: &View) -> (&'static str, u64, Words) {
    RANGES.into_iter().find(|range| range.0 == view.query.get("range")).unwrap_or(RANGES[0])
}

fn tile_body(view: &View, label: Words, stat: impl ToHtml, points: &[Option<f64>]) -> Html {
    let shown = thinned(points, points.iter().skip_while(|point| point.is_none()).count().max(2));
    html! {
        small { (view.t(label)) }
        div class="figure" { (stat) }
        @if points.iter().flatten().nth(1).is_some() {
            svg.spark.accent viewBox="0 0 1000 100" preserveAspectRatio="none" aria-hidden="true" {
                (curve(&shown, ceiling(&shown), true))
            }
        }
    }
}

/// The number of points from the first sample on.
fn span(points: &[Option<f64>]) -> usize {
    points.iter().skip_while(|point| point.is_none()).count().max(POINTS_MIN)
}

/// Reduces the last `count` points to at most `POINTS_MAX`.
fn thinned(points: &[Option<f64>], count: usize) -> Vec<Option<f64>> {
    let mut last = vec![None; count.saturating_sub(points.len())];
    last.extend(&points[points.len().saturating_sub(count)..]);
    let means = last.rchunks(count.div_ceil(POINTS_MAX)).rev().map(mean);
    means.map(|mean| mean.map(|mean| (mean * 10.0).round() / 10.0)).collect()
}

fn mean(points: &[Option<f64>]) -> Option<f64> {
    let count = points.iter().flatten().count();
    (count > 0).then(|| points.iter().flatten().sum::<f64>() / count as f64)
}

/// A round number above all points, whose half is round too.
fn ceiling<'a>(points: impl IntoIterator<Item = &'a Option<f64>>) -> f64 {
    let highest = points.into_iter().flatten().fold(1.0, |highest: f64, point| highest.max(*point));
    let unit = 10f64.powf(highest.log10().floor());
    [1.0, 2.0, 3.0, 4.0, 6.0, 8.0]
        .map(|step| step * unit)
        .into_iter()
        .find(|top| *top >= highest)
        .unwrap_or(10.0 * unit)
}

fn curve(points: &[Option<f64>], top: f64, is_filled: bool) -> Html {
    let step = WIDTH / (points.len().max(2) - 1) as f64;
    let placed = points.iter().zip(0u32..);
    let placed: Vec<_> = placed.map(|(y, x)| y.map(|y| (f64::from(x) * step, HEIGHT - y / top * HEIGHT))).collect();
    let mut line = String::new();
    let mut area = String::new();
    for run in placed.split(Option::is_none) {
        let Some((Some((left, _)), Some((right, _)))) = run.first().zip(run.last()) else { continue };
        let path: Vec<_> = run.iter().flatten().map(|(x, y)| format!("{x:.0} {y:.1}")).collect();
        let path = path.join(" ");
        // A segment of no length draws a lone sample as a dot. Writing to a string cannot fail.
        let _ = (write!(line, "M{path}h0"), write!(area, "M{left:.0} {HEIGHT} {path} {right:.0} {HEIGHT}z"));
    }
    html! { @if is_filled { path.area d=(area) {} } path.line d=(line) {} }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_sample_breaks_the_line() {
        let drawn = curve(&[Some(0.0), Some(2.0), None, None, Some(1.0)], 2.0, false).into_string();
        assert!(drawn.contains(r#"d="M0 100.0 250 0.0h0M1000 50.0h0""#), "{drawn}");
    }
}
