// SPDX-License-Identifier: Apache-2.0
//! Amazon SQS.

pub mod wire;
