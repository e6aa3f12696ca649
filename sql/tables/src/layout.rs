// SPDX-License-Identifier: Apache-2.0
//! A table's layouts: the columns by which a data file was decoded, and the Iceberg schema that stores them.
//!
//! The property `polylog.layout.N` holds layout N, and `polylog.layout` the number of the current layout.
//! Invariants: a layout never changes. A field keeps its id as long as Iceberg allows the change of its type.
//! Must not know: files, or which types can be joined. Source: Apache Iceberg's table specification, schema evolution.

use crate::error::{Result, TableError};
use crate::evolution::{self, FIELDS_MAX, OnConflict};
use crate::folder::Folder;
use crate::table::Table;
use iceberg::spec::{
    FormatVersion, ListType, MapType, NestedField, NestedFieldRef, PartitionSpec, PrimitiveType, Schema, SchemaRef,
    SortOrder, StructType, TableMetadataBuilder, Transform, Type as Stored,
};
use schemas::{Field, Type};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::Arc;
use topics::{Columns, Origin, SystemColumn};

/// The table's name for SQL's `_partition`, which Iceberg reserves for itself.
pub const PARTITION: &str = "_topic_partition";
pub const ENVELOPE: &str = "_envelope";
pub const DAY: &str = "_timestamp_day";
const CURRENT: &str = "polylog.layout";
/// Precedes the current number in a keyed table. Version 0.2.0 then stops, and appends no rows without their deletes.
const KEYED: &str = "keyed-";
/// Every commit writes all layouts again. Beyond this size the columns stay as they are.
const LAYOUT_BYTES_MAX: usize = 4 << 20;

#[derive(Clone, Debug)]
pub struct Layout {
    pub number: u32,
    pub columns: Columns,
    /// The fields, then the system columns in their order, then [`ENVELOPE`].
    pub schema: SchemaRef,
}

#[derive(Serialize, Deserialize)]
struct Property {
    schema_id: i32,
    columns: Columns,
}

impl Layout {
    /// Returns a table that is not written yet, with a layout that has no fields.
    pub fn begin(folder: Folder) -> Result<(Table, Layout)> {
        let mut ids = Ids { last: 0, needs_rewrite: false };
        let system = SystemColumn::ALL.map(|column| Columns::field(stored_name(column.name()), column.kind()));
        let fields = [&system[..], &[Columns::field(ENVELOPE, Type::Bytes)]].concat();
        let schema = Schema::builder().with_fields(ids.fields(&[], &[], &fields)).build()?;
        let days =
            PartitionSpec::builder(schema.clone()).add_partition_field("_timestamp", DAY, Transform::Day)?.build()?;
        let properties = [("write.metadata.previous-versions-max", "5"), ("write.parquet.compression-codec", "zstd")];
        let properties = properties.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let order = SortOrder::unsorted_order();
        let url = folder.url().to_owned();
        let metadata =
            TableMetadataBuilder::new(schema, days, order, url, FormatVersion::V2, properties)?.build()?.metadata;
        let columns = Columns::of(Origin::Sample, Type::Struct(Vec::new()));
        let layout = Layout { number: 0, columns, schema: metadata.current_schema().clone() };
        Ok((Table::unwritten(folder, metadata), layout))
    }

    /// The table's current layout.
    pub fn of(table: &Table) -> Result<Layout> {
        let number = table.metadata.properties().get(CURRENT).and_then(|it| it.trim_start_matches(KEYED).parse().ok());
        Layout::numbered(table, number.ok_or_else(|| foreign(table))?)
    }

    pub fn numbered(table: &Table, number: u32) -> Result<Layout> {
        let text = table.metadata.properties().get(&key(number)).ok_or_else(|| foreign(table))?;
        let Property { schema_id, columns } = serde_json::from_str(text).map_err(|_| foreign(table))?;
        let schema = table.metadata.schema_by_id(schema_id).ok_or_else(|| foreign(table))?.clone();
        if schema.as_struct().fields().len() != columns.fields.len() + SystemColumn::ALL.len() + 1 {
            return Err(foreign(table));
        }
        Ok(Layout { number, columns, schema })
    }

    /// The properties that make this layout the current one.
    pub fn properties(&self) -> Result<HashMap<String, String>> {
        let property = Property { schema_id: self.schema.schema_id(), columns: self.columns.clone() };
        let current = format!("{}{}", self.columns.key().map_or("", |_| KEYED), self.number);
        Ok([(CURRENT.to_owned(), current), (key(self.number), serde_json::to_string(&property)?)].into())
    }

    /// Returns the layout that also has the columns of each of `news`, and whether older files need a rewrite for it.
    ///
    /// # Errors
    /// `Lasting` if a newer schema of the registry contradicts an older one.
    pub fn following(self, table: &Table, news: &[Columns]) -> Result<(Layout, bool)> {
        let mut columns = news.iter().try_fold(self.columns.clone(), |old, new| joined(&old, new)).map_err(|why| {
            TableError::Lasting(format!(
                "{why}, and a table's column cannot follow. Register a compatible schema, or choose the column's type \
                 with CREATE SOURCE under the topic's name. Then resume"
            ))
        })?;
        if let Some(new) = news.last() {
            columns.envelope = new.envelope;
            columns.primary_key.clone_from(&new.primary_key);
        }
        if let Some(name) = columns.primary_key.iter().find(|name| columns.fields.iter().all(|it| it.name != **name)) {
            return Err(TableError::Lasting(format!(
                "the key's field {name:?} cannot be a column of the table. Choose the columns with CREATE SOURCE under \
                 the topic's name. Then resume"
            )));
        }
        if columns == self.columns || is_full(table) {
            return Ok((self, false));
        }
        let (old, system) = self.schema.as_struct().fields().split_at(self.columns.fields.len());
        let is_another_kind = columns.is_scalar != self.columns.is_scalar && !old.is_empty();
        let mut ids = Ids { last: table.metadata.last_column_id(), needs_rewrite: is_another_kind };
        let fields = ids.fields(&self.columns.fields, old, &columns.fields);
        let schema = Schema::builder().with_fields(fields.into_iter().chain(system.iter().cloned())).build()?;
        // The builder knows the id of the schema, which may have existed before.
        let numbered = table.metadata.clone().into_builder(None).add_current_schema(schema)?.build()?;
        let schema = numbered.metadata.current_schema().clone();
        // A topic with several kinds of records goes back and forth between a few layouts.
        let mut number = 0;
        while table.metadata.properties().contains_key(&key(number)) {
            let known = Layout::numbered(table, number)?;
            if known.columns == columns && known.schema.schema_id() == schema.schema_id() {
                break;
            }
            number += 1;
        }
        Ok((Layout { number, columns, schema }, ids.needs_rewrite))
    }
}

/// The table's name for a system column of SQL.
pub fn stored_name(name: &str) -> &str {
    if name == SystemColumn::Partition.name() { PARTITION } else { name }
}

/// Tells people that new fields no longer become columns.
pub fn note(table: &Table) -> Option<String> {
    let has_all_columns =
        || Layout::of(table).is_ok_and(|layout| evolution::count(&layout.columns.fields) >= FIELDS_MAX);
    let is_wide = table.metadata.last_column_id() as usize >= FIELDS_MAX;
    (is_full(table) || is_wide && has_all_columns())
        .then(|| "the table takes no further columns, so new fields are only in _value".to_owned())
}

fn is_full(table: &Table) -> bool {
    table.metadata.properties().values().map(String::len).sum::<usize>() > LAYOUT_BYTES_MAX
}

fn key(number: u32) -> String {
    format!("{CURRENT}.{number}")
}

fn foreign(table: &Table) -> TableError {
    TableError::Lasting(format!("another program, or a newer version, has changed the table at {}", table.folder.url()))
}

/// A declaration overrules the registry, and the registry overrules a sample. One stray record changes no type.
fn joined(old: &Columns, new: &Columns) -> std::result::Result<Columns, String> {
    let on_conflict = match (old.origin, new.origin) {
        (_, Origin::Sample) => OnConflict::KeepOld,
        (Origin::Registry { .. }, Origin::Registry { .. }) => OnConflict::Refuse,
        (_, Origin::Declared | Origin::Registry { .. }) => OnConflict::TakeNew,
    };
    let old_fields = match on_conflict {
        _ if new.fields.is_empty() => return Ok(old.clone()),
        _ if old.is_scalar == new.is_scalar || old.fields.is_empty() => &old.fields[..],
        OnConflict::KeepOld => return Ok(old.clone()),
        OnConflict::TakeNew => &[],
        OnConflict::Refuse => return Err("the schema has changed between a record and a single value".to_owned()),
    };
    // The same number in another Protobuf message is another field, and no renaming.
    let mut old_fields = old_fields.to_vec();
    if old.message.is_some() && new.message.is_some() && old.message != new.message {
        old_fields.iter_mut().for_each(|field| field.number = None);
    }
    let taken = [&SystemColumn::ALL.map(SystemColumn::name)[..], &[PARTITION, ENVELOPE]].concat();
    let fields = evolution::join(&old_fields, &new.fields, &taken, on_conflict)?;
    Ok(Columns { is_scalar: new.is_scalar && !fields.is_empty(), fields, ..new.clone() })
}

struct Ids {
    last: i32,
    /// A field has a new id, which older files lack although their records have that field.
    needs_rewrite: bool,
}

impl Ids {
    /// `stored` has one entry for each field of `old`.
    fn fields(&mut self, old: &[Field], stored: &[NestedFieldRef], new: &[Field]) -> Vec<NestedFieldRef> {
        let field = |field: &Field| {
            let before =
                evolution::predecessor(old, new, field).and_then(|at| Some((&old[at].kind, &**stored.get(at)?)));
            self.field(&field.name, before, &field.kind)
        };
        new.iter().map(field).collect()
    }

    fn field(&mut self, name: &str, before: Option<(&Type, &NestedField)>, kind: &Type) -> NestedFieldRef {
        let kept = before.filter(|(old, _)| may_become(old, kind));
        self.needs_rewrite |= before.is_some() && kept.is_none();
        let id = kept.map_or_else(|| self.next(), |(_, field)| field.id);
        let kept = kept.map(|(old, field)| (old, &*field.field_type));
        let stored = match (kind, kept) {
            (Type::Struct(new), Some((Type::Struct(old), Stored::Struct(stored)))) => {
                StructType::new(self.fields(old, stored.fields(), new)).into()
            }
            (Type::Struct(new), _) => StructType::new(self.fields(&[], &[], new)).into(),
            (Type::List(new), Some((Type::List(old), Stored::List(stored)))) => {
                ListType::new(self.field("element", Some((old, &stored.element_field)), new)).into()
            }
            (Type::List(new), _) => ListType::new(self.field("element", None, new)).into(),
            (Type::Map(new), Some((Type::Map(old), Stored::Map(stored)))) => {
                MapType::new(stored.key_field.clone(), self.field("value", Some((old, &stored.value_field)), new))
                    .into()
            }
            (Type::Map(new), _) => {
                let key = NestedField::map_key_element(self.next(), PrimitiveType::String.into());
                MapType::new(key.into(), self.field("value", None, new)).into()
            }
            (Type::Boolean, _) => PrimitiveType::Boolean.into(),
            (Type::Int, _) => PrimitiveType::Int.into(),
            (Type::Long, _) => PrimitiveType::Long.into(),
            (Type::Float, _) => PrimitiveType::Float.into(),
            (Type::Double, _) => PrimitiveType::Double.into(),
            (Type::Decimal { precision, scale }, _) => {
                PrimitiveType::Decimal { precision: (*precision).into(), scale: *scale as u32 }.into()
            }
            (Type::Text | Type::Json, _) => PrimitiveType::String.into(),
            (Type::Bytes, _) => PrimitiveType::Binary.into(),
            (Type::Date, _) => PrimitiveType::Date.into(),
            (Type::Time, _) => PrimitiveType::Time.into(),
            (Type::Timestamp, _) => PrimitiveType::Timestamptz.into(),
        };
        Arc::new(NestedField::optional(id, name, stored))
    }

    fn next(&mut self) -> i32 {
        self.last += 1;
        self.last
    }
}

/// True if readers can take the old values as the new type. Iceberg has no promotion from integers to floats.
fn may_become(old: &Type, new: &Type) -> bool {
    match (old, new) {
        (Type::Int, Type::Long) | (Type::Float, Type::Double) | (Type::Struct(_), Type::Struct(_)) => true,
        (Type::Decimal { precision, scale }, Type::Decimal { precision: wider, scale: same }) => {
            scale == same && precision <= wider
        }
        (Type::List(old), Type::List(new)) | (Type::Map(old), Type::Map(new)) => may_become(old, new),
        _ => old == new,
    }
}
