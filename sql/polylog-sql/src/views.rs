// SPDX-License-Identifier: Apache-2.0
//! Replaces the plain views of a statement by their queries, for sessions and for jobs.
//!
//! Each view becomes one of the first definitions of the statement's `WITH`. A window can then name the view like a
//! table, and no definition of the statement hides a table from a view.
//! Bounds: a statement with more than [`VIEWS_MAX`] views, or with more than [`DEPTH_MAX`] levels of them, is refused.

use crate::session::rewrite::name_columns;
use crate::sink::Recipe;
use datafusion::sql::sqlparser::ast::helpers::attached_token::AttachedToken;
use datafusion::sql::sqlparser::ast::{Cte, Ident, Query, Statement, TableAlias, TableFactor, Visit, Visitor, With};
use sql_api::query::Failure;
use std::collections::{BTreeMap, HashMap};
use std::ops::ControlFlow;
use std::sync::Arc;
use topics::{Catalog, Declared, PlainView, Relation};

const VIEWS_MAX: usize = 64;
const DEPTH_MAX: usize = 16;
/// Ends the name of a view's definition.
const SUFFIX: &str = " (view)";

/// By their names in the statement or in its views.
pub type Relations = BTreeMap<String, Arc<Relation>>;
type Tables<'a> = BTreeMap<&'a String, &'a Declared>;

/// Like [`Catalog::resolve`], and adds the relations that the statement reads through plain views.
pub async fn resolve(catalog: &Catalog, statement: &mut Statement) -> Result<Relations, Failure> {
    let mut found = Vec::from_iter(catalog.resolve(statement).await?);
    let mut relations = Relations::new();
    let mut view_count = 0;
    while let Some((name, relation)) = found.pop() {
        if relations.insert(name, relation.clone()).is_none()
            && let Some(view) = &relation.declared.plain_view
        {
            view_count += 1;
            if view_count > VIEWS_MAX {
                return Err(Failure::new("54001", format!("A statement reads at most {VIEWS_MAX} views.")));
            }
            found.extend(catalog.resolve(&mut Recipe::parse(&view.query)?).await?);
        }
    }
    Ok(relations)
}

pub fn tables(relations: &Relations) -> Tables<'_> {
    relations.iter().map(|(name, relation)| (name, &relation.declared)).collect()
}

/// Also gives unquoted names the case of their columns.
pub fn expand(statement: &mut Statement, tables: &Tables) -> Result<(), Failure> {
    let mut definitions = Vec::new();
    define_views(statement, tables, &mut definitions, 0)?;
    let statement = match statement {
        Statement::Explain { statement, .. } => statement,
        other => other,
    };
    if let Statement::Query(query) = statement
        && !definitions.is_empty()
    {
        prepend(query, definitions);
    }
    Ok(())
}

/// Refuses the query of a new view that no statement could read.
pub fn check_depth(mut query: Statement, tables: &Tables) -> Result<(), Failure> {
    define_views(&mut query, tables, &mut Vec::new(), 1)
}

/// Adds each view after the views that it reads. `depth` counts the views around `statement`.
fn define_views(
    statement: &mut Statement,
    tables: &Tables,
    definitions: &mut Vec<Cte>,
    depth: usize,
) -> Result<(), Failure> {
    if depth > DEPTH_MAX {
        return Err(Failure::new("54001", format!("Views stand on views for at most {DEPTH_MAX} levels.")));
    }
    let names = topics::rename_tables(statement, HashMap::new());
    let read = names.iter().filter_map(|name| Some((name, *tables.get(name)?)));
    topics::respell(statement, read.clone().map(|(_, declared)| &declared.columns).collect());
    let mut new_names = HashMap::new();
    for (name, declared) in read {
        let Some(PlainView { query, selected }) = &declared.plain_view else { continue };
        let new_name = format!("{name}{SUFFIX}");
        if !definitions.iter().any(|known| known.alias.name.value == new_name) {
            let mut own = Recipe::parse(query)?;
            name_columns(&mut own);
            define_views(&mut own, tables, definitions, depth + 1)?;
            // The list keeps a `*` to the columns that it had at `CREATE`.
            let items = selected.iter().zip(&declared.columns.fields);
            let items: Vec<_> =
                items.map(|(own, field)| format!("{} AS {}", quoted(own), quoted(&field.name))).collect();
            let own_name = format!("{name} (query)");
            let mut view = query_of(Recipe::parse(&format!("SELECT {} FROM {}", items.join(", "), quoted(&own_name)))?);
            prepend(&mut view, vec![definition(&own_name, query_of(own))]);
            definitions.push(definition(&new_name, view));
        }
        new_names.insert(name.clone(), new_name);
    }
    topics::rename_tables(statement, new_names);
    statement.visit(&mut LookupCheck).break_value().map_or(Ok(()), Err)
}

/// Refuses a lookup in a plain view, whose rows have no key.
struct LookupCheck;

impl Visitor for LookupCheck {
    type Break = Failure;

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<Failure> {
        match factor {
            TableFactor::Table { name, version: Some(_), .. } if name.to_string().contains(SUFFIX) => {
                let message = "FOR SYSTEM_TIME needs a table or a materialized view, and not a plain view.";
                ControlFlow::Break(Failure::new("0A000", message))
            }
            _ => ControlFlow::Continue(()),
        }
    }
}

/// A name as SQL's text.
pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Takes a statement of [`Recipe::parse`].
fn query_of(statement: Statement) -> Box<Query> {
    let Statement::Query(query) = statement else { unreachable!("the parser has accepted only a query") };
    query
}

fn definition(name: &str, query: Box<Query>) -> Cte {
    let alias = TableAlias { explicit: false, name: Ident::with_quote('"', name), columns: Vec::new(), at: None };
    Cte { alias, query, from: None, materialized: None, closing_paren_token: AttachedToken::empty() }
}

fn prepend(query: &mut Query, definitions: Vec<Cte>) {
    let empty = || With { with_token: AttachedToken::empty(), recursive: false, cte_tables: Vec::new() };
    query.with.get_or_insert_with(empty).cte_tables.splice(..0, definitions);
}
