// SPDX-License-Identifier: Apache-2.0
//! The shop's schemas, and the Avro encoding of a shipment.

use super::{ORDERS_SUBJECT, SHIPMENTS_SUBJECT};
use crate::outcome::CommandError;
use crate::remote::api::{Api, parse};
use model::varint;
use serde_json::json;

const ORDER: &str = r#"{"title": "Order", "type": "object", "required": ["id", "cents"], "properties": {
    "id": {"type": "string"}, "customer": {"type": "string"}, "item": {"type": "string"},
    "quantity": {"type": "integer"}, "cents": {"type": "integer"}}}"#;
const SHIPMENT_FIELDS: &str = r#"{"name": "order", "type": "string"}, {"name": "grams", "type": "int"}"#;
/// The second version adds this field.
const CARRIER_FIELD: &str = r#"{"name": "carrier", "type": "string", "default": "post"}"#;
const CARRIERS: [&str; 3] = ["post", "courier", "bicycle"];

/// Registers all schemas, and returns the id of the shipments' second version.
pub fn register(api: &Api) -> Result<u32, CommandError> {
    let add = |subject: &str, format: &str, schema: &str| -> Result<u32, CommandError> {
        let body = json!({ "format": format, "schema": schema });
        parse(api.call(subject, "POST", &format!("subjects/{subject}/versions"), Some(&body))?["version"]["id"].take())
    };
    let shipment = |fields: &str| format!(r#"{{"type": "record", "name": "demo.Shipment", "fields": [{fields}]}}"#);
    add(ORDERS_SUBJECT, "JSON", ORDER)?;
    add(SHIPMENTS_SUBJECT, "AVRO", &shipment(SHIPMENT_FIELDS))?;
    add(SHIPMENTS_SUBJECT, "AVRO", &shipment(&format!("{SHIPMENT_FIELDS}, {CARRIER_FIELD}")))
}

/// Byte 0, the id, and the fields in Avro's binary encoding.
pub fn shipment(schema_id: u32, order: u64) -> Vec<u8> {
    let put_text = |bytes: &mut Vec<u8>, text: &str| {
        varint::write_i64(bytes, text.len() as i64);
        bytes.extend_from_slice(text.as_bytes());
    };
    let mut bytes = [&[0][..], &schema_id.to_be_bytes()].concat();
    put_text(&mut bytes, &format!("order-{order}"));
    varint::write_i64(&mut bytes, 250 + (order * 37 % 2_000) as i64);
    put_text(&mut bytes, CARRIERS[order as usize % CARRIERS.len()]);
    bytes
}
