// SPDX-License-Identifier: Apache-2.0
//! Fuzzes RocketMQ's filters. The first line is the expression, and the other lines are properties: `name=value`.
#![no_main]

use head_rocketmq::filter::Filter;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let text = String::from_utf8_lossy(data);
    let (expression, properties) = text.split_once('\n').unwrap_or((&text, ""));
    let property = |name: &str| properties.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    let matches =
        |kind, expression: &str| Filter::parse(kind, expression).is_ok_and(|one| one.matches_properties(property));
    matches("TAG", expression);
    assert!(!(matches("SQL92", expression) && matches("SQL92", &format!("NOT ({expression}\n)"))));
});
