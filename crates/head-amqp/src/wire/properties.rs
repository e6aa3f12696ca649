// SPDX-License-Identifier: Apache-2.0
//! Message properties (class `basic`).
//!
//! Layout: `flags u16 | the flagged fields, in order`. The highest bit is the first property. The lowest bit announces
//! more flags, which no 0-9-1 class needs. Unknown flags are rejected, because their fields cannot be skipped.

use super::{Field, Malformed, Reader, ShortString, Table, Writer};
use bytes::Bytes;

macro_rules! properties {
    ($( $flag:literal $field:ident : $type:ty, )*) => {
        /// A message's properties. Field names follow the specification, except that `type` is `kind`.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct Properties {
            $( pub $field: Option<$type>, )*
        }

        const KNOWN: u16 = $( 1 << $flag )|*;

        impl Field for Properties {
            fn read(reader: &mut Reader) -> Result<Properties, Malformed> {
                let flags = reader.u16()?;
                if flags & !KNOWN != 0 {
                    return Err(Malformed::Property);
                }
                Ok(Properties {
                    $( $field: if flags & (1 << $flag) != 0 { Some(<$type as Field>::read(reader)?) } else { None }, )*
                })
            }

            fn write(&self, writer: &mut Writer<'_>) {
                let mut flags = 0;
                $( flags |= u16::from(self.$field.is_some()) << $flag; )*
                writer.u16(flags);
                $( if let Some(value) = &self.$field { value.write(writer); } )*
            }
        }

        #[cfg(test)]
        impl Properties {
            pub fn sample(sampler: &mut super::sample::Sampler) -> Properties {
                use super::sample::Sample;
                Properties { $( $field: bool::sample(sampler).then(|| <$type>::sample(sampler)), )* }
            }

            /// Formats the properties as a script line.
            pub fn show(&self) -> String {
                let mut line = super::sample::Line::new("properties");
                $( if let Some(value) = &self.$field { line.show_always(stringify!($field), value); } )*
                line.into_text()
            }

            /// Parses a script line.
            pub fn parse(text: &str) -> Properties {
                let mut line = super::sample::Line::parse(text);
                let properties = Properties { $( $field: line.take_optional(stringify!($field)), )* };
                line.expect_empty();
                properties
            }
        }
    };
}

properties! {
    15 content_type: ShortString,
    14 content_encoding: ShortString,
    13 headers: Table,
    12 delivery_mode: u8,
    11 priority: u8,
    10 correlation_id: ShortString,
    9 reply_to: ShortString,
    8 expiration: ShortString,
    7 message_id: ShortString,
    6 timestamp: u64,
    5 kind: ShortString,
    4 user_id: ShortString,
    3 app_id: ShortString,
    2 cluster_id: ShortString,
}

impl Properties {
    /// Decodes all of `bytes`.
    ///
    /// # Errors
    /// [`Malformed`]: the encoding is invalid.
    pub fn new(bytes: Bytes) -> Result<Properties, Malformed> {
        let mut reader = Reader::new(bytes);
        let properties = Properties::read(&mut reader)?;
        if reader.rest().is_empty() { Ok(properties) } else { Err(Malformed::TooLong) }
    }
}
