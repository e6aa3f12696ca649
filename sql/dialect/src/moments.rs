// SPDX-License-Identifier: Apache-2.0
//! The sum, mean and variance of floats in a sliding frame.
//!
//! DataFusion subtracts a value that leaves the frame, so one huge value or one empty frame spoils all later results.
//! This queue of two stacks only ever adds, in constant time for each row on average.

use datafusion::arrow::array::{ArrayRef, AsArray};
use datafusion::arrow::datatypes::Float64Type;
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::Accumulator;

#[derive(Clone, Copy, Debug, Default)]
struct Moments {
    count: f64,
    sum: f64,
    /// The sum of the squared distances from the mean.
    squares: f64,
}

impl Moments {
    fn of(value: f64) -> Moments {
        Moments { count: 1.0, sum: value, squares: 0.0 }
    }

    fn and(self, other: Moments) -> Moments {
        let count = self.count + other.count;
        let pairs = self.count * other.count;
        let distance = self.sum / self.count - other.sum / other.count;
        let between = if pairs == 0.0 { 0.0 } else { distance * distance * pairs / count };
        Moments { count, sum: self.sum + other.sum, squares: self.squares + other.squares + between }
    }
}

#[derive(Debug)]
pub(crate) struct SlidingMoments {
    result: fn(Moments) -> Option<f64>,
    /// The oldest value is on top. Each entry covers its own value and those below.
    older: Vec<Moments>,
    newer: Vec<f64>,
    newer_total: Moments,
}

impl SlidingMoments {
    pub fn for_function(name: &str) -> Option<SlidingMoments> {
        let result: fn(Moments) -> Option<f64> = match name {
            "sum" => |all| Some(all.sum),
            "avg" => |all| Some(all.sum / all.count),
            "var" => |all| (all.count > 1.0).then(|| all.squares / (all.count - 1.0)),
            "stddev" => |all| (all.count > 1.0).then(|| (all.squares / (all.count - 1.0)).sqrt()),
            "var_pop" => |all| Some(all.squares / all.count),
            "stddev_pop" => |all| Some((all.squares / all.count).sqrt()),
            _ => return None,
        };
        Some(SlidingMoments { result, older: Vec::new(), newer: Vec::new(), newer_total: Moments::default() })
    }
}

impl Accumulator for SlidingMoments {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for value in values[0].as_primitive::<Float64Type>().iter().flatten() {
            self.newer.push(value);
            self.newer_total = self.newer_total.and(Moments::of(value));
        }
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for _ in values[0].null_count()..values[0].len() {
            if self.older.is_empty() {
                self.newer_total = Moments::default();
                while let Some(value) = self.newer.pop() {
                    self.older.push(self.older.last().copied().unwrap_or_default().and(Moments::of(value)));
                }
            }
            self.older.pop();
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let all = self.older.last().copied().unwrap_or_default().and(self.newer_total);
        Ok(ScalarValue::Float64(if all.count == 0.0 { None } else { (self.result)(all) }))
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("a sliding frame is restored from its rows")
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        internal_err!("a sliding frame is restored from its rows")
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.older.capacity() * size_of::<Moments>() + self.newer.capacity() * size_of::<f64>()
    }
}
