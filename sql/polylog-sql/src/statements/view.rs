// SPDX-License-Identifier: Apache-2.0
//! `CREATE VIEW`: plans a query once, and stores its text with its columns.

use super::create::{IfExists, Name, json, store};
use super::options::invalid;
use super::replace::Replaced;
use crate::session::Session;
use crate::session::rewrite::shown_name;
use crate::sink::{Recipe, kind_of};
use crate::{system_tables, views};
use datafusion::arrow::datatypes::Schema;
use datafusion::sql::sqlparser::ast::Statement;
use kafka_client::Client;
use schemas::Type;
use sql_api::job::{Definition, Kind};
use sql_api::query::Failure;
use std::collections::HashMap;
use topics::{Broker, Columns, Declared, Origin, PlainView};

#[derive(Clone, Debug)]
pub struct NewView {
    pub name: String,
    pub if_exists: IfExists,
    /// The names of the first columns.
    pub columns: Vec<String>,
    pub query: String,
    pub statement: String,
}

impl NewView {
    pub async fn create(self, session: &Session) -> Result<(), Failure> {
        let catalog = &session.catalog;
        let replaced = match self.if_exists.check(catalog, Kind::PlainView, &self.name).await? {
            Name::Kept => return Ok(()),
            Name::Free => None,
            Name::Replaced(object) => Some(Replaced::of(*object)?),
        };
        let mut query = Recipe::parse(&self.query)?;
        if system_tables::are_read_by(&query) {
            return Err(Failure::new("0A000", "a view cannot read the system tables"));
        }
        let (_, plan) = session.plan_query(query.clone()).await?;
        if plan.get_parameter_names().is_ok_and(|names| !names.is_empty()) {
            return Err(Failure::new("42P02", "a view has no parameters"));
        }
        let declared = self.declared(plan.schema().as_arrow())?;
        let relations = views::resolve(catalog, &mut query).await?;
        if relations.iter().any(|(written, relation)| *written == self.name || relation.name == self.name) {
            return Err(Failure::new("42P17", format!("the view {:?} would read itself", self.name)));
        }
        if matches!(&query, Statement::Query(query) if query.order_by.is_some()) {
            catalog.notice("a view keeps no order of rows, so sort in the query that reads the view".to_owned());
        }
        let read = topics::rename_tables(&mut query, HashMap::new());
        let inputs = read.iter().filter_map(|name| Some(relations.get(name)?.name.clone())).collect();
        views::check_depth(query, &views::tables(&relations))?;
        let NewView { name, statement, .. } = self;
        let definition =
            Definition { kind: Kind::PlainView, statement, topic: name.clone(), inputs, plan: json(&declared) };
        let notices = catalog.notices();
        let save = move |broker: &Broker, client: &mut Client| match replaced {
            Some(replaced) => replaced.store(broker, definition, &declared, &notices),
            None if client.topic(&name).is_ok() => {
                Err(Failure::new("42710", format!("the topic {name:?} exists, and the view would hide that topic")))
            }
            None => store(broker, &name, &definition),
        };
        catalog.ask(save).await
    }

    fn declared(&self, schema: &Schema) -> Result<Declared, Failure> {
        if self.columns.len() > schema.fields().len() {
            return Err(invalid("the view names more columns than its query has".to_owned()));
        }
        let mut columns = Columns::of(Origin::Declared, Type::Struct(Vec::new()));
        let mut selected = Vec::new();
        for (at, field) in schema.fields().iter().enumerate() {
            let name = self.columns.get(at).cloned().unwrap_or_else(|| shown_name(field.name()));
            if selected.contains(field.name()) || columns.fields.iter().any(|earlier| earlier.name == name) {
                return Err(Failure::new("42701", format!("two columns have the name {name:?}; rename one with AS")));
            }
            selected.push(field.name().clone());
            columns.fields.push(Columns::field(&name, kind_of(field.data_type()).unwrap_or(Type::Json)));
        }
        Ok(Declared { plain_view: Some(PlainView { query: self.query.clone(), selected }), ..Declared::of(columns) })
    }
}
