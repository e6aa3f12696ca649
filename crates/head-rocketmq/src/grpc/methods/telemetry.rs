// SPDX-License-Identifier: Apache-2.0
//! A client's life: its settings on the `Telemetry` stream, its `Heartbeat`s, and `NotifyClientTermination`.
//!
//! A client starts only after the broker has answered its settings. The answer needs a backoff strategy and the same
//! role as the request. A consumer's ledgers exist by then, so the consumer gets every message sent after its start.
//!
//! Java's client hides a refusal on the stream: the client repeats its start, and reports only the last failure. The
//! routes of such a client therefore repeat the refusal for a while.

use super::{Caller, Outcome, POLL_MS_MAX, lite, pushes};
use crate::clients::{Client, Consumer, Style, Subscription};
use crate::errors::Error;
use crate::groups::{self, GroupSettings, RetryKind};
use crate::grpc::codec::Response;
use crate::grpc::members::RefusedStart;
use crate::grpc::messages::{
    BackoffPolicy, ClientSettings, CustomizedBackoff, ExponentialBackoff, Metric, Status, Subscribing,
    SubscriptionEntry, TelemetryCommand, Time,
};
use crate::grpc::status::Code;
use crate::lease::{self, COUNT_MAX};
use crate::topics::RETRY_PREFIX;
use prost::Message;

const PUSH_CONSUMER: i32 = 2;
const SIMPLE_CONSUMER: i32 = 3;
const LITE_PUSH_CONSUMER: i32 = 5;
const LITE_SIMPLE_CONSUMER: i32 = 6;

/// Remoting's names for gRPC's languages.
const LANGUAGES: [&str; 10] = ["OTHER", "JAVA", "CPP", "DOTNET", "GO", "RUST", "PYTHON", "PHP", "NODE_JS", "RUBY"];
/// Remoting's ordinal of 5.0.0. The gRPC clients have version numbers of their own, which no ordinal names.
const VERSION: i32 = 413;
/// A registration takes about this many times the bytes of its settings.
const REGISTRATION_FACTOR: usize = 8;
/// The routes repeat a refusal for this long. The attempts of one start follow each other at once.
const REPEAT_MS: u64 = 10_000;

impl Caller {
    pub(super) async fn telemetry(&self, mut command: TelemetryCommand) -> Outcome {
        let Some(settings) = command.settings.take() else {
            return pushes::pass_result(self, command).await.map(|()| Response::none());
        };
        let outcome = self.accept(settings).await;
        let mut members = self.members.lock();
        let id = &self.metadata.client_id;
        let has_started = members.by_id.get(id).is_some_and(|member| member.registration.is_some());
        match &outcome {
            Err(cause) if !has_started => {
                let until_us = self.broker.now().mono_us_after_ms(REPEAT_MS);
                members.refused = Some(RefusedStart { client_id: id.clone(), cause: cause.clone(), until_us });
            }
            _ => drop(members.refused.take_if(|refused| refused.client_id == *id)),
        }
        outcome
    }

    /// Fails like the client's refused settings.
    pub(super) fn repeat_refusal(&self) -> Outcome<()> {
        let members = self.members.lock();
        let own = members.refused.as_ref().filter(|refused| refused.client_id == self.metadata.client_id);
        own.filter(|own| self.broker.now().mono_us < own.until_us).map_or(Ok(()), |own| Err(own.cause.clone()))
    }

    async fn accept(&self, settings: ClientSettings) -> Outcome {
        let settings = self.complete(settings).await?;
        let client = self.describe(&settings);
        self.register(&settings, client.clone())?;
        let library = format!("RocketMQ gRPC {}", client.language);
        self.members.lock().software = contract::view::software(&library, &settings.user_agent.version);
        self.broker.join(client).await?;
        let status = Some(Status::ok());
        let settings = Some(settings);
        Ok(Response::of(&TelemetryCommand { status, settings, ..TelemetryCommand::default() }))
    }

    /// A heartbeat without settings succeeds too: a load balancer may have put the stream on another connection.
    pub(super) async fn heartbeat(&self) -> Outcome {
        let registration = self.members.lock().enter(&self.broker, &self.metadata.client_id)?.registration.clone();
        if let Some((client, _)) = registration {
            self.broker.join(client).await?;
        }
        Ok(Response::ok())
    }

    pub(super) fn terminate(&self) -> Response {
        let mut members = self.members.lock();
        if members.own(&self.broker, &self.metadata.client_id).is_some() {
            members.dismiss(&self.broker, &self.metadata.client_id);
        }
        Response::ok()
    }

    /// Adds the broker's part to a client's settings.
    async fn complete(&self, mut settings: ClientSettings) -> Outcome<ClientSettings> {
        let client_type = settings.client_type;
        let levels = &self.broker.settings.declared.delay_levels;
        let backoff = match (&mut settings.publishing, &mut settings.subscription) {
            (Some(publishing), None) => {
                publishing.max_body_size = self.broker.settings.body_bytes_max() as i32;
                publishing.validate_message_type = true;
                exponential(3, 10, 1000, 2)
            }
            (None, Some(subscribing)) => consumer_backoff(self.subscribe(subscribing, client_type).await?, levels),
            _ => return Err(Code::BadRequest.because("the settings need either publishing or subscription")),
        };
        Ok(ClientSettings { backoff_policy: Some(backoff), metric: Metric { on: false }, ..settings })
    }

    async fn subscribe(&self, subscribing: &mut Subscribing, client_type: Option<i32>) -> Outcome<GroupSettings> {
        let name = &subscribing.group.name;
        groups::check_name(name)?;
        let group = self.broker.group(name).await?;
        // Tools find groups by their retry topics. The log names a refusal, which must not stop the consumer.
        let _refused = self.broker.own_topic(&format!("{RETRY_PREFIX}{name}")).await;
        for entry in &subscribing.subscriptions {
            // As on Apache, the application of a simple consumer hears of a bad filter from each poll.
            if client_type != Some(SIMPLE_CONSUMER) {
                entry.expression.parse()?;
            }
            if matches!(client_type, Some(PUSH_CONSUMER | SIMPLE_CONSUMER)) {
                match self.broker.subscribe(name, &entry.topic.name).await {
                    // The polls of this topic will report the error, and the other topics stay usable.
                    Ok(()) | Err(Error::NoTopic(_) | Error::Denied(_)) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        subscribing.fifo = Some(group.consume_message_orderly);
        subscribing.receive_batch_size = Some(COUNT_MAX as i32);
        subscribing.long_polling_timeout = Some(Time::from_ms(POLL_MS_MAX));
        subscribing.lite_subscription_quota = Some(lite::quota(&group) as i32);
        subscribing.max_lite_topic_size = Some(lease::lite::NAME_BYTES_MAX as i32);
        Ok(group)
    }

    fn register(&self, settings: &ClientSettings, client: Client) -> Outcome<()> {
        let mut members = self.members.lock();
        let member = members.enter(&self.broker, &self.metadata.client_id)?;
        let old = member.registration.replace((client, REGISTRATION_FACTOR * settings.encoded_len()));
        member.reserve(0).inspect_err(|_| member.registration = old)?;
        member.stream = Some(self.call);
        if matches!(settings.client_type, Some(LITE_PUSH_CONSUMER | LITE_SIMPLE_CONSUMER)) {
            member.lite.get_or_insert_default();
        }
        Ok(())
    }

    /// Describes the client as Remoting's tools expect.
    fn describe(&self, settings: &ClientSettings) -> Client {
        let subscription = |SubscriptionEntry { topic, expression }: &SubscriptionEntry| {
            let kind = expression.language().to_owned();
            let expression = expression.expression.clone();
            (topic.name.clone(), Subscription { kind, expression, version: self.broker.now().wall_ms as i64 })
        };
        let is_push = matches!(settings.client_type, Some(PUSH_CONSUMER | LITE_PUSH_CONSUMER));
        let shown_style = Some(if is_push { Style::Push } else { Style::Pull });
        let consumer = |subscribing: &Subscribing| {
            let subscriptions = subscribing.subscriptions.iter().map(subscription).collect();
            (
                subscribing.group.name.clone(),
                Consumer { style: Style::Pop, shown_style, subscriptions, ..Consumer::default() },
            )
        };
        let topics = settings.publishing.iter().flat_map(|publishing| &publishing.topics);
        Client {
            id: self.metadata.client_id.to_string(),
            address: self.address.to_string(),
            language: LANGUAGES.get(settings.user_agent.language as usize).unwrap_or(&LANGUAGES[0]).to_string(),
            version: VERSION,
            seen_ms: 0,
            producer_groups: topics.map(|topic| topic.name.clone()).collect(),
            consumers: settings.subscription.iter().map(consumer).collect(),
        }
    }
}

fn consumer_backoff(group: GroupSettings, levels: &[u64]) -> BackoffPolicy {
    let max_attempts = group.retry_max_times.saturating_add(1).try_into().unwrap_or(i32::MAX);
    let policy = group.group_retry_policy;
    if policy.kind == RetryKind::Exponential {
        let delays = policy.exponential_retry_policy.unwrap_or_default();
        return exponential(max_attempts, delays.initial, delays.max, delays.multiplier);
    }
    let stated = policy.customized_retry_policy.unwrap_or_default().next;
    let next = if stated.is_empty() { levels } else { &stated }.iter().copied().map(Time::from_ms).collect();
    BackoffPolicy { max_attempts, exponential_backoff: None, customized_backoff: Some(CustomizedBackoff { next }) }
}

fn exponential(max_attempts: i32, initial_ms: u64, max_ms: u64, multiplier: u64) -> BackoffPolicy {
    let initial = Time::from_ms(initial_ms);
    let max = Time::from_ms(max_ms);
    let multiplier = multiplier as f32;
    BackoffPolicy {
        max_attempts,
        exponential_backoff: Some(ExponentialBackoff { initial, max, multiplier }),
        customized_backoff: None,
    }
}
