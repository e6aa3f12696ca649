// SPDX-License-Identifier: Apache-2.0
//! Address ranges in CIDR notation (RFC 4632), which limit a rule to some clients.
//!
//! Owns: parsing, printing and membership. Must not know: sockets.

use core::net::IpAddr;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// One address, such as `10.0.0.7`, or a range, such as `10.0.0.0/8`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Network {
    /// Tools find their rules again by the spelling that they sent.
    text: Arc<str>,
    address: IpAddr,
    host_bits: u32,
}

impl Network {
    pub fn contains(&self, address: IpAddr) -> bool {
        let difference = match (self.address, address) {
            (IpAddr::V4(own), IpAddr::V4(other)) => u128::from(own.to_bits() ^ other.to_bits()),
            (IpAddr::V6(own), IpAddr::V6(other)) => own.to_bits() ^ other.to_bits(),
            _ => return false,
        };
        difference.checked_shr(self.host_bits).unwrap_or(0) == 0
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }
}

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Network, String> {
        let invalid = || "the source must be an IP address or a range such as 10.0.0.0/8".to_owned();
        let (address, prefix) = text.split_once('/').map_or((text, None), |(address, bits)| (address, Some(bits)));
        let address = address.parse::<IpAddr>().map_err(|_| invalid())?;
        let bits: u32 = if address.is_ipv4() { 32 } else { 128 };
        let prefix_bits = prefix.map_or(Some(bits), |digits| digits.parse().ok().filter(|_| digits.len() <= 3));
        let host_bits = prefix_bits.and_then(|prefix_bits| bits.checked_sub(prefix_bits)).ok_or_else(invalid)?;
        Ok(Network { text: text.into(), address: address.to_canonical(), host_bits })
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_contains_the_addresses_with_its_prefix() {
        for (network, inside, outside) in [
            ("10.0.0.7", "10.0.0.7", "10.0.0.6"),
            ("10.0.0.0/9", "10.127.255.255", "10.128.0.0"),
            ("0.0.0.0/0", "255.0.0.1", "::1"),
            ("::/0", "ffff::1", "10.0.0.1"),
            ("0:0:0:0:0:0:0:1", "::1", "::2"),
            ("::ffff:10.0.0.0/120", "10.0.0.9", "10.0.1.0"),
        ] {
            let network: Network = network.parse().unwrap();
            assert!(network.contains(inside.parse().unwrap()), "{network} {inside}");
            assert!(!network.contains(outside.parse().unwrap()), "{network} {outside}");
        }
        for invalid in ["", "*", "example.org", "10.0.0.0/33", "10.0.0.0/", "::/0000"] {
            assert!(invalid.parse::<Network>().is_err(), "{invalid}");
        }
    }
}
