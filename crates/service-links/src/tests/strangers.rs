// SPDX-License-Identifier: Apache-2.0
//! One end against a peer of another version, of another protocol, or of bad intent.

use super::world::client;
use crate::definitions::{Copying, Definition, Direction, Kind, Link, NamePair, Remote};
use crate::wire::{Call, Frame, Hello, MAGIC, Offer, Prepared, Response};
use crate::{End, Site};
use bytes::{Bytes, BytesMut};
use contract::login::{DriverReply, Refusal};
use contract::{Close, Event, Peer, Session, Stream};
use kernel::mirror::SiteId;
use kernel::{Catalog, Command};
use model::{ConnectionId, Now, TopicId};
use std::sync::Arc;

fn peer() -> Peer {
    Peer::local(ConnectionId(1), 1, Now::default())
}

fn hello(version: u16) -> Frame {
    Frame::Hello(Hello { magic: MAGIC, version_min: version, version_max: version, namespace: "/".into(), login: None })
}

fn feed(end: &mut End, frames: &[Frame]) {
    let bytes: Vec<u8> = frames.iter().flat_map(|frame| frame.encode().0.concat()).collect();
    end.handle_input(Now::default(), &Catalog::default(), &mut bytes[..].into());
}

fn output(end: &mut End) -> Vec<Frame> {
    let chunks: Vec<Bytes> = std::iter::from_fn(|| end.poll_output(Now::default())).collect();
    let mut bytes = BytesMut::from(&chunks.concat()[..]);
    std::iter::from_fn(|| Frame::decode(&mut bytes, usize::MAX).unwrap()).map(|(frame, _)| frame).collect()
}

/// The reason for the end's fault, which must also be its last frame.
fn fault(end: &mut End) -> String {
    let Some(Close::Fault(why)) = end.poll_close() else { panic!("the end is open") };
    assert_eq!(output(end).pop(), Some(Frame::Bye(why.clone())));
    why
}

/// The open dialling end of a copy of the topics `shared.*`, whose local user has every right.
fn dialled(direction: Direction) -> End {
    dialled_with_version(direction, 1)
}

fn dialled_with_version(direction: Direction, version: u16) -> End {
    let mut end = dialling(direction);
    feed(&mut end, &[Frame::Welcome { version, site: Site { id: SiteId([2; 16]), ..Site::default() } }]);
    end
}

fn dialling(direction: Direction) -> End {
    let topics = vec![NamePair { local: "shared.*".into(), remote: "*".into() }];
    let kind = Kind::Copy(Copying { direction, topics, hops_max: 1 });
    let definition = Definition { name: "dr".into(), kind, remote: Some(Remote::default()), local_user: None };
    let link = Link {
        incidents: Default::default(),
        id: 1,
        revision: 0,
        created_ms: 0,
        definition,
        is_paused: false,
        is_finished: false,
        order: None,
        skipped: Vec::new(),
    };
    End::dial(&peer(), Site::default(), Arc::new(client()), link, None)
}

fn offer(target: &str) -> Frame {
    Frame::Call(Call::Prepare(vec![Offer {
        source: TopicId([3; 16]),
        target: target.into(),
        partition_count: 1,
        retention_ms: None,
        retention_bytes: None,
        batch_bytes_max: 1000,
        compaction: None,
        is_queue: false,
        stored: Vec::new(),
    }]))
}

#[test]
fn another_version_learns_which_site_to_upgrade() {
    for (version, advice) in [(0, "upgrade the dialling site"), (9, "upgrade the accepting site")] {
        let mut end = End::accept(&peer(), Site::default());
        feed(&mut end, &[hello(version)]);
        assert!(fault(&mut end).ends_with(advice) && end.poll_driver_request().is_none());
    }
}

#[test]
fn another_protocol_a_silent_peer_and_an_early_call_are_turned_away() {
    let mut ends = [(); 3].map(|()| End::accept(&peer(), Site::default()));
    ends[0].handle_input(Now::default(), &Catalog::default(), &mut b"\x16\x03\x01\x02\x00"[..].into());
    feed(&mut ends[1], &[hello(1), offer("orders")]);
    ends[2].handle_timeout(Now { mono_us: 15_000_000, wall_ms: 0 }, &Catalog::default());
    for (end, words) in ends.iter_mut().zip(["TLS", "TLS", "silent"]) {
        assert!(fault(end).contains(words) && !end.is_established() && end.poll_command().is_none());
    }
}

#[test]
fn a_wrong_password_learns_nothing_about_the_site() {
    let mut end = End::accept(&peer(), Site::default());
    feed(&mut end, &[hello(1)]);
    end.poll_driver_request().unwrap();
    end.handle_event(
        Now::default(),
        &Catalog::default(),
        Event::DriverReply(DriverReply::Refused(Refusal::Credentials)),
    );
    assert_eq!(output(&mut end), [Frame::Bye("the link's user or password is wrong".into())]);
}

#[test]
fn the_other_site_reaches_only_what_this_sites_definition_names() {
    let mut end = dialled(Direction::In);
    feed(&mut end, &[offer("payroll")]);
    let is_refusal = |frame: &Frame| match frame {
        Frame::Answer(Response::Prepared(rows)) => matches!(rows[..], [Prepared::Refused(_)]),
        _ => false,
    };
    assert!(output(&mut end).iter().any(is_refusal) && end.poll_command().is_none());
    feed(&mut end, &[offer("shared.news")]);
    assert!(matches!(end.poll_command().unwrap().command, Command::DeclareTopic(_)));
    for (direction, call) in
        [(Direction::Out, offer("shared.news")), (Direction::In, Frame::Call(Call::Users(Bytes::new())))]
    {
        let mut end = dialled(direction);
        feed(&mut end, &[call]);
        fault(&mut end);
    }
}

#[test]
fn an_offer_without_partitions_names_no_target() {
    let Frame::Call(Call::Prepare(mut offers)) = offer("shared.news") else { unreachable!() };
    offers[0].partition_count = 0;
    let mut end = dialled(Direction::In);
    feed(&mut end, &[Frame::Call(Call::Prepare(offers))]);
    let refusal = Response::Prepared(vec![Prepared::Refused("the source has no partition".into())]);
    assert!(output(&mut end).contains(&Frame::Answer(refusal)) && end.poll_command().is_none());
}

#[test]
fn calls_beyond_the_credit_end_the_connection() {
    let mut end = dialled(Direction::In);
    // The first call waits for a shard that never answers.
    feed(&mut end, &[offer("shared.news")]);
    let large = Frame::Call(Call::Users(vec![0; 6 << 20].into()));
    feed(&mut end, &[large.clone(), large.clone()]);
    assert!(end.poll_close().is_none() && end.arriving_bytes() > 12 << 20);
    feed(&mut end, &[large]);
    assert!(fault(&mut end).contains("credit"));
}

#[test]
fn the_move_of_a_shard_ends_a_connection_without_a_fault() {
    let mut end = dialled(Direction::In);
    end.handle_event(Now::default(), &Catalog::default(), Event::ShardLost(model::ShardId(0)));
    assert!(matches!(end.poll_close(), Some(Close::Reconnect(_))));
}

#[test]
fn from_version_2_on_the_other_site_tells_a_planned_close_from_a_fault() {
    let is_fault_over_there = |version, close: fn(&mut End)| {
        let [mut end, mut other] = [(); 2].map(|()| dialled_with_version(Direction::In, version));
        close(&mut end);
        feed(&mut other, &[output(&mut end).pop().unwrap()]);
        match other.poll_close() {
            Some(Close::Reconnect(_)) => false,
            Some(Close::Fault(why)) if why.starts_with("the other site says") => true,
            unexpected => panic!("{unexpected:?}"),
        }
    };
    let closes: [fn(&mut End); 3] = [
        |end| end.handle_event(Now::default(), &Catalog::default(), Event::ShardLost(model::ShardId(0))),
        |end| _ = end.handle_stop(Now::default()),
        |end| feed(end, &[hello(1)]),
    ];
    assert_eq!(closes.map(|close| is_fault_over_there(1, close)), [true, true, true]);
    assert_eq!(closes.map(|close| is_fault_over_there(2, close)), [false, false, true]);
}

#[test]
fn a_planned_close_during_the_login_is_no_fault_at_the_dialling_site() {
    let mut dialler = dialling(Direction::In);
    let mut acceptor = End::accept(&peer(), Site::default());
    dialler.handle_timeout(Now::default(), &Catalog::default());
    feed(&mut acceptor, &output(&mut dialler));
    acceptor.poll_driver_request().unwrap();
    acceptor.handle_stop(Now::default());
    feed(&mut dialler, &output(&mut acceptor));
    assert!(matches!(dialler.poll_close(), Some(Close::Reconnect(why)) if why.ends_with("the node stops")));
}
