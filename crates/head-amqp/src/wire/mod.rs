// SPDX-License-Identifier: Apache-2.0
//! The codec: bytes to frames, methods, properties and tables, and back.
//!
//! Owns: framing, the field types, every method of AMQP 0-9-1 with RabbitMQ's extensions, the basic properties.
//! Must not know: the kernel, sessions, the meaning of any method.
//!
//! Decoding is zero-copy: strings, tables and bodies are slices of the input. A table is validated once, without
//! recursion, then iterated in place and forwarded unchanged. Encoding writes straight into the output buffer.
//!
//! Source: the AMQP 0-9-1 specification, RabbitMQ's method table, and its errata on field types.

pub mod field;
pub mod frame;
pub mod methods;
pub mod properties;
pub mod reader;
#[cfg(test)]
pub mod sample;
pub mod short_string;
pub mod table;
pub mod writer;

pub use field::Field;
pub use frame::{ContentHeader, Frame, FrameError};
pub use methods::{Method, MethodId};
pub use properties::Properties;
pub use reader::{Malformed, Reader};
pub use short_string::ShortString;
pub use table::{Array, RawField, Table, TableWriter, Value};
pub use writer::Writer;
