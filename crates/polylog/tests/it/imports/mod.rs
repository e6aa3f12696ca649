// SPDX-License-Identifier: Apache-2.0
//! Links to other brokers. A second Polylog plays the other broker; the conformance suites use the real ones.

mod logs;
