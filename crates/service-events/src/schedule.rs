// SPDX-License-Identifier: Apache-2.0
//! A schedule as its owner defines it, and the times at which it fires.
//!
//! Owns: the four kinds of expression, and their answers to daylight saving time.
//! Must not know: how a firing is stored.
//! All times are milliseconds since 1970. The time zones come from a database inside the binary.
//! Source: crontab(5); the user guide of Amazon EventBridge Scheduler, "Schedule types".

use crate::definitions::{Destination, check_name};
use borsh::{BorshDeserialize, BorshSerialize};
use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Seconds};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, TimeZone, TimeZoneDatabase};
use serde::{Deserialize, Serialize};

pub const PAYLOAD_BYTES_MAX: usize = 64 * 1024;
const EXPRESSION_BYTES_MAX: usize = 256;
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
/// A search passes over this many local times that do not exist. Some zones have left out a whole day of minutes.
const GAP_TIMES_MAX: usize = 1_500;

/// Publishes one event to its target at each of its times.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Schedule {
    pub name: String,
    /// Five fields of cron, or `cron(…)`, `rate(…)` or `at(…)`.
    pub expression: String,
    /// A name of IANA's database.
    pub time_zone: String,
    pub target: Destination,
    /// The data of each event.
    pub payload: String,
    /// A firing that is later than this is skipped.
    pub age_ms_max: u64,
}

/// The durable position and counts of a schedule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Progress {
    /// Every firing before this time is published or skipped.
    pub from_ms: u64,
    pub fired: u64,
    /// The scheduled time of the latest published firing.
    pub fired_ms: Option<u64>,
    pub skipped: u64,
    /// The scheduled time of the latest skipped firing.
    pub skipped_ms: Option<u64>,
}

/// A parsed expression.
pub enum Times {
    Rate { first_ms: u64, period_ms: u64 },
    Once(u64),
    Crontab(Box<Cron>, TimeZone),
    EventBridge(Box<Cron>, TimeZone),
}

impl Schedule {
    pub const TIME_ZONE_DEFAULT: &str = "UTC";
    pub const PAYLOAD_DEFAULT: &str = "{}";
    pub const AGE_MS_DEFAULT: u64 = DAY_MS;

    /// # Errors
    /// The first field that is out of its range. [`Schedule::check_times`] judges the expression.
    pub fn check(&self) -> Result<(), String> {
        check_name(&self.name)?;
        self.target.check()?;
        if matches!(self.target, Destination::GroupedQueue { .. }) {
            return Err("a schedule's target takes no group: the schedule's name is the message group".to_owned());
        }
        if self.payload.len() > PAYLOAD_BYTES_MAX {
            return Err(format!("a schedule's payload has at most {PAYLOAD_BYTES_MAX} bytes"));
        }
        if !(1_000..=365 * DAY_MS).contains(&self.age_ms_max) {
            return Err("the greatest age of a firing is one second to 365 days".to_owned());
        }
        Ok(())
    }

    /// A search in vain takes milliseconds, because it covers thousands of years.
    ///
    /// # Errors
    /// The expression or the time zone is invalid, or a schedule that starts at `now_ms` would never fire.
    pub fn check_times(&self, now_ms: u64) -> Result<(), String> {
        self.times(now_ms)?.next_ms(now_ms).map(drop).ok_or("the expression names no time in the future".to_owned())
    }

    pub fn has_times_of(&self, other: &Schedule) -> bool {
        (&self.expression, &self.time_zone) == (&other.expression, &other.time_zone)
    }

    /// A rate has its first firing at `start_ms`.
    ///
    /// # Errors
    /// The reason why the expression or the time zone is invalid.
    pub fn times(&self, start_ms: u64) -> Result<Times, String> {
        if self.expression.len().max(self.time_zone.len()) > EXPRESSION_BYTES_MAX {
            return Err(format!("an expression and a time zone have at most {EXPRESSION_BYTES_MAX} bytes each"));
        }
        let zone = TimeZoneDatabase::bundled().get(&self.time_zone).ok().filter(|zone| !zone.is_unknown());
        let unknown = || format!("the time zone {:?} is unknown; use a name such as Europe/Berlin", self.time_zone);
        let zone = zone.ok_or_else(unknown)?;
        let times = match self.expression.trim().strip_suffix(')').and_then(|call| call.split_once('(')) {
            Some(("rate", text)) => period_ms(text).map(|period_ms| Times::Rate { first_ms: start_ms, period_ms }),
            Some(("at", text)) => once_ms(text, &zone).map(Times::Once),
            Some(("cron", text)) => event_bridge(text).map(|cron| Times::EventBridge(Box::new(cron), zone)),
            _ => crontab(&self.expression).map(|cron| Times::Crontab(Box::new(cron), zone)),
        };
        times.map_err(|why| format!("the expression is invalid: {why}"))
    }
}

impl Times {
    /// The first firing at or after `from_ms`. `None` if the schedule has ended.
    pub fn next_ms(&self, from_ms: u64) -> Option<u64> {
        let from = Timestamp::from_second(from_ms.div_ceil(1_000) as i64).ok()?;
        let found = match self {
            Times::Rate { first_ms, period_ms } => {
                return Some(first_ms + from_ms.saturating_sub(*first_ms).div_ceil(*period_ms) * period_ms);
            }
            Times::Once(at_ms) => return (from_ms <= *at_ms).then_some(*at_ms),
            Times::Crontab(cron, zone) => {
                // Start a second early: a search from the very end of a gap would miss the time within that gap.
                let before = Timestamp::from_second(from.as_second() - 1).ok()?;
                cron.find_next_occurrence(&before.to_zoned_datetime(zone.clone()), false).ok()?.timestamp()
            }
            Times::EventBridge(cron, zone) => {
                let first = cron.find_next_occurrence(&zone.to_datetime(from), true).ok();
                let locals = std::iter::successors(first, |local| cron.find_next_occurrence(local, false).ok());
                locals.take(GAP_TIMES_MAX).filter_map(|local| first_instant(zone, local)).find(|at| *at >= from)?
            }
        };
        u64::try_from(found.as_millisecond()).ok()
    }
}

/// `None` for a local time that the zone leaves out.
fn first_instant(zone: &TimeZone, local: DateTime) -> Option<Timestamp> {
    let instants = zone.to_ambiguous_timestamp(local);
    if matches!(instants.offset(), AmbiguousOffset::Gap { .. }) { None } else { instants.earlier().ok() }
}

fn period_ms(text: &str) -> Result<u64, String> {
    let (count, unit) = text.split_once(' ').unwrap_or_default();
    let unit_ms = match unit.strip_suffix('s').unwrap_or(unit) {
        "second" => 1_000,
        "minute" => 60_000,
        "hour" => 3_600_000,
        "day" => DAY_MS,
        _ => 0,
    };
    let period_ms = count.parse::<u32>().ok().map(|count| u64::from(count) * unit_ms).filter(|ms| *ms > 0);
    period_ms.ok_or("a rate is a positive number with seconds, minutes, hours or days: rate(5 minutes)".to_owned())
}

fn once_ms(text: &str, zone: &TimeZone) -> Result<u64, String> {
    // The parser would also take an offset, and ignore it.
    let is_plain = text.len() == "2027-01-31T09:00:00".len() && text.matches(':').count() == 2 && !text.contains('+');
    let local = text.parse::<DateTime>().ok().filter(|_| is_plain && text.matches('-').count() == 2);
    let local = local.ok_or("one time has the form at(2027-01-31T09:00:00), without an offset")?;
    let instant = zone.to_ambiguous_timestamp(local).unambiguous();
    let instant = instant.map_err(|_| "the time zone leaves this time out, or has it twice; give the time in UTC")?;
    Ok(u64::try_from(instant.as_millisecond()).unwrap_or(0))
}

fn crontab(text: &str) -> Result<Cron, String> {
    // A sixth field means seconds to Quartz and Spring, and years to EventBridge.
    if text.split_whitespace().count() != 5 && !text.starts_with('@') {
        return Err("write five fields of cron such as '30 2 * * *', or cron(…), rate(…) or at(…)".to_owned());
    }
    let parser = CronParser::builder().seconds(Seconds::Disallowed).fixed_time_rule(FixedTimeRule::NoWildcard);
    parser.build().parse(text).map_err(|error| error.to_string())
}

/// EventBridge counts the days of the week from Sunday as 1, and has a field for the year.
fn event_bridge(text: &str) -> Result<Cron, String> {
    let [minute, hour, day, month, weekday, year] = text.split_whitespace().collect::<Vec<_>>()[..] else {
        return Err("cron(…) has six fields: minute, hour, day of month, month, day of week and year".to_owned());
    };
    if (day == "?") == (weekday == "?") || text.matches('?').count() > 1 {
        return Err("in cron(…), either the day of month or the day of week is ?".to_owned());
    }
    // The library reads these spellings, but EventBridge does not define them in the same way.
    if weekday.contains(['/', '+']) || year.contains('/') {
        return Err("in cron(…), list the days of the week and the years without / and +".to_owned());
    }
    let parser = CronParser::builder().alternative_weekdays(true).sloppy_ranges(true);
    let text = format!("0 {minute} {} {day} {month} {weekday} {year}", across_midnight(hour));
    parser.build().parse(&text).map_err(|error| error.to_string())
}

/// EventBridge documents ranges of hours that pass midnight, such as `20-2`. The library needs `20-23,0-2`.
fn across_midnight(hours: &str) -> String {
    let split = |item: &str| match item.split_once('-').map(|(from, to)| (from.parse::<u8>(), to.parse::<u8>())) {
        Some((Ok(from), Ok(to))) if from > to => format!("{from}-23,0-{to}"),
        _ => item.to_owned(),
    };
    hours.split(',').map(split).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Expression | zone | start | the next three firings in UTC, or a part of the refusal.
    /// Berlin leaves out 02:00 to 03:00 on 28 March 2027, and has that hour twice on 31 October.
    const CASES: &str = "
        30 2 * * *              | Europe/Berlin | 2027-03-27T00:00 | 03-27T01:30 03-28T01:00 03-29T00:30
        30 2 * * *              | Europe/Berlin | 2027-03-28T01:00 | 03-28T01:00 03-29T00:30 03-30T00:30
        30 2 * * *              | Europe/Berlin | 2027-10-30T00:00 | 10-30T00:30 10-31T00:30 11-01T01:30
        30 2 * * *              | Europe/Berlin | 2027-10-31T01:10 | 11-01T01:30 11-02T01:30 11-03T01:30
        30 * * * *              | Europe/Berlin | 2027-03-28T00:00 | 03-28T00:30 03-28T01:30 03-28T02:30
        30 * * * *              | Europe/Berlin | 2027-10-31T00:00 | 10-31T00:30 10-31T01:30 10-31T02:30
        0 9 * * 1               | Asia/Shanghai | 2027-01-01T00:00 | 01-04T01:00 01-11T01:00 01-18T01:00
        0 0 13 * FRI            | UTC           | 2027-01-02T00:00 | 01-08T00:00 01-13T00:00 01-15T00:00
        @daily                  | UTC           | 2027-01-01T00:00 | 01-01T00:00 01-02T00:00 01-03T00:00
        0 0 30 2 *              | UTC           | 2027-01-01T00:00 |
        cron(30 2 * * ? *)      | Europe/Berlin | 2027-03-27T00:00 | 03-27T01:30 03-29T00:30 03-30T00:30
        cron(30 2 * * ? *)      | Europe/Berlin | 2027-10-30T00:00 | 10-30T00:30 10-31T00:30 11-01T01:30
        cron(30 * * * ? *)      | Europe/Berlin | 2027-10-31T00:00 | 10-31T00:30 10-31T02:30 10-31T03:30
        cron(0 9 ? * 1 *)       | UTC           | 2027-01-01T00:00 | 01-03T09:00 01-10T09:00 01-17T09:00
        cron(0 9 ? * MON-FRI *) | UTC           | 2027-01-01T00:00 | 01-01T09:00 01-04T09:00 01-05T09:00
        cron(5/20 9 * * ? *)    | UTC           | 2027-01-01T00:00 | 01-01T09:05 01-01T09:25 01-01T09:45
        cron(0 9 */10 */2 ? *)  | UTC           | 2027-01-20T00:00 | 01-21T09:00 01-31T09:00 03-01T09:00
        cron(0 9 L * ? *)       | UTC           | 2027-01-01T00:00 | 01-31T09:00 02-28T09:00 03-31T09:00
        cron(0 9 1W * ? *)      | UTC           | 2027-04-02T00:00 | 05-03T09:00 06-01T09:00 07-01T09:00
        cron(0 9 ? * 6L *)      | UTC           | 2027-01-01T00:00 | 01-29T09:00 02-26T09:00 03-26T09:00
        cron(0 9 ? * 3#2 *)     | UTC           | 2027-01-01T00:00 | 01-12T09:00 02-09T09:00 03-09T09:00
        cron(0 9 1 DEC ? 2027)  | UTC           | 2027-01-01T00:00 | 12-01T09:00
        rate(1 day)             | Europe/Berlin | 2027-03-27T12:34 | 03-27T12:34 03-28T12:34 03-29T12:34
        at(2027-07-01T09:00:00) | Europe/Berlin | 2027-01-01T00:00 | 07-01T07:00
        at(2027-03-28T02:30:00) | Europe/Berlin | 2027-01-01T00:00 | !give the time in UTC
        at(2027-10-31T02:30:00) | Europe/Berlin | 2027-01-01T00:00 | !give the time in UTC
        at(2027-07-01T09+02:00) | UTC           | 2027-01-01T00:00 | !without an offset
        rate(0 minutes)         | UTC           | 2027-01-01T00:00 | !a positive number
        rate(1 week)            | UTC           | 2027-01-01T00:00 | !a positive number
        cron(0 9 * * * *)       | UTC           | 2027-01-01T00:00 | !is ?
        cron(0 9 * * ?)         | UTC           | 2027-01-01T00:00 | !six fields
        cron(0 9 * * ? */3)     | UTC           | 2027-01-01T00:00 | !without /
        cron(0 9 ? * 0 *)       | UTC           | 2027-01-01T00:00 | !invalid
        cron(0 9 ? * L *)       | UTC           | 2027-01-01T00:00 | !invalid
        cron(0 23-1 * * ? *)    | UTC           | 2027-01-01T00:30 | 01-01T01:00 01-01T23:00 01-02T00:00
        cron(0 22-2/2 * * ? *)  | UTC           | 2027-01-01T00:00 | !invalid
        cron(0 9 L-2 * ? *)     | UTC           | 2027-01-01T00:00 | !invalid
        0 0 9 * * *             | UTC           | 2027-01-01T00:00 | !five fields
        * * * * *               | Mars/Olympus  | 2027-01-01T00:00 | !is unknown";

    #[test]
    fn each_expression_fires_at_its_times_or_is_refused() {
        let mut wrong = Vec::new();
        for case in CASES.trim().lines() {
            let [expression, zone, start, expected] = case.split('|').map(str::trim).collect::<Vec<_>>()[..] else {
                panic!("{case}")
            };
            let schedule = Schedule {
                name: "s".to_owned(),
                expression: expression.to_owned(),
                time_zone: zone.to_owned(),
                target: Destination::Topic("t".to_owned()),
                payload: String::new(),
                age_ms_max: DAY_MS,
            };
            let start_ms = format!("{start}Z").parse::<Timestamp>().unwrap().as_millisecond() as u64;
            let found = schedule.times(start_ms).map(|times| {
                let firings = std::iter::successors(times.next_ms(start_ms), |at_ms| times.next_ms(at_ms + 1));
                let text = |at_ms| Timestamp::from_millisecond(at_ms as i64).unwrap().to_string()[5..16].to_owned();
                firings.take(3).map(text).collect::<Vec<_>>().join(" ")
            });
            match (&found, expected.strip_prefix('!')) {
                (Ok(found), None) if found == expected => {}
                (Err(why), Some(part)) if why.contains(part) => {}
                _ => wrong.push(format!("{case}: {found:?}")),
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    }
}
