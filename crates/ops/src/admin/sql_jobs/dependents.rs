// SPDX-License-Identifier: Apache-2.0
//! The objects that would fail, or silently stand still, without another object.
//!
//! A plain view looks its inputs up by name in each query. A job has a copy of its sources and plain views, and so
//! depends only on the materialized views whose topics it reads.

use super::{home_shard, noun};
use crate::admin::{Admin, AdminError, Result, Scope};
use service_sql::message::{Request, Shown};
use sql_api::job::{Kind, Object};

fn depends_on(reader: &Object, read: &Object) -> bool {
    let inputs = &reader.definition.inputs;
    match (reader.definition.kind, read.definition.kind) {
        (Kind::Source | Kind::Table, _) | (_, Kind::Table) => false,
        (Kind::PlainView, _) => reader.name != read.name && inputs.contains(&read.name),
        (Kind::Sink | Kind::View, kind) => kind == Kind::View && inputs.contains(&read.definition.topic),
    }
}

/// Puts each object after the objects that it depends on, so that the reverse order can drop them all.
pub fn in_order_of_creation(objects: Vec<Shown>) -> Vec<Shown> {
    let mut ordered = Vec::new();
    let mut left = objects;
    left.reverse();
    let mut path = Vec::new();
    while let Some(reader) = path.pop().or_else(|| left.pop()) {
        match left.iter().position(|read| depends_on(&reader.object, &read.object)) {
            Some(at) => path.extend([reader, left.remove(at)]),
            None => ordered.push(reader),
        }
    }
    ordered
}

impl Admin {
    /// `change` completes the words "the view cannot".
    pub(super) async fn refuse_with_dependents(&self, scope: &Scope, object: &Object, change: &str) -> Result<()> {
        let mut readers = home_shard::objects(scope, &Request::List).await?;
        readers.retain(|reader| depends_on(&reader.object, object));
        let named = |object: &Object| format!("the {} {:?}", noun(object.definition.kind), object.name);
        let reader = match readers.iter().find(|reader| self.sees(scope, reader)) {
            Some(reader) => named(&reader.object),
            None if readers.is_empty() => return Ok(()),
            None => "another user's job or view".to_owned(),
        };
        let object = named(object);
        Err(AdminError::conflict(format!(
            "{object} cannot {change}, because {reader} reads it; drop that reader first"
        )))
    }
}
