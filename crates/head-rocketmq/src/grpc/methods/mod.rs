// SPDX-License-Identifier: Apache-2.0
//! Authenticates one request, decodes the request and passes the request to its method.
//!
//! Invariant: no request is decoded before its signature has been verified.
//! Like Apache's proxy, the methods ignore a resource's namespace. The access key selects the vhost.

mod lite;
mod offsets;
mod pushes;
mod receipts;
mod receive;
mod routes;
mod send;
mod telemetry;

pub use pushes::next_command;

use super::call::{self, Metadata, Method};
use super::codec::{Response, decode, decode_send, decode_telemetry};
use super::members::Members;
use super::messages::{QueueName, Resource, Status, Time};
use super::status::Code;
use crate::errors::Error;
use crate::groups;
use crate::tasks::Broker;
use crate::topics::{self, Topic};
use bytes::Bytes;
use contract::login::{DriverReply, DriverRequest, Proof, Refusal};
use contract::tasks::Shared;
use contract::{CallId, grpc};
use core::net::SocketAddr;
use kernel::auth::Action;
use kernel::telemetry::refusal::Requester;
use model::Now;
use std::pin::Pin;

const POLL_MS_MAX: u64 = 20_000;
/// The wait of a poll that names no time. A push consumer polls again at once, so that wait must not be zero.
const USUAL_POLL_MS: u64 = 5000;
/// A poll ends this long before the call's deadline, so that the answer arrives in time.
const DEADLINE_MARGIN_MS: u64 = 500;

type Outcome<T = Response> = Result<T, Status>;

/// One request's view of its connection. The other modules add the methods.
pub struct Caller {
    pub broker: Broker,
    pub metadata: Metadata,
    pub call: CallId,
    pub address: SocketAddr,
    pub members: Shared<Members>,
}

impl Caller {
    /// `must_enter` is set until the node has counted the connection against a user's limits.
    pub async fn serve(mut self, must_enter: bool, request: Bytes) -> Outcome {
        Code::ClientIdRequired.unless(!self.metadata.client_id.is_empty(), "client id cannot be empty")?;
        self.authenticate(must_enter).await?;
        // Boxing gives each task only the size of its own method.
        let method: Pin<Box<dyn Future<Output = Outcome> + Send + '_>> = match self.metadata.method {
            Method::QueryRoute => return self.query_route(decode(request)?),
            Method::QueryAssignment => Box::pin(self.query_assignment(decode(request)?)),
            Method::Telemetry => Box::pin(self.telemetry(decode_telemetry(request)?)),
            Method::Heartbeat => Box::pin(self.heartbeat()),
            Method::NotifyClientTermination => return Ok(self.terminate()),
            Method::SendMessage => Box::pin(self.send(decode_send(request)?)),
            Method::EndTransaction => Box::pin(self.end_transaction(decode(request)?)),
            Method::RecallMessage => Box::pin(self.recall(decode(request)?)),
            Method::ReceiveMessage => Box::pin(self.receive(decode(request)?)),
            Method::AckMessage => Box::pin(self.ack(decode(request)?)),
            Method::ChangeInvisibleDuration => Box::pin(self.change_invisible_duration(decode(request)?)),
            Method::ForwardMessageToDeadLetterQueue => Box::pin(self.forward(decode(request)?)),
            Method::SyncLiteSubscription => Box::pin(self.sync_lite(decode(request)?)),
            Method::PullMessage => Box::pin(self.pull(decode(request)?)),
            Method::UpdateOffset => Box::pin(self.update_offset(decode(request)?)),
            Method::GetOffset => Box::pin(self.get_offset(decode(request)?)),
            Method::QueryOffset => Box::pin(self.query_offset(decode(request)?)),
        };
        method.await
    }

    pub async fn authenticate(&mut self, must_enter: bool) -> Outcome<()> {
        let proof = self.metadata.proof.take().ok_or(Refusal::Credentials)?;
        if let Proof::Signature { user, signed, .. } = &proof
            && !call::is_recent(signed, self.broker.now().wall_ms)
        {
            let why = "x-mq-date-time must have the form yyyyMMddTHHmmssZ, and lie within a day of the broker's clock";
            let user = Some(&**user).filter(|key| !contract::login::is_token(key.as_bytes()));
            let address = Some(self.address.ip());
            let protocol = Some("rocketmq");
            Requester { user, address, protocol, vhost: None }.refused("a signature", "x-mq-date-time", why);
            return Err(Code::Unauthorized.because(why));
        }
        let login = must_enter.then(|| DriverRequest::Login(proof.clone()));
        self.broker.ctx = match self.broker.ask_driver(DriverRequest::Request { proof, namespace: None }).await {
            DriverReply::Granted(ctx) => ctx,
            DriverReply::Refused(refusal) => return Err(refusal.into()),
            _ => return Err(Error::unexpected().into()),
        };
        let Some(login) = login else { return Ok(()) };
        // The login fails if a call of another user came first. The connection then counts against that user.
        self.broker.ask_driver(login).await;
        match self.broker.ask_driver(DriverRequest::Enter { namespace: None }).await {
            DriverReply::Refused(refusal) => Err(refusal.into()),
            _ => Ok(()),
        }
    }

    fn topic(&self, topic: &Resource, action: Action) -> Outcome<Topic> {
        topics::check_name(&topic.name)?;
        Ok(self.broker.topic(&topic.name, action)?)
    }

    /// Finds a topic that the caller may read in `group`.
    fn consumed_topic(&self, group: &Resource, topic: &Resource) -> Outcome<Topic> {
        topics::check_name(&topic.name)?;
        groups::check_name(&group.name)?;
        Ok(self.broker.leased_topic(&group.name, &topic.name)?)
    }

    fn wait_ms(&self, asked: Option<&Time>) -> Outcome<u64> {
        let asked_ms = match asked.map(Time::ms) {
            Some(None) => return Err(Code::IllegalPollingTime.because("the polling time is out of range")),
            None | Some(Some(0)) => USUAL_POLL_MS,
            Some(Some(ms)) => ms.min(POLL_MS_MAX),
        };
        let allowed_ms = self.metadata.timeout_ms.map(|ms| ms - DEADLINE_MARGIN_MS.min(ms / 2));
        Ok(asked_ms.min(allowed_ms.unwrap_or(u64::MAX)))
    }
}

impl QueueName {
    fn index(&self) -> Outcome<u32> {
        self.id.try_into().map_err(|_| Code::BadRequest.because("the queue id is negative"))
    }
}

/// Expresses a failure in the way of its method.
pub fn refusal(method: Method, now: Now, status: Status) -> Result<Response, grpc::Status> {
    match method {
        Method::Telemetry => Err(status.into_stream_error()),
        Method::ReceiveMessage => Ok(receive::stamped(Response::status(status), now)),
        _ => Ok(Response::status(status)),
    }
}

fn batch_size(asked: i32) -> Outcome<u32> {
    Code::BadRequest.unless(asked > 0, "the batch size must be positive").map(|()| asked.unsigned_abs())
}
