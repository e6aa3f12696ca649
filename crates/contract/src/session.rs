// SPDX-License-Identifier: Apache-2.0
//! One client's state machine, and the rules for driving it.
//!
//! ```text
//! bytes    <-> Stream  -+           +-> Submission -> shard -+
//!                       +- Session -+                        +-> Event
//! requests <-> Machine -+           +-> Request  -> driver -+
//! ```
//! A driver follows six rules:
//! 1. After any `handle_*` it drains requests, commands, output and served requests. Taking output can yield commands.
//!    It reports the output that has left.
//! 2. It hands commands to their shards before it sends output that the session produced later.
//! 3. It offers input only while `wants_input` is true, and offers leftover input again when that turns true.
//! 4. When the client leaves, it sends [`Command::Gone`] to every shard.
//! 5. It shows all commands and events to a [`crate::Flow`], and offers no input while that flow is paused.
//! 6. It passes all commands and replies through [`crate::Redirects`], so that they follow a moved partition.

use crate::login::{DriverReply, DriverRequest, Revocation};
use crate::view::ClientView;
use bytes::{Bytes, BytesMut};
use kernel::api::queue::{Delivery, Notice};
use kernel::{Catalog, Command, Ctx, Reply};
use model::{Now, RequestId, ShardId};
use std::sync::Arc;

/// The side of a session that faces the broker. Both layers share it.
pub trait Session: Send + 'static {
    /// The connection's connection, principal and namespace.
    fn ctx(&self) -> &Arc<Ctx>;

    fn handle_event(&mut self, now: Now, catalog: &Catalog, event: Event);

    /// The deadline from [`Session::poll_timeout`] has passed.
    fn handle_timeout(&mut self, _now: Now, _catalog: &Catalog) {}

    /// The node is stopping. Returns true if the session says goodbye and closes by itself.
    /// Otherwise the driver closes the connection once the requests in flight are answered.
    fn handle_stop(&mut self, _now: Now) -> bool {
        false
    }

    /// The driver holds back the client's input or records until this monotonic time, which replaces any earlier one.
    /// The session must not blame the client for that silence, and may tell the client to back off.
    fn handle_throttle(&mut self, _until_us: u64) {}

    /// Arrives before input while the client has quotas, and once after the last quota is removed.
    fn handle_limits(&mut self, _limits: Limits) {}

    /// The client is gone. Returns the last commands, which precede [`Command::Gone`] and whose replies are dropped.
    fn handle_end(&mut self) -> Vec<Submission> {
        Vec::new()
    }

    /// The next login request. The driver answers requests in order, each with one [`Event::DriverReply`].
    fn poll_driver_request(&mut self) -> Option<DriverRequest> {
        None
    }

    fn poll_command(&mut self) -> Option<Submission>;

    /// The next finished request, for the metrics.
    fn poll_served(&mut self) -> Option<Served>;

    /// The next deadline, in monotonic microseconds.
    fn poll_timeout(&self) -> Option<u64> {
        None
    }

    /// Set once the session has ended. The driver still sends the remaining output.
    fn poll_close(&self) -> Option<Close>;

    /// False applies backpressure: the driver stops reading from the client.
    fn wants_input(&self) -> bool;

    /// True once the peer has behaved like a client. Until then the node hides the peer from operators.
    fn is_established(&self) -> bool;

    /// The protocol's part of the operator's view of this client.
    fn view(&self) -> ClientView {
        ClientView::default()
    }

    /// True once a newer connection with the same [`Session::client_id`] has pushed this connection out.
    fn is_displaced(&self) -> bool {
        false
    }

    /// The name that the client gave itself, which selects its quotas. Must be cheap: the driver asks after every step.
    fn client_id(&self) -> &str {
        ""
    }

    /// The bytes of the message that the input of a [`Command::Coordinator`] carries, such as a will or a reply.
    /// These bytes count as published. By default the whole input counts.
    fn message_bytes(&self, input: &[u8]) -> usize {
        input.len()
    }

    /// The counters of a protocol with channels. Must be cheap: the driver asks after every step.
    fn activity(&self) -> Option<Activity> {
        None
    }

    /// Bytes taken from the input and not yet submitted. They count against the node's request memory.
    fn arriving_bytes(&self) -> usize {
        0
    }

    /// The part of [`Session::arriving_bytes`] whose request is incomplete. The driver sets the client a deadline.
    fn unfinished_bytes(&self) -> usize {
        0
    }

    /// Bytes of records held for the client. They count against the node's fetch memory.
    fn held_bytes(&self) -> usize;

    /// True if a closing connection should skip the open reply. Such a reply depends on other clients and may take
    /// minutes, or its request must not outlive the connection, like Kafka's InitProducerId.
    fn waits_for_others(&self) -> bool {
        false
    }
}

/// The byte layer, for protocols that frame a TCP stream themselves.
pub trait Stream: Session {
    /// The driver takes at most this much output ahead of the socket. The session must throttle on the remainder.
    const OUTPUT_AHEAD_BYTES_MAX: usize = 256 * 1024;
    /// The names under which every listener also takes the stream through WebSocket, the preferred name first.
    /// The driver recognizes WebSocket by the first byte, so the protocol itself must not begin with `G`.
    const WEBSOCKET_SUBPROTOCOLS: &[&str] = &[];
    /// True makes the driver free its queues whenever the connection waits, at two allocations for each wakeup.
    const IS_MOSTLY_IDLE: bool = false;

    /// Consumes whole frames from the front of `input` and leaves the rest. Stops early at a bound.
    ///
    /// The session counts each request and each expansion with [`crate::memory::ClientMemory::spend`], and stops once
    /// the turn is spent.
    fn handle_input(&mut self, now: Now, catalog: &Catalog, input: &mut BytesMut);

    /// The next bytes for the client.
    fn poll_output(&mut self, now: Now) -> Option<Bytes>;

    /// All output so far has left the node, except for the last `unsent_count` chunks.
    /// [`Session::handle_end`] treats those chunks as dropped.
    fn handle_sent(&mut self, _unsent_count: usize) {}

    /// True once the client has chosen how long it may be silent. The driver then sends no TCP probes, which
    /// would wake a sleeping device or cut it off.
    fn may_sleep(&self) -> bool {
        false
    }

    /// True while the session takes no input because a request waits for as long as its client has chosen. The driver
    /// does not read then, so it watches the socket for the client's close instead, and drops the unread requests.
    ///
    /// Never true under backpressure: a client may publish and close, and its unread messages must still arrive.
    fn is_blocked_by_long_poll(&self) -> bool {
        false
    }
}

/// The decoded layer, for protocols whose transport does the framing, such as gRPC.
///
/// A call gets any number of parts, at any later time, and ends with one last part. Parts of calls may interleave.
pub trait Machine: Session {
    type Request: Send;
    type Answer: Send;

    /// Starts a call, or adds a message to an open call whose client streams.
    fn handle_request(&mut self, now: Now, catalog: &Catalog, call: CallId, request: Self::Request);

    /// The client abandoned a call. The machine emits no further part for it. Unknown calls are ignored.
    ///
    /// This may follow the call's last part, if the transport has dropped that part.
    fn handle_cancel(&mut self, now: Now, call: CallId);

    /// The last part of this call has left the node.
    fn handle_delivered(&mut self, _call: CallId) {}

    /// The next part. The driver polls only as fast as the client reads, and the machine must throttle on the rest.
    fn poll_answer(&mut self) -> Option<Part<Self::Answer>>;
}

/// Names one call to a [`Machine`]. The transport picks the id, like a stream id of HTTP/2.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(pub u64);

/// One part of the answer to a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part<A> {
    pub call: CallId,
    pub answer: A,
    pub is_last: bool,
}

/// The quotas that a driver can enforce only with the session's help. `None` means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// The records of one second. The delay after a much larger answer would outlast the client's timeout.
    pub answer_bytes_max: Option<u32>,
    /// The part of a channel quota that the other connections leave to this session.
    pub channels_max: Option<u32>,
}

/// A command on its way to a shard.
#[derive(Clone, Debug)]
pub struct Submission {
    pub shard: ShardId,
    /// The kernel authorizes the command against this context: the connection's, or that of one signed request.
    pub ctx: Arc<Ctx>,
    /// Comes back in [`Event::Reply`].
    pub request_id: RequestId,
    pub command: Command,
}

/// Input to a session from the broker.
#[derive(Debug)]
pub enum Event {
    /// A shard's reply to a command.
    Reply(RequestId, Reply),
    /// A watched partition has new records.
    Wake(u64),
    /// Queues delivered records to the session's consumers.
    Records(Vec<Delivery>),
    Notice(Notice),
    /// The TLS handshake verified a client certificate with this common name. Arrives before the first input.
    Certificate(Arc<str>),
    /// The answer to the oldest open request.
    DriverReply(DriverReply),
    /// Users, grants or namespace settings changed after the session entered its namespace.
    /// The session must use the new context from now on, or close.
    Access(Result<Arc<Ctx>, Revocation>),
    /// An operator or the node closes the connection for this reason.
    Disconnect(Arc<str>),
    /// Other clients wait for memory. The session should send the records that it is accumulating.
    MemoryPressure,
    /// A shard that the session has used changed its owner, or the link to that owner broke.
    ///
    /// The shard has forgotten the session, as after [`Command::Gone`]: its watches, consumers and exclusive queues.
    /// Error replies to the lost commands precede this event. `NotOwner` means that a command had no effect, and
    /// `LogFailed` or `Storage` that its outcome is unknown. Later commands reach the next owner.
    ShardLost(ShardId),
}

/// The reason why a session ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Close {
    /// The client left in the way that the protocol prescribes.
    Done,
    /// A shard or a partition has moved, and the client can go on only with a new connection. The text goes to the log.
    Reconnect(String),
    /// The broker ended the session. The text goes to the log as a warning.
    Fault(String),
}

/// Requests of one kind that finished together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Served {
    /// The protocol's name for the request.
    pub api: &'static str,
    /// The protocol's first error code in the answer; 0 means success.
    pub error_code: i32,
    /// More than 1 if the head batched requests into one command.
    pub count: u32,
    /// Time from the request's last byte until its answer was queued.
    pub took_us: u64,
}

/// The use of a multiplexed connection. The first two fields are current levels, and the other fields only grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    pub channels: u64,
    /// Open channels that have published.
    pub publishers: u64,
    pub channels_opened: u64,
    /// Publishes whose sender asked for a confirmation.
    pub confirms_requested: u64,
    pub confirmed: u64,
    /// Unroutable publishes that went back to their sender.
    pub returned: u64,
    /// The other unroutable publishes.
    pub dropped: u64,
    /// Requests for one message that found none.
    pub empty_polls: u64,
    /// The sum of the published bodies.
    pub body_bytes: u64,
    /// The publishes up to each of [`Activity::BODY_BYTES_BOUNDS`], and beyond the last bound. These counts wrap.
    pub body_counts: [u32; Activity::BODY_BYTES_BOUNDS.len() + 1],
}

impl Activity {
    pub const BODY_BYTES_BOUNDS: [usize; 8] =
        [100, 1_000, 10_000, 100_000, 1_000_000, 10_000_000, 50_000_000, 100_000_000];

    #[inline]
    pub fn count_body(&mut self, bytes: usize) {
        let at = Activity::BODY_BYTES_BOUNDS.iter().take_while(|bound| bytes > **bound).count();
        self.body_counts[at] = self.body_counts[at].wrapping_add(1);
        self.body_bytes += bytes as u64;
    }
}
