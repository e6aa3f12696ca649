// SPDX-License-Identifier: Apache-2.0
//! The control for a duration or a size: a number, and a choice of its unit.
//!
//! The rest of a form sees one text such as `7d`, which `/v1` and the command line read.

use super::row::Field;
use crate::fields::Fields;
use crate::view::View;
use crate::words::Words;
use maud::{Html, html};

/// A unit's suffix, its number of milliseconds or bytes, and its name.
pub type Unit = (&'static str, u64, Words);

pub const DURATION: &[Unit] = &[
    ("ms", 1, ("milliseconds", "毫秒")),
    ("s", 1_000, ("seconds", "秒")),
    ("m", 60_000, ("minutes", "分钟")),
    ("h", 3_600_000, ("hours", "小时")),
    ("d", 86_400_000, ("days", "天")),
];
pub const SIZE: &[Unit] = &[
    ("B", 1, ("bytes", "字节")),
    ("KiB", 1 << 10, ("KiB", "KiB")),
    ("MiB", 1 << 20, ("MiB", "MiB")),
    ("GiB", 1 << 30, ("GiB", "GiB")),
];
const UNIT_SUFFIX: &str = ".unit";

/// Appends the chosen unit to each bare number. A typed unit wins, and -1 stays as it is.
pub fn with_units(form: Fields) -> Fields {
    let join = |(name, value): &(String, String)| {
        let is_bare = value.trim().parse::<f64>().is_ok_and(|number| number >= 0.0);
        let unit = form.find(&format!("{name}{UNIT_SUFFIX}")).filter(|_| is_bare);
        (name.clone(), unit.map_or_else(|| value.clone(), |unit| format!("{}{unit}", value.trim())))
    };
    Fields(form.0.iter().map(join).collect())
}

pub fn control(view: &View, field: &Field, units: &'static [Unit], value: &str, invalid: Option<&str>) -> Html {
    let (number, unit) = split(units, value);
    let (_, usual) = split(units, field.example);
    html! { div.amount {
        input id={ "field-" (field.name) } name=(field.name) value=(number) autocomplete="off"
            required[field.is_required] aria-invalid=[invalid] aria-describedby={ "note-" (field.name) };
        select name={ (field.name) (UNIT_SUFFIX) } aria-label=(view.t(("Unit", "单位"))) {
            @for (suffix, _, name) in units {
                option value=(suffix) selected[unit.or(usual) == Some(suffix)] { (view.t(*name)) }
            }
        }
    } }
}

/// A stored number appears in the largest unit that divides the number.
fn split(units: &'static [Unit], value: &str) -> (String, Option<&'static str>) {
    let found = units.iter().rev().find_map(|(suffix, size, _)| match value.parse::<u64>() {
        Ok(number) => number.is_multiple_of(*size).then(|| (number / size, *suffix)),
        Err(_) => Some((value.strip_suffix(suffix)?.parse().ok()?, *suffix)),
    });
    found.map_or((value.to_owned(), None), |(number, suffix)| (number.to_string(), Some(suffix)))
}
