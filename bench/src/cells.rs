// SPDX-License-Identifier: Apache-2.0
//! Cells of tables: medians with their ranges, short enough to read.

/// Median and range over several runs.
pub struct Cell {
    pub median: f64,
    low: f64,
    high: f64,
    count: usize,
}

/// Returns `None` without runs.
pub fn cell<T>(measured: &[&T], figure: impl Fn(&T) -> f64) -> Option<Cell> {
    let mut values: Vec<f64> = measured.iter().map(|one| figure(one)).collect();
    values.sort_by(f64::total_cmp);
    let low = *values.first()?;
    let high = *values.last()?;
    let middle = values.len() / 2;
    let median = if values.len() % 2 == 1 { values[middle] } else { (values[middle - 1] + values[middle]) / 2.0 };
    Some(Cell { median, low, high, count: values.len() })
}

/// Like `cell`, but returns `None` if any run lacks the value.
pub fn cell_of_all<T>(measured: &[&T], figure: impl Fn(&T) -> Option<f64>) -> Option<Cell> {
    let all: Option<Vec<f64>> = measured.iter().map(|one| figure(one)).collect();
    cell(&all?.iter().collect::<Vec<_>>(), |value| *value)
}

/// Three significant figures, thousands and millions by letter.
pub fn short(value: f64) -> String {
    let (value, letter) = match value {
        value if value >= 999_500.0 => (value / 1e6, " M"),
        value if value >= 999.5 => (value / 1e3, " k"),
        value => (value, ""),
    };
    let decimals = if value >= 99.95 {
        0
    } else if value >= 9.995 {
        1
    } else {
        2
    };
    format!("{value:.decimals$}{letter}")
}

/// Median and range.
pub fn shown(cell: &Option<Cell>) -> String {
    match cell {
        None => "–".to_owned(),
        Some(cell) if cell.count == 1 => short(cell.median),
        Some(cell) => format!("{} ({}–{})", short(cell.median), short(cell.low), short(cell.high)),
    }
}

/// Formats the ratio of two medians.
pub fn ratio(left: &Option<Cell>, right: &Option<Cell>) -> String {
    match (left, right) {
        (Some(left), Some(right)) if right.median > 0.0 => format!("{:.2}", left.median / right.median),
        _ => "–".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_short() {
        let cases = [
            (0.4567, "0.46"),
            (12.34, "12.3"),
            (123.4, "123"),
            (1234.0, "1.23 k"),
            (244_000.0, "244 k"),
            (1.27e6, "1.27 M"),
        ];
        for (value, text) in cases {
            assert_eq!(short(value), text);
        }
    }

    #[test]
    fn one_run_without_a_figure_leaves_the_cell_empty() {
        assert_eq!(shown(&cell_of_all(&[&1, &2], |value| Some(f64::from(*value)))), "1.50 (1.00–2.00)");
        assert_eq!(shown(&cell_of_all(&[&1, &2], |value| (*value > 1).then_some(1.0))), "–");
    }
}
