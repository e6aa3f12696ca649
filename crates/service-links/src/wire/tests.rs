// SPDX-License-Identifier: Apache-2.0
//! The layout of frames, which sites of different versions rely on.

use super::*;
use kernel::mirror::logs::Extent;
use kernel::mirror::state::ObjectDigest;
use proptest::prelude::*;

fn samples() -> Vec<Frame> {
    let id = [7; 16];
    let text = || "t".to_owned();
    let site = Site { id: SiteId(id), key_fingerprint: [8; 16], version: "1.2".into() };
    let address = Address { topic: TopicId(id), index: 300 };
    let chunk = |place| ChangeChunk { place, bytes: Bytes::from_static(b"piece") };
    let chunks = vec![chunk(TargetShard::HomeShard), chunk(TargetShard::Partition(TopicId(id), 2))];
    let from = Offset(5);
    let next = Offset(9);
    let start = Offset(1);
    let range = BatchRange { address, from, next, start, chunks: vec![vec![1; 3].into(), vec![2; 3000].into()] };
    let topics = vec![NamePair { local: "a*".into(), remote: "b*".into() }];
    let open = |purpose| Frame::Open(Open { site: site.clone(), namespace: "/".into(), name: text(), purpose });
    let site_status = SiteStatus { role: SiteRole::Stopped, term: 3, primary: SiteId(id) };
    let parts = vec![Part { name: text(), lag_records: 6 }];
    let offer = Offer {
        source: TopicId(id),
        target: "t".into(),
        partition_count: 2,
        retention_ms: Some(3),
        retention_bytes: None,
        batch_bytes_max: 4,
        compaction: Some(Compaction {
            lag_ms_min: 1,
            lag_ms_max: 2,
            tail_ms_max: 3,
            tombstone_ms: 4,
            dirty_permille_min: 5,
        }),
        is_queue: true,
        stored: vec![("k".into(), "v".into())],
    };
    let login = Some(("ann".into(), Secret("hush".into())));
    let greetings = [
        Frame::Hello(Hello { magic: MAGIC, version_min: 1, version_max: 2, namespace: "/".into(), login }),
        Frame::Bye(text()),
        Frame::Welcome { version: 1, site: site.clone() },
        open(Purpose::Mirror(Mirroring { direction: Direction::In })),
        open(Purpose::Copy(Copying { direction: Direction::Both, topics, hops_max: 1 })),
        Frame::Pulse(Pulse {
            stance: Some(Stance { site_status, producer_prefix: 999, has_met: true, switch_term: Some(3) }),
            sending: Some(Sending { lag_ms: Some(80), lag_records: 6, part_count: 1, parts }),
            warning: Some(text()),
            missed_records: 2,
        }),
    ];
    let calls = [
        Call::Lead { term: 3 },
        Call::Align(vec![(address, Bytes::from_static(b"lineage"))]),
        Call::Inventory,
        Call::Apply { chunks: chunks.clone(), record_count: 2 },
        Call::Append(vec![range.clone()]),
        Call::Users(Bytes::from_static(b"users")),
        Call::Prepare(vec![offer]),
        Call::Copy(vec![range]),
    ];
    let responses = [
        Response::Done,
        Response::Outdated,
        Response::Aligned(vec![None, Some(next)]),
        Response::Inventory { chunks, is_last: true },
        Response::Prepared(vec![Prepared::Positions(vec![from]), Prepared::Refused(text())]),
        Response::Copied(vec![Stall { address, why: Some(text()) }]),
    ];
    greetings.into_iter().chain(calls.map(Frame::Call)).chain(responses.map(Frame::Answer)).collect()
}

fn stream() -> Vec<u8> {
    samples().iter().flat_map(|frame| frame.encode().0.concat()).collect()
}

#[test]
fn every_frame_arrives_whole_at_the_price_that_its_sender_counted() {
    let mut input = BytesMut::new();
    let mut arrived = Vec::new();
    for byte in stream() {
        input.extend_from_slice(&[byte]);
        arrived.extend(Frame::decode(&mut input, FRAME_BYTES_MAX).unwrap());
    }
    assert_eq!(arrived, samples().into_iter().map(|frame| (frame.clone(), frame.encode().1)).collect::<Vec<_>>());
}

#[test]
fn the_layout_changes_only_with_the_version() {
    let hello = b"\0\0\0\x1f\0polylog sitelink\x01\x02\x01/\x01\x03ann\x04hush";
    assert!(stream().starts_with(&[&hello[..], b"\0\0\0\x03\x01\x01t"].concat()), "these two layouts never change");
    assert_eq!((VERSIONS, model::crc::crc32c(&stream())), (1..=2, 1_564_697_533), "a new layout needs a new version");
}

#[test]
fn the_frames_of_version_2_keep_their_layout() {
    let address = Address { topic: TopicId([1; 16]), index: 2 };
    let position = Position { history: HistoryId(3), offset: Offset(4) };
    let ancestry = kernel::mirror::ancestry::Ancestry { starts: vec![position], epoch: model::LeaderEpoch(5) }.encode();
    let resumed = vec![(address, Resumed { position, until: Offset(6), has_diverged: true })];
    let frames = [
        Frame::Call(Call::AlignHistories(vec![MirroredLog {
            address,
            lineage: Bytes::new(),
            ancestry: ancestry.clone(),
        }])),
        Frame::Call(Call::Applied),
        Frame::Call(Call::Position { shard: ShardId(7), position }),
        Frame::Call(Call::RolledBack),
        Frame::Call(Call::Resume(vec![SourceLog { address, ancestry, end: Offset(8) }])),
        Frame::Answer(Response::Applied(vec![(ShardId(9), position)])),
        Frame::Answer(Response::Resumed { resumed, stalls: Vec::new() }),
    ];
    let stream: Vec<u8> = frames.iter().flat_map(|frame| frame.encode().0.concat()).collect();
    assert_eq!(model::crc::crc32c(&stream), 982_263_484, "a new layout needs a new version");
    assert_eq!(Frame::Reconnect("t".into()).encode().0.concat(), b"\0\0\0\x03\x0a\x01t");
}

#[test]
fn evidence_incidents_and_queries_keep_their_layout() {
    use queries::{ListedTopic, Page, Scanned, Span};
    let id = TopicId([1; 16]);
    let offsets = || Offset(2)..Offset(3);
    let spans = vec![Span { address: Address { topic: id, index: 4 }, offsets: offsets() }];
    let topic =
        ListedTopic { id, name: "t".into(), settings: "s".into(), is_mirrored: true, partitions: vec![offsets()] };
    let extent =
        Extent { start: Offset(5), stable: Offset(6), high: Offset(7), compacted: Offset(8), gaps: vec![offsets()] };
    let page = Page { records: vec![(Offset(9), 10)], next: Offset(11), bytes: 12, has_other_copies: true, extent };
    let objects = vec![ObjectDigest { id: 13, digest: 14, name: Some("n".into()), count: Some(15), offset: None }];
    let frames = [
        Frame::PulseWithEvidence(Pulse::default(), Evidence { clock_us: 16, level_us: Some(17), blocker: None }),
        Frame::Call(Call::Record(vec![Incident {
            offsets: Some(1..2),
            ..Incident::new(IncidentKind::Diverged, "o", "d")
        }])),
        Frame::Query(Query::Topics { after: "a".into() }),
        Frame::Query(Query::Level),
        Frame::Query(Query::Scan { spans, is_source: true }),
        Frame::Query(Query::Objects { is_first: true }),
        Frame::QueryResult(QueryResult::Topics(vec![topic])),
        Frame::QueryResult(QueryResult::Level(true)),
        Frame::QueryResult(QueryResult::Scanned(vec![
            Scanned::Page(page),
            Scanned::Deleted,
            Scanned::Unreadable("u".into()),
        ])),
        Frame::QueryResult(QueryResult::Objects { objects, is_last: true }),
        Frame::QueryResult(QueryResult::Failed("f".into())),
    ];
    assert!(frames.iter().all(|frame| frame.version_min() == 2));
    let stream: Vec<u8> = frames.iter().flat_map(|frame| frame.encode().0.concat()).collect();
    assert_eq!(model::crc::crc32c(&stream), 2_170_200_487, "a new layout needs a new version");
}

#[test]
fn neither_a_length_nor_a_count_buys_memory() {
    let decode = |bytes: &[u8]| Frame::decode(&mut bytes.into(), GREETING_BYTES_MAX);
    assert_eq!(decode(b"GET / HTTP/1.1"), Err(FrameError::TooLarge { bytes: 0x4745_5420 }));
    let many = Frame::Answer(Response::Aligned(vec![None; 2000])).encode().0.concat();
    assert!(matches!(decode(&many), Err(FrameError::Malformed { .. })));
    assert!(!format!("{:?}", samples()[0]).contains("hush"));
}

proptest! {
    #[test]
    fn a_changed_byte_yields_a_frame_or_a_violation(at in any::<prop::sample::Index>(), byte in any::<u8>()) {
        let mut bytes = stream();
        *at.get_mut(&mut bytes) = byte;
        check_frames(&bytes);
    }
}
