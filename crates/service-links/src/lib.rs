// SPDX-License-Identifier: Apache-2.0
//! Links between sites: their definitions, and both ends of the protocol that carries mirrors and copies.
//!
//! Must not know: any head, sockets, or another broker's protocol.
