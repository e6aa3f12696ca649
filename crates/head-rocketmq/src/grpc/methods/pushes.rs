// SPDX-License-Identifier: Apache-2.0
//! Turns the coordinator's pushes into commands on a telemetry stream, and passes the clients' results back.
//!
//! Operators ask through Remoting, so a result becomes the JSON that a Remoting consumer would have sent.

use super::{Caller, Outcome};
use crate::clients::{Consumer, Inquiry, Push, Pushed};
use crate::errors::Error;
use crate::grpc::codec::Response;
use crate::grpc::map::{self, MessageLocation};
use crate::grpc::members::{Member, Members};
use crate::grpc::messages::{
    Nonce, NotifyUnsubscribeLiteCommand, RecoverOrphanedTransactionCommand, Resource, Status, TelemetryCommand,
    VerifyMessageCommand, WireMessage,
};
use crate::grpc::status::Code;
use crate::message::Message;
use crate::tasks::Broker;
use contract::CallId;
use contract::tasks::Shared;
use serde_json::{Value, json};

enum Reaction {
    Command(Box<TelemetryCommand>),
    /// The broker answers the operator's call in the client's place.
    Answer(u64, Result<Value, Error>),
}

/// Waits for the next command to any client of the connection, and returns the command with its stream.
pub async fn next_command(broker: Broker, members: Shared<Members>) -> Outcome<(CallId, Response)> {
    loop {
        let pushed = broker.listen().await?;
        // A client without a stream misses the push. The coordinator repeats a check, and times out a call.
        let reaction = members
            .lock()
            .by_id
            .get_mut(&*pushed.client_id)
            .and_then(|member| member.stream.zip(react(&broker, member, pushed)));
        match reaction {
            Some((stream, Reaction::Command(command))) => return Ok((stream, Response::of(&command))),
            Some((_, Reaction::Answer(number, body))) => answer(&broker, number, body).await?,
            None => {}
        }
    }
}

/// Passes a stack trace or the result of a verification to the waiting operator.
pub async fn pass_result(Caller { broker, members, metadata, .. }: &Caller, command: TelemetryCommand) -> Outcome<()> {
    let (nonce, body) = match command {
        TelemetryCommand { thread_stack_trace: Some(trace), .. } => {
            let mut info = running_info(members.lock().own(broker, &metadata.client_id).as_deref());
            info["jstack"] = trace.thread_stack_trace.into();
            (trace.nonce, info)
        }
        TelemetryCommand { verify_message_result: Some(Nonce { nonce }), status, .. } => {
            let status = status.unwrap_or_default();
            let result = if status.is(Code::Ok) { "CR_SUCCESS" } else { "CR_LATER" };
            (nonce, json!({ "consumeResult": result, "remark": status.message }))
        }
        _ => return Ok(()),
    };
    let Ok(number) = nonce.parse() else { return Ok(()) };
    answer(broker, number, Ok(body)).await
}

/// The `ConsumerRunningInfo` of a client.
fn running_info(member: Option<&Member>) -> Value {
    let registration = member.and_then(|member| member.registration.as_ref());
    let consumers = || registration.into_iter().flat_map(|(client, _)| client.consumers.values());
    // Tools compare the members' subscriptions, and take the present time for a missing version.
    let subscriptions = consumers().flat_map(|consumer| &consumer.subscriptions).map(|(topic, one)| {
        json!({ "topic": topic, "subString": one.expression, "expressionType": one.kind, "subVersion": 0 })
    });
    let lite_topics = member.and_then(|member| member.lite.as_ref()).into_iter().flatten().map(|name| &**name);
    json!({
        "properties": {
            "PROP_CONSUME_TYPE": consumers().next().map_or("CONSUME_POP", Consumer::consume_type),
            "PROP_CONSUMER_START_TIMESTAMP": member.map_or(0, |member| member.since_ms).to_string(),
        },
        "subscriptionSet": subscriptions.collect::<Value>(),
        "liteTopics": lite_topics.collect::<Value>(),
    })
}

fn react(broker: &Broker, member: &mut Member, Pushed { client_id, push, message }: Pushed) -> Option<Reaction> {
    // Python's client ignores a command without this status.
    let mut command = TelemetryCommand { status: Some(Status::ok()), ..TelemetryCommand::default() };
    match push {
        Push::Check { topic, queue, id: transaction_id, number, stored_ms } => {
            let message = attached(broker, message?, topic, queue, 0, number, stored_ms as i64);
            command.recover_orphaned_transaction_command =
                Some(RecoverOrphanedTransactionCommand { message, transaction_id });
        }
        Push::Call {
            number, inquiry: Inquiry::Consume { topic, queue, offset, physical_offset, store_ms }, ..
        } => {
            let message = attached(broker, message?, topic, queue, offset, physical_offset, store_ms);
            command.verify_message_command = Some(VerifyMessageCommand { nonce: number.to_string(), message });
        }
        Push::Call { number, inquiry: Inquiry::RunningInfo { with_stack: true }, .. } => {
            command.print_thread_stack_trace_command = Some(Nonce { nonce: number.to_string() });
        }
        Push::Call { number, inquiry: Inquiry::RunningInfo { with_stack: false }, .. } => {
            return Some(Reaction::Answer(number, Ok(running_info(Some(member)))));
        }
        Push::Call { number, inquiry: Inquiry::Offsets { .. }, .. } => {
            return Some(Reaction::Answer(number, Err(Error::Invalid("a gRPC consumer keeps no offsets".to_owned()))));
        }
        Push::LiteClaimed { by, name } if by != client_id => {
            member.lite.as_mut()?.take(name.as_str())?;
            broker.wake(member.watch);
            command.notify_unsubscribe_lite_command = Some(NotifyUnsubscribeLiteCommand { lite_topic: name });
        }
        Push::LiteClaimed { .. } | Push::Rebalance { .. } | Push::Reset { .. } | Push::Reply { .. } => return None,
    }
    Some(Reaction::Command(Box::new(command)))
}

fn attached(
    broker: &Broker,
    message: Message,
    name: String,
    queue: u32,
    offset: u64,
    physical_offset: u64,
    store_ms: i64,
) -> WireMessage {
    let topic = &Resource { name, ..Resource::default() };
    let store_host = broker.settings.store_host;
    let place = MessageLocation { topic, queue, offset, physical_offset, store_ms, store_host };
    map::outgoing(&message.view(store_ms), message.body.clone(), &place)
}

async fn answer(broker: &Broker, number: u64, body: Result<Value, Error>) -> Outcome<()> {
    match broker.answer(number, body.map(|body| body.to_string().into())).await {
        // The operator may have stopped waiting.
        Ok(()) | Err(Error::Offline(_)) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
