// SPDX-License-Identifier: Apache-2.0
//! Verbs whose commands get late, failed or wrong replies. Each test answers the commands by hand.

use super::client::Client;
use crate::map;
use crate::wire::ErrorCode;
use contract::login::{self, DriverReply, DriverRequest};
use contract::users::EditError;
use contract::{Event, Session as _, Stream, Submission};
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialDeletion;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Request, StrBytes};
use kernel::Reply;
use kernel::api::error::{AlterError, TransactionalIdError};
use kernel::api::transaction::{Answer, Status, TransactionDescription, TransactionError};
use kernel::auth::Principal;
use std::iter::from_fn;
use std::sync::Arc;

/// Sends a request, and returns its first commands, which no shard sees.
fn start(client: &mut Client, version: i16, request: &impl Request) -> Vec<Submission> {
    client.write(version, version, request);
    client.session.handle_input(client.now, &client.kernel.catalog(), &mut client.input);
    from_fn(|| client.session.poll_command()).collect()
}

/// Returns the commands that the event causes.
fn deliver(client: &mut Client, event: Event) -> Vec<Submission> {
    client.session.handle_event(client.now, &client.kernel.catalog(), event);
    from_fn(|| client.session.poll_command()).collect()
}

fn reply(client: &mut Client, to: &Submission, reply: Reply) -> Vec<Submission> {
    deliver(client, Event::Reply(to.request_id, reply))
}

fn response<R: Request>(client: &mut Client, version: i16) -> R::Response {
    client.run();
    client.receive::<R>(version).unwrap().1
}

fn text(text: &'static str) -> StrBytes {
    StrBytes::from_static_str(text)
}

#[test]
fn any_reply_moves_a_window_on_by_one_command() {
    let mut groups = Client::new();
    let request = DescribeGroupsRequest::default().with_groups(vec![text("g").into(); 10]);
    let sent = start(&mut groups, 5, &request);
    assert_eq!(sent.len(), 8);
    assert_eq!(reply(&mut groups, &sent[7], Reply::not_owner(&sent[7].command).unwrap()).len(), 1);

    let mut partitions = Client::with_topic("a", 600);
    partitions.make_topic("b", 600);
    let sent = start(&mut partitions, 4, &DescribeLogDirsRequest::default().with_topics(None));
    assert_eq!(sent.len(), 1_000);
    assert_eq!(sent[0].ctx.principal, Principal::System, "the right on the cluster covers all topics");
    assert_eq!(reply(&mut partitions, &sent[7], Reply::not_owner(&sent[7].command).unwrap()).len(), 1);
}

#[test]
fn a_contended_change_is_tried_ten_times_and_each_time_with_the_present_rights() {
    let mut client = Client::with_topic("a", 1);
    client.make_topic("b", 1);
    let grow =
        |name| CreatePartitionsTopic::default().with_name(text(name).into()).with_count(2).with_assignments(None);
    let mut sent = start(&mut client, 3, &CreatePartitionsRequest::default().with_topics(vec![grow("a"), grow("b")]));
    assert_eq!(sent[0].ctx, *client.session.ctx());
    let changed = || Reply::Altered(Err(AlterError::Changed));
    // The second topic does not wait for the first.
    let mut attempts = sent.split_off(1);
    for _ in 0..10 {
        attempts = reply(&mut client, &attempts[0], changed());
    }
    assert!(attempts.is_empty());
    deliver(&mut client, Event::Access(Ok(Arc::new(login::nobody(sent[0].ctx.connection)))));
    assert!(reply(&mut client, &sent[0], changed()).is_empty());
    let results = response::<CreatePartitionsRequest>(&mut client, 3).results;
    assert_eq!(results[0].error_code, ErrorCode::TopicAuthorizationFailed.number());
    assert_eq!(results[1].error_code, ErrorCode::RequestTimedOut.number());
}

#[test]
fn a_challenged_end_is_repeated_only_after_a_handshake_younger_than_the_transaction() {
    for (has_handshake, open_us, is_repeated) in [(true, 1_000, false), (true, 1_001, true), (false, 1_001, false)] {
        let mut client = Client::new();
        if has_handshake {
            start(&mut client, 0, &ApiVersionsRequest::default());
            response::<ApiVersionsRequest>(&mut client, 0);
        }
        client.advance_ms(1);
        let end = start(&mut client, 3, &EndTxnRequest::default().with_transactional_id(text("t").into()));
        let challenged = Reply::Transaction(Err(TransactionError::TransactionalId(TransactionalIdError::Challenged)));
        let list = reply(&mut client, &end[0], challenged);
        let producer = map::identity((0, 0));
        let row = TransactionDescription {
            name: "t".into(),
            producer,
            timeout_ms: 1,
            status: Status::Open,
            since_ms: 0,
            open_us,
            partition_count: 0,
            partitions: Vec::new(),
        };
        let again = reply(&mut client, &list[0], Reply::Transaction(Ok(Answer::Listed(vec![row]))));
        if is_repeated {
            assert_eq!(again[0].command, end[0].command);
            reply(&mut client, &again[0], Reply::Transaction(Ok(Answer::Done(producer))));
        }
        assert_eq!(response::<EndTxnRequest>(&mut client, 3).error_code == 0, is_repeated);
    }
}

#[test]
fn a_transaction_whose_partitions_were_refused_can_be_aborted_once() {
    let mut client = Client::new();
    client.call(3, &AddPartitionsToTxnRequest::default());
    for succeeds in [true, false] {
        let end = start(&mut client, 3, &EndTxnRequest::default());
        reply(
            &mut client,
            &end[0],
            Reply::Transaction(Err(TransactionError::TransactionalId(TransactionalIdError::NotOpen))),
        );
        assert_eq!(response::<EndTxnRequest>(&mut client, 3).error_code == 0, succeeds);
    }
}

#[test]
fn credentials_change_one_user_at_a_time() {
    let mut client = Client::new();
    let delete = |name| ScramCredentialDeletion::default().with_name(text(name)).with_mechanism(1);
    start(&mut client, 0, &AlterUserScramCredentialsRequest::default().with_deletions(vec![delete("a"), delete("b")]));
    for (user, result) in [("a", Err(EditError::NotFound)), ("b", Ok(()))] {
        assert!(
            matches!(client.session.poll_driver_request(), Some(DriverRequest::EditUser(edit)) if &*edit.user == user)
        );
        assert_eq!(client.session.poll_driver_request(), None);
        deliver(&mut client, Event::DriverReply(DriverReply::Edited(result)));
    }
    let results = response::<AlterUserScramCredentialsRequest>(&mut client, 0).results;
    assert_eq!([results[0].error_code, results[1].error_code], [ErrorCode::ResourceNotFound.number(), 0]);
}

#[test]
fn a_reply_of_the_wrong_type_closes_the_connection() {
    let mut client = Client::new();
    let sent = start(&mut client, 4, &HeartbeatRequest::default().with_group_id(text("g").into()));
    reply(&mut client, &sent[0], Reply::Deleted(Ok(())));
    assert!(client.session.poll_close().is_some());
}
