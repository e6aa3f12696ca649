// SPDX-License-Identifier: Apache-2.0
//! The bridge's connection to the local broker: a real session of the MQTT head, without a socket.
//!
//! Rights, retained messages and the persistent session therefore work exactly as for any client.
//! Owns: driving that session over a [`Local`]. Must not know: the packets that pass.

use crate::socket::until;
use bytes::BytesMut;
use contract::login::{DriverReply, DriverRequest, Secret};
use contract::{Close, Event, Head, Peer, Session, Stream};
use head_mqtt::{Connection, Mqtt};
use kernel::Ctx;
use node::links::{Local, Runner};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

pub struct Inside {
    pub local: Local,
    session: Connection,
    /// The context that the session knows, once the session has entered.
    ctx: Option<Arc<Ctx>>,
    /// The bytes from the session.
    pub input: BytesMut,
    /// The bytes for the session, in whole packets.
    pub output: BytesMut,
}

impl Inside {
    pub fn open(runner: &Runner) -> Result<Inside, String> {
        let local = runner.open()?;
        let now = local.now();
        let connection = local.ctx().connection;
        let peer = Peer { memory: local.memory().clone(), ..Peer::local(connection, connection.0 ^ now.wall_ms, now) };
        let session = Mqtt::new(&runner.values(), runner.info()).open(&peer);
        let input = BytesMut::new();
        let output = BytesMut::new();
        Ok(Inside { local, session, ctx: None, input, output })
    }

    pub fn held_bytes(&self) -> usize {
        self.session.held_bytes() + self.input.len()
    }

    /// Returns after anything has happened. Safe to cancel.
    pub async fn exchange(&mut self, wants_input: bool) -> Result<(), String> {
        if self.step(wants_input) {
            // Bytes may move without any wait, and the socket must get its turn too.
            tokio::task::coop::consume_budget().await;
            return self.local.flush();
        }
        match self.session.poll_close() {
            Some(Close::Reconnect(why) | Close::Fault(why)) => {
                return Err(format!("the local broker ended the bridge's session: {why}"));
            }
            Some(Close::Done) => return Err("the local broker ended the bridge's session".to_owned()),
            None => {}
        }
        let now_us = self.local.now().mono_us;
        let wait = self.session.poll_timeout().map(|at_us| Duration::from_micros(at_us.saturating_sub(now_us)));
        let has_work = !self.output.is_empty() && self.session.wants_input();
        tokio::select! {
            event = self.local.next_or_ready(has_work) => event?.into_iter().for_each(|event| self.handle(event)),
            () = until(wait.and_then(|wait| Instant::now().checked_add(wait))) => {}
        }
        Ok(())
    }

    /// Follows the rules for a driver in [`contract::Session`]. Returns true if any bytes have moved.
    fn step(&mut self, wants_input: bool) -> bool {
        let now = self.local.now();
        let catalog = self.local.catalog();
        let before = (self.input.len(), self.output.len());
        self.renew_access();
        if self.session.poll_timeout().is_some_and(|at_us| at_us <= now.mono_us) {
            self.session.handle_timeout(now, &catalog);
        }
        if !self.output.is_empty() && self.session.wants_input() && self.local.is_ready() {
            self.session.handle_input(now, &catalog, &mut self.output);
        }
        // The node has admitted the link's local user already.
        while let Some(driver_request) = self.session.poll_driver_request() {
            let verdict = match driver_request {
                DriverRequest::Enter { .. } => DriverReply::Granted(self.ctx.insert(self.local.ctx().clone()).clone()),
                _ => DriverReply::LoggedIn { message: Secret::default(), expires_at_ms: None },
            };
            self.session.handle_event(now, &catalog, Event::DriverReply(verdict));
        }
        if wants_input {
            while self.input.len() - before.0 < Connection::OUTPUT_AHEAD_BYTES_MAX
                && let Some(bytes) = self.session.poll_output(now)
            {
                self.input.extend_from_slice(&bytes);
            }
            self.session.handle_sent(0);
        }
        while let Some(submission) = self.session.poll_command() {
            self.local.pass(submission);
        }
        while self.session.poll_served().is_some() {}
        before != (self.input.len(), self.output.len())
    }

    fn handle(&mut self, event: Event) {
        self.renew_access();
        self.session.handle_event(self.local.now(), &self.local.catalog(), event);
    }

    fn renew_access(&mut self) {
        if let Some(known) = self.ctx.as_mut().filter(|known| !Arc::ptr_eq(known, self.local.ctx())) {
            *known = self.local.ctx().clone();
            self.session.handle_event(self.local.now(), &self.local.catalog(), Event::Access(Ok(known.clone())));
        }
    }
}

impl Drop for Inside {
    fn drop(&mut self) {
        self.session.handle_end().into_iter().for_each(|submission| self.local.pass(submission));
        // A session that has lost its access has nothing left to send.
        _ = self.local.flush();
    }
}
