// SPDX-License-Identifier: Apache-2.0
//! The statements that DataFusion does not know: sources, views and jobs, subscriptions, and `INSERT`.
//!
//! Owns: the list of those statements, and the steering through `/v1`. Must not know: the client's protocol.
//! Invariant: every statement acts with the session's own token, so the broker checks every right.

mod create;
mod insert;
mod options;
mod replace;
mod show;
mod source;
mod subscribe;
mod syntax;
mod view;

use crate::session::Session;
use crate::sink::path_of;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use kafka_client::Client;
use serde::de::IgnoredAny;
use show::Listing;
use sql_api::job::{Kind, Object};
use sql_api::query::Failure;
use topics::{Broker, failure_of};

pub use insert::{Insert, PlannedInsert};
pub use subscribe::Subscribe;
pub use syntax::{parse, parse_around_query};

#[derive(Clone, Debug)]
pub enum Command {
    CreateSource(source::NewSource),
    CreateJob(create::NewJob),
    CreateView(view::NewView),
    Drop {
        kind: Kind,
        name: String,
        if_exists: bool,
    },
    /// `verb` is `pause`, `resume` or `replay`.
    Alter {
        kind: Kind,
        name: String,
        verb: &'static str,
    },
    Show(Listing),
}

pub struct Outcome {
    /// PostgreSQL's command tag.
    pub tag: String,
    pub rows: Option<RecordBatch>,
}

impl Command {
    /// The columns of the result, if there is one.
    pub fn schema(&self) -> Option<SchemaRef> {
        match self {
            Command::Show(listing) => Some(listing.schema()),
            _ => None,
        }
    }

    pub async fn run(&self, session: &Session) -> Result<Outcome, Failure> {
        let catalog = &session.catalog;
        let (verb, kind) = match self.clone() {
            Command::Show(listing) => {
                let rows = listing.rows(catalog).await?;
                return Ok(Outcome { tag: format!("SELECT {}", rows.num_rows()), rows: Some(rows) });
            }
            Command::CreateSource(source) => {
                let notices = catalog.notices();
                catalog.ask(move |broker, client| source.create(broker, client, &notices)).await?;
                ("CREATE", Kind::Source)
            }
            Command::CreateJob(job) => ("CREATE", job.create(catalog).await?),
            Command::CreateView(view) => {
                view.create(session).await?;
                ("CREATE", Kind::PlainView)
            }
            Command::Drop { kind, name, if_exists } => {
                catalog.ask(move |broker, client| drop_object(broker, client, kind, &name, if_exists)).await?;
                ("DROP", kind)
            }
            Command::Alter { kind, name, verb } => {
                let alter = move |broker: &Broker, _: &mut Client| {
                    find(broker, kind, &name)?.ok_or_else(|| missing(kind, &name))?;
                    Ok(broker.send::<IgnoredAny>("POST", &format!("{}/{verb}", path_of(&name)), &())?)
                };
                catalog.ask(alter).await?;
                ("ALTER", kind)
            }
        };
        Ok(Outcome { tag: format!("{verb} {}", keyword(kind)), rows: None })
    }
}

fn keyword(kind: Kind) -> &'static str {
    match kind {
        Kind::Source => "SOURCE",
        Kind::Sink => "SINK",
        Kind::View => "MATERIALIZED VIEW",
        Kind::Table => "TABLE",
        Kind::PlainView => "VIEW",
    }
}

fn noun(kind: Kind) -> String {
    keyword(kind).to_lowercase()
}

fn missing(kind: Kind, name: &str) -> Failure {
    Failure::new("42704", format!("there is no {} {name:?}", noun(kind)))
}

/// Fails for an object of another kind.
fn find(broker: &Broker, kind: Kind, name: &str) -> Result<Option<Object>, Failure> {
    match broker.find::<Object>(&path_of(name))? {
        Some(Object { definition, .. }) if definition.kind != kind => {
            Err(Failure::new("42809", format!("{name:?} is a {}, and not a {}", noun(definition.kind), noun(kind))))
        }
        found => Ok(found),
    }
}

/// A view's topic goes with the view. A sink's topic belongs to its readers, and stays.
fn drop_object(broker: &Broker, client: &mut Client, kind: Kind, name: &str, if_exists: bool) -> Result<(), Failure> {
    let Some(object) = find(broker, kind, name)? else {
        return if if_exists { Ok(()) } else { Err(missing(kind, name)) };
    };
    broker.send::<IgnoredAny>("DELETE", &path_of(name), &())?;
    if kind == Kind::View {
        let kept = |why: Failure| Failure::new(&why.code, format!("the view is dropped, but its topic stays: {why}"));
        client.delete_topic(&object.definition.topic).map_err(failure_of).map_err(kept)?;
    }
    Ok(())
}
