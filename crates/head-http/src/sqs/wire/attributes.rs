// SPDX-License-Identifier: Apache-2.0
//! The typed attributes of a message, and the MD5 digests that SDKs verify.
//!
//! Must not know: which names and types are valid, or how a record stores an attribute.
//! Source: Amazon SQS Developer Guide, "Calculating the MD5 message digest for message attributes".

use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Attributes by name, in the order of their digest.
pub type MessageAttributes = BTreeMap<String, AttributeValue>;

/// A valid attribute has exactly one of the two values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct AttributeValue {
    /// `String`, `Number` or `Binary`, with an optional suffix such as `.float`. Empty if the request has no type.
    pub data_type: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub string_value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none", with = "blob")]
    pub binary_value: Option<Vec<u8>>,
}

/// Returns the digest in lowercase hexadecimal.
pub fn md5_of_body(body: &str) -> String {
    hex(Md5::new_with_prefix(body))
}

/// Returns the digest in lowercase hexadecimal, or `None` without attributes.
pub fn md5_of_attributes(attributes: &MessageAttributes) -> Option<String> {
    if attributes.is_empty() {
        return None;
    }
    let add = |md5: Md5, bytes: &[u8]| md5.chain_update((bytes.len() as u32).to_be_bytes()).chain_update(bytes);
    let md5 = attributes.iter().fold(Md5::new(), |md5, (name, value)| {
        let md5 = add(add(md5, name.as_bytes()), value.data_type.as_bytes());
        match (&value.string_value, &value.binary_value) {
            (Some(text), _) => add(md5.chain_update([1]), text.as_bytes()),
            (None, Some(bytes)) => add(md5.chain_update([2]), bytes),
            (None, None) => md5,
        }
    });
    Some(hex(md5))
}

fn hex(md5: Md5) -> String {
    format!("{:032x}", u128::from_be_bytes(md5.finalize().into()))
}

/// Both codecs write bytes in base64.
mod blob {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<S: Serializer>(bytes: &Option<Vec<u8>>, to: S) -> Result<S::Ok, S::Error> {
        bytes.as_ref().map(|bytes| STANDARD.encode(bytes)).serialize(to)
    }

    pub fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Option<Vec<u8>>, D::Error> {
        let bytes = Option::<String>::deserialize(from)?.map(|text| STANDARD.decode(text));
        bytes.transpose().map_err(|_| D::Error::custom("a BinaryValue must be base64"))
    }
}
