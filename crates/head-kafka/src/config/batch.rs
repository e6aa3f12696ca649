// SPDX-License-Identifier: Apache-2.0
//! The topic configs that judge or change each produced batch.
//!
//! Every batch asks, so this file reads only the few values that a topic has, and never searches the table.

use model::batch::Rules;
use model::compression::{Codec, Compression};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchConfig {
    pub has_log_append_time: bool,
    before_max_ms: i64,
    after_max_ms: i64,
    record_bytes_max: u32,
    /// `None` keeps the producer's codec.
    compression: Option<Compression>,
    gzip_level: i32,
    zstd_level: i32,
}

impl BatchConfig {
    /// The defaults of `topic::TABLE`, as a test checks.
    const DEFAULT: BatchConfig = BatchConfig {
        has_log_append_time: false,
        before_max_ms: i64::MAX,
        after_max_ms: 3_600_000,
        record_bytes_max: 2_147_483_639,
        compression: None,
        gzip_level: -1,
        zstd_level: 3,
    };

    /// `values` have passed the table's checks.
    #[inline]
    pub fn of<'a>(values: impl Iterator<Item = (&'a str, &'a str)>) -> BatchConfig {
        let mut config = BatchConfig::DEFAULT;
        for (name, value) in values {
            config.set(name, value);
        }
        config
    }

    fn set(&mut self, name: &str, value: &str) {
        fn parse<T: std::str::FromStr>(value: &str, into: &mut T) {
            if let Ok(parsed) = value.trim().parse() {
                *into = parsed;
            }
        }
        match name {
            "compression.gzip.level" => parse(value, &mut self.gzip_level),
            "compression.type" => self.compression = compression_named(value.trim()),
            "compression.zstd.level" => parse(value, &mut self.zstd_level),
            "max.decompressed.message.bytes" => parse(value, &mut self.record_bytes_max),
            "message.timestamp.after.max.ms" => parse(value, &mut self.after_max_ms),
            "message.timestamp.before.max.ms" => parse(value, &mut self.before_max_ms),
            "message.timestamp.type" => self.has_log_append_time = value.trim() == "LogAppendTime",
            _ => {}
        }
    }

    /// The rules for a batch that arrives at `now_ms`, in a topic without compaction.
    #[inline]
    pub fn rules(&self, now_ms: i64) -> Rules {
        let codec = self.compression.map(|compression| {
            let level = if compression == Compression::Gzip { self.gzip_level } else { self.zstd_level };
            Codec { compression, level: Some(level) }
        });
        let mut rules = Rules { record_bytes_max: self.record_bytes_max, codec, ..Rules::NONE };
        // LogAppendTime replaces the producer's timestamps, so none of them can be wrong.
        if !self.has_log_append_time {
            rules.timestamp_ms_min = now_ms.saturating_sub(self.before_max_ms);
            rules.timestamp_ms_max = now_ms.saturating_add(self.after_max_ms);
        }
        rules
    }
}

fn compression_named(name: &str) -> Option<Compression> {
    match name {
        "uncompressed" => Some(Compression::None),
        "gzip" => Some(Compression::Gzip),
        "snappy" => Some(Compression::Snappy),
        "lz4" => Some(Compression::Lz4),
        "zstd" => Some(Compression::Zstd),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::topic::TABLE;

    #[test]
    fn the_defaults_are_those_of_the_table() {
        let defaults = TABLE.iter().filter_map(|definition| Some((definition.name, definition.default?)));
        assert_eq!(BatchConfig::of(defaults), BatchConfig::DEFAULT);
    }
}
