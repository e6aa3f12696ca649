// SPDX-License-Identifier: Apache-2.0
//! Judges the header `Host`, which is the only trace that DNS rebinding leaves in a browser's request.

use core::net::{Ipv4Addr, Ipv6Addr};

/// True if anybody can own this `Host` in the public DNS, and so can point a browser at the node.
///
/// An address, a name without a dot, and the private names of containers and clouds cannot be rebound.
pub fn may_be_rebound(host: &str) -> bool {
    let is_port = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit());
    let name = host.rsplit_once(':').filter(|(_, port)| is_port(port)).map_or(host, |(name, _)| name);
    if let Some(address) = name.strip_prefix('[').and_then(|name| name.strip_suffix(']')) {
        return address.parse::<Ipv6Addr>().is_err();
    }
    let is_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    let is_private = name.rsplit_once('.').is_none_or(|(_, ending)| {
        ["localhost", "local", "internal", "svc"].iter().any(|private| ending.eq_ignore_ascii_case(private))
    });
    !(is_name && (is_private || name.parse::<Ipv4Addr>().is_ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_public_name_may_be_rebound() {
        let private = ["localhost:7080", "127.0.0.1", "[::1]:80", "[::1]", "broker", "a.LOCALHOST", "a.b.svc:1"];
        assert_eq!(private.map(may_be_rebound), [false; 7]);
        let public = ["a.example", "localhost.example:80", "127.0.0.1.example", "a.example.", "", "a.example#.local"];
        assert_eq!(public.map(may_be_rebound), [true; 6]);
    }
}
