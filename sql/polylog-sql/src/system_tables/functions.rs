// SPDX-License-Identifier: Apache-2.0
//! PostgreSQL's functions about the catalog, and the casts to `regclass` and its kin.
//!
//! Owns: the SQL that replaces each call, and `catalog_lookup(request, subject)`, through which that SQL reads the
//! snapshot. Source: PostgreSQL's manual, "System Information Functions" and "Object Identifier Types".

use super::builtins::Names;
use super::definitions::{DEFINITIONS, Definition};
use super::rows::{OWNER_OID, SCHEMAS};
use super::snapshot::{Relation, Snapshot};
use super::syntax::{column_path, fill, parts};
use crate::session::rewrite::{arguments, function_name};
use crate::session::types;
use datafusion::arrow::array::{AsArray, StringArray};
use datafusion::arrow::datatypes::DataType::Utf8;
use datafusion::common::DataFusionError;
use datafusion::logical_expr::{ColumnarValue, ScalarUDF, Volatility, create_udf};
use datafusion::sql::sqlparser::ast::Expr;
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::parser::Parser;
use dialect::quote_ident;
use sql_api::query::Failure;
use std::sync::Arc;

/// A value of these types is an oid inside a statement, and a name in a result or as a text.
pub const OID_TYPES: [&str; 5] = ["regclass", "regnamespace", "regproc", "regrole", "regtype"];

/// The replacement for a call of a catalog function.
pub fn expand(call: &Expr) -> Option<Expr> {
    let name = function_name(call)?;
    let arguments = arguments(call);
    let template = match (name.as_str(), &arguments[..]) {
        ("pg_get_userbyid", [_]) => "catalog_lookup('name regrole', $1::text)",
        ("pg_get_viewdef", [_, ..]) => "catalog_lookup('query', catalog_lookup('oid regclass', $1::text))",
        ("pg_get_constraintdef", [_, ..]) => "catalog_lookup('constraint', $1::text)",
        ("pg_get_indexdef", [_]) => "catalog_lookup('index 0', $1::text)",
        ("pg_get_indexdef", [_, _, _]) => "catalog_lookup('index ' || $2::text, $1::text)",
        // The library knows the modifiers, but only some of the types.
        ("format_type", [_, _]) => {
            "CASE WHEN $2::int >= 0 THEN format_type($1::int, $2::int) \
            ELSE catalog_lookup('name regtype', $1::text) END"
        }
        ("pg_encoding_to_char", [_]) => "CASE WHEN $1 = 6 THEN 'UTF8' END",
        ("pg_char_to_encoding", [_]) => "CASE WHEN upper($1) = 'UTF8' THEN 6 END",
        ("getdatabaseencoding" | "pg_client_encoding", []) => "'UTF8'",
        ("current_schemas", [_]) => "string_to_array(CASE WHEN $1 THEN 'pg_catalog,public' ELSE 'public' END, ',')",
        // The session fills in a setting whose name is a constant.
        ("current_setting", [name]) if !column_path(name).is_empty() => "catalog_lookup('setting', $1::text)",
        ("pg_my_temp_schema", []) => "0::int",
        ("pg_is_in_recovery", []) | ("pg_is_other_temp_schema" | "pg_relation_is_publishable", [_]) => "false",
        ("pg_has_role", [_, _, ..]) => "true",
        ("_pg_expandarray", [_]) => {
            "named_struct('x', unnest($1), 'n', unnest(generate_series(1, cardinality($1)::bigint)))"
        }
        // Sizes are unknown here, and unknown is not 0.
        (
            "pg_database_size"
            | "pg_indexes_size"
            | "pg_relation_size"
            | "pg_table_size"
            | "pg_tablespace_size"
            | "pg_total_relation_size",
            [_, ..],
        ) => "NULL::bigint",
        ("pg_size_pretty", [_]) => "catalog_lookup('size', $1::bigint::text)",
        // There are no comments, defaults, rules, sequences or triggers, and no functions of users.
        (
            "col_description"
            | "obj_description"
            | "shobj_description"
            | "pg_get_expr"
            | "pg_get_function_arguments"
            | "pg_get_function_identity_arguments"
            | "pg_get_function_result"
            | "pg_get_function_sqlbody"
            | "pg_get_functiondef"
            | "pg_get_partkeydef"
            | "pg_get_ruledef"
            | "pg_get_serial_sequence"
            | "pg_get_statisticsobjdef_columns"
            | "pg_get_triggerdef"
            | "pg_tablespace_location",
            [_, ..],
        ) => "NULL::text",
        (name, [_]) if name.starts_with("pg_") && name.ends_with("_is_visible") => {
            "CASE WHEN $1 IS NOT NULL THEN true END"
        }
        ("has_table_privilege" | "has_any_column_privilege", [.., table, privilege])
        | ("has_column_privilege", [.., table, _, privilege]) => {
            let template = "CASE WHEN $1 IS NOT NULL THEN catalog_lookup('privilege', $2::text)::boolean END";
            return Some(fill(template, &[&oid_of("regclass", table), privilege]));
        }
        (name, [_, .., privilege]) if name.starts_with("has_") && name.ends_with("_privilege") => {
            return Some(fill("catalog_lookup('privilege', $1::text)::boolean", &[privilege]));
        }
        (name, [_]) => {
            let kind = name.strip_prefix("to_").filter(|kind| OID_TYPES.contains(kind))?;
            &format!("catalog_lookup('find {kind}', $1::text)::int")
        }
        _ => return None,
    };
    Some(fill(template, &arguments))
}

/// `kind` is one of [`OID_TYPES`].
pub fn oid_of(kind: &str, name_or_oid: &Expr) -> Expr {
    fill(&format!("catalog_lookup('oid {kind}', $1::text)::int"), &[name_or_oid])
}

pub fn name_of(kind: &str, oid: &Expr) -> Expr {
    fill(&format!("catalog_lookup('name {kind}', $1::int::text)"), &[oid])
}

pub fn lookup(snapshot: Arc<Snapshot>, builtins: Arc<Names>) -> ScalarUDF {
    let lookup = Lookup { snapshot, builtins };
    let run = move |arguments: &[ColumnarValue]| {
        let columns = ColumnarValue::values_to_arrays(arguments)?;
        let pairs = columns[0].as_string::<i32>().iter().zip(columns[1].as_string::<i32>());
        let answers = pairs.map(|pair| match pair {
            (Some(request), Some(subject)) => lookup.answer(request, subject),
            _ => Ok(None),
        });
        let answers = answers.collect::<Result<StringArray, _>>();
        Ok(ColumnarValue::Array(Arc::new(answers.map_err(|failure| DataFusionError::External(failure.into()))?)))
    };
    create_udf("catalog_lookup", vec![Utf8, Utf8], Utf8, Volatility::Stable, Arc::new(run))
}

struct Lookup {
    snapshot: Arc<Snapshot>,
    builtins: Arc<Names>,
}

impl Lookup {
    fn answer(&self, request: &str, subject: &str) -> Result<Option<String>, Failure> {
        let (verb, detail) = request.split_once(' ').unwrap_or((request, ""));
        let snapshot = &self.snapshot;
        Ok(match (verb, subject.parse::<i32>()) {
            ("oid", Ok(oid)) => Some(oid.to_string()),
            ("oid", _) if subject == "-" => Some("0".to_owned()),
            ("oid", _) => {
                let code = if detail == "regclass" { "42P01" } else { "42704" };
                let missing = || Failure::new(code, format!("There is no {detail} named {subject:.300}."));
                Some(self.find(detail, subject).ok_or_else(missing)?.to_string())
            }
            ("find", _) => self.find(detail, subject).map(|oid| oid.to_string()),
            ("name", Ok(0)) => Some("-".to_owned()),
            ("name", Ok(oid)) => self.name(detail, oid).or_else(|| Some(oid.to_string())),
            ("relname", Ok(oid)) => self.relname(oid),
            ("query", Ok(oid)) => snapshot.relations.get(&oid).and_then(|view| view.query.clone()),
            ("constraint", Ok(oid)) => {
                snapshot.with_key(oid).map(|table| format!("PRIMARY KEY ({})", table.key_list()))
            }
            ("index", Ok(oid)) => snapshot.with_key(oid).and_then(|table| match detail.parse::<usize>().ok()? {
                0 => Some(table.index_definition()),
                position => table.key.get(position - 1).map(|(_, name)| quote_ident(name)),
            }),
            ("setting", _) => {
                let found = snapshot.settings.iter().find(|(name, _)| name.eq_ignore_ascii_case(subject));
                let missing = || Failure::new("42704", format!("There is no setting {subject:.300}."));
                Some(found.ok_or_else(missing)?.1.clone())
            }
            ("privilege", _) => has_privilege(subject).map(|answer| answer.to_string()),
            ("size", _) => subject.parse().ok().map(pretty_size),
            ("single", Ok(0 | 1)) => Some(subject.to_owned()),
            ("single", _) => return Err(Failure::new("21000", "A subquery for one value gave more than one row.")),
            _ => None,
        })
    }

    fn find(&self, kind: &str, text: &str) -> Option<i32> {
        if kind == "regtype"
            && let Some(oid) = types::oid_named(&text.to_lowercase())
        {
            return Some(oid as i32);
        }
        let mut parser = Parser::new(&PostgreSqlDialect {}).try_with_sql(text).ok()?;
        let mut path = parts(&parser.parse_multipart_identifier().ok()?.into());
        let name = path.pop()?;
        let is_in = |schema: &str| path.last().is_none_or(|given| given == schema);
        let builtins = match kind {
            "regclass" => {
                if let Some(table) = Definition::find(path.last().map_or("pg_catalog", String::as_str), &name) {
                    return table.oid.parse().ok();
                }
                let index = || self.snapshot.named(name.strip_suffix("_pkey")?).filter(|table| table.has_key());
                let table = self.snapshot.named(&name).map(|table| table.oid);
                return table.or_else(|| index().map(Relation::key_oid)).filter(|_| is_in("public"));
            }
            "regnamespace" => return SCHEMAS.iter().find(|(_, known)| *known == name).map(|(oid, _)| *oid),
            "regrole" => return (name == self.snapshot.user).then_some(OWNER_OID),
            "regproc" => &self.builtins.functions,
            _ => &self.builtins.types,
        };
        builtins.iter().find(|(_, known)| **known == name && is_in("pg_catalog")).map(|(oid, _)| *oid)
    }

    fn name(&self, kind: &str, oid: i32) -> Option<String> {
        match kind {
            "regclass" => self.relname(oid).map(|name| quote_ident(&name)).or_else(|| {
                let table = DEFINITIONS.iter().find(|table| table.oid.parse() == Ok(oid))?;
                Some(format!("{}.{}", table.schema, table.name).trim_start_matches("pg_catalog.").to_owned())
            }),
            "regnamespace" => SCHEMAS.iter().find(|(known, _)| *known == oid).map(|(_, name)| name.to_string()),
            "regrole" => (oid == OWNER_OID).then(|| self.snapshot.user.clone()),
            "regproc" => self.builtins.functions.get(&oid).cloned(),
            _ => types::name_of_oid(oid as u32).or_else(|| {
                let name = self.builtins.types.get(&oid)?;
                Some(name.strip_prefix('_').map_or_else(|| name.clone(), |item| format!("{item}[]")))
            }),
        }
    }

    fn relname(&self, oid: i32) -> Option<String> {
        let table = self.snapshot.relations.get(&oid).map(|table| table.name.clone());
        table.or_else(|| self.snapshot.with_key(oid).map(Relation::key_name))
    }
}

/// A listed object counts as readable. Only the broker knows who may write, so that answer is unknown.
fn has_privilege(list: &str) -> Option<bool> {
    let asks = |names: &[&str]| list.split(',').any(|item| names.contains(&item.trim().to_lowercase().as_str()));
    if asks(&["select", "usage", "connect", "execute"]) {
        Some(true)
    } else if asks(&["insert", "create"]) {
        None
    } else {
        Some(false)
    }
}

fn pretty_size(bytes: i64) -> String {
    let mut size = bytes as f64;
    for unit in ["bytes", "kB", "MB", "GB", "TB"] {
        if size.abs().round() < 10_240.0 {
            return format!("{} {unit}", size.round());
        }
        size /= 1024.0;
    }
    format!("{} PB", size.round())
}
