// SPDX-License-Identifier: Apache-2.0

mod cases;
mod continuous;
mod decoding;
mod dialect;
mod rig;
mod sandbox;
mod spilling;
mod tables;
