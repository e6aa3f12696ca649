// SPDX-License-Identifier: Apache-2.0
//! `SUBSCRIBE` and `EMIT CHANGES`: compiles a query as `CREATE SINK` does, and stores nothing.

use super::create::NewJob;
use super::options::Options;
use crate::session::rewrite::name_columns;
use crate::sink::Subscription;
use crate::views;
use datafusion::sql::sqlparser::ast::{LimitClause, Query, SetExpr, Statement};
use sql_api::query::Failure;
use topics::Catalog;

#[derive(Clone)]
pub struct Subscribe {
    pub query: Box<Statement>,
    pub limit: Option<usize>,
    pub options: Options,
}

impl Subscribe {
    /// Fixes the first offsets, so the subscription misses no record that comes after this call.
    pub async fn plan(self, catalog: &Catalog) -> Result<Subscription, Failure> {
        let Subscribe { mut query, mut limit, options } = self;
        options.allow_only(&["start", "state_ttl", "on_error"])?;
        if let Statement::Query(query) = &mut *query {
            limit = limit.into_iter().chain(take_limit(query)).min();
        }
        name_columns(&mut query);
        catalog.begin_query();
        let recipe = NewJob::recipe(&options, &views::resolve(catalog, &mut query).await?)?;
        let job = recipe.compile_query(*query, catalog.budget()).await?;
        NewJob::explain(catalog, &options, &recipe, &job);
        let recipe = catalog.ask(move |_, client| NewJob::fix_start(&options, client, recipe)).await?;
        Ok(Subscription { recipe, job, limit })
    }
}

/// Removes the outer parentheses, and a `LIMIT` that ends the subscription. After `ORDER BY`, a limit is the job's.
fn take_limit(query: &mut Query) -> Option<usize> {
    let mut counts = Vec::new();
    while query.order_by.is_none() {
        if let Some(LimitClause::LimitOffset { limit: Some(limit), offset: None, limit_by }) = &query.limit_clause
            && limit_by.is_empty()
            && let Ok(count) = limit.to_string().parse()
        {
            counts.push(count);
            query.limit_clause = None;
        }
        match &*query.body {
            SetExpr::Query(inner) if query.with.is_none() && query.limit_clause.is_none() && query.fetch.is_none() => {
                *query = (**inner).clone()
            }
            _ => break,
        }
    }
    counts.into_iter().min()
}
