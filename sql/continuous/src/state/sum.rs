// SPDX-License-Identifier: Apache-2.0
//! A sum from which values can be taken back without a trace.
//!
//! Owns: the arithmetic and the bytes of such a sum. Must not know: groups.
//!
//! Subtracting a float does not undo adding it: `1e20 + 1 - 1e20` is 0, and an infinity never leaves. So the sum is kept
//! exactly, as one wide integer for each 32 powers of two. The result then depends only on the values that are present.

use datafusion::arrow::array::{ArrayRef, AsArray, Decimal128Array, Float64Array, Int64Array};
use datafusion::arrow::datatypes::{DataType, i256};

/// The bins 0 to 63 hold finite floats. The next three count these values.
const NOT_FINITE: [f64; 3] = [f64::INFINITY, f64::NEG_INFINITY, f64::NAN];
const FINITE_BINS: u8 = 64;

/// A column of values to add.
pub(crate) enum Addends<'a> {
    Integers(&'a Int64Array),
    Decimals(&'a Decimal128Array),
    Floats(&'a Float64Array),
    /// Only the count matters.
    None,
}

impl Addends<'_> {
    pub fn supports(kind: &DataType) -> bool {
        matches!(kind, DataType::Int64 | DataType::Decimal128(..) | DataType::Float64)
    }

    pub fn of(column: &ArrayRef) -> Addends<'_> {
        match column.data_type() {
            DataType::Int64 => Addends::Integers(column.as_primitive()),
            DataType::Decimal128(..) => Addends::Decimals(column.as_primitive()),
            DataType::Float64 => Addends::Floats(column.as_primitive()),
            _ => Addends::None,
        }
    }
}

#[derive(Clone, Default)]
pub(crate) struct Sum {
    pub count: i64,
    /// The bins that are not 0, in order. A value has at most 85 bits, which leaves room for 2^42 rows.
    bins: Vec<(u8, i128)>,
}

impl Sum {
    /// `change` is 1 or -1.
    pub fn add(&mut self, addends: &Addends, row: usize, change: i64) {
        self.count += change;
        let change = i128::from(change);
        match addends {
            Addends::None => {}
            Addends::Integers(values) => self.add_to_bin(0, change * i128::from(values.value(row))),
            Addends::Decimals(values) => {
                self.add_to_bin(0, change * i128::from(values.value(row) as u64));
                self.add_to_bin(1, change * (values.value(row) >> 64));
            }
            Addends::Floats(values) => {
                let (bin, amount) = bin_of(values.value(row));
                self.add_to_bin(bin, change * amount);
            }
        }
    }

    /// The sum of integers or decimals. `None` on an overflow.
    pub fn exact(&self) -> Option<i128> {
        let parts = self.bins.iter().map(|(bin, amount)| i256::from_i128(*amount) << (64 * bin));
        parts.fold(i256::ZERO, i256::wrapping_add).to_i128()
    }

    pub fn float(&self) -> f64 {
        // A float is its mantissa times 2^(exponent - 1075). Two factors keep that power within the range of floats.
        let part = |&(bin, amount): &(u8, i128)| match bin.checked_sub(FINITE_BINS) {
            None => amount as f64 * 2f64.powi(-75) * 2f64.powi(32 * i32::from(bin) - 1000),
            Some(position) => NOT_FINITE[usize::from(position)],
        };
        self.bins.iter().rev().map(part).fold(0.0, |sum, part| sum + part)
    }

    /// `count i64 | number of bins u8 | (bin u8 | amount i128)…`, little-endian.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.count.to_le_bytes());
        out.push(self.bins.len() as u8);
        for (bin, amount) in &self.bins {
            out.push(*bin);
            out.extend_from_slice(&amount.to_le_bytes());
        }
    }

    /// Takes one sum from the front of `bytes`.
    pub fn read(bytes: &mut &[u8]) -> Option<Sum> {
        let count = i64::from_le_bytes(*bytes.split_off(..8)?.first_chunk()?);
        let bin_count = *bytes.split_off_first()?;
        let bin = |_| Some((*bytes.split_off_first()?, i128::from_le_bytes(*bytes.split_off(..16)?.first_chunk()?)));
        Some(Sum { count, bins: (0..bin_count).map(bin).collect::<Option<_>>()? })
    }

    fn add_to_bin(&mut self, bin: u8, amount: i128) {
        match self.bins.binary_search_by_key(&bin, |(own, _)| *own) {
            _ if amount == 0 => {}
            Ok(at) if self.bins[at].1 == -amount => _ = self.bins.remove(at),
            Ok(at) => self.bins[at].1 += amount,
            Err(at) => self.bins.insert(at, (bin, amount)),
        }
    }
}

fn bin_of(value: f64) -> (u8, i128) {
    if !value.is_finite() {
        return (FINITE_BINS + if value.is_nan() { 2 } else { u8::from(value < 0.0) }, 1);
    }
    let fraction = value.to_bits() & ((1 << 52) - 1);
    let (exponent, mantissa) = match (value.to_bits() >> 52) & 0x7ff {
        0 => (1, fraction),
        exponent => (exponent, fraction | 1 << 52),
    };
    let amount = i128::from(mantissa) << (exponent % 32);
    ((exponent / 32) as u8, if value < 0.0 { -amount } else { amount })
}
