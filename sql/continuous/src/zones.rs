// SPDX-License-Identifier: Apache-2.0
//! Windows that follow the clock of a time zone, so that a day has 23 or 25 hours when that clock changes.
//!
//! Owns: the bounds of such windows. Must not know: SQL, or watermarks.
//!
//! Bound `n` is the first instant at which the local clock shows `n` slides after 1970, or a later time. The bounds never
//! go back, so the windows of one slide cover every instant once.

use chrono::{DateTime, TimeZone};
use chrono_tz::Tz;
use std::ops::Range;

pub(crate) const HOUR_US: i64 = 3_600_000_000;
/// About 18,000 years around 1970. The calendar reaches much further.
pub(crate) const TIMES_US: Range<i64> = -(1 << 59)..1 << 59;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ZonedWindows {
    zone: Tz,
    slide: i64,
    /// The size of a window, in slides.
    slide_count: i64,
}

impl ZonedWindows {
    /// `None` unless the zone exists, the slide is whole hours, and a window has 1 to 100 whole slides.
    pub fn new(zone: &str, slide: i64, size: i64) -> Option<ZonedWindows> {
        let is_whole = slide > 0 && slide % HOUR_US == 0 && size % slide == 0;
        let is_valid = is_whole && size < 1 << 56 && (1..=100).contains(&(size / slide));
        zone.parse().ok().filter(|_| is_valid).map(|zone| ZonedWindows { zone, slide, slide_count: size / slide })
    }

    pub fn size(self) -> i64 {
        self.slide * self.slide_count
    }

    /// The starts of the windows that hold `time`, and all times that have the same windows.
    pub fn starts(self, time: i64) -> (Vec<i64>, Range<i64>) {
        let last = self.number_of(time);
        let mut starts: Vec<i64> = (last + 1 - self.slide_count..=last).map(|number| self.bound(number)).collect();
        // The clock has skipped a whole slide.
        starts.dedup();
        (starts, self.bound(last)..self.bound(last + 1))
    }

    pub fn end(self, start: i64) -> i64 {
        self.bound(self.number_of(start) + self.slide_count)
    }

    /// The start of the earliest window that ends after `time`.
    pub fn first_open(self, time: i64) -> i64 {
        self.bound(self.number_of(time) + 1 - self.slide_count)
    }

    fn bound(self, number: i64) -> i64 {
        let instant = |local: i64| {
            let local = DateTime::from_timestamp_micros(local).expect("`number_of` limits the times").naive_utc();
            self.zone.from_local_datetime(&local).earliest()
        };
        let mut minutes = (number * self.slide..).step_by(60_000_000);
        minutes.find_map(instant).expect("a clock skips one day at most").timestamp_micros()
    }

    /// The last bound at or before `time`.
    fn number_of(self, time: i64) -> i64 {
        let time = time.clamp(TIMES_US.start, TIMES_US.end);
        let local = DateTime::from_timestamp_micros(time).unwrap_or_default().with_timezone(&self.zone).naive_local();
        let mut number = local.and_utc().timestamp_micros().div_euclid(self.slide);
        // The clock has gone back behind a bound.
        while self.bound(number + 1) <= time {
            number += 1;
        }
        while self.bound(number) > time {
            number -= 1;
        }
        number
    }
}
