// SPDX-License-Identifier: Apache-2.0
//! The write path: collects entries in the open frame, and holds replies and deliveries until that frame is durable.

pub(super) mod deliveries;
pub(super) mod early_replies;
pub(super) mod frame;
pub(super) mod markers;
pub(super) mod release;
pub(super) mod spare_bodies;
pub(super) mod transfers;
pub(super) mod written;
