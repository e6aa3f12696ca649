// SPDX-License-Identifier: Apache-2.0
//! Raw RocketMQ clients for the remoting protocol and for gRPC.
//!
//! Must not know: the head's codec.

pub mod grpc;
mod http2;
pub mod link;
pub mod remoting;
