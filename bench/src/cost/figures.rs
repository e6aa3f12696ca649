// SPDX-License-Identifier: Apache-2.0
//! The recorded figures, and the verdict on a new count.
//!
//! Owns: the limits, and the line format of `bench/cost.jsonl`.
//! Must not know: how a figure is counted.
//!
//! Invariant: a figure's first value never changes.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Two counts of one broker differ by at most this part.
const NOISE_MAX: f64 = 0.02;
/// A count may exceed the present value by this part.
const OVER_PRESENT_MAX: f64 = 0.05;
/// A count may exceed the first value by this part, whatever the reason.
const OVER_FIRST_MAX: f64 = 0.15;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    Instructions,
    Allocations,
}

impl fmt::Display for Unit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Unit::Instructions => "instructions",
            Unit::Allocations => "allocations",
        })
    }
}

/// The cost of one message on one path, as one run has counted it.
#[derive(Clone, Copy, Debug)]
pub struct Count {
    pub path: &'static str,
    pub unit: Unit,
    pub value: f64,
}

/// One line of the file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Figure {
    pub path: String,
    pub unit: Unit,
    pub first: f64,
    pub present: f64,
    /// The reason for the present value. Git has the earlier reasons.
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CostVerdict {
    Kept,
    /// A new present value would protect the gain.
    Cheaper,
    OverPresent,
    OverFirst,
    Unrecorded,
}

impl CostVerdict {
    pub fn passes(self) -> bool {
        matches!(self, CostVerdict::Kept | CostVerdict::Cheaper)
    }
}

impl fmt::Display for CostVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percent = |part: f64| (part * 100.0).round();
        match self {
            CostVerdict::Kept => write!(f, "ok"),
            CostVerdict::Cheaper => write!(f, "ok; --record would protect the gain"),
            CostVerdict::OverPresent => {
                write!(f, "FAILED: over {} % above the present value", percent(OVER_PRESENT_MAX))
            }
            CostVerdict::OverFirst => write!(f, "FAILED: over {} % above the first value", percent(OVER_FIRST_MAX)),
            CostVerdict::Unrecorded => write!(f, "FAILED: no figure is recorded"),
        }
    }
}

impl Count {
    fn is_of(&self, figure: &Figure) -> bool {
        figure.path == self.path && figure.unit == self.unit
    }

    /// The recorded figure of the same path and unit.
    pub fn figure<'a>(&self, figures: &'a [Figure]) -> Option<&'a Figure> {
        figures.iter().find(|figure| self.is_of(figure))
    }

    pub fn verdict(&self, figures: &[Figure]) -> CostVerdict {
        match self.figure(figures) {
            None => CostVerdict::Unrecorded,
            Some(figure) if self.value > figure.first * (1.0 + OVER_FIRST_MAX) => CostVerdict::OverFirst,
            Some(figure) if self.value > figure.present * (1.0 + OVER_PRESENT_MAX) => CostVerdict::OverPresent,
            Some(figure) if self.value < figure.present * (1.0 - OVER_PRESENT_MAX) => CostVerdict::Cheaper,
            Some(_) => CostVerdict::Kept,
        }
    }
}

/// Makes the counts the present values. A figure that moved only within the noise keeps its value and its reason.
///
/// # Errors
/// The reason is empty, or a count is too far above its first value. No figure changes then.
pub fn record(figures: &mut Vec<Figure>, counts: &[Count], reason: &str) -> Result<(), String> {
    if reason.trim().is_empty() {
        return Err("new figures need a reason".to_owned());
    }
    if let Some(Count { path, unit, .. }) = counts.iter().find(|count| count.verdict(figures) == CostVerdict::OverFirst)
    {
        return Err(format!("nothing is recorded, because the {unit} of {path} are too far above their first value"));
    }
    for count in counts {
        let path = count.path.to_owned();
        let present = count.value;
        let reason = reason.to_owned();
        match figures.iter_mut().find(|figure| count.is_of(figure)) {
            None => figures.push(Figure { path, unit: count.unit, first: present, present, reason }),
            Some(figure) if (present / figure.present - 1.0).abs() <= NOISE_MAX => {}
            Some(figure) => (figure.present, figure.reason) = (present, reason),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(unit: Unit, value: f64) -> Count {
        Count { path: "path", unit, value }
    }

    fn figure(unit: Unit, first: f64, present: f64, reason: &str) -> Figure {
        Figure { path: "path".to_owned(), unit, first, present, reason: reason.to_owned() }
    }

    #[test]
    fn a_count_fails_beyond_5_percent_over_the_present_value_or_15_over_the_first() {
        let verdict = |present, value| {
            let verdict = count(Unit::Instructions, value).verdict(&[figure(Unit::Instructions, 1000.0, present, "")]);
            (verdict, verdict.passes())
        };
        assert_eq!(verdict(1000.0, 1049.0), (CostVerdict::Kept, true));
        assert_eq!(verdict(1000.0, 1051.0), (CostVerdict::OverPresent, false));
        assert_eq!(verdict(500.0, 526.0), (CostVerdict::OverPresent, false));
        assert_eq!(verdict(1140.0, 1149.0), (CostVerdict::Kept, true));
        assert_eq!(verdict(1140.0, 1151.0), (CostVerdict::OverFirst, false));
        assert_eq!(verdict(1000.0, 949.0), (CostVerdict::Cheaper, true));
    }

    #[test]
    fn a_count_without_a_figure_fails() {
        assert!(!count(Unit::Allocations, 1.0).verdict(&[figure(Unit::Instructions, 9.0, 9.0, "")]).passes());
    }

    #[test]
    fn recording_keeps_first_values_and_ignores_noise() {
        let mut figures = Vec::new();
        record(&mut figures, &[count(Unit::Instructions, 1000.0), count(Unit::Allocations, 2.0)], "old").unwrap();
        record(&mut figures, &[count(Unit::Instructions, 1100.0), count(Unit::Allocations, 2.02)], "new").unwrap();
        let expected = [figure(Unit::Instructions, 1000.0, 1100.0, "new"), figure(Unit::Allocations, 2.0, 2.0, "old")];
        assert_eq!(figures, expected);
    }

    #[test]
    fn recording_refuses_a_missing_reason_and_small_steps_beyond_15_percent() {
        let before = vec![figure(Unit::Instructions, 1000.0, 1140.0, "old")];
        let mut figures = before.clone();
        assert!(record(&mut figures, &[count(Unit::Instructions, 900.0)], " ").is_err());
        assert!(
            record(&mut figures, &[count(Unit::Allocations, 2.0), count(Unit::Instructions, 1170.0)], "new").is_err()
        );
        assert_eq!(figures, before);
    }
}
