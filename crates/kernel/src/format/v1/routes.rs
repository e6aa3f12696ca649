// SPDX-License-Identifier: Apache-2.0
//! The encoding of exchanges and bindings, in frame entries and checkpoint objects.
//!
//! Owns: the layout.
//! Must not know: lifetimes; everything encoded here is durable.
//!
//! Layout (little-endian; `text`, `bytes` = varint length, then the bytes):
//! ```text
//! topic:    id 16 B | namespace u64 | name text
//!           | flags u8 (1 deleted with its last binding, 2 internal, 4 delays, 8 has an alternate, 16 has an owner,
//!                       32 has checks)
//!           | [alternate text] | [owner text]
//!           | kind u8 (0 direct, 1 fanout, 2 pattern, 3 headers, 4 hash)
//!           | [hash of u8 (0 key, 1 header, 2 message id, 3 correlation id, 4 timestamp,
//!                          5 key without weights, from format 5 on) | [header bytes]]
//!           | stored bytes | [checks varint, each { filter text | check as in `topic.rs` }]
//! binding:  number u64 | source 16 B | destination u8 (0 queue, 1 topic), then id u64 or 16 B | key bytes
//!           | stored bytes | match u8 (0 all, 1 any), pairs varint, each { bytes } | user name text, or empty
//!           | [reader's origin u8, or 0 | [converting coordinator u8]]
//! ```

use crate::api::check::KeyCheck;
use crate::api::origin::Origin;
use crate::api::queue::{Exchange, ExchangeSettings, Lifetime};
use crate::format::v1::fields::{Fields, put_text};
use crate::format::v1::topic::{put_check, read_check};
use crate::routing::{Arguments, Binding, Destination, HashOf, HeaderConditions, Kind};
use bytes::Bytes;
use model::varint::write_u64;
use model::{NamespaceId, PartitionId, TopicId};
use std::sync::Arc;

const AUTO_DELETE: u8 = 1;
const INTERNAL: u8 = 2;
const DELAYS: u8 = 4;
const HAS_ALTERNATE: u8 = 8;
const HAS_OWNER: u8 = 16;
const HAS_CHECKS: u8 = 32;

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    write_u64(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Copies the bytes, because the decoded object outlives its frame.
fn read_bytes(fields: &mut Fields<'_>) -> Bytes {
    let length = fields.count(1);
    Bytes::copy_from_slice(fields.bytes(length))
}

pub(crate) fn put_exchange(out: &mut Vec<u8>, namespace: NamespaceId, exchange: &Exchange) {
    let ExchangeSettings { kind, auto_delete, internal, delays, alternate, stored, checks, .. } = &*exchange.settings;
    out.extend_from_slice(&exchange.id.0);
    out.extend_from_slice(&namespace.0.to_le_bytes());
    put_text(out, &exchange.name);
    let flags = [
        (*auto_delete, AUTO_DELETE),
        (*internal, INTERNAL),
        (*delays, DELAYS),
        (exchange.owner.is_some(), HAS_OWNER),
        (!checks.is_empty(), HAS_CHECKS),
    ];
    let flags = flags.iter().filter(|(is_set, _)| *is_set).fold(0, |all, (_, flag)| all | flag);
    out.push(flags | if alternate.is_some() { HAS_ALTERNATE } else { 0 });
    alternate.iter().chain(&exchange.owner).for_each(|name| put_text(out, name));
    match kind {
        Kind::Direct => out.push(0),
        Kind::Fanout => out.push(1),
        Kind::Pattern => out.push(2),
        Kind::Headers => out.push(3),
        Kind::Hash(of) => {
            out.push(4);
            match of {
                HashOf::Key => out.push(0),
                HashOf::Header(name) => {
                    out.push(1);
                    put_bytes(out, name);
                }
                HashOf::MessageId => out.push(2),
                HashOf::CorrelationId => out.push(3),
                HashOf::Timestamp => out.push(4),
                HashOf::UnweightedKey => out.push(5),
            }
        }
    }
    put_bytes(out, stored);
    if !checks.is_empty() {
        write_u64(out, checks.len() as u64);
    }
    for KeyCheck { filter, check } in checks {
        put_text(out, filter);
        put_check(out, check);
    }
}

pub(crate) fn read_exchange(fields: &mut Fields<'_>) -> (NamespaceId, Exchange) {
    let id = TopicId(fields.id());
    let namespace = NamespaceId(fields.u64());
    let name = fields.text();
    let flags = fields.u8();
    fields.require(flags & !(AUTO_DELETE | INTERNAL | DELAYS | HAS_ALTERNATE | HAS_OWNER | HAS_CHECKS) == 0);
    let alternate = (flags & HAS_ALTERNATE != 0).then(|| fields.text());
    let owner = (flags & HAS_OWNER != 0).then(|| fields.text());
    let kind = match fields.u8() {
        0 => Kind::Direct,
        1 => Kind::Fanout,
        2 => Kind::Pattern,
        3 => Kind::Headers,
        kind => {
            fields.require(kind == 4);
            Kind::Hash(match fields.u8() {
                0 => HashOf::Key,
                1 => HashOf::Header(Arc::from(&*read_bytes(fields))),
                2 => HashOf::MessageId,
                3 => HashOf::CorrelationId,
                5 => HashOf::UnweightedKey,
                of => {
                    fields.require(of == 4);
                    HashOf::Timestamp
                }
            })
        }
    };
    let stored = read_bytes(fields);
    let count = if flags & HAS_CHECKS != 0 { fields.count(3) } else { 0 };
    fields.require(count > 0 || flags & HAS_CHECKS == 0);
    let checks = (0..count).map(|_| KeyCheck { filter: fields.text(), check: read_check(fields) }).collect();
    let settings = ExchangeSettings {
        kind,
        life: Lifetime::Durable,
        auto_delete: flags & AUTO_DELETE != 0,
        internal: flags & INTERNAL != 0,
        delays: flags & DELAYS != 0,
        alternate,
        checks,
        stored,
    };
    (namespace, Exchange { id, name, settings: Arc::new(settings), owner })
}

pub(crate) fn put_binding(out: &mut Vec<u8>, binding: &Binding) {
    let Binding { source, destination, key, arguments, user, number } = binding;
    out.extend_from_slice(&number.to_le_bytes());
    out.extend_from_slice(&source.0);
    match destination {
        Destination::Queue(queue) => {
            out.push(0);
            out.extend_from_slice(&queue.0.to_le_bytes());
        }
        Destination::Topic(topic) => {
            out.push(1);
            out.extend_from_slice(&topic.0);
        }
    }
    put_bytes(out, key);
    put_bytes(out, &arguments.stored);
    let (is_any, pairs) = arguments.asked.parts();
    out.push(u8::from(is_any));
    write_u64(out, pairs.len() as u64);
    pairs.iter().for_each(|pair| put_bytes(out, pair));
    put_text(out, user.as_deref().unwrap_or_default());
    let reader = arguments.reader.map(|reader| reader.0);
    match arguments.converter {
        Some(converter) => out.extend([reader.unwrap_or(0), converter]),
        None => out.extend(reader),
    }
}

pub(crate) fn read_binding(fields: &mut Fields<'_>) -> Binding {
    let number = fields.u64();
    let source = TopicId(fields.id());
    let destination = match fields.u8() {
        0 => Destination::Queue(PartitionId(fields.u64())),
        kind => {
            fields.require(kind == 1);
            Destination::Topic(TopicId(fields.id()))
        }
    };
    let key = read_bytes(fields);
    let stored = read_bytes(fields);
    let is_any = fields.u8();
    let mut pairs = Vec::new();
    for _ in 0..fields.count(1) {
        pairs.push(read_bytes(fields));
    }
    let asked = HeaderConditions::of_parts(is_any == 1, pairs);
    fields.require(is_any <= 1 && asked.is_some());
    let user = Some(fields.text()).filter(|name| !name.is_empty());
    let reader = (!fields.is_empty()).then(|| fields.u8()).filter(|number| *number != 0).map(Origin);
    let converter = (!fields.is_empty()).then(|| fields.u8());
    let arguments = Arguments { stored, asked: asked.unwrap_or_default(), reader, converter };
    Binding { source, destination, key: Arc::from(&*key), arguments, user, number }
}

/// An upper bound on a binding's encoded size.
pub(crate) fn binding_bytes(binding: &Binding) -> usize {
    let asked: usize = binding.arguments.asked.parts().1.iter().map(|pair| pair.len() + 10).sum();
    let user = binding.user.as_ref().map_or(0, |name| name.len());
    100 + binding.key.len() + binding.arguments.stored.len() + asked + user
}

/// An upper bound on an exchange's encoded size.
pub(crate) fn exchange_bytes(exchange: &Exchange) -> usize {
    let settings = &exchange.settings;
    let header = if let Kind::Hash(HashOf::Header(name)) = &settings.kind { name.len() } else { 0 };
    let names: usize = settings.alternate.iter().chain(&exchange.owner).map(|name| name.len()).sum();
    100 + exchange.name.len() + names + header + settings.stored.len()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::routing::{Matching, Value};
    use proptest::prelude::*;

    pub(crate) fn exchanges() -> Vec<Exchange> {
        let of = [
            HashOf::Key,
            HashOf::Header(Arc::from(&b"h"[..])),
            HashOf::MessageId,
            HashOf::CorrelationId,
            HashOf::Timestamp,
            HashOf::UnweightedKey,
        ];
        let kinds = [Kind::Direct, Kind::Fanout, Kind::Pattern, Kind::Headers];
        let kinds = kinds.into_iter().chain(of.map(Kind::Hash)).enumerate();
        let made = kinds.map(|(number, kind)| {
            let is = |flag: usize| number & flag != 0;
            let settings = ExchangeSettings {
                kind,
                life: Lifetime::Durable,
                auto_delete: is(1),
                internal: is(2),
                delays: is(4),
                checks: Vec::new(),
                alternate: is(1).then(|| "other".into()),
                stored: "as written".into(),
            };
            Exchange {
                id: TopicId([number as u8 + 1; 16]),
                name: "e".into(),
                settings: Arc::new(settings),
                owner: is(2).then(|| "ann".into()),
            }
        });
        made.collect()
    }

    pub(crate) fn bindings() -> Vec<Binding> {
        let pairs = [(&b"b"[..], Value::Int(1)), (b"a", Value::Void)];
        let asked = HeaderConditions::of(Matching::Any, pairs.into_iter());
        let one = Binding {
            source: TopicId([1; 16]),
            destination: Destination::Queue(PartitionId(7)),
            key: Arc::from(&b"a.*"[..]),
            arguments: Arguments { stored: "as written".into(), asked, ..Arguments::default() },
            user: Some("somebody".into()),
            number: 9,
        };
        let destination = Destination::Topic(TopicId([2; 16]));
        let other = Binding { destination, arguments: Arguments::default(), user: None, number: 10, ..one.clone() };
        let arguments = Arguments { converter: Some(4), ..Arguments::default() };
        let converting = Binding { arguments, number: 11, ..one.clone() };
        vec![one, other, converting]
    }

    #[test]
    fn topics_and_bindings_round_trip() {
        for exchange in exchanges() {
            let mut out = Vec::new();
            put_exchange(&mut out, NamespaceId(3), &exchange);
            assert!(out.len() <= exchange_bytes(&exchange));
            let mut fields = Fields::of(&out);
            assert_eq!(read_exchange(&mut fields), (NamespaceId(3), exchange));
            assert_eq!(fields.end(), Ok(()));
        }
        for binding in bindings() {
            let mut out = Vec::new();
            put_binding(&mut out, &binding);
            assert!(out.len() <= binding_bytes(&binding));
            let mut fields = Fields::of(&out);
            assert_eq!(read_binding(&mut fields), binding);
            assert_eq!(fields.end(), Ok(()));
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(bytes in any::<Vec<u8>>()) {
            let _ = read_exchange(&mut Fields::of(&bytes));
            let _ = read_binding(&mut Fields::of(&bytes));
        }
    }
}
