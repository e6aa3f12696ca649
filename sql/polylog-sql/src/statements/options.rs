// SPDX-License-Identifier: Apache-2.0
//! The options of `WITH (name = 'value', ...)`. An option that no statement takes is an error, never ignored.

use sql_api::query::Failure;
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default)]
pub struct Options(pub BTreeMap<String, String>);

pub fn invalid(message: String) -> Failure {
    Failure::new("22023", message)
}

impl Options {
    pub fn allow_only(&self, known: &[&str]) -> Result<(), Failure> {
        match self.0.keys().find(|name| !known.contains(&name.as_str())) {
            Some(name) => Err(invalid(format!("there is no option {name:?}; the options are {}", known.join(", ")))),
            None => Ok(()),
        }
    }

    pub fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// The first choice is the default.
    pub fn choice<'a>(&self, name: &str, choices: &[&'a str]) -> Result<&'a str, Failure> {
        let Some(value) = self.text(name) else { return Ok(choices[0]) };
        let chosen = choices.iter().find(|choice| choice.eq_ignore_ascii_case(value)).copied();
        chosen.ok_or_else(|| invalid(format!("{name} is {value:?}, but must be one of: {}", choices.join(", "))))
    }

    pub fn millis(&self, name: &str) -> Result<Option<u64>, Failure> {
        self.text(name).map(millis_of).transpose()
    }
}

/// Reads a duration such as `5 seconds`, `1.5h` or `200 ms`.
pub fn millis_of(text: &str) -> Result<u64, Failure> {
    /// Far from any overflow of a timestamp.
    const CENTURY_MS: f64 = 100.0 * 365.25 * 86_400_000.0;
    let lower = text.trim().to_lowercase();
    let (number, unit) = lower.split_at(lower.find(|c: char| c.is_alphabetic()).unwrap_or(lower.len()));
    let unit_ms = match unit.strip_suffix('s').unwrap_or(unit) {
        _ if unit == "ms" => Some(1.0),
        _ if unit == "s" => Some(1000.0),
        "millisecond" => Some(1.0),
        "sec" | "second" => Some(1000.0),
        "m" | "min" | "minute" => Some(60_000.0),
        "h" | "hour" => Some(3_600_000.0),
        "d" | "day" => Some(86_400_000.0),
        _ => None,
    };
    let millis = number.trim().parse::<f64>().ok().zip(unit_ms).map(|(number, unit_ms)| number * unit_ms);
    let millis = millis.filter(|millis| (0.0..=CENTURY_MS).contains(millis));
    millis.map(|millis| millis as u64).ok_or_else(|| invalid(format!("{text:?} is no duration such as '5 seconds'")))
}
