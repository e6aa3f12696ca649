// SPDX-License-Identifier: Apache-2.0
//! The templates of `to_char`, `to_timestamp` and `to_date`, and those of Flink's `DATE_FORMAT`.
//!
//! Invariant: a field that is not implemented is an error, and never comes back as plain text.
//! Sources: PostgreSQL's manual, "Data Type Formatting Functions"; Java's `DateTimeFormatter`.

use crate::casts::{TIME, TIMESTAMP, timestamptz};
use crate::kernel::{Compiled, Operand, by_row, invalid};
use crate::numbers::parse_decimal;
use crate::times::{TimeField, civil, time_field};
use chrono::{Datelike, NaiveDate, NaiveDateTime, Timelike};
use datafusion::arrow::datatypes::DataType::{Date32, Int64, Time32, Time64, Utf8};
use datafusion::common::{Result, not_impl_err};

pub(crate) const DECLARED: &str = "date_format to_char to_date to_timestamp";

/// All of PostgreSQL's fields. Each stands before the fields that are its prefixes.
const FIELDS: &str = "A.D. A.M. AD AM B.C. BC CC DAY DDD DD DY D FF1 FF2 FF3 FF4 FF5 FF6 FX HH24 HH12 HH IDDD ID IW \
    IYYY IYY IY I J MI MM MONTH MON MS OF P.M. PM Q RM SSSSS SSSS SS TM TZH TZM TZ US WW W Y,YYY YYYY YYY YY Y";
const MONTHS: &str = "January February March April May June July August September October November December";
const DAYS: &str = "Monday Tuesday Wednesday Thursday Friday Saturday Sunday";

#[derive(Clone)]
enum Part {
    Letter(char),
    Number { field: &'static str, value: TimeField, width: usize, is_padded: bool, suffix: Option<[&'static str; 4]> },
    Word { field: &'static str, index: TimeField, words: Vec<String> },
}

pub(crate) fn resolve(name: &str, operands: &[Operand]) -> Result<Option<Operand>> {
    let [value, template] = operands else { return Ok(None) };
    let is_strftime = |text: &str| text.split('%').skip(1).any(|rest| !rest.is_empty() && !rest.starts_with(' '));
    let mut compiled = Compiled::NONE;
    Ok(Some(match name {
        "to_char" if value.kind.is_numeric() => by_row(name, [value.output(), template.to(&Utf8)?], Utf8, |row| {
            number_text(row.text(0), row.text(1)).map(Some)
        }),
        // DataFusion's own templates, such as `%H:%M`, keep their meaning.
        _ if template.quoted().is_some_and(is_strftime) => return Ok(None),
        "to_char" if value.is_interval() => return not_impl_err!("to_char() takes no interval. Cast it to TEXT."),
        "to_char" | "date_format" => {
            let time = match value.kind {
                Time32(_) | Time64(_) => value.arrow_cast(&TIME).arrow_cast(&Int64).arrow_cast(&TIMESTAMP),
                _ => value.to_time()?,
            };
            let zone = if time.kind == TIMESTAMP { "" } else { "UTC" };
            let is_java = name == "date_format";
            let compile = move |text: &str| if is_java { java_parts(text) } else { parts(text, zone) };
            // A bad constant fails the statement, and not each record of a job.
            template.quoted().map(compile).transpose()?;
            by_row(name, [time, template.to(&Utf8)?], Utf8, move |row| {
                let parts = compiled.get(row.text(1), compile)?;
                if parts.is_empty() { Ok(None) } else { Ok(Some(write(parts, &civil(row.time_us(0))?))) }
            })
        }
        "to_timestamp" | "to_date" => {
            let time = by_row("to_timestamp", [value.to(&Utf8)?, template.to(&Utf8)?], timestamptz(), move |row| {
                read(compiled.get(row.text(1), |text| parts(text, ""))?, row.text(0)).map(Some)
            });
            if name == "to_date" { time.to(&Date32)? } else { time }
        }
        _ => return Ok(None),
    }))
}

fn parts(template: &str, zone: &str) -> Result<Vec<Part>> {
    let mut parts = Vec::new();
    let mut rest = template;
    while !rest.is_empty() {
        let unpadded = rest.strip_prefix("FM").or(rest.strip_prefix("fm"));
        rest = unpadded.unwrap_or(rest);
        let is_next = |field: &&str| {
            rest.get(..field.len()).is_some_and(|next| {
                let is_one_case = || next == *field || !next.contains(char::is_uppercase);
                next.eq_ignore_ascii_case(field) && (is_one_case() || ["Day", "Dy", "Month", "Mon"].contains(&next))
            })
        };
        if let Some(field) = FIELDS.split(' ').find(is_next) {
            let mut part = part(field, &rest[..field.len()], unpadded.is_none(), zone)?;
            rest = &rest[field.len()..];
            if let (Part::Number { suffix, .. }, Some((next @ ("th" | "TH"), after))) =
                (&mut part, rest.split_at_checked(2))
            {
                *suffix = Some(if next == "th" { ["th", "st", "nd", "rd"] } else { ["TH", "ST", "ND", "RD"] });
                rest = after;
            }
            parts.push(part);
            continue;
        }
        let mut letters = rest.chars();
        match letters.next() {
            Some('"') => {
                while let Some(letter) = letters.next().filter(|letter| *letter != '"') {
                    parts.push(Part::Letter(if letter == '\\' { letters.next().unwrap_or(letter) } else { letter }));
                }
            }
            Some('\\') if rest.starts_with("\\\"") => parts.extend(letters.next().map(Part::Letter)),
            Some('%') if letters.as_str().starts_with(char::is_alphabetic) => {
                return not_impl_err!("A template such as '%H:%M' must be a literal. Write 'HH24:MI'.");
            }
            letter => parts.extend(letter.map(Part::Letter)),
        }
        rest = letters.as_str();
    }
    Ok(parts)
}

/// A word takes the case of `spelling`.
fn part(field: &'static str, spelling: &str, is_padded: bool, zone: &str) -> Result<Part> {
    let word = |words: &str, index: TimeField| {
        let shown = |word: &str| {
            let word = match field {
                "MON" | "DY" => word[..3].to_owned(),
                "MONTH" | "DAY" if is_padded => format!("{word:9}"),
                _ => word.to_owned(),
            };
            match spelling {
                _ if spelling == field => word.to_uppercase(),
                _ if spelling.starts_with(char::is_lowercase) => word.to_lowercase(),
                _ => word,
            }
        };
        Ok(Part::Word { field, index, words: words.split(' ').map(shown).collect() })
    };
    let (width, value): (usize, Option<TimeField>) = match field {
        "MONTH" | "MON" => return word(MONTHS, |time| time.month0()),
        "DAY" | "DY" => return word(DAYS, |time| time.weekday().num_days_from_monday()),
        "AM" | "PM" => return word("AM PM", |time| time.hour() / 12),
        "TZ" => return word(zone, |_| 0),
        "OF" | "TZH" => return word("+00", |_| 0),
        "TZM" => (2, Some(|_| 0)),
        "CC" => (2, time_field("century")),
        "YYYY" => (4, time_field("year")),
        "YY" => (2, Some(|time| time.year() as u32 % 100)),
        "IYYY" => (4, time_field("isoyear")),
        "Q" => (1, time_field("quarter")),
        "MM" => (2, time_field("month")),
        "IW" => (2, time_field("week")),
        "WW" => (2, Some(|time| time.ordinal().div_ceil(7))),
        "W" => (1, Some(|time| time.day().div_ceil(7))),
        "DDD" => (3, time_field("doy")),
        "DD" => (2, time_field("day")),
        "D" => (1, Some(|time| time.weekday().number_from_sunday())),
        "ID" => (1, time_field("isodow")),
        "HH24" => (2, time_field("hour")),
        "HH12" | "HH" => (2, Some(|time| time.hour12().1)),
        "MI" => (2, time_field("minute")),
        "SS" => (2, Some(|time| time.second())),
        "MS" | "FF3" => (3, Some(|time| time.nanosecond() / 1_000_000)),
        "US" | "FF6" => (6, Some(|time| time.nanosecond() / 1000)),
        _ => (0, None),
    };
    let Some(value) = value else {
        return not_impl_err!("A template cannot have the field {field}. Put plain text in double quotes.");
    };
    Ok(Part::Number { field, value, width, is_padded, suffix: None })
}

fn java_parts(template: &str) -> Result<Vec<Part>> {
    let mut all = Vec::new();
    let mut is_quoted = false;
    for run in template.chars().collect::<Vec<_>>().chunk_by(|left, right| left == right) {
        if run[0] == '\'' {
            all.extend(vec![Part::Letter('\''); run.len() / 2]);
            is_quoted ^= run.len() % 2 == 1;
        } else if is_quoted || !(run[0].is_ascii_alphabetic() || "[]{}#".contains(run[0])) {
            all.extend(run.iter().copied().map(Part::Letter));
        } else {
            let field = match String::from_iter(run).as_str() {
                "yyyy" => "YYYY",
                "yy" => "YY",
                "MMMM" => "FMMonth",
                "MMM" => "Mon",
                "MM" => "MM",
                "M" => "FMMM",
                "dd" => "DD",
                "d" => "FMDD",
                "EEEE" => "FMDay",
                "EEE" => "Dy",
                "HH" => "HH24",
                "H" => "FMHH24",
                "hh" => "HH12",
                "a" => "AM",
                "mm" => "MI",
                "ss" => "SS",
                "SSS" => "MS",
                "SSSSSS" => "US",
                other => return not_impl_err!("DATE_FORMAT does not support {other}. Use to_char()."),
            };
            all.extend(parts(field, "")?);
        }
    }
    Ok(all)
}

fn write(parts: &[Part], time: &NaiveDateTime) -> String {
    let mut text = String::with_capacity(parts.len() * 3);
    for part in parts {
        match part {
            Part::Letter(letter) => text.push(*letter),
            Part::Word { index, words, .. } => text.push_str(&words[index(time) as usize]),
            Part::Number { value, width, is_padded, suffix, .. } => {
                let value = value(time) as usize;
                // This runs for each row, and `write!` would take several times as long.
                let own_width = value.checked_ilog10().unwrap_or(0) + 1;
                let places = (0..own_width.max(if *is_padded { *width as u32 } else { 0 })).rev();
                text.extend(places.map(|place| char::from(b'0' + (value as u32 / 10u32.pow(place) % 10) as u8)));
                if let Some(endings) = suffix {
                    text.push_str(endings[if value % 10 > 3 || value % 100 / 10 == 1 { 0 } else { value % 10 }]);
                }
            }
        }
    }
    text
}

/// Any separator matches any other, and fields may be missing at the end.
fn read(parts: &[Part], mut text: &str) -> Result<i64> {
    let mismatch = move || invalid(text, "date or time for its template");
    let [mut year, mut month, mut day] = [1; 3];
    let [mut hour, mut minute, mut second, mut fraction_us, mut offset_minutes] = [0; 5];
    let mut half_day = None;
    let mut is_west = false;
    for (at, part) in parts.iter().enumerate() {
        if !matches!(part, Part::Letter(_)) {
            text = text.trim_start();
        }
        let (field, width) = match part {
            _ if text.is_empty() => break,
            Part::Letter(letter) => {
                let is_sign =
                    |next| "+-".contains(next) && matches!(parts.get(at + 1), Some(Part::Word { field: "TZH", .. }));
                let is_skipped = |next: char| letter.is_alphanumeric() || !(next.is_alphanumeric() || is_sign(next));
                text = text.strip_prefix(is_skipped).unwrap_or(text);
                continue;
            }
            Part::Word { field: "TZH", .. } => {
                is_west = text.starts_with('-');
                text = text.trim_start_matches(['+', '-']);
                ("TZH", 2)
            }
            Part::Word { field, words, .. } => {
                let is_next = |word: &str| text.get(..word.len()).is_some_and(|next| next.eq_ignore_ascii_case(word));
                let index = words.iter().position(|word| is_next(word.trim())).ok_or_else(mismatch)?;
                text = &text[words[index].trim().len()..];
                match *field {
                    "MONTH" | "MON" => month = index as u32 + 1,
                    "AM" | "PM" => half_day = Some(index as u32),
                    "DAY" | "DY" => {}
                    _ => return not_impl_err!("Only to_char() supports the field {field}."),
                }
                continue;
            }
            Part::Number { field, width, .. } => (*field, *width),
        };
        let digits_max = if matches!(parts.get(at + 1), Some(Part::Number { .. })) { width } else { usize::MAX };
        let count = text.bytes().take_while(u8::is_ascii_digit).take(digits_max).count();
        let value: u32 = text[..count].parse().ok().filter(|value| *value < 1_000_000).ok_or_else(mismatch)?;
        let suffix_bytes = if matches!(part, Part::Number { suffix: Some(_), .. }) { 2 } else { 0 };
        text = text.get(count + suffix_bytes..).ok_or_else(mismatch)?;
        match field {
            "YY" if count < 3 => year = value + if value < 70 { 2000 } else { 1900 },
            "YYYY" | "YY" => year = value,
            "MM" => month = value,
            "DD" => day = value,
            "HH24" => hour = value,
            "HH12" | "HH" => {
                hour = value;
                half_day.get_or_insert(0);
            }
            "MI" => minute = value,
            "SS" => second = value,
            "MS" | "US" | "FF3" | "FF6" if count > width => return Err(mismatch()),
            "MS" | "US" | "FF3" | "FF6" => fraction_us = value * 10u32.pow(6 - count as u32),
            "TZH" => offset_minutes = value * 60,
            "TZM" => offset_minutes = offset_minutes / 60 * 60 + value,
            _ => return not_impl_err!("Only to_char() supports the field {field}."),
        }
    }
    if let Some(half) = half_day {
        hour = (1..=12).contains(&hour).then_some(hour % 12 + 12 * half).ok_or_else(mismatch)?;
    }
    let date = NaiveDate::from_ymd_opt(year as i32, month, day).ok_or_else(mismatch)?;
    let time = date.and_hms_micro_opt(hour, minute, second, fraction_us).ok_or_else(mismatch)?;
    Ok(time.and_utc().timestamp_micros() + i64::from(offset_minutes) * if is_west { 60_000_000 } else { -60_000_000 })
}

fn number_text(number: &str, template: &str) -> Result<String> {
    let template = template.to_uppercase().replace('G', ",").replace('D', ".");
    let is_padded = !template.starts_with("FM");
    let places = template.trim_start_matches("FM");
    let (whole, fraction) = places.split_once('.').unwrap_or((places, ""));
    let is_known =
        whole.chars().all(|place| "09,".contains(place)) && fraction.chars().all(|place| "09".contains(place));
    if !is_known || whole.is_empty() || fraction.len() > 20 || places.ends_with('.') {
        return not_impl_err!("The template of a number supports only FM, 9, 0, the comma and the point.");
    }
    let value = parse_decimal(number, 38, fraction.len() as i8)?;
    let zeros = whole.find('0').map_or(0, |first| whole[first..].replace(',', "").len());
    let mut digits = format!("{:01$}", value.unsigned_abs(), zeros + fraction.len());
    let mut reversed = String::new();
    for place in places.chars().rev() {
        match place {
            '.' => reversed.push('.'),
            _ if digits.is_empty() => break,
            ',' => reversed.push(','),
            '9' if !is_padded && !fraction.is_empty() && reversed.is_empty() && digits.ends_with('0') => {
                digits.pop();
            }
            _ => reversed.extend(digits.pop()),
        }
    }
    let text = match reversed.as_str() {
        _ if !digits.is_empty() => places.replace(['0', '9'], "#"),
        "." => "0.".to_owned(),
        _ => reversed.chars().rev().collect(),
    };
    let signed = if value < 0 { format!("-{text}") } else { text };
    Ok(format!("{signed:>0$}", if is_padded { places.len() + 1 } else { 0 }))
}
