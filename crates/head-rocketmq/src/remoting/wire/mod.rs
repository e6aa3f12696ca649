// SPDX-License-Identifier: Apache-2.0
//! The bytes of the Remoting protocol. Must not know: the meaning of any request.

pub mod code;
mod fields;
mod frame;
mod json_header;
mod reader;
pub mod stored;

pub use fields::Fields;
pub use frame::{Encoding, FRAME_BYTES_MAX, Frame, ONE_WAY, RESPONSE, ReturnAddress, VERSION};
pub use reader::Malformed;
