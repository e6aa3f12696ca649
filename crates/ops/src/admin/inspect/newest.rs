// SPDX-License-Identifier: Apache-2.0
//! Visits the newest committed records of each partition of a topic.
//!
//! Owns: the bound on the time. Must not know: the purpose of a visit.

use super::scan::{READ_BYTES_MAX, Source, batches, read, records};
use crate::admin::{Result, Scope};
use model::batch::{self, Record};

/// The visit leaves out the remaining records after this time.
const VISIT_US_MAX: u64 = 1_000_000;

/// Calls `visit` with partition, offset and record, for the last `count` offsets of each partition.
///
/// # Errors
/// The topic is missing, or the caller may not read the topic.
pub(in crate::admin) async fn visit_newest(
    scope: &Scope,
    name: &str,
    count: u64,
    mut visit: impl FnMut(u32, u64, &Record<'_>),
) -> Result<()> {
    let source = Source::topic(scope, name)?;
    let Source::Topic(topic) = &source else { return Ok(()) };
    let spans = source.spans(scope, None, None).await?;
    let deadline_us = scope.host.now().mono_us + VISIT_US_MAX;
    let has_time = || scope.host.now().mono_us < deadline_us;
    for span in spans {
        let mut from = span.from.max(scope.catalog().gaps_at(topic, span.partition).offset_before(span.end, count));
        while from < span.end
            && has_time()
            && let Ok(read) = read(scope, topic, span.partition, from, READ_BYTES_MAX).await?
            && read.next.0 > from
        {
            for (header, bytes) in read.chunks.into_iter().flat_map(batches) {
                let Ok(inflated) = batch::inflate(&bytes, &header) else { continue };
                let wanted = records(&inflated, &header).filter(|(offset, _)| (from..span.end).contains(offset));
                wanted.take_while(|_| has_time()).for_each(|(offset, record)| visit(span.partition, offset, &record));
            }
            from = read.next.0;
        }
    }
    Ok(())
}
