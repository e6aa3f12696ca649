// SPDX-License-Identifier: Apache-2.0
//! Lets a statement name topics and fields as their producers do: `orders.errors` is one table, and `userId` needs no
//! quotes.
//!
//! SQL folds an unquoted name to lower case. Where no column has the folded name, and exactly one column differs from
//! it in case alone, this file quotes that column's name in the syntax tree.

use crate::columns::Columns;
use datafusion::sql::sqlparser::ast::{
    ExcludeSelectItem, Expr, Ident, JoinConstraint, JoinOperator, ObjectName, ObjectNamePart, Query, Select,
    SelectItem, Statement, TableAlias, TableFactor, VisitMut, VisitorMut, With,
};
use schemas::{Field, Type};
use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::ops::ControlFlow;

/// The schemas of a session. Any other qualifier is a part of a topic's name.
const SCHEMAS: [&str; 3] = ["public", "pg_catalog", "information_schema"];
const GO_ON: ControlFlow<Infallible> = ControlFlow::Continue(());

/// The names in a statement's `FROM` clauses, as the planner will see them.
#[derive(Default)]
pub(crate) struct Tables {
    pub read: BTreeSet<String>,
    /// Aliases and the names of `WITH`.
    local: BTreeSet<String>,
    /// The names of `WITH` that hide a table at this point of the visit.
    common: Vec<String>,
    /// Each enclosing query's `WITH`, and the length of `common` outside that query.
    open: Vec<(Option<With>, usize)>,
    new_names: HashMap<String, String>,
}

/// Collects the tables, and joins the parts of each topic's name.
pub(crate) fn tables(statement: &mut Statement) -> Tables {
    let mut tables = Tables::default();
    let ControlFlow::Continue(()) = statement.visit(&mut tables);
    tables
}

/// Lets a statement read some tables under new names, with the old names as aliases. Returns all old names.
pub fn rename_tables(statement: &mut Statement, new_names: HashMap<String, String>) -> BTreeSet<String> {
    let mut tables = Tables { new_names, ..Tables::default() };
    let ControlFlow::Continue(()) = statement.visit(&mut tables);
    tables.read
}

fn folded(ident: &Ident) -> String {
    if ident.quote_style.is_some() { ident.value.clone() } else { ident.value.to_lowercase() }
}

impl Tables {
    /// `None` for a system table, and for a name of `WITH`.
    fn table_name(&self, parts: &mut Vec<Ident>) -> Option<String> {
        let mut names: Vec<String> = parts.iter().map(folded).collect();
        let schema = names.len().checked_sub(2).map(|at| names[at].as_str());
        match schema {
            Some("public") => names.pop(),
            Some(schema) if SCHEMAS.contains(&schema) => None,
            Some(_) => {
                *parts = vec![Ident::with_quote('"', names.join("."))];
                Some(names.join("."))
            }
            None => names.pop().filter(|name| !self.common.contains(name)),
        }
    }
}

impl VisitorMut for Tables {
    type Break = Infallible;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<Infallible> {
        // The definitions leave the query until its end, so that each sees only the names before its own.
        let mut with = query.with.take();
        let outer_count = self.common.len();
        let is_recursive = with.as_ref().is_some_and(|with| with.recursive);
        for common in with.iter_mut().flat_map(|with| &mut with.cte_tables) {
            let name = folded(&common.alias.name);
            if is_recursive {
                self.common.push(name.clone());
            }
            common.query.visit(self)?;
            self.common.push(name.clone());
            self.local.insert(name);
        }
        self.open.push((with, outer_count));
        GO_ON
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<Infallible> {
        if let Some((with, outer_count)) = self.open.pop() {
            query.with = with;
            self.common.truncate(outer_count);
        }
        GO_ON
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<Infallible> {
        if let TableFactor::Table { alias: Some(alias), .. } | TableFactor::Derived { alias: Some(alias), .. } = factor
        {
            self.local.insert(folded(&alias.name));
        }
        if let TableFactor::Table { name, alias, args: None, .. } = factor {
            let mut parts: Vec<Ident> = name.0.iter().filter_map(ObjectNamePart::as_ident).cloned().collect();
            if let Some(table) = self.table_name(&mut parts) {
                if let Some(new_name) = self.new_names.get(&table) {
                    parts = vec![Ident::with_quote('"', new_name)];
                    let name = Ident::with_quote('"', &table);
                    alias.get_or_insert(TableAlias { explicit: true, name, columns: Vec::new(), at: None });
                }
                self.read.insert(table);
            }
            *name = ObjectName::from(parts);
        }
        GO_ON
    }
}

/// The one spelling of each folded name. `None` marks a name with several spellings.
struct Spellings<'a> {
    of: HashMap<String, Option<&'a str>>,
    /// The folded names of the columns, without the fields inside those columns.
    columns: BTreeSet<String>,
    tables: &'a Tables,
}

/// Treats a statement's names as [`crate::Catalog::resolve`] did when the relations had these columns.
pub fn respell(statement: &mut Statement, columns: Vec<&Columns>) {
    let tables = tables(statement);
    match_case(statement, &tables, columns.into_iter());
}

pub(crate) fn match_case<'a>(
    statement: &mut Statement,
    tables: &'a Tables,
    columns: impl Iterator<Item = &'a Columns>,
) {
    let mut fields: Vec<&Field> = columns.flat_map(|columns| &columns.fields).collect();
    let columns = fields.iter().map(|field| field.name.to_lowercase()).collect();
    let mut spellings = Spellings { of: HashMap::new(), columns, tables };
    while let Some(Field { name, kind, .. }) = fields.pop() {
        let spelling = spellings.of.entry(name.to_lowercase()).or_insert(Some(name));
        if *spelling != Some(name) {
            *spelling = None;
        }
        let mut kind = kind;
        while let Type::List(inner) | Type::Map(inner) = kind {
            kind = inner;
        }
        if let Type::Struct(inner) = kind {
            fields.extend(inner);
        }
    }
    let ControlFlow::Continue(()) = statement.visit(&mut spellings);
}

impl Spellings<'_> {
    fn respell(&self, ident: &mut Ident) {
        let name = folded(ident);
        match self.of.get(&name) {
            _ if ident.quote_style.is_some() => {}
            Some(Some(spelling)) if *spelling != name => *ident = Ident::with_quote('"', *spelling),
            // The statement's own spelling is the best guess among several.
            Some(None) => ident.quote_style = Some('"'),
            _ => {}
        }
    }

    fn respell_name(&self, name: &mut ObjectName) {
        if let Some(ObjectNamePart::Identifier(last)) = name.0.last_mut() {
            self.respell(last);
        }
    }

    fn is_table(&self, ident: &Ident) -> bool {
        self.tables.read.contains(&folded(ident)) || self.tables.local.contains(&folded(ident))
    }

    /// Names `buyer.name` after its field. The planner's own name, `orders.buyer[name]`, stays if the field's is taken.
    fn name_nested_fields(&self, items: &mut [SelectItem]) {
        let mut names = Vec::new();
        for item in items.iter() {
            match item {
                SelectItem::UnnamedExpr(Expr::Identifier(name)) | SelectItem::ExprWithAlias { alias: name, .. } => {
                    names.push(name.value.to_lowercase());
                }
                SelectItem::UnnamedExpr(Expr::CompoundIdentifier(parts)) => {
                    names.extend(parts.last().map(|last| last.value.to_lowercase()));
                }
                SelectItem::UnnamedExpr(_) => {}
                // A wildcard can bring any name.
                _ => return,
            }
        }
        for item in items {
            let SelectItem::UnnamedExpr(Expr::CompoundIdentifier(parts)) = &*item else { continue };
            let qualifiers = usize::from(parts.first().is_some_and(|first| self.is_table(first)));
            let [column, .., field] = &parts[qualifiers..] else { continue };
            let name = field.value.to_lowercase();
            let is_free = !self.columns.contains(&name) && names.iter().filter(|other| **other == name).count() == 1;
            if is_free && self.columns.contains(&column.value.to_lowercase()) {
                let expr = Expr::CompoundIdentifier(parts.clone());
                let alias = field.clone();
                *item = SelectItem::ExprWithAlias { expr, alias };
            }
        }
    }
}

impl VisitorMut for Spellings<'_> {
    type Break = Infallible;

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Infallible> {
        match expr {
            Expr::Identifier(name) => self.respell(name),
            Expr::CompoundIdentifier(parts) => {
                let qualifiers = usize::from(parts.first().is_some_and(|first| self.is_table(first)));
                parts.iter_mut().skip(qualifiers).for_each(|part| self.respell(part));
            }
            _ => {}
        }
        GO_ON
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<Infallible> {
        if let TableFactor::Table { alias: Some(alias), .. } | TableFactor::Derived { alias: Some(alias), .. } = factor
        {
            alias.columns.iter_mut().for_each(|column| self.respell(&mut column.name));
        }
        GO_ON
    }

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<Infallible> {
        let commons = query.with.iter_mut().flat_map(|with| &mut with.cte_tables);
        commons.flat_map(|common| &mut common.alias.columns).for_each(|column| self.respell(&mut column.name));
        GO_ON
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<Infallible> {
        self.name_nested_fields(&mut select.projection);
        for item in &mut select.projection {
            match item {
                SelectItem::ExprWithAlias { alias, .. } => self.respell(alias),
                SelectItem::Wildcard(options) | SelectItem::QualifiedWildcard(_, options) => match &mut options
                    .opt_exclude
                {
                    Some(ExcludeSelectItem::Single(name)) => self.respell_name(name),
                    Some(ExcludeSelectItem::Multiple(names)) => names.iter_mut().for_each(|it| self.respell_name(it)),
                    None => {}
                },
                _ => {}
            }
        }
        for join in select.from.iter_mut().flat_map(|from| &mut from.joins) {
            use JoinOperator::*;
            if let Join(on) | Inner(on) | Left(on) | LeftOuter(on) | Right(on) | RightOuter(on) | FullOuter(on) =
                &mut join.join_operator
                && let JoinConstraint::Using(names) = on
            {
                names.iter_mut().for_each(|name| self.respell_name(name));
            }
        }
        GO_ON
    }
}
