// SPDX-License-Identifier: Apache-2.0
//! Whether one Avro schema reads all data of another ("Schema Resolution" in the specification).
//!
//! Owns: the rules, and the codes that Java's library gives to their breaches.
//! Must not know: compatibility levels.
//!
//! As in Confluent's registry, logical types and namespaces do not count. Unlike there, no alias may lose a field.

use super::{Avro, Field, Name, Node};
use crate::findings::Findings;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) fn compare(reader: &Avro, writer: &Avro, findings: &mut Findings) {
    Sides { reader: &reader.nodes, writer: &writer.nodes }.compare(reader.root, writer.root, findings);
}

#[derive(Clone, Copy)]
struct Sides<'a> {
    reader: &'a [Node],
    writer: &'a [Node],
}

impl Sides<'_> {
    fn compare(self, reader: usize, writer: usize, findings: &mut Findings) {
        let reading = &self.reader[reader];
        let written = &self.writer[writer];
        if !findings.proceed(2) || reads_primitive(reading, written) {
            return;
        }
        match (reading, written) {
            (_, Node::Union(branches)) => {
                for branch in branches {
                    if !findings.proceed(1) {
                        return;
                    }
                    self.compare(reader, *branch, findings);
                }
            }
            (Node::Union(branches), _) => self.union(branches, writer, findings),
            _ if std::mem::discriminant(reading) != std::mem::discriminant(written) => {
                let reading = reading.label();
                let written = written.label();
                findings
                    .report("TYPE_MISMATCH", format_args!("the reader's {reading} cannot read the writer's {written}"));
            }
            _ => findings.pair(vec![reader, writer], |findings| self.same_kind(reading, written, findings)),
        }
    }

    fn union(self, branches: &[usize], writer: usize, findings: &mut Findings) {
        let written = &self.writer[writer];
        let is_candidate = |branch: &usize| match (self.reader[*branch].name(), written.name()) {
            (Some(reading), Some(written)) => reads_name(reading, written),
            (None, None) => {
                self.reader[*branch].label() == written.label() || reads_primitive(&self.reader[*branch], written)
            }
            _ => false,
        };
        if !findings.proceed(2 * branches.len()) {
            return;
        }
        match branches.iter().copied().filter(is_candidate).collect::<Vec<_>>()[..] {
            // The fault inside the only candidate says more than a fault of the union.
            [only] => self.compare(only, writer, findings),
            ref several if several.iter().any(|one| findings.trial(|trial| self.compare(*one, writer, trial))) => {}
            _ => {
                let label = written.label();
                findings.report("MISSING_UNION_BRANCH", format_args!("no branch of the reader's union reads {label}"));
            }
        }
    }

    fn same_kind(self, reading: &Node, written: &Node, findings: &mut Findings) {
        if let (Some(reading), Some(written)) = (reading.name(), written.name())
            && !reads_name(reading, written)
        {
            let reading = &reading.full;
            let written = &written.full;
            findings.report(
                "NAME_MISMATCH",
                format_args!("the reader's {reading} has no alias for the writer's {written}"),
            );
        }
        match (reading, written) {
            (Node::Array(reader), Node::Array(writer)) => {
                findings.at("items", |inner| self.compare(*reader, *writer, inner))
            }
            (Node::Map(reader), Node::Map(writer)) => {
                findings.at("values", |inner| self.compare(*reader, *writer, inner))
            }
            (Node::Fixed { size: reader, .. }, Node::Fixed { size: writer, .. }) if reader != writer => {
                findings
                    .report("FIXED_SIZE_MISMATCH", format_args!("the reader has {reader} bytes, the writer {writer}"));
            }
            (Node::Enum { symbols: reader, has_default: false, .. }, Node::Enum { symbols: writer, .. }) => {
                symbols(reader, writer, findings);
            }
            (Node::Record { fields: reader, .. }, Node::Record { fields: writer, .. }) => {
                self.fields(reader, writer, findings)
            }
            _ => {}
        }
    }

    fn fields(self, reader: &[Field], writer: &[Field], findings: &mut Findings) {
        let alias_count: usize = writer.iter().map(|field| field.aliases.len()).sum();
        if !findings.proceed(8 * (reader.len() + writer.len() + alias_count)) {
            return;
        }
        let written: BTreeMap<_, _> = writer.iter().map(|field| (&field.name, field.node)).collect();
        let read: BTreeSet<_> = reader.iter().map(|field| &field.name).collect();
        let unread = writer.iter().filter(|field| !read.contains(&field.name));
        let former_names: BTreeSet<_> = unread.flat_map(|field| &field.aliases).collect();
        for field in reader {
            if !findings.proceed(8 * (1 + field.aliases.len())) {
                return;
            }
            let mut sources =
                [&field.name].into_iter().chain(&field.aliases).filter_map(|it| written.get_key_value(it));
            findings.at(&field.name, |inner| match sources.next() {
                Some((first, _)) if sources.any(|(other, _)| other != first && !read.contains(other)) => {
                    inner.report("FIELDS_MERGED", "the aliases give this field several fields of the writer");
                }
                Some((_, source)) => self.compare(field.node, *source, inner),
                // Avro's libraries follow only the reader's aliases.
                None if field.default.is_some() && former_names.contains(&field.name) => {
                    inner.report("FIELD_RENAMED", "the writer has renamed this field, so the reader gets its default");
                }
                None if field.default.is_some() => {}
                None => inner.report(
                    "READER_FIELD_MISSING_DEFAULT_VALUE",
                    "the writer lacks this field, and the reader has no default for the field",
                ),
            });
        }
    }
}

fn symbols(reader: &[String], writer: &[String], findings: &mut Findings) {
    if !findings.proceed(8 * (reader.len() + writer.len())) {
        return;
    }
    let known: BTreeSet<_> = reader.iter().collect();
    let missing: Vec<_> = writer.iter().filter(|symbol| !known.contains(symbol)).take(5).map(String::as_str).collect();
    if !missing.is_empty() {
        let missing = missing.join(", ");
        findings.report("MISSING_ENUM_SYMBOLS", format_args!("the reader's enum has no default, and lacks {missing}"));
    }
}

fn reads_name(reader: &Name, writer: &Name) -> bool {
    reader.short() == writer.short() || reader.aliases.binary_search(&writer.full).is_ok()
}

fn reads_primitive(reader: &Node, writer: &Node) -> bool {
    matches!(
        (reader, writer),
        (Node::Null, Node::Null)
            | (Node::Boolean, Node::Boolean)
            | (Node::Int(_), Node::Int(_))
            | (Node::Long(_), Node::Int(_) | Node::Long(_))
            | (Node::Float, Node::Int(_) | Node::Long(_) | Node::Float)
            | (Node::Double, Node::Int(_) | Node::Long(_) | Node::Float | Node::Double)
            | (Node::Text | Node::Bytes(_), Node::Text | Node::Bytes(_))
    )
}
