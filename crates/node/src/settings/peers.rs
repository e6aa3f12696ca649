// SPDX-License-Identifier: Apache-2.0
//! The setting `cluster.peers` changes two defaults, so that the same short command starts every machine.

use super::{Source, StorageMode};
use contract::settings::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// # Errors
/// The peers are malformed, or contradict another setting.
pub(super) fn derive_defaults(values: &mut BTreeMap<&'static str, (Value, Source)>) -> Result<(), String> {
    let peers = match values.get("cluster.peers") {
        Some((Value::Text(text), _)) if !text.is_empty() => replicated::parse_peers(text)?,
        _ => return Ok(()),
    };
    let mode = Value::Text(StorageMode::Replicated.name().to_owned());
    match values.get_mut("storage") {
        Some((value, source)) if *source == Source::Default || *value == mode => *value = mode,
        _ => return Err("only storage = replicated uses peers. Remove the setting `storage`".to_owned()),
    }
    if let Some((value, Source::Default)) = values.get_mut("cluster.bind") {
        let ports: BTreeSet<u16> = peers.iter().filter_map(|peer| peer.rsplit_once(':')?.1.parse().ok()).collect();
        let port = ports.first().filter(|_| ports.len() == 1);
        let port = port.ok_or("the peers have different ports, so name this node's own with --cluster ADDR")?;
        let is_v6 = peers.iter().any(|peer| peer.starts_with('['));
        let any: IpAddr = if is_v6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
        *value = Value::Address(SocketAddr::new(any, *port));
    }
    Ok(())
}
