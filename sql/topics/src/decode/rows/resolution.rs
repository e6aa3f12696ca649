// SPDX-License-Identifier: Apache-2.0
//! Decides, once for each writer's schema, which field of that schema each column names.
//!
//! Invariant: a column takes the field of its own name if there is one, and no field feeds two columns. Only then do
//! aliases of either side, Protobuf's numbers and another case count.

use super::{ROOT, Rows, Shape};
use crate::decode::logical::Logical;
use crate::decode::remarks::Remark;
use crate::decode::writer::WriterType;
use schemas::Field;

/// The relation of a writer's schema to the schema that gave the columns.
#[derive(Clone, Copy, PartialEq)]
pub(in crate::decode) enum Version<'a> {
    /// An older version, the same version, or a schema for columns that no schema gave.
    Known,
    /// A later version, which may have dropped a field that a job still reads.
    Newer,
    /// A Protobuf message of this other name, whose numbers mean other fields.
    OtherMessage(&'a str),
    /// The schema of a key, which has only some of the columns, under its own numbers.
    Key,
}

pub(in crate::decode) struct Resolution {
    /// For each struct column, the writer's name of each member. Empty where the writer has no struct.
    pub(super) names: Vec<Vec<Option<String>>>,
    /// For each column.
    pub(super) logicals: Vec<Logical>,
    pub(super) uses_defaults: bool,
    /// The error of every record with this schema.
    pub(super) error: Option<String>,
}

impl Rows {
    pub fn resolve(&mut self, written: &WriterType, version: Version<'_>) -> Resolution {
        let mut resolution = Resolution {
            names: vec![Vec::new(); self.columns.len()],
            logicals: vec![Logical::None; self.columns.len()],
            uses_defaults: !matches!(version, Version::OtherMessage(_)),
            error: None,
        };
        let start = match (version, written, &self.key[..]) {
            (Version::Key, WriterType::Plain(..), [only]) => *only,
            (Version::Key, ..) => ROOT,
            _ => self.body_column(),
        };
        self.resolve_column(start, written, version, &mut resolution);
        resolution
    }

    /// Recurses as deep as the column's type.
    fn resolve_column(&mut self, at: usize, written: &WriterType, version: Version<'_>, resolution: &mut Resolution) {
        let fields = match (&self.columns[at].shape, written) {
            (Shape::Struct(_), WriterType::Struct(fields)) => fields,
            (Shape::List { items: child, .. }, WriterType::List(inner))
            | (Shape::Map { values: child, .. }, WriterType::Map(inner)) => {
                return self.resolve_column(*child, inner, version, resolution);
            }
            (_, WriterType::Plain(_, logical)) => return resolution.logicals[at] = *logical,
            _ => return,
        };
        for (index, source) in self.sources(at, fields, version).into_iter().enumerate() {
            resolution.names[at].push(source.map(|source| fields[source].0.name.clone()));
            let member = &self.members(at)[index];
            let Some(child) = member.column else { continue };
            let has_default = member.field.default.is_some();
            let path = &self.columns[child].path;
            match (source, version) {
                (Some(source), _) => self.resolve_column(child, &fields[source].1, version, resolution),
                (None, Version::Key) => {}
                (None, _) if self.key.contains(&child) => {}
                (None, Version::Known) if has_default => {}
                (None, Version::OtherMessage(name)) => {
                    resolution.error.get_or_insert_with(|| format!("the record's message {name} has no field {path}"));
                }
                (None, Version::Newer) if !has_default => {
                    resolution.error.get_or_insert_with(|| format!("the record's newer schema has no field {path}"));
                }
                (None, Version::Known | Version::Newer) => self.columns[child].remarks.add(Remark::NotWritten),
            }
        }
    }

    /// For each member of a struct column, the position of its field among the writer's fields.
    fn sources(&self, at: usize, fields: &[(Field, WriterType)], version: Version<'_>) -> Vec<Option<usize>> {
        type Rule<'a> = &'a dyn Fn(&Field, &Field) -> bool;
        let shares_numbers = matches!(version, Version::Known | Version::Newer);
        let rules: [Rule<'_>; 4] = [
            &|own, written| own.name == written.name,
            &|own, written| own.aliases.contains(&written.name) || written.aliases.contains(&own.name),
            &|own, written| shares_numbers && own.number.is_some() && own.number == written.number,
            &|own, written| {
                let mut names = [&written.name].into_iter().chain(&written.aliases);
                self.ignores_case && names.any(|name| own.name.eq_ignore_ascii_case(name))
            },
        ];
        let members = self.members(at);
        let mut sources = vec![None; members.len()];
        let mut free: Vec<usize> = (0..fields.len()).collect();
        for rule in rules {
            for (member, source) in members.iter().zip(&mut sources).filter(|(_, source)| source.is_none()) {
                *source = free.iter().position(|it| rule(&member.field, &fields[*it].0)).map(|it| free.remove(it));
            }
        }
        sources
    }
}
