// SPDX-License-Identifier: Apache-2.0
//! Tests of the pure parts of `ops`, through their public functions.

mod advisor;
