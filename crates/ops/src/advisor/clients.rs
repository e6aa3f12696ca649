// SPDX-License-Identifier: Apache-2.0
//! Judges the habits of clients. Only the application can change a habit, so each finding names that change.

use super::{Code, Finding, Object, ObjectKind, Severity, command};
use crate::admin::connections::Connection;
use crate::admin::limits::DEFAULT_NAME;
use crate::metrics::departures::DepartureMode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const BRIEF_CONNECTIONS_MAX: u64 = 100;
const DISPLACEMENTS_MAX: u64 = 5;
const TINY_BATCHES_PER_S_MAX: u64 = 1_000;
/// A rate counts as over at least this time, so that a short burst after the start is no habit.
const AGE_MS_MIN: u64 = 5_000;
const POLLS_MAX: u64 = 100;
const POLLS_PER_S_MAX: u64 = 1;

/// Ended connections that count together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Departed {
    pub namespace: String,
    pub protocol: String,
    pub user: Option<String>,
    #[serde(rename = "manner")]
    pub mode: DepartureMode,
}

/// The connections of one client that share a habit: the first of them, their number, and the sum of their amounts.
type Sharers<'a> = (&'a Connection, u64, u64);

/// Finds the habits of open connections. Connections with one name, user and address share a finding.
pub fn client_stats(connections: &[Connection], now_ms: u64) -> impl Iterator<Item = Finding> {
    let mut clients: BTreeMap<_, Sharers<'_>> = BTreeMap::new();
    for it in connections {
        for (code, amount) in amounts(it, now_ms).into_iter().filter_map(|(code, amount)| Some((code, amount?))) {
            let client = (code, &it.namespace, &it.protocol, &it.user, &it.client_name, &it.peer.host);
            let (_, count, sum) = clients.entry(client).or_insert((it, 0, 0));
            (*count, *sum) = (*count + 1, *sum + amount);
        }
    }
    clients.into_iter().map(|((code, ..), sharers)| habit(code, sharers))
}

/// The amount of each habit that the connection has.
fn amounts(connection: &Connection, now_ms: u64) -> [(Code, Option<u64>); 4] {
    let client_stats = &connection.client_stats;
    let age_ms = now_ms.saturating_sub(connection.connected_at_ms).max(AGE_MS_MIN);
    let batches_per_s = client_stats.batches * 1_000 / age_ms;
    let polls_per_s = client_stats.polls * 1_000 / age_ms;
    let is_tiny = batches_per_s > TINY_BATCHES_PER_S_MAX && client_stats.records < 2 * client_stats.batches;
    [
        (Code::NoAcks, (client_stats.acks == Some(0) && client_stats.records > 0).then_some(client_stats.records)),
        (Code::TinyBatches, is_tiny.then_some(batches_per_s)),
        (Code::UnlimitedPrefetch, (client_stats.unlimited_consumers > 0).then_some(client_stats.unlimited_consumers)),
        (Code::Polling, (client_stats.polls > POLLS_MAX && polls_per_s >= POLLS_PER_S_MAX).then_some(polls_per_s)),
    ]
}

fn habit(code: Code, (first, count, amount): Sharers<'_>) -> Finding {
    let name = if first.client_name.is_empty() { &first.peer.host } else { &first.client_name };
    let object = Object {
        protocol: Some(first.protocol.clone()),
        user: first.user.clone(),
        connection_id: Some(first.id),
        ..Object::within(ObjectKind::Client, &first.namespace, name)
    };
    let user = ("user", first.user.as_deref());
    let list = command::line(
        "connection list",
        &[("protocol", Some(&first.protocol)), user, command::namespace(&object)],
        &[],
    );
    let finding = |severity, stat, evidence| {
        Finding::new(code, severity, object, &[(stat, amount), ("connections", count)], evidence)
    };
    match code {
        Code::NoAcks => {
            let evidence = format!("The producer asks for no acknowledgement. Records so far: {amount}.");
            let remedy =
                "A failure loses records without any error. Ask for acknowledgements. The command finds the client.";
            finding(Severity::Warning, "records", evidence).mended(remedy, list).changing("acks=all")
        }
        Code::TinyBatches => {
            let evidence = format!("The producer sends {amount} batches a second, most of them with a single record.");
            // A client chooses its own name, so the quota must not reach the clients of another user.
            let names = [first.user.as_deref().unwrap_or_default(), first.client_name.as_str()];
            let (remedy, command) = match names.iter().all(|name| !matches!(*name, "" | DEFAULT_NAME)) {
                true => (
                    "Let the producer gather records. Until then, a quota on requests forces larger batches.",
                    command::line("quota set", &[user, ("client-id", Some(names[1]))], &["requests_per_s=500"]),
                ),
                false => ("Let the producer gather records. The command finds the client.", list),
            };
            finding(Severity::Notice, "batches_per_s", evidence).mended(remedy, command).changing("linger.ms=5")
        }
        Code::UnlimitedPrefetch => {
            let evidence = format!("Consumers that acknowledge and have no prefetch limit: {amount}.");
            let remedy =
                "One such consumer can hoard a whole queue. Set a limit. Closing the connection frees its messages.";
            let close = command::line("connection close", &[], &[&first.id.to_string()]);
            finding(Severity::Warning, "consumers", evidence)
                .mended(remedy, close)
                .changing("basic.qos(prefetch_count=100)")
        }
        _ => {
            let evidence = format!("The consumer asks for single messages. Requests a second: {amount}.");
            let remedy = "Subscribe, and the broker pushes each message at once. The command finds the client.";
            finding(Severity::Notice, "polls_per_s", evidence).mended(remedy, list).changing("basic.consume")
        }
    }
}

/// Finds a client whose connections end in the same bad manner `count` times within 10 minutes.
pub fn departures(departed: &Departed, count: u64) -> Option<Finding> {
    let Departed { namespace, protocol, user, mode } = departed;
    let object = |kind, client: &str| Object {
        protocol: Some(protocol.clone()),
        user: user.clone(),
        ..Object::within(kind, namespace, client)
    };
    match mode {
        DepartureMode::Brief { address } if count > BRIEF_CONNECTIONS_MAX => {
            let address = address.to_string();
            let evidence = format!("Within 10 minutes, {count} connections published one or two messages and ended.");
            let remedy = "Keep one connection open. Until then, a quota on new connections protects the broker.";
            let command = command::line("quota set", &[("address", Some(&address))], &["connections_per_s=10"]);
            let code = Code::ConnectionPerMessage;
            let stats = [("connections", count)];
            Some(
                Finding::new(code, Severity::Warning, object(ObjectKind::Client, &address), &stats, evidence)
                    .mended(remedy, command),
            )
        }
        DepartureMode::Displaced { client_id } if count > DISPLACEMENTS_MAX => {
            let evidence =
                format!("Within 10 minutes, a new connection with this id pushed out another {count} times.");
            let remedy = "Give each client an id of its own. The command shows the address that holds the session now.";
            let object = object(ObjectKind::Session, client_id);
            let command = command::on(&object, &format!("{protocol} session describe"), client_id, &[]);
            let stats = [("take_overs", count)];
            Some(
                Finding::new(Code::SharedClientId, Severity::Warning, object, &stats, evidence).mended(remedy, command),
            )
        }
        DepartureMode::Brief { .. } | DepartureMode::Displaced { .. } => None,
    }
}
