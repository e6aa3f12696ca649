// SPDX-License-Identifier: Apache-2.0
//! Translates the address patterns of ACL 1.0 into CIDR ranges.
//!
//! Source: the behaviour of Apache RocketMQ 4.9's `RemoteAddressStrategyFactory`.

use std::net::{IpAddr, Ipv4Addr};

/// `None` for a pattern that Apache refuses, and for a wildcard in an IPv6 address.
pub fn ranges(pattern: &str) -> Option<Vec<String>> {
    let single = |text: &str| text.trim().parse::<IpAddr>().ok().map(|address| address.to_string());
    if matches!(pattern, "*" | "*.*.*.*" | "*:*:*:*:*:*:*:*") {
        Some(vec!["0.0.0.0/0".to_owned(), "::/0".to_owned()])
    } else if let Some((head, choices)) = pattern.strip_suffix('}').and_then(|rest| rest.split_once('{')) {
        choices.split(',').map(|last| single(&format!("{head}{}", last.trim()))).collect()
    } else if pattern.contains(['*', '-']) {
        span(pattern).map(|(first, last)| cover(first, last))
    } else {
        pattern.split(',').map(single).collect()
    }
}

/// The first and last address of a pattern such as `10.1.4-7.*`. Only wildcards may follow a range or a wildcard.
fn span(pattern: &str) -> Option<(u32, u32)> {
    let parts: [&str; 4] = pattern.split('.').collect::<Vec<_>>().try_into().ok()?;
    let mut first = 0u32;
    let mut last = 0u32;
    for part in parts {
        let (low, high) = if part == "*" { ("0", "255") } else { part.split_once('-').unwrap_or((part, part)) };
        let low = low.parse::<u8>().ok()?;
        let high = high.parse::<u8>().ok()?;
        if low > high || (first != last && part != "*") {
            return None;
        }
        (first, last) = (first << 8 | u32::from(low), last << 8 | u32::from(high));
    }
    Some((first, last))
}

/// The fewest CIDR ranges that hold exactly these addresses.
fn cover(first: u32, last: u32) -> Vec<String> {
    let mut next = Some(first);
    let mut ranges = Vec::new();
    while let Some(start) = next.filter(|start| *start <= last) {
        let host_bits = start.trailing_zeros().min((u64::from(last - start) + 1).ilog2());
        ranges.push(format!("{}/{}", Ipv4Addr::from(start), 32 - host_bits));
        next = u32::try_from(u64::from(start) + (1 << host_bits)).ok();
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_becomes_exactly_its_addresses_or_nothing() {
        for (pattern, wanted) in [
            ("10.1.2.3", "10.1.2.3"),
            ("10.1.2.3,::1", "10.1.2.3 ::1"),
            ("10.1.2.{3, 9}", "10.1.2.3 10.1.2.9"),
            ("10.1.2.*", "10.1.2.0/24"),
            ("255.*.*.*", "255.0.0.0/8"),
            ("10.1.2.3-9", "10.1.2.3/32 10.1.2.4/30 10.1.2.8/31"),
            ("10.1.4-8.*", "10.1.4.0/22 10.1.8.0/24"),
            ("*", "0.0.0.0/0 ::/0"),
        ] {
            assert_eq!(ranges(pattern).unwrap().join(" "), wanted);
        }
        for pattern in ["10.*.2.3", "10.*", "10.1.2.9-3", "10.1.2.1-256", "fe80::*", "10.0.0.0/8", "host", "10.1.2.{}"]
        {
            assert_eq!(ranges(pattern), None, "{pattern}");
        }
    }
}
