// SPDX-License-Identifier: Apache-2.0
//! Script commands for exchanges.
//!
//! ```text
//! routed_topic NAME kind=direct|fanout|topic|headers|hash [volatile] [auto_delete] [internal] [delays]
//!     [alternate=NAME]
//! look NAME
//! delete_routed_topic NAME [unused]
//! bind|unbind SOURCE queue=NAME|topic=NAME [key=KEY] [all=NAME:VALUE,..|any=NAME:VALUE,..]
//! routed_topics
//! ```

use super::script::Line;
use crate::api::command::Command;
use crate::api::queue::{AttributeValue, Attributes, Bind, BindTo, DeclareExchange, ExchangeSettings, Lifetime};
use crate::routing::{Arguments, Destination, HashOf, HeaderConditions, Kind, Matching, Value};
use crate::shard::Shard;
use bytes::Bytes;
use model::{NamespaceId, TopicId};
use std::fmt::Write;
use std::sync::Arc;

/// Parses a line if it is a routing command.
pub(super) fn command(line: &Line<'_>, request_id: u64) -> Option<Command> {
    let name = || Arc::<str>::from(line.words.get(1).copied().unwrap_or_default());
    let is = |word: &str| line.words.contains(&word);
    Some(match line.words[0] {
        "routed_topic" => {
            let kind = match line.options.get("kind") {
                Some(&"direct") => Kind::Direct,
                Some(&"fanout") => Kind::Fanout,
                Some(&"topic") => Kind::Pattern,
                Some(&"headers") => Kind::Headers,
                Some(&"hash") => Kind::Hash(HashOf::Key),
                other => panic!("kind {other:?}"),
            };
            let settings = ExchangeSettings {
                kind,
                life: if is("volatile") { Lifetime::Volatile } else { Lifetime::Durable },
                auto_delete: is("auto_delete"),
                internal: is("internal"),
                delays: is("delays"),
                checks: Vec::new(),
                alternate: line.options.get("alternate").map(|name| Arc::from(*name)),
                stored: Bytes::new(),
            };
            declare(id(request_id), name(), Some(settings.into()))
        }
        "look" => declare(id(request_id), name(), None),
        "delete_routed_topic" => Command::DeleteExchange { name: name(), if_unused: is("unused") },
        "bind" => Command::Bind(bind(line)),
        "unbind" => Command::Unbind(bind(line)),
        _ => return None,
    })
}

fn declare(id: TopicId, name: Arc<str>, settings: Option<Arc<ExchangeSettings>>) -> Command {
    Command::DeclareExchange(DeclareExchange { id, name, settings, by_policy: false, is_given: false })
}

fn id(request_id: u64) -> TopicId {
    let mut id = [0; 16];
    id[8..].copy_from_slice(&request_id.to_be_bytes());
    TopicId::from_random(id)
}

fn bind(line: &Line<'_>) -> Bind {
    let destination = match (line.options.get("queue"), line.options.get("topic")) {
        (Some(queue), _) => BindTo::Queue(Arc::from(*queue)),
        (_, topic) => BindTo::Topic(Arc::from(*topic.expect("queue= or topic="))),
    };
    let asked = [("all", Matching::All), ("any", Matching::Any)];
    let asked = asked.iter().find_map(|(word, matching)| Some((line.options.get(word)?, *matching)));
    let arguments = asked.map_or_else(Arguments::default, |(text, matching)| {
        let pairs = text.split(',').filter_map(|pair| pair.split_once(':'));
        let pairs = pairs.map(|(name, value)| (name.as_bytes(), Value::Bytes(value.as_bytes())));
        Arguments {
            stored: text.to_string().into(),
            asked: HeaderConditions::of(matching, pairs),
            ..Arguments::default()
        }
    });
    let key = line.options.get("key").copied().unwrap_or_default();
    Bind { source: Arc::from(line.words[1]), destination, key: Arc::from(key.as_bytes()), arguments }
}

/// `with=NAME:VALUE,..`: a record's headers.
pub(super) fn attributes(line: &Line<'_>) -> Option<Box<Attributes>> {
    let pairs = line.options.get("with")?.split(',').filter_map(|pair| pair.split_once(':'));
    let owned = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let headers = pairs.map(|(name, value)| (owned(name), AttributeValue::Bytes(owned(value)))).collect();
    Some(Box::new(Attributes { headers, ..Attributes::default() }))
}

/// Lists the shard's exchanges and bindings.
pub(super) fn list(shard: &Shard) -> String {
    let mut out = String::new();
    let routes = &shard.journal().state().routes;
    for exchange in routes.of(NamespaceId::DEFAULT) {
        writeln!(out, "{} {:?}", exchange.name, exchange.settings.kind).expect("text");
        for binding in routes.router().from(exchange.id) {
            let to = match binding.destination {
                Destination::Queue(queue) => format!("queue {queue}"),
                Destination::Topic(topic) => routes.get(topic).map_or("nowhere".into(), |topic| topic.name.to_string()),
            };
            write!(out, "  -> {to}").expect("text");
            for said in [&binding.key[..], &binding.arguments.stored].iter().filter(|said| !said.is_empty()) {
                write!(out, " {}", String::from_utf8_lossy(said)).expect("text");
            }
            out.push('\n');
        }
    }
    out
}
