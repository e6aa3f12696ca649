// SPDX-License-Identifier: Apache-2.0
//! Messages over HTTP/1.1: a plain API, CloudEvents, server-sent events, SQS, SNS and EventBridge.
//!
//! ```text
//! bytes -> http1 -> Request -> origins -> login -+-> api -+-> Response -> http1 -> bytes
//!                                                +-> sqs -+
//!                                                +-> sns -+
//! ```
//! Must not know: other heads, sockets, clocks. `docs/internals/http-head.md` explains the design.

pub mod api;
pub mod call;
pub mod cloud_events;
pub mod errors;
mod eventbridge;
mod head;
pub mod http1;
mod inbound;
mod login;
pub mod message;
mod origins;
mod output;
pub mod receipt;
pub mod record;
mod serve;
mod session;
mod settings;
pub mod sigv4;
pub mod sns;
pub mod sqs;

pub use call::Call;
pub use head::Web;
pub use message::{Request, Response};
pub use session::Session;
pub use settings::Settings;

/// The protocol's name in settings, metrics and logs. `http` is the administration.
pub const NAME: &str = "web";
pub const ORIGIN: kernel::api::origin::Origin = kernel::api::origin::Origin::of_head(5);
