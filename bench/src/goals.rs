// SPDX-License-Identifier: Apache-2.0
//! Performance goals relative to a peer, and their evaluation against medians.
//!
//! Owns: the kinds of goals and their evaluation.
//! Must not know: workloads, measurement, presentation.
//!
//! Polylog always syncs before acknowledging, as by default. The peer does not sync unless stated.

use crate::cells;
use crate::results::RunFigures;

/// Medians that a goal is judged by; `None` where it was not measured.
#[derive(Clone, Copy, Debug, Default)]
pub struct Medians {
    pub records_per_s: Option<f64>,
    pub mb_per_s: Option<f64>,
    pub broker_cpu_s_per_million: Option<f64>,
    pub rss_mb: Option<f64>,
    pub p50_ms: Option<f64>,
    pub p99_ms: Option<f64>,
    pub p99_9_ms: Option<f64>,
    pub bare_p99_ms: Option<f64>,
    pub bare_p99_9_ms: Option<f64>,
    pub device_written_per_byte: Option<f64>,
    pub grown_bytes_per_record: Option<f64>,
}

impl Medians {
    pub fn of(runs: &[&RunFigures]) -> Medians {
        let median = |figure: &dyn Fn(&RunFigures) -> f64| cells::cell(runs, |run| figure(run)).map(|cell| cell.median);
        let of_all = |figure: &dyn Fn(&RunFigures) -> Option<f64>| {
            cells::cell_of_all(runs, |run| figure(run)).map(|cell| cell.median)
        };
        let times = |run: &RunFigures| run.end_to_end.or(run.ack).unwrap_or_default();
        Medians {
            records_per_s: median(&|run| run.records_per_s),
            mb_per_s: median(&|run| run.mb_per_s),
            broker_cpu_s_per_million: median(&|run| run.broker_cpu_s_per_million),
            rss_mb: median(&|run| run.rss_mb),
            p50_ms: median(&|run| times(run).p50_ms),
            p99_ms: median(&|run| times(run).p99_ms),
            p99_9_ms: median(&|run| times(run).p99_9_ms),
            bare_p99_ms: of_all(&|run| run.bare_sync.map(|bare| bare.p99_ms)),
            bare_p99_9_ms: of_all(&|run| run.bare_sync.map(|bare| bare.p99_9_ms)),
            device_written_per_byte: median(&|run| run.device_written_per_byte),
            grown_bytes_per_record: of_all(&|run| run.grown_bytes_per_record),
        }
    }
}

/// All measurements for one workload.
#[derive(Clone, Copy, Debug, Default)]
pub struct Figures {
    pub polylog: Medians,
    pub peer: Medians,
    pub peer_synced: Medians,
    /// Polylog's baseline: the previous workload, without the cold reader or with little data.
    pub polylog_before: Medians,
    /// The disk's sequential rate in the same run.
    pub disk_mb_per_s: Option<f64>,
}

#[derive(Clone, Copy, Debug)]
pub enum Bound {
    RateMin(f64),
    RateTimes(f64),
    RateTimesSynced(f64),
    /// The smaller of a multiple of the peer's rate and a fraction of the disk's sequential rate.
    RateTimesOrDisk(f64, f64),
    DiskPart(f64),
    CpuMax(f64),
    P50Max(f64),
    P50Part(f64),
    /// The percentile is at most this multiple of the bare disk's.
    P99TimesBare(f64),
    P99_9TimesBare(f64),
    WrittenMax(f64),
    /// p99 is at most this multiple of p99 without the reader.
    P99TimesBefore(f64),
    /// The rate is at least this fraction of the rate with little data.
    RatePartOfBefore(f64),
    P99Max(f64),
    P99Part(f64),
    /// The broker's CPU time for each record is at most this fraction of the peer's.
    CpuPart(f64),
    MemoryPart(f64),
    /// Memory growth per record, in bytes.
    GrownMax(f64),
}

/// An evaluated goal.
#[derive(Clone, Debug, PartialEq)]
pub struct GoalResult {
    pub goal: String,
    pub figure: String,
    /// `None` if a required value was not measured.
    pub met: Option<bool>,
}

impl Bound {
    /// Evaluates the goal. `names` holds the names of the default and the syncing peer.
    pub fn judge(self, figures: &Figures, names: [&str; 2]) -> GoalResult {
        let (mine, peer, short) = (&figures.polylog, &figures.peer, cells::short);
        let [name, synced] = names;
        let times = |factor: f64, of: Option<f64>| of.map(|of| factor * of);
        let (goal, figure, limit, at_least, unit) = match self {
            Bound::RateMin(min) => ("records/s".to_owned(), mine.records_per_s, Some(min), true, "/s"),
            Bound::RateTimes(factor) => {
                let limit = times(factor, peer.records_per_s);
                (format!("records/s >= {factor} x {name}"), mine.records_per_s, limit, true, "/s")
            }
            Bound::RateTimesSynced(factor) => {
                let limit = times(factor, figures.peer_synced.records_per_s);
                (format!("records/s >= {factor} x {synced}"), mine.records_per_s, limit, true, "/s")
            }
            Bound::RateTimesOrDisk(factor, part) => {
                let disk = times(part, figures.disk_mb_per_s);
                let limit = times(factor, peer.mb_per_s).zip(disk).map(|(peer, disk)| peer.min(disk));
                let goal = format!("MB/s >= min({factor} x {name}, {part} x the disk's sequential rate)");
                (goal, mine.mb_per_s, limit, true, " MB/s")
            }
            Bound::DiskPart(part) => {
                let limit = times(part, figures.disk_mb_per_s);
                (format!("MB/s >= {part} x the disk's sequential rate"), mine.mb_per_s, limit, true, " MB/s")
            }
            Bound::CpuMax(max) => {
                ("broker CPU s per million".to_owned(), mine.broker_cpu_s_per_million, Some(max), false, "")
            }
            Bound::P50Max(max) => ("p50".to_owned(), mine.p50_ms, Some(max), false, " ms"),
            Bound::P50Part(part) => {
                (format!("p50 <= {part} x {name}"), mine.p50_ms, times(part, peer.p50_ms), false, " ms")
            }
            Bound::P99TimesBare(factor) => {
                let limit = times(factor, mine.bare_p99_ms);
                (format!("p99 <= {factor} x the bare sync's"), mine.p99_ms, limit, false, " ms")
            }
            Bound::P99_9TimesBare(factor) => {
                let limit = times(factor, mine.bare_p99_9_ms);
                (format!("p99.9 <= {factor} x the bare sync's"), mine.p99_9_ms, limit, false, " ms")
            }
            Bound::WrittenMax(max) => {
                let goal = "write amplification at the device".to_owned();
                (goal, mine.device_written_per_byte, Some(max), false, "")
            }
            Bound::P99TimesBefore(factor) => {
                let limit = times(factor, figures.polylog_before.p99_ms);
                (format!("the producers' p99 <= {factor} x that without the reader"), mine.p99_ms, limit, false, " ms")
            }
            Bound::RatePartOfBefore(part) => {
                let limit = times(part, figures.polylog_before.records_per_s);
                (format!("records/s >= {part} x the previous row"), mine.records_per_s, limit, true, "/s")
            }
            Bound::P99Max(max) => ("p99".to_owned(), mine.p99_ms, Some(max), false, " ms"),
            Bound::P99Part(part) => {
                let limit = times(part, peer.p99_ms);
                (format!("p99 <= {part} x {name}"), mine.p99_ms, limit, false, " ms")
            }
            Bound::GrownMax(max) => {
                ("memory per record".to_owned(), mine.grown_bytes_per_record, Some(max), false, " bytes")
            }
            Bound::CpuPart(part) => {
                let limit = times(part, peer.broker_cpu_s_per_million);
                (
                    format!("broker CPU s per million <= {part} x {name}"),
                    mine.broker_cpu_s_per_million,
                    limit,
                    false,
                    "",
                )
            }
            Bound::MemoryPart(part) => {
                (format!("memory <= {part} x {name}"), mine.rss_mb, times(part, peer.rss_mb), false, " MB")
            }
        };
        let sign = if at_least { ">=" } else { "<=" };
        let limit_text = limit.map_or("not measured".to_owned(), |limit| format!("{}{unit}", short(limit)));
        let goal = match goal.contains('=') {
            true => format!("{goal} = {limit_text}"),
            false => format!("{goal} {sign} {limit_text}"),
        };
        let met = figure.zip(limit).map(|(figure, limit)| if at_least { figure >= limit } else { figure <= limit });
        let figure = figure.map_or("not measured".to_owned(), |figure| format!("{}{unit}", short(figure)));
        GoalResult { goal, figure, met }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(bound: Bound, figures: &Figures) -> Option<bool> {
        bound.judge(figures, ["a peer", "a peer, synced"]).met
    }

    #[test]
    fn a_goal_is_met_or_not_or_not_measured() {
        let mut figures = Figures::default();
        figures.polylog.mb_per_s = Some(400.0);
        assert_eq!(judged(Bound::RateTimesOrDisk(2.0, 0.85), &figures), None);
        figures.peer.mb_per_s = Some(300.0);
        figures.disk_mb_per_s = Some(450.0);
        assert_eq!(
            judged(Bound::RateTimesOrDisk(2.0, 0.85), &figures),
            Some(true),
            "the disk's 382 is the lower limit"
        );
        figures.disk_mb_per_s = Some(1000.0);
        assert_eq!(
            judged(Bound::RateTimesOrDisk(2.0, 0.85), &figures),
            Some(false),
            "the peer's 600 is the lower limit"
        );
        figures.polylog.broker_cpu_s_per_million = Some(1.3);
        assert_eq!(judged(Bound::CpuMax(1.2), &figures), Some(false));
        assert_eq!(judged(Bound::CpuMax(1.3), &figures), Some(true));
    }

    #[test]
    fn a_goal_names_its_limit() {
        let mut figures = Figures::default();
        (figures.polylog.p50_ms, figures.polylog.records_per_s) = (Some(0.5), Some(300.0));
        figures.peer_synced.records_per_s = Some(100.0);
        let judged = |bound: Bound| bound.judge(&figures, ["a peer", "a peer, synced"]);
        let expected = GoalResult { goal: "p50 <= 0.60 ms".to_owned(), figure: "0.50 ms".to_owned(), met: Some(true) };
        assert_eq!(judged(Bound::P50Max(0.6)), expected);
        assert_eq!(judged(Bound::RateTimesSynced(5.0)).goal, "records/s >= 5 x a peer, synced = 500/s");
    }
}
