// SPDX-License-Identifier: Apache-2.0
//! Frames, stored messages, and the way of a message through a record.

use crate::ids::{self, Locator};
use crate::message::{Codec, Message, View};
use crate::remoting::wire::stored::{self, StoredPosition};
use crate::remoting::wire::{Encoding, Frame};
use crate::{ORIGIN, Settings};
use bytes::{Bytes, BytesMut};
use kernel::api::origin::Origin;
use model::batch::{self, Batch, NewRecord, Record, Records};
use model::{PartitionId, ShardId};
use proptest::prelude::*;
use std::collections::BTreeMap;

fn framed(encoding: Encoding, header: &[u8]) -> BytesMut {
    let lengths = [header.len() as u32 + 4, ((encoding as u32) << 24) | header.len() as u32].map(u32::to_be_bytes);
    BytesMut::from(&[&lengths.concat(), header].concat()[..])
}

fn first(batch: &Batch) -> Record<'_> {
    Records::of(&batch.bytes()[batch::HEADER_BYTES..], batch.header()).next().unwrap().unwrap()
}

#[test]
fn a_cut_frame_waits_and_a_cut_header_is_malformed() {
    for encoding in [Encoding::Json, Encoding::Binary] {
        let frame =
            Frame { encoding, opaque: -5, remark: "é\"".to_owned(), ..Frame::new(200_151) }.with("i", "a\u{1}b");
        let bytes = frame.to_bytes();
        for cut in 0..bytes.len() {
            assert_eq!(Frame::read(&mut bytes[..cut].into()), Ok(None));
            assert!(Frame::read(&mut framed(encoding, &bytes[8..cut.max(8)])).is_err(), "{encoding:?} {cut}");
        }
        assert_eq!(Frame::read(&mut bytes[..].into()), Ok(Some(frame.clone())));
        let crowded = (0..128).fold(frame, |frame, value| frame.with("name", value));
        assert!(Frame::read(&mut crowded.to_bytes()[..].into()).is_err());
    }
}

#[test]
fn a_json_header_takes_values_of_any_type() {
    let header =
        b"{\"extFields\":{\"d\":4,\"k\":false,\"n\":null},\"language\":9,\"remark\":null,\"x\":[],\"code\":10}\n";
    let frame = Frame::read(&mut framed(Encoding::Json, header)).unwrap().unwrap();
    assert_eq!((frame.code, frame.language_name()), (10, "GO"));
    assert_eq!(Vec::from_iter(frame.fields.iter()), [("d", "4"), ("k", "false"), ("n", "")]);
}

#[test]
fn a_foreign_record_cannot_set_reserved_properties() {
    let own: &[u8] = b"\0\0\x05\x04\0\0\0\0\0\0RETRY_TOPIC\x01x";
    let headers = [("rocketmq", own), ("POP_CK", b"x"), ("binary", b"\xff"), ("subject", b"paid"), ("a", b"1")];
    let headers = headers.map(|(name, value)| (Bytes::from(name), Some(Bytes::from(value)))).into();
    let batch =
        batch::build(&[NewRecord { key: Some("k".into()), headers, ..NewRecord::default() }], ORIGIN.numbering());
    assert_eq!(View::of(first(&batch), ORIGIN).property("RETRY_TOPIC"), Some("x"));
    let foreign = View::of(first(&batch), Origin::VERBATIM);
    assert_eq!(
        Vec::from_iter(foreign.properties()),
        [("TAGS", "paid"), ("a", "1"), ("KEYS", "k"), ("__SHARDINGKEY", "k")]
    );
    assert_eq!(foreign.reconsume_times, 0);
}

proptest! {
    #[test]
    fn a_message_survives_its_record_and_the_stored_layout(
        (flag, born_ms, reconsume_times, address, body) in any::<(i32, i64, u32, core::net::IpAddr, Vec<u8>)>(),
        pairs in prop::collection::btree_map("TAGS|KEYS|UNIQ_KEY|TTL|subject|keys|rocketmq|[a-c]", "[a é]{0,4}", 0..8),
        topic in "t{1,255}",
    ) {
        let mut pairs: BTreeMap<&str, &str> = pairs.iter().map(|(name, value)| (&**name, &**value)).collect();
        let properties = pairs.clone().into_iter().collect();
        let born_host = (address, 7).into();
        let codec = Codec::numbered(flag as u8 % 4);
        let message = Message { flag, born_ms, born_host, reconsume_times, properties, body: body.into(), codec };
        let place = StoredPosition { topic: &topic, queue: 1, offset: 2, physical_offset: 3 };
        let mut out = Vec::new();
        let settings = Settings::default();
        let batch = message.to_batch(9);
        stored::write(&mut out, (&settings, settings.store_host), place, &View::of(first(&batch), ORIGIN), &[]);
        let out = Bytes::from(out);
        let read = stored::read(&out).unwrap().remove(0);
        pairs.extend([("CLUSTER", "DefaultCluster"), ("MSG_REGION", "DefaultRegion")]);
        prop_assert_eq!(BTreeMap::from_iter(read.message.properties.iter()), pairs);
        prop_assert_eq!((read.place, read.store_ms), (place, 9));
        prop_assert_eq!(Message { properties: message.properties.clone(), ..read.message }, message);
    }

    #[test]
    fn a_physical_offset_names_its_record(shard in 0..64u32, partition in 0..1u64 << 20, offset in 0..1u64 << 37) {
        let physical = ids::physical_offset(PartitionId(PartitionId::first_of(ShardId(shard)).0 + partition), offset);
        prop_assert!(i64::try_from(physical).is_ok());
        prop_assert_eq!(Locator::of(physical), Some(Locator::Stored { partition, offset }));
    }
}
