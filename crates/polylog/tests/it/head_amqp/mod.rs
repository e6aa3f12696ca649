// SPDX-License-Identifier: Apache-2.0
//! Tests of AMQP against the real binary.

mod amqp;
mod amqp_parity;
mod bindings;
