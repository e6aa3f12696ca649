// SPDX-License-Identifier: Apache-2.0
//! The plain API: finds the operation of a path.
//!
//! ```text
//! POST /topics/T, /queues/Q, /exchanges/X          publish.rs
//! POST /queues/Q/VERB, /topics/T/groups/G/VERB     leases.rs; VERB is receive, ack, extend or release
//! GET  /topics/T/events                            events.rs
//! ```
//! Invariant: an operation asks for the right before it looks for the object, so a refusal reveals no foreign name.

mod events;
mod leases;
pub(crate) mod names;
mod position;
pub(crate) mod publish;
mod query;

pub(crate) use events::EventStream;
pub use leases::SCOPE;

use crate::errors::{Kind, Refusal};
use crate::login::Credentials;
use crate::{Call, Request, Response};
use leases::{LeasePath, Verb};
use names::decoded;
use publish::Destination;
use std::sync::Arc;

/// The names of all operations in the metrics.
pub const OPERATIONS: [&str; 6] = ["publish", "receive", "ack", "extend", "release", "events"];

/// The result of a request.
pub(crate) enum Answer {
    Whole(Response),
    /// The head of a response, and the source of its body.
    Stream(Response, Box<EventStream>),
}

enum Operation {
    Publish(Destination, Arc<str>),
    Receive(LeasePath),
    Resolve(LeasePath, Verb),
    Events(Arc<str>),
}

const UNKNOWN_PATH: &str = "the path is unknown: try POST /topics/NAME, /queues/NAME, /queues/NAME/receive or \
    /topics/NAME/groups/GROUP/receive; the console and /v1 have their own port, by default 7070";

impl Operation {
    fn of(request: &Request) -> Result<Operation, Refusal> {
        let unknown = || Kind::NotFound.because(UNKNOWN_PATH);
        let lease = |place, verb| match verb {
            "receive" => Ok(Operation::Receive(place)),
            _ => Verb::named(verb).map(|verb| Operation::Resolve(place, verb)).ok_or_else(unknown),
        };
        let operation = match request.path.split('/').skip(1).take(6).collect::<Vec<_>>()[..] {
            ["topics", topic] => Operation::Publish(Destination::Topic, decoded(topic)?),
            ["queues", queue] => Operation::Publish(Destination::Queue, decoded(queue)?),
            ["exchanges", exchange] => Operation::Publish(Destination::Exchange, decoded(exchange)?),
            ["topics", topic, "events"] => Operation::Events(decoded(topic)?),
            ["queues", queue, verb] => lease(LeasePath::Queue(decoded(queue)?), verb)?,
            ["topics", topic, "groups", group, verb] => {
                lease(LeasePath::Group { topic: decoded(topic)?, group: decoded(group)? }, verb)?
            }
            _ => return Err(unknown()),
        };
        let allowed = if matches!(operation, Operation::Events(_)) { "GET" } else { "POST" };
        if request.method != allowed {
            return Err(Kind::WrongMethod { allowed }.because(format!("this path takes only {allowed}")));
        }
        Ok(operation)
    }
}

pub(crate) async fn serve(call: &Call, request: Request, credentials: Credentials) -> Answer {
    let (api, result) = match Operation::of(&request) {
        Err(why) => ("unknown", Err(why)),
        Ok(Operation::Publish(to, name)) => ("publish", publish::publish(call, to, name, request).await),
        Ok(Operation::Receive(place)) => ("receive", leases::receive(call, &place, &request).await),
        Ok(Operation::Resolve(place, verb)) => (verb.name(), leases::resolve(call, &place, verb, &request).await),
        Ok(Operation::Events(topic)) => match EventStream::open(call, &topic, &request, credentials).await {
            Ok(stream) => return Answer::Stream(events::head().named("events"), Box::new(stream)),
            Err(why) => ("events", Err(why)),
        },
    };
    Answer::Whole(result.unwrap_or_else(|why| why.to_response()).named(api))
}

/// True for the one request that may carry a token in its query.
pub(crate) fn is_stream(request: &Request) -> bool {
    request.method == "GET" && matches!(Operation::of(request), Ok(Operation::Events(_)))
}

/// Answers `GET /` without a login, for people and for the checks of load balancers.
pub(crate) fn greeting(request: &Request) -> Option<Response> {
    const TEXT: &str = "This is Polylog's port for messages over HTTP and SQS. Try: curl -d hello HOST/topics/NAME\n";
    let is_wanted = request.path == "/" && request.query.is_empty() && matches!(&*request.method, "GET" | "HEAD");
    is_wanted.then(|| Response::new(200, "text/plain", TEXT).named("greeting"))
}
