// SPDX-License-Identifier: Apache-2.0

mod cases;
mod continuous;
mod decoding;
mod rig;
mod sandbox;
mod spilling;
mod tables;
