// SPDX-License-Identifier: Apache-2.0
//! The contents of the system tables.
//!
//! Owns: the choice of the tables that have rows. Must not know: scans, syntax.
//! A row describes one object for several tables at once, and each table takes the columns that it has.

use super::definitions::Definition;
use super::snapshot::{Relation, Snapshot};
use crate::session::types::{Scalar, Type};
use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::ScalarValue;

/// PostgreSQL's own numbers, to which the built-in rows refer.
pub const SCHEMAS: [(i32, &str); 3] = [(11, "pg_catalog"), (PUBLIC_OID, "public"), (13_000, "information_schema")];
pub const OWNER_OID: i32 = 10;
const PUBLIC_OID: i32 = 2200;
const BTREE_OID: i32 = 403;
const DEFAULT_TABLESPACE_OID: i32 = 1663;
const UTF8_ENCODING: i32 = 6;

/// Each value follows the names of its columns.
pub type Row = Vec<(&'static [&'static str], ScalarValue)>;

macro_rules! row {
    ($($($name:ident)|+: $value:expr),* $(,)?) => {
        vec![$((&[$(stringify!($name)),+] as &[&str], ScalarValue::from($value))),*]
    };
}

pub enum Contents {
    Empty,
    Builtin,
    Namespace(fn(&Snapshot) -> Vec<Row>),
    /// Rows for each relation with one of these values of `relkind`.
    Relations(&'static str, fn(&Snapshot, &Relation) -> Vec<Row>),
    /// A row for each column of such relations.
    Columns(&'static str),
}

/// As in PostgreSQL, `information_schema` leaves out materialized views. Tools would otherwise list them twice.
pub fn contents(table: &Definition) -> Contents {
    match table.name {
        "pg_aggregate" | "pg_am" | "pg_amop" | "pg_amproc" | "pg_cast" | "pg_collation" | "pg_conversion"
        | "pg_language" | "pg_opclass" | "pg_operator" | "pg_opfamily" | "pg_proc" | "pg_range" | "pg_tablespace"
        | "pg_type" => Contents::Builtin,
        "pg_database" | "information_schema_catalog_name" | "character_sets" => Contents::Namespace(database),
        "pg_namespace" | "schemata" => Contents::Namespace(schemas),
        "pg_roles" | "pg_user" | "enabled_roles" => Contents::Namespace(user),
        "pg_settings" => Contents::Namespace(settings),
        "pg_class" => Contents::Relations("rvm", classes),
        "tables" => Contents::Relations("rv", tables),
        "pg_tables" => Contents::Relations("r", tables),
        "pg_views" | "views" => Contents::Relations("v", tables),
        "pg_matviews" => Contents::Relations("m", tables),
        "pg_constraint" | "pg_index" | "pg_indexes" => Contents::Relations("rm", keys),
        "table_constraints" | "constraint_table_usage" => Contents::Relations("r", keys),
        "key_column_usage" | "constraint_column_usage" => Contents::Relations("r", key_columns),
        "pg_attribute" => Contents::Columns("rvm"),
        "columns" => Contents::Columns("rv"),
        _ => Contents::Empty,
    }
}

/// The values that name a relation.
pub fn identity(snapshot: &Snapshot, relation: &Relation) -> Row {
    row! {
        attrelid | conrelid | indrelid: relation.oid,
        table_catalog | constraint_catalog | udt_catalog: snapshot.database.as_str(),
        table_schema | constraint_schema | schemaname: "public",
        table_name | tablename | viewname | matviewname: relation.name.as_str(),
    }
}

pub fn column(relation: &Relation, field: &Field, position: i32) -> Row {
    let kind = Type::of(field.data_type());
    let entry = kind.scalar.entry();
    let is_required = !field.is_nullable() && relation.relkind() != "v";
    let mut row = row! {
        attname | column_name: field.name().as_str(),
        attnum | ordinal_position | dtd_identifier: position,
        atttypid: kind.oid() as i32, attlen: kind.size_bytes(), attndims: i32::from(kind.is_array),
        attnotnull: is_required, is_nullable: if is_required { "NO" } else { "YES" },
        attstorage: "p", attislocal: true, attstattarget | attcacheoff: -1,
        data_type: if kind.is_array { "ARRAY" } else { entry.name },
        udt_schema: "pg_catalog", udt_name: format!("{}{}", if kind.is_array { "_" } else { "" }, entry.short_name),
        is_identity | identity_cycle | is_self_referencing | is_updatable: "NO", is_generated: "NEVER",
    };
    if let DataType::Decimal128(precision, scale @ 0..) = *field.data_type() {
        // PostgreSQL packs both numbers, and adds the size of a length field.
        let modifier = (i32::from(precision) << 16) + i32::from(scale) + 4;
        row.extend(row! { numeric_precision: precision, numeric_scale: scale, numeric_precision_radix: 10 });
        row.extend(row! { atttypmod: modifier });
        return row;
    }
    row.extend(row! { atttypmod: -1 });
    row.extend(match kind.scalar {
        _ if kind.is_array => Vec::new(),
        Scalar::SmallInt | Scalar::Integer | Scalar::BigInt => {
            row! { numeric_precision: 8 * entry.size_bytes, numeric_scale: 0, numeric_precision_radix: 2 }
        }
        Scalar::Real => row! { numeric_precision: f32::MANTISSA_DIGITS, numeric_precision_radix: 2 },
        Scalar::Double => row! { numeric_precision: f64::MANTISSA_DIGITS, numeric_precision_radix: 2 },
        Scalar::Date => row! { datetime_precision: 0 },
        Scalar::Time | Scalar::Timestamp | Scalar::TimestampTz | Scalar::Interval => row! { datetime_precision: 6 },
        Scalar::Boolean | Scalar::Numeric | Scalar::Text | Scalar::Bytes | Scalar::Json => Vec::new(),
    });
    row
}

fn database(snapshot: &Snapshot) -> Vec<Row> {
    vec![row! {
        oid: 1, datname | catalog_name: snapshot.database.as_str(), datdba: OWNER_OID,
        datallowconn: true, datconnlimit: -1, dattablespace: DEFAULT_TABLESPACE_OID,
        encoding: UTF8_ENCODING, character_set_name | form_of_use: "UTF8", character_repertoire: "UCS",
        datcollate | datctype: "C", datlocprovider: "c",
    }]
}

fn schemas(snapshot: &Snapshot) -> Vec<Row> {
    let describe = |(oid, name): (i32, &str)| {
        row! {
            oid: oid, nspname | schema_name: name, catalog_name: snapshot.database.as_str(),
            nspowner: OWNER_OID, schema_owner: snapshot.user.as_str(),
        }
    };
    SCHEMAS.map(describe).into()
}

fn user(snapshot: &Snapshot) -> Vec<Row> {
    vec![row! {
        oid | usesysid: OWNER_OID, rolname | usename | role_name: snapshot.user.as_str(),
        rolcanlogin | rolinherit: true, rolconnlimit: -1,
    }]
}

fn settings(snapshot: &Snapshot) -> Vec<Row> {
    snapshot.settings.iter().map(|(name, value)| row! { name: *name, setting: value.as_str() }).collect()
}

fn classes(_: &Snapshot, relation: &Relation) -> Vec<Row> {
    let mut rows = vec![row! {
        oid: relation.oid, relname: relation.name.as_str(), relkind: relation.relkind(),
        relhasindex: relation.has_key(),
    }];
    if relation.has_key() {
        rows.push(row! { oid: relation.key_oid(), relname: relation.key_name(), relkind: "i", relam: BTREE_OID });
    }
    for row in &mut rows {
        // PostgreSQL writes an unknown count of rows as -1.
        row.extend(row! {
            relnamespace: PUBLIC_OID, relowner: OWNER_OID, relpersistence: "p", relreplident: "d",
            relispopulated: true, reltuples: -1f32, relnatts: None::<i16>,
        });
    }
    rows
}

fn tables(snapshot: &Snapshot, relation: &Relation) -> Vec<Row> {
    let is_view = relation.relkind() == "v";
    let mut row = identity(snapshot, relation);
    row.extend(row! {
        table_type: if is_view { "VIEW" } else { "BASE TABLE" },
        is_insertable_into: if is_view { "NO" } else { "YES" }, is_typed | is_updatable: "NO",
        tableowner | viewowner | matviewowner: snapshot.user.as_str(),
        definition | view_definition: relation.query.as_deref(), check_option: "NONE",
        hasindexes: relation.has_key(), ispopulated: true,
    });
    vec![row]
}

fn keys(snapshot: &Snapshot, relation: &Relation) -> Vec<Row> {
    if !relation.has_key() {
        return Vec::new();
    }
    let list = |item: fn(i32) -> i32| {
        let items: Vec<ScalarValue> = relation.key.iter().map(|(position, _)| item(*position).into()).collect();
        ScalarValue::List(ScalarValue::new_list_nullable(&items, &DataType::Int32))
    };
    let mut row = identity(snapshot, relation);
    row.extend(row! {
        oid | conindid | indexrelid: relation.key_oid(), conname | constraint_name | indexname: relation.key_name(),
        connamespace: PUBLIC_OID, contype: "p", constraint_type: "PRIMARY KEY", indexdef: relation.index_definition(),
        conkey | indkey: list(|position| position), indoption | indclass | indcollation: list(|_| 0),
        indnatts | indnkeyatts: relation.key.len() as i32, confupdtype | confdeltype | confmatchtype: " ",
        indisprimary | indisunique | indimmediate | indisvalid | indisready | indislive: true,
        convalidated | conislocal | connoinherit: true, is_deferrable | initially_deferred: "NO", enforced: "YES",
    });
    vec![row]
}

fn key_columns(snapshot: &Snapshot, relation: &Relation) -> Vec<Row> {
    let rows = relation.key.iter().zip(1i32..).map(|((_, name), position)| {
        let own = row! { constraint_name: relation.key_name(), column_name: name.as_str(), ordinal_position: position };
        [identity(snapshot, relation), own].concat()
    });
    rows.collect()
}
