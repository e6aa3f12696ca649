// SPDX-License-Identifier: Apache-2.0
//! Asks the MQTT coordinator, and joins the chunks of a list into one page.
//!
//! A page continues where the previous page has ended, and counts nothing. A walk over a whole list therefore reads
//! each row once, however long the list is.
//!
//! Invariant: a cursor names only a row that the caller has seen.

use crate::v1::call::{Call, LIMIT};
use crate::v1::lists::List;
use head_mqtt::inspect::{self, Answer, Inquiry, Position, RowPage};
use kernel::{Command, Reply};
use model::base64;
use ops::admin::listing::Row;
use ops::admin::{AdminError, Result, Scope};
use ops::api::operation::Parameter;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::ser::{Serialize, SerializeMap, Serializer};
use std::borrow::Cow;

/// A page ends early once the chunks that gave it rows have this size.
const PAGE_BYTES_MAX: usize = 2 * 1024 * 1024;

pub const PAGE: &[Parameter] = &[LIMIT, Parameter::of::<String>("after", "The `next_after` of the previous page.")];

/// One page of a list.
pub struct Rows<T> {
    pub rows: Vec<T>,
    pub next_after: Option<String>,
}

/// Returns the coordinator's answer, and its size.
async fn ask_sized<T: Answer>(scope: &Scope, command: Command) -> Result<(T, usize)> {
    let Reply::Coordinated(answer) = scope.ask(command).await? else { return Err(AdminError::wrong_reply()) };
    let answer = answer?;
    Ok((inspect::read(&answer).ok_or_else(AdminError::wrong_reply)?, answer.len()))
}

pub async fn ask<T: Answer>(scope: &Scope, request: impl Into<Command>) -> Result<T> {
    Ok(ask_sized(scope, request.into()).await?.0)
}

/// Collects the page that the call's [`PAGE`] parameters select, from the rows that are `wanted`.
pub async fn page<T: Answer>(
    call: &Call<'_>,
    scope: &Scope,
    inquiry: impl Fn(Position) -> Inquiry,
    wanted: impl Fn(&T) -> bool,
) -> Result<Rows<T>> {
    let after = base64::read_id(call.text("after").unwrap_or_default());
    let mut last = after.ok_or_else(|| AdminError::invalid("after is not the next_after of a page"))?;
    let limit = call.limit()?;
    let mut rows = Vec::new();
    let mut bytes = 0;
    let mut next = Some(last.clone());
    while let Some(from) = next {
        let (page, chunk_bytes): (RowPage<T>, _) = ask_sized(scope, inquiry(from).into()).await?;
        let count_before = rows.len();
        for (position, row) in page.rows.into_iter().filter(|(_, row)| wanted(row)) {
            if rows.len() == limit || bytes >= PAGE_BYTES_MAX {
                return Ok(Rows { rows, next_after: Some(base64::write_id(&last)) });
            }
            rows.push(row);
            last = position;
        }
        if rows.len() > count_before {
            bytes += chunk_bytes;
        }
        next = page.next;
    }
    Ok(Rows { rows, next_after: None })
}

impl<T> Rows<T> {
    pub fn map<U>(self, build: impl FnMut(T) -> U) -> Rows<U> {
        Rows { rows: self.rows.into_iter().map(build).collect(), next_after: self.next_after }
    }
}

impl<T: Row> List for Rows<T> {
    type Row = T;

    fn rows(&mut self) -> &mut Vec<T> {
        &mut self.rows
    }
}

impl<T: Row> Serialize for Rows<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        let mut page = serializer.serialize_map(Some(2))?;
        page.serialize_entry(T::PLURAL, &self.rows)?;
        page.serialize_entry("next_after", &self.next_after)?;
        page.end()
    }
}

impl<T: Row> JsonSchema for Rows<T> {
    fn schema_name() -> Cow<'static, str> {
        format!("{}sAnswer", T::schema_name()).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let row = generator.subschema_for::<T>();
        json_schema!({
            "type": "object",
            "description": "One page of a list. A page may have fewer rows than the limit, and still not be the last.",
            "properties": {
                (T::PLURAL): { "description": "The rows of this page.", "type": "array", "items": row },
                "next_after": {
                    "description": "The `after` of the next page; null on the last page.",
                    "type": ["string", "null"],
                },
            },
            "required": [T::PLURAL, "next_after"],
        })
    }
}
