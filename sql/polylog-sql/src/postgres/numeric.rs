// SPDX-License-Identifier: Apache-2.0
//! The binary form of PostgreSQL's `numeric`, to and from decimal text.
//!
//! Owns: that conversion. Must not know: Arrow.
//! Layout: the count of digits, the weight of the first digit, the sign and the scale, then the digits in base 10,000.
//! Every field has two bytes.

use crate::wire::Fields;
use bytes::BufMut;
use sql_api::query::Failure;

const NEGATIVE: u16 = 0x4000;

/// A decimal has at most 76 digits, so a parameter with a larger weight or scale is refused.
const PLACES_MAX: i32 = 80;

/// `text` is a decimal as Arrow writes it: a sign, digits, and perhaps a point with more digits.
pub fn put(out: &mut Vec<u8>, text: &str) {
    let (sign, text) = text.strip_prefix('-').map_or((0, text), |rest| (NEGATIVE, rest));
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let whole_width = whole.len().next_multiple_of(4);
    let fraction_width = fraction.len().next_multiple_of(4);
    let padded = format!("{whole:0>whole_width$}{fraction:0<fraction_width$}");
    out.put_u16((padded.len() / 4) as u16);
    out.put_i16((whole_width / 4) as i16 - 1);
    out.put_u16(sign);
    out.put_u16(fraction.len() as u16);
    for digit in padded.as_bytes().chunks(4) {
        out.put_u16(digit.iter().fold(0, |value, place| value * 10 + u16::from(place & 0x0f)));
    }
}

pub fn read(fields: &mut Fields) -> Result<String, Failure> {
    let count = fields.u16()?;
    let weight = i32::from(fields.u16()? as i16);
    let sign = fields.u16()?;
    let scale = i32::from(fields.u16()?);
    let digits: Vec<u16> = (0..count).map(|_| fields.u16()).collect::<Result<_, _>>()?;
    if sign & !NEGATIVE != 0
        || weight * 4 > PLACES_MAX
        || scale > PLACES_MAX
        || digits.iter().any(|digit| *digit > 9999)
    {
        return Err(Failure::new("22003", "A numeric parameter is out of range."));
    }
    let digit = |power: i32| usize::try_from(weight - power).ok().and_then(|at| digits.get(at)).unwrap_or(&0);
    let whole: String = (0..=weight.max(0)).rev().map(|power| format!("{:04}", digit(power))).collect();
    let fraction: String = (1..=(scale + 3) / 4).map(|power| format!("{:04}", digit(-power))).collect();
    let sign = if sign == NEGATIVE { "-" } else { "" };
    let point = if scale > 0 { "." } else { "" };
    Ok(format!("{sign}{whole}{point}{}", &fraction[..scale as usize]))
}
