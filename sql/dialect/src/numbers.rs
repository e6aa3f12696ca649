// SPDX-License-Identifier: Apache-2.0
//! Mathematical functions, and the arithmetic and rounding of decimals.

use crate::casts::{NUMERIC, NUMERIC_SCALE};
use crate::kernel::{Operand, builtin, by_row, invalid, out_of_range};
use crate::operators::{arithmetic, plain};
use datafusion::arrow::datatypes::DataType::{Decimal128, Float32, Float64, Int32, Int64};
use datafusion::arrow::datatypes::i256;
use datafusion::arrow::error::ArrowError;
use datafusion::common::{Result, exec_err};
use datafusion::functions::math;
use datafusion::logical_expr::Operator;

pub(crate) const DECLARED: &str = "ceiling div log mod power round sign trunc width_bucket";

#[derive(Clone, Copy, Debug)]
pub(crate) enum Rounding {
    /// A half goes away from zero.
    Nearest,
    TowardsZero,
    Down,
    Up,
}

pub(crate) fn resolve(name: &str, operands: &[Operand]) -> Result<Option<Operand>> {
    let floats = || operands.iter().map(|operand| operand.to(&Float64)).collect::<Result<Vec<_>>>();
    let rounding = match name {
        "trunc" => Rounding::TowardsZero,
        "floor" => Rounding::Down,
        "ceil" | "ceiling" => Rounding::Up,
        _ => Rounding::Nearest,
    };
    Ok(Some(match (name, operands) {
        ("round" | "trunc" | "floor" | "ceil" | "ceiling", [value]) if value.kind.is_decimal() => {
            rounded(value, 0, rounding)?
        }
        ("round", [value]) => value.to(&Float64)?.rounded()?,
        // PostgreSQL has no such function for floats. The mean of integers needs the rounding of a decimal.
        ("round" | "trunc", [value, _]) if value.kind.is_floating() && !value.is_numeric => return Ok(None),
        ("round", [value, digits])
            if digits.integer().is_some_and(|digits| (0..scale_of(value).into()).contains(&digits)) =>
        {
            // DataFusion's function has the right scale only for a literal of exactly this type.
            builtin(&math::round(), &[value.clone(), Operand::constant(digits.integer().map(|digits| digits as i32))])?
        }
        ("round" | "trunc", [value, digits]) => {
            let exact = match digits.integer() {
                Some(digits) => rounded(value, digits, rounding)?,
                None => rounded_to_scale(value, digits, scale_of(&value.to_decimal()?), rounding)?,
            };
            if value.kind.is_floating() { exact.to(&Float64)? } else { exact }
        }
        ("mod", [left, right]) => arithmetic(left, Operator::Modulo, right)?,
        ("div", [left, right]) => {
            rounded(&decimal_arithmetic(left, Operator::Divide, right)?, 0, Rounding::TowardsZero)?
        }
        ("power" | "log" | "atan2", [left, right]) => {
            let function: fn(f64, f64) -> f64 = match name {
                "power" => f64::powf,
                "log" => |base, value| if base > 0.0 { value.log10() / base.log10() } else { f64::NAN },
                _ => f64::atan2,
            };
            // PostgreSQL computes these as decimals, so the last binary digits of a float must not show.
            let is_decimal = name == "log" || (name == "power" && left.kind.is_decimal() && !right.kind.is_floating());
            let name = if is_decimal { format!("numeric_{name}") } else { name.to_owned() };
            by_row(&name.clone(), floats()?, Float64, move |row| {
                let result = function(row.float(0), row.float(1));
                let has_noise = is_decimal && result.fract() != 0.0;
                let result = if has_noise { format!("{result:.14e}").parse().unwrap_or(result) } else { result };
                defined(&name, result, &[row.float(0), row.float(1)])
            })
        }
        ("width_bucket", [_, _, _, _]) => {
            let bucket = by_row(name, floats()?, Float64, |row| {
                let [value, low, high, count] = [0, 1, 2, 3].map(|at| row.float(at));
                if low == high || count < 1.0 {
                    return exec_err!("width_bucket() needs two different bounds and a positive count");
                }
                Ok(Some(((count * (value - low) / (high - low)).floor() + 1.0).max(0.0).min(count + 1.0)))
            });
            bucket.arrow_cast(&Int32)
        }
        (_, [_]) => {
            let Some(function) = float_function(name) else { return Ok(None) };
            let own = name.to_owned();
            by_row(name, floats()?, Float64, move |row| defined(&own, function(row.float(0)), &[row.float(0)]))
        }
        _ => return Ok(None),
    }))
}

fn float_function(name: &str) -> Option<fn(f64) -> f64> {
    Some(match name {
        "sqrt" => f64::sqrt,
        "exp" => f64::exp,
        "ln" => f64::ln,
        "log" | "log10" => f64::log10,
        "sin" => f64::sin,
        "cos" => f64::cos,
        "tan" => f64::tan,
        "atan" => f64::atan,
        "cbrt" => f64::cbrt,
        "degrees" => f64::to_degrees,
        "radians" => f64::to_radians,
        "asin" => f64::asin,
        "acos" => f64::acos,
        "acosh" => f64::acosh,
        "atanh" => f64::atanh,
        "ceiling" => f64::ceil,
        "trunc" => f64::trunc,
        "sign" => |value| if value == 0.0 || value.is_nan() { 0.0 } else { value.signum() },
        _ => return None,
    })
}

fn defined(name: &str, result: f64, arguments: &[f64]) -> Result<Option<f64>> {
    if !result.is_finite() && arguments.iter().all(|argument| argument.is_finite()) {
        return exec_err!("An argument of {name}() is out of range.");
    }
    Ok(Some(result))
}

fn scale_of(value: &Operand) -> i8 {
    if let Decimal128(_, scale) = value.kind { scale } else { 0 }
}

/// Arrow cuts a quotient after four further digits, and lets the scale of a product grow until no whole digit fits.
pub(crate) fn decimal_arithmetic(left: &Operand, operator: Operator, right: &Operand) -> Result<Operand> {
    let sides = [left.to_decimal()?, right.to_decimal()?];
    let [left_scale, right_scale] = sides.each_ref().map(|side| i64::from(scale_of(side)));
    let scale = i64::from(NUMERIC_SCALE);
    match operator {
        Operator::Divide => Ok(by_row("divide", sides, NUMERIC, move |row| {
            let shift = scale - left_scale + right_scale;
            quotient(i256::from_i128(row.decimal(0)), row.decimal(1), shift, Rounding::Nearest).map(Some)
        })),
        Operator::Multiply if left_scale + right_scale > scale => Ok(by_row("multiply", sides, NUMERIC, move |row| {
            let product = i256::from_i128(row.decimal(0)).wrapping_mul(i256::from_i128(row.decimal(1)));
            quotient(product, 1, scale - left_scale - right_scale, Rounding::Nearest).map(Some)
        })),
        _ => plain(left, operator, right),
    }
}

/// `dividend * 10^shift / divisor`, in at most 38 digits.
fn quotient(dividend: i256, divisor: i128, shift: i64, rounding: Rounding) -> Result<i128> {
    if divisor == 0 {
        return Err(ArrowError::DivideByZero.into());
    }
    let shifted = |value: i256, digits: i64| match digits {
        ..=0 => Some(value),
        1..=38 => value.checked_mul(i256::from_i128(10i128.pow(digits as u32))),
        _ => value.checked_mul(i256::from(10).checked_pow(digits.try_into().ok()?)?),
    };
    let compute = || {
        let dividend = shifted(dividend, shift)?;
        let divisor = shifted(i256::from_i128(divisor), -shift)?;
        let whole = dividend.checked_div(divisor)?;
        let rest = (dividend - whole * divisor).wrapping_abs();
        let is_negative = dividend.is_negative() != divisor.is_negative();
        let grows = match rounding {
            Rounding::Nearest => rest >= divisor.wrapping_abs() - rest,
            Rounding::TowardsZero => false,
            Rounding::Down => is_negative && rest != i256::ZERO,
            Rounding::Up => !is_negative && rest != i256::ZERO,
        };
        whole.to_i128()?.checked_add(if is_negative { -i128::from(grows) } else { i128::from(grows) })
    };
    compute().filter(|value| value.unsigned_abs() < 10u128.pow(38)).ok_or_else(|| out_of_range("numeric"))
}

pub(crate) fn rounded(value: &Operand, digits: i64, rounding: Rounding) -> Result<Operand> {
    rounded_to_scale(value, &Operand::constant(digits), digits.clamp(0, 37) as i8, rounding)
}

fn rounded_to_scale(value: &Operand, digits: &Operand, scale: i8, rounding: Rounding) -> Result<Operand> {
    let value = value.to_decimal()?;
    let own_scale = i64::from(scale_of(&value));
    Ok(by_row(&format!("round{rounding:?}"), [value, digits.to(&Int64)?], Decimal128(38, scale), move |row| {
        let digits = row.integer(1).clamp(-38, scale.max(0).into());
        let short = quotient(i256::from_i128(row.decimal(0)), 1, digits - own_scale, rounding)?;
        quotient(i256::from_i128(short), 1, i64::from(scale) - digits, rounding).map(Some)
    }))
}

pub(crate) fn parse_decimal(text: &str, precision: u8, scale: i8) -> Result<i128> {
    let text = text.trim_ascii();
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = [whole, fraction].concat().parse::<i128>().ok().filter(|_| !fraction.starts_with(['+', '-']));
    let (digits, exponent) =
        digits.zip(exponent.parse::<i32>().ok()).ok_or_else(|| invalid(text, "number of 38 digits"))?;
    // Any 38 digits round to zero after a shift of 40.
    let shift = (i64::from(scale) + i64::from(exponent) - fraction.len() as i64).max(-40);
    let value = quotient(i256::from_i128(digits), 1, shift, Rounding::Nearest)?;
    if value.unsigned_abs() >= 10u128.pow(precision.into()) {
        return Err(out_of_range(&format!("numeric({precision}, {scale})")));
    }
    Ok(value)
}

/// PostgreSQL keeps 15 digits of a double, and 6 of a real.
pub(crate) fn float_to_decimal(value: &Operand, precision: u8, scale: i8) -> Operand {
    let digits = Operand::constant(if value.kind == Float32 { 5i64 } else { 14 });
    by_row("numeric", [value.arrow_cast(&Float64), digits], Decimal128(precision, scale), move |row| {
        parse_decimal(&format!("{:.*e}", row.integer(1) as usize, row.float(0)), precision, scale).map(Some)
    })
}

pub(crate) fn decimal_to_float(value: &Operand) -> Operand {
    let scale = i32::from(scale_of(value));
    let unit = 10f64.powi(scale);
    by_row("float8", [value.clone()], Float64, move |row| match row.decimal(0) {
        // The division rounds correctly only while a float holds both sides exactly.
        digits if digits.unsigned_abs() < 1 << 53 && (0..=22).contains(&scale) => Ok(Some(digits as i64 as f64 / unit)),
        digits => format!("{digits}e{}", -scale).parse().map(Some).map_err(|_| out_of_range("double precision")),
    })
}
