// SPDX-License-Identifier: Apache-2.0
//! Tells the decision function that the trace exchange carries copies of every exchange and queue.
//!
//! The kernel learns such names from coordinators. AMQP shares no other state, so this coordinator stores nothing.

use bytes::Bytes;
use contract::numbers::CoordinatorNumber;
use kernel::Ctx;
use kernel::api::coordinator::{Coordinator, CoordinatorCall, Decision, KvPair, Mirroring, Properties, StateStore};
use kernel::api::live_state::HandoverState;
use kernel::auth::{CopyOf, Original};

pub(crate) const EXCHANGE: &str = "amq.rabbitmq.trace";

pub(crate) struct Traces;

impl Coordinator for Traces {
    fn properties(&self) -> Properties {
        Properties { original_of: Some(|name| (name == EXCHANGE).then_some(Original::Traced)), ..Properties::default() }
    }

    /// The exchange has a reserved name, which [`Properties::original_of`] reports.
    fn copies(&self, _key: &[u8]) -> Vec<CopyOf> {
        Vec::new()
    }

    fn hand_over(&self) -> HandoverState {
        HandoverState::default()
    }

    fn permits(&self, _ctx: &Ctx, _input: &Bytes) -> bool {
        false
    }

    fn handle(&mut self, _call: CoordinatorCall<'_>) -> Decision {
        Decision::default()
    }
}

impl StateStore for Traces {
    fn which(&self) -> u8 {
        CoordinatorNumber::AmqpTraces as u8
    }

    fn mirroring(&self, _key: &[u8]) -> Mirroring {
        Mirroring::Stays
    }

    fn knows(&self, _key: &[u8], _value: Option<&[u8]>) -> bool {
        false
    }

    fn apply(&mut self, _pair: &KvPair) {}

    fn snapshot(&self, _emit: &mut dyn FnMut(KvPair)) {}

    fn get(&self, _key: &Bytes) -> Option<Bytes> {
        None
    }
}
