// SPDX-License-Identifier: Apache-2.0
//! Merges the matches of all partitions by time, newest first.
//!
//! Owns: which partition is read next, and how far back. Must not know: how a record is read, or how a term matches.
//!
//! A log can only be read forwards, so a search reads a *window* of offsets before the end of a span, and then the
//! window before it. A match enters the answer only when no other partition can still hold a newer match.
//!
//! Invariant: every match appears once, and the offsets of one partition descend, even if its timestamps do not.

use super::cursor::Span;
use super::scan::{ANSWER_BYTES_MAX, Scan, Source};
use super::stored::Seen;
use crate::admin::{ErrorKind, Result};
use std::collections::{BinaryHeap, VecDeque};

/// The first window of a call is always read to its end, so that every call advances. It must therefore be small.
const FIRST_WINDOW_COUNT: u64 = 16;
/// The next window has four times as many offsets, until a window has this size.
const WINDOW_BYTES: u64 = 2 * 1024 * 1024;
/// Beyond this size, the matches that wait for their turn are dropped. They are read again when their turn comes.
const WAITING_BYTES_MAX: usize = 4 * 1024 * 1024;

/// All matches from the offset `from` to the end of a span, in ascending order.
#[derive(Default)]
pub(super) struct Window {
    from: u64,
    /// The time at `from`.
    pub first_ms: Option<i64>,
    /// The number of records in the last batch that was read.
    pub batch_count: u64,
    matches: VecDeque<Seen>,
    bytes: usize,
    count_max: usize,
}

impl Window {
    pub fn new(from: u64, count_max: usize) -> Window {
        Window { from, count_max, ..Window::default() }
    }

    /// A window with more matches than one answer takes shrinks from its start.
    pub fn push(&mut self, seen: Seen) {
        while (self.matches.len() >= self.count_max || self.bytes >= ANSWER_BYTES_MAX)
            && let Some(oldest) = self.matches.pop_front()
        {
            self.bytes -= oldest.delivery.record.len();
            self.from = oldest.offset() + 1;
            self.first_ms = Some(oldest.delivery.timestamp_ms);
        }
        self.bytes += seen.delivery.record.len();
        self.matches.push_back(seen);
    }

    /// Moves the span's end to the newest match that waits, or else to the start of the window.
    fn shrink(&self, span: &mut Span) {
        let newest = self.matches.back();
        span.end = newest.map_or(self.from, |seen| seen.offset() + 1);
        if let Some(time_ms) = newest.map(|seen| seen.delivery.timestamp_ms).or(self.first_ms) {
            span.newest_ms = time_ms.max(0) as u64;
        }
    }
}

/// Shrinks the spans from their ends, until all are empty or the call reaches a bound.
///
/// # Errors
/// A shard refused. After some progress, a passing trouble only ends the call, and the progress stays.
pub(super) async fn newest_first(
    scan: &mut Scan<'_>,
    source: &Source,
    spans: &mut [Span],
    by_index: bool,
) -> Result<()> {
    let mut windows: Vec<Window> = spans.iter().map(|_| Window::default()).collect();
    let mut window_counts = vec![FIRST_WINDOW_COUNT; spans.len()];
    let mut turns: BinaryHeap<(u64, usize)> = spans.iter().map(|span| span.newest_ms).zip(0..).collect();
    let mut waiting_bytes = 0;
    let mut has_progress = false;
    while !scan.is_full()
        && let Some((_, at)) = turns.pop()
    {
        let span = &mut spans[at];
        if let Some(seen) = windows[at].matches.pop_back() {
            waiting_bytes -= seen.delivery.record.len();
            scan.keep(&seen).await?;
        } else if span.len() == 0 {
            continue;
        } else if has_progress && scan.is_spent() {
            break;
        } else {
            if waiting_bytes > WAITING_BYTES_MAX {
                windows.fill_with(Window::default);
                window_counts.fill(FIRST_WINDOW_COUNT);
                waiting_bytes = 0;
            }
            let count = window_counts[at];
            let from = match source {
                Source::Topic(topic) => {
                    scan.scope.catalog().gaps_at(topic, span.partition).offset_before(span.end, count)
                }
                Source::Queue(_) => span.end.saturating_sub(count),
            };
            let earlier_bytes = scan.scanned_bytes;
            let read = match source {
                Source::Topic(topic) if by_index => scan.window_in_index(topic, *span).await.map(Some),
                _ => scan.window(source, Span { from: from.max(span.from), ..*span }, has_progress).await,
            };
            windows[at] = match read {
                Ok(Some(window)) => window,
                Ok(None) => break,
                Err(error) if error.kind == ErrorKind::Unavailable && has_progress => break,
                Err(error) => return Err(error),
            };
            // Each window inflates a whole batch, so a window must also grow until it covers a large batch.
            if scan.scanned_bytes - earlier_bytes < WINDOW_BYTES || count < windows[at].batch_count {
                window_counts[at] = count.saturating_mul(4);
            }
            waiting_bytes += windows[at].bytes;
            has_progress = true;
        }
        windows[at].shrink(span);
        turns.push((span.newest_ms, at));
    }
    Ok(())
}
