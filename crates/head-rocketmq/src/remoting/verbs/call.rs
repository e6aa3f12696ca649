// SPDX-License-Identifier: Apache-2.0
//! A verb's view of its request: the fields, the JSON body, and the state of the connection.
//!
//! Must not know: any one verb.

use crate::errors::Error;
use crate::remoting::readers::{FILTER_BYTES_PER_BYTE, Readers};
use crate::remoting::routes::{self, Routes};
use crate::remoting::wire::Frame;
use crate::tasks::Broker;
use crate::topics::Topic;
use contract::tasks::Shared;
use core::net::SocketAddr;
use kernel::Catalog;
use kernel::auth::{Action, Resource};
use serde::de::DeserializeOwned;
use std::str::FromStr;

/// A larger JSON body is rejected. A heartbeat of this size has about 5,000 subscriptions.
const JSON_BYTES_MAX: usize = 1024 * 1024;
/// The memory of a parsed body for each byte of JSON.
const PARSED_BYTES_PER_BYTE: usize = 8;
/// The longest wait of a poll, whatever the client asks for.
pub(super) const POLL_MS_MAX: u64 = 30_000;

/// One request with its surroundings.
pub(in crate::remoting) struct Call {
    pub broker: Broker,
    pub request: Frame,
    pub connection: Shared<Connection>,
    pub host: SocketAddr,
}

/// The state that the verbs of one connection share.
#[derive(Default)]
pub(in crate::remoting) struct Connection {
    pub readers: Readers,
    /// A heartbeat leaves the client's id here for the session.
    pub new_client_id: Option<String>,
    /// A heartbeat also leaves the namespace's `traceOn`, so that no send or pull must ask the coordinator.
    pub new_trace_on: Option<bool>,
    /// A heartbeat has arrived, so the connection hears of resets.
    pub has_joined: bool,
    /// The user lacked the right on a route. The client asks for the template next.
    pub was_denied_route: bool,
}

/// The memory of a request together with its parsed body and filter.
pub fn held_bytes(request: &Frame) -> usize {
    let filters = ["subscription", "exp"].map(|name| request.fields.get(name).map_or(0, str::len));
    let parsed_bytes = request.body.len().min(JSON_BYTES_MAX) * PARSED_BYTES_PER_BYTE;
    request.held_bytes() + parsed_bytes + filters.iter().sum::<usize>() * FILTER_BYTES_PER_BYTE
}

impl Call {
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.request.fields.get(name)
    }

    pub(super) fn text(&self, name: &str) -> Result<&str, Error> {
        self.request.fields.text(name)
    }

    pub(super) fn number<T: FromStr>(&self, name: &str) -> Result<T, Error> {
        self.request.fields.number(name)
    }

    /// A missing or negative number yields `None`.
    pub(super) fn natural(&self, name: &str) -> Result<Option<u64>, Error> {
        Ok(self.request.fields.optional::<i64>(name)?.and_then(|number| u64::try_from(number).ok()))
    }

    pub(super) fn is_true(&self, name: &str) -> bool {
        self.request.fields.is_true(name)
    }

    /// The topic in the field `topic`.
    pub(super) fn topic(&self, action: Action) -> Result<Topic, Error> {
        self.broker.topic(self.text("topic")?, action)
    }

    pub(super) fn routes<'a>(&'a self, catalog: &'a Catalog) -> Routes<'a> {
        Routes::new(&self.broker.settings, catalog, catalog.home_shard(self.broker.ctx.namespace))
    }

    /// See [`routes::store_host`].
    pub(super) fn store_host(&self) -> SocketAddr {
        routes::store_host(&self.broker.settings, &self.broker.catalog(), self.broker.ctx.namespace)
    }

    /// See [`Routes::is_deputy`].
    pub(super) fn is_deputy(&self, topic: &Topic) -> bool {
        self.routes(&self.broker.catalog()).is_deputy(topic)
    }

    pub(super) fn body<T: DeserializeOwned>(&self) -> Result<T, Error> {
        if self.request.body.len() > JSON_BYTES_MAX {
            return Err(Error::Invalid(format!("the JSON body exceeds {JSON_BYTES_MAX} bytes")));
        }
        let invalid = |error| Error::Invalid(format!("the JSON body is invalid: {error}"));
        serde_json::from_slice(&self.request.body).map_err(invalid)
    }

    pub(super) fn needs(&self, resource: Resource<'_>, action: Action) -> Result<(), Error> {
        if self.broker.ctx.may(resource, action) { Ok(()) } else { Err(Error::denied()) }
    }
}
