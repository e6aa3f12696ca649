// SPDX-License-Identifier: Apache-2.0
//! Fuzzes Remoting: a frame is rejected or round-trips, and a session takes the same bytes without a panic.
#![no_main]

use bytes::BytesMut;
use contract::{Event, Head, Peer, Session, Stream, login};
use head_rocketmq::RocketMq;
use head_rocketmq::remoting::wire::Frame;
use kernel::{Catalog, Reply};
use libfuzzer_sys::fuzz_target;
use model::{ConnectionId, Now};

fuzz_target!(|data: &[u8]| {
    let mut input = BytesMut::from(data);
    while let Ok(Some(frame)) = Frame::read(&mut input) {
        assert_eq!(Frame::read(&mut frame.to_bytes()[..].into()), Ok(Some(frame)));
    }
    serve(BytesMut::from(data));
});

/// Every command fails, so every request ends.
fn serve(mut input: BytesMut) {
    let now = Now::default();
    let catalog = Catalog::default();
    let mut session = RocketMq::default().open(&Peer::local(ConnectionId(1), 1, now));
    loop {
        session.handle_input(now, &catalog, &mut input);
        if let Some(request) = session.poll_driver_request() {
            let verdict = login::trust(&request, session.ctx(), &catalog);
            session.handle_event(now, &catalog, Event::DriverReply(verdict));
        } else if let Some(submission) = session.poll_command() {
            if let Some(reply) = Reply::not_owner(&submission.command) {
                session.handle_event(now, &catalog, Event::Reply(submission.request_id, reply));
            }
        } else if session.poll_output(now).is_none() {
            return assert_eq!(session.arriving_bytes(), 0);
        }
    }
}
