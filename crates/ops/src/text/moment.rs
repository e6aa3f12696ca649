// SPDX-License-Identifier: Apache-2.0
//! Parses and formats times and log positions.
//!
//! Owns: RFC 3339, time zones, relative times, offsets.
//! Must not know: the clock; `now_ms` is an argument.

use chrono::{DateTime, Datelike, SecondsFormat};
use contract::settings::{Kind, Value};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, civil};

/// A position in each partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PositionArg {
    Earliest,
    Latest,
    /// An absolute offset.
    Offset(i64),
    /// This many records before the end.
    BeforeEnd(i64),
    /// The first record at or after this time, in milliseconds since 1970.
    Time(i64),
}

/// The accepted forms of a position, for help and error texts.
pub const POSITION_FORMS: &str = "earliest, latest, an offset (-10 is ten before the end), a time such as \
    2026-11-25T08:00:00Z, or an age such as 10m";

const DAY_MS: i64 = 86_400_000;
const FAR_MS: u64 = 100 * 366 * DAY_MS as u64;

/// The time zone in which a person reads and types times.
#[derive(Clone, Debug)]
pub struct Zone(TimeZone);

impl Zone {
    /// Takes a name of IANA's database, such as `Asia/Shanghai`. Every other name means UTC.
    pub fn named(name: &str) -> Zone {
        Zone(TimeZoneDatabase::bundled().get(name).ok().filter(|zone| !zone.is_unknown()).unwrap_or(TimeZone::UTC))
    }

    pub fn name(&self) -> &str {
        self.0.iana_name().unwrap_or("UTC")
    }

    /// Formats a time as `2026-11-25 16:00:00.000 UTC+08:00`, which [`read_time`] takes in every zone.
    pub fn write(&self, ms: i64) -> Option<String> {
        let time = Timestamp::from_millisecond(ms).ok()?.to_zoned_datetime(self.0.clone());
        Some(time.strftime("%Y-%m-%d %H:%M:%S%.3f UTC%:z").to_string().trim_end_matches("+00:00").to_owned())
    }

    /// Adds this zone to a date or a time without a zone, and leaves every other text as it is. A time that a change of
    /// the clocks skips or repeats stays without a zone, so that [`read_time`] refuses it.
    pub fn complete(&self, text: &str) -> String {
        let time = read_local(text.trim()).and_then(|local| self.0.to_ambiguous_timestamp(local).unambiguous().ok());
        time.and_then(|time| write_rfc3339(time.as_millisecond())).unwrap_or_else(|| text.trim().to_owned())
    }
}

/// Parses `2026-11-25`, with or without a time of day.
fn read_local(text: &str) -> Option<civil::DateTime> {
    // The library would take the offset 20261125 for a date, and would ignore a zone.
    let is_local = text.get(4..5) == Some("-") && !text.get(10..)?.contains(['+', '-', '[']);
    text.parse().ok().filter(|_| is_local)
}

/// Parses a position.
///
/// # Errors
/// The text is invalid. The message lists the accepted forms.
pub fn read_position(text: &str, now_ms: i64) -> Result<PositionArg, String> {
    let text = text.trim();
    match text {
        "earliest" | "beginning" | "start" => return Ok(PositionArg::Earliest),
        "latest" | "end" => return Ok(PositionArg::Latest),
        _ => {}
    }
    if let Ok(number) = text.parse::<i64>() {
        return Ok(if number < 0 {
            PositionArg::BeforeEnd(number.saturating_neg())
        } else {
            PositionArg::Offset(number)
        });
    }
    match read_time(text, now_ms) {
        Ok(time) => Ok(PositionArg::Time(time)),
        Err(_) => Err(format!("invalid position {text:?}: expected {POSITION_FORMS}")),
    }
}

/// Parses an RFC 3339 time, a date, or an age such as `10m`.
///
/// # Errors
/// The text is invalid. The message lists the accepted forms.
pub fn read_time(text: &str, now_ms: i64) -> Result<i64, String> {
    let text = text.trim();
    if let Some(time) = read_rfc3339(text) {
        return Ok(time);
    }
    let ago = text.strip_suffix("ago").map_or(text, str::trim_end);
    if let Ok(back_ms) = read_duration_ms(ago) {
        return Ok(now_ms - back_ms);
    }
    Err(format!("invalid time {text:?}: expected a time such as 2026-11-25T08:00:00Z or an age such as 10m"))
}

/// Parses a duration with a unit: `500ms`, `10m`, `2h`, `7d`.
///
/// # Errors
/// The text is invalid or out of range.
pub fn read_duration_ms(text: &str) -> Result<i64, String> {
    match (Kind::Time { min_ms: 0, max_ms: FAR_MS }).read(text) {
        Ok(Value::Number(ms)) => Ok(i64::try_from(ms).unwrap_or(i64::MAX)),
        Ok(_) => Err(format!("invalid duration {text:?}")),
        Err(why) => Err(format!("a duration {why}")),
    }
}

/// Parses a time with its zone, or a date, which means midnight in UTC.
fn read_rfc3339(text: &str) -> Option<i64> {
    if let Some((local, offset)) = text.split_once(" UTC") {
        let text = format!("{}{}", read_local(local)?, if offset.is_empty() { "Z" } else { offset });
        return Some(DateTime::parse_from_rfc3339(&text).ok()?.timestamp_millis());
    }
    let time =
        DateTime::parse_from_rfc3339(text).or_else(|_| DateTime::parse_from_rfc3339(&format!("{text}T00:00:00Z")));
    Some(time.ok()?.timestamp_millis())
}

/// Formats a time as `2026-11-25T08:00:00.000Z`. Returns `None` outside the years 0 to 9999.
pub fn write_rfc3339(ms: i64) -> Option<String> {
    let time = DateTime::from_timestamp_millis(ms).filter(|time| (0..=9999).contains(&time.year()))?;
    Some(time.to_rfc3339_opts(SecondsFormat::Millis, true))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: i64 = 1_795_593_600_000;

    #[test]
    fn times_are_read_and_written() {
        for (text, ms) in [
            ("1970-01-01T00:00:00Z", 0),
            ("2026-11-25T08:00:00Z", NOW_MS),
            ("2026-11-25T10:00:00+02:00", NOW_MS),
            ("2026-11-25 08:00:00.25Z", NOW_MS + 250),
            ("2026-11-25", NOW_MS - 8 * 3_600_000),
            ("2000-02-29T00:00:00Z", 951_782_400_000),
            ("1969-12-31T23:59:59.999Z", -1),
            ("10m", NOW_MS - 600_000),
            ("10m ago", NOW_MS - 600_000),
            ("2h ago", NOW_MS - 7_200_000),
            ("7d", NOW_MS - 7 * DAY_MS),
        ] {
            assert_eq!(read_time(text, NOW_MS), Ok(ms), "{text}");
        }
        assert_eq!(write_rfc3339(NOW_MS + 7).as_deref(), Some("2026-11-25T08:00:00.007Z"));
        assert_eq!(write_rfc3339(-1).as_deref(), Some("1969-12-31T23:59:59.999Z"));
        assert_eq!(write_rfc3339(i64::MAX), None);
        for day in (-200_000..200_000).step_by(13) {
            let text = write_rfc3339(day * DAY_MS).unwrap();
            assert_eq!(read_time(&text, 0), Ok(day * DAY_MS), "{text}");
        }
    }

    #[test]
    fn invalid_times_are_rejected() {
        for text in [
            "",
            "yesterday",
            "2026-13-01",
            "2026-02-29",
            "2026-11-25T",
            "2026-11-25T25:00:00Z",
            "2026-11-25T08:00:00",
            "2026-11-25T08:00:00.Z",
            "2026-11-25T08:00:00+2:00",
            "10",
            "10 parsecs",
            "é026-11-25",
            "2026-11-25é8:00:00Z",
        ] {
            assert!(read_time(text, NOW_MS).is_err(), "{text}");
        }
    }

    #[test]
    fn positions_are_parsed() {
        let read = |text| read_position(text, NOW_MS).unwrap();
        assert_eq!(read("earliest"), PositionArg::Earliest);
        assert_eq!(read("latest"), PositionArg::Latest);
        assert_eq!(read("end"), PositionArg::Latest);
        assert_eq!(read("17"), PositionArg::Offset(17));
        assert_eq!(read("-3"), PositionArg::BeforeEnd(3));
        assert_eq!(read("-9223372036854775808"), PositionArg::BeforeEnd(i64::MAX));
        assert_eq!(read("1h"), PositionArg::Time(NOW_MS - 3_600_000));
        assert_eq!(read("2026-11-25T08:00:00Z"), PositionArg::Time(NOW_MS));
        assert!(read_position("first", NOW_MS).unwrap_err().contains("earliest, latest"));
    }
}
