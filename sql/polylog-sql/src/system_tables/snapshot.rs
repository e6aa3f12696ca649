// SPDX-License-Identifier: Apache-2.0
//! The namespace as one statement of one user sees it.
//!
//! Owns: the oids of relations. Must not know: the columns of system tables.
//! Invariant: a snapshot reads no record, so it knows only the primary keys that a declaration holds.

use crate::sink::Recipe;
use dialect::quote_ident;
use kafka_client::Client;
use sql_api::job::{Kind, Object};
use sql_api::query::Failure;
use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use topics::{Broker, Catalog};

/// PostgreSQL keeps lower numbers for itself.
const FIRST_OID: i32 = 16_384;

#[derive(Debug, Default)]
pub struct Snapshot {
    pub database: String,
    pub user: String,
    pub settings: Vec<(&'static str, String)>,
    pub relations: BTreeMap<i32, Relation>,
}

#[derive(Clone, Debug, Default)]
pub struct Relation {
    /// An even number. The next number belongs to the primary key and to its index.
    pub oid: i32,
    pub name: String,
    /// `None` for a topic without a declaration.
    pub kind: Option<Kind>,
    /// The position, counted from 1, and the name of each column of the primary key.
    pub key: Vec<(i32, String)>,
    /// A view's query, if the user may see it.
    pub query: Option<String>,
    /// The id and the statement of the declaration. While both stay, the session does not fetch it again.
    version: Option<(u64, String)>,
}

impl Snapshot {
    pub fn named(&self, name: &str) -> Option<&Relation> {
        oids_for(name).map_while(|oid| self.relations.get(&oid)).find(|relation| relation.name == name)
    }

    pub fn with_key(&self, key_oid: i32) -> Option<&Relation> {
        self.relations.get(&key_oid.checked_sub(1)?).filter(|relation| relation.has_key())
    }
}

impl Relation {
    pub fn relkind(&self) -> &'static str {
        match self.kind {
            Some(Kind::View) => "m",
            Some(Kind::PlainView) => "v",
            Some(Kind::Source | Kind::Sink | Kind::Table) | None => "r",
        }
    }

    pub fn has_key(&self) -> bool {
        !self.key.is_empty()
    }

    pub fn key_oid(&self) -> i32 {
        self.oid + 1
    }

    pub fn key_name(&self) -> String {
        format!("{}_pkey", self.name)
    }

    pub fn key_list(&self) -> String {
        self.key.iter().map(|(_, name)| quote_ident(name)).collect::<Vec<_>>().join(", ")
    }

    pub fn index_definition(&self) -> String {
        let index = quote_ident(&self.key_name());
        format!("CREATE UNIQUE INDEX {index} ON public.{} USING btree ({})", quote_ident(&self.name), self.key_list())
    }
}

/// Blocks.
pub fn list(broker: &Broker, client: &mut Client, earlier: &Snapshot) -> Result<BTreeMap<i32, Relation>, Failure> {
    let objects = Catalog::objects(broker)?;
    let names = Catalog::names_with(client, &objects)?;
    let declarations = objects.into_iter().filter(|object| object.definition.kind != Kind::Table);
    let mut versions: HashMap<_, _> =
        declarations.map(|Object { name, id, definition, .. }| (name, (id, definition.statement))).collect();
    let mut relations = BTreeMap::new();
    for (name, kind) in names {
        let oid = oids_for(&name).find(|oid| !relations.contains_key(oid)).expect("the range has no end");
        let mut relation = Relation { oid, kind, version: versions.remove(&name), name, ..Relation::default() };
        if relation.version.is_some() {
            match earlier.named(&relation.name).filter(|known| known.version == relation.version) {
                Some(known) => relation = Relation { oid, ..known.clone() },
                None => read_declaration(broker, &mut relation)?,
            }
        }
        relations.insert(oid, relation);
    }
    Ok(relations)
}

/// A tool may ask for an oid on one connection and use it on another, so the name decides. After a collision, the
/// later name takes the next free number.
fn oids_for(name: &str) -> impl Iterator<Item = i32> + use<> {
    let mut hasher = DefaultHasher::new();
    name.hash(&mut hasher);
    (FIRST_OID + 2 * (hasher.finish() % 1_000_000_000) as i32..).step_by(2)
}

fn read_declaration(broker: &Broker, relation: &mut Relation) -> Result<(), Failure> {
    let (object, declared) = match topics::stored(broker, &relation.name) {
        Ok(Some(found)) => found,
        // The object has just gone, or the user may list the object but not read it.
        Ok(None) => return Ok(()),
        Err(failure) if failure.code.starts_with("42") => return Ok(()),
        Err(failure) => return Err(failure),
    };
    let columns = &declared.columns;
    if !columns.primary_key.is_empty() {
        let positions = columns.key().into_iter().flatten();
        relation.key = positions.map(|at| (at as i32 + 1, columns.fields[at].name.clone())).collect();
    }
    relation.query = match object.definition.kind {
        // Only some users get the plan's second line.
        Kind::View => object
            .definition
            .plan
            .lines()
            .nth(1)
            .and_then(|line| serde_json::from_str(line).ok())
            .map(|recipe: Recipe| recipe.query),
        _ => declared.plain_view.map(|view| view.query),
    };
    Ok(())
}
