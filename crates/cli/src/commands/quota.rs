// SPDX-License-Identifier: Apache-2.0
//! `polylog quota` manages the quotas of users, client ids, namespaces and addresses.
//!
//! JSON: `list` prints `{"quotas": [{user, client_id, vhost, address, limits, usage, uses}]}`, and `explain`
//! prints `{"uses": [...]}`. The other commands print `{"done": [subject]}`.

use crate::outcome::CommandError;
use crate::remote::api::{Api, Shown};
use crate::terminal::output::{Column, age};
use clap::{Args, Subcommand};
use ops::admin::limits::{LimitReason, NewLimits, Quota, QuotaUse, no_limits};
use ops::text::bytes;
use serde_json::{Number, Value, json};

const UNITS: [(&str, f64); 3] = [("KiB", 1024.0), ("MiB", 1024.0 * 1024.0), ("GiB", 1024.0 * 1024.0 * 1024.0)];
const USES: &[Shown] = &[
    (Column::Text("HOLDER"), "holder"),
    (Column::Text("MEASURE"), "measure"),
    (Column::Number("USED"), "used"),
    (Column::Number("LIMIT"), "limit"),
    (Column::Number("GUARANTEE"), "guarantee"),
    (Column::Number("CEILING"), "ceiling"),
    (Column::Number("THROTTLED"), "throttled"),
    (Column::Text("NODE:SHARE"), "shares"),
    (Column::Text("WHY"), "why"),
];

#[derive(Subcommand, Debug)]
pub enum QuotaCommand {
    /// Set limits, and keep the subject's other limits
    #[command(override_usage = "polylog quota set [OPTIONS] <--user|--namespace|...> <MEASURE=AMOUNT>...")]
    Set {
        /// Measures: in_bytes_per_s, out_bytes_per_s, requests_per_s, busy_percent, connections_per_s,
        /// declarations_per_s, connections_max, channels_max, queues_max, declared_bytes_max, stored_bytes_max.
        /// burst=FACTOR lets the rates rise while a node has headroom
        #[arg(value_name = "MEASURE=AMOUNT", required = true, value_parser = read_limit)]
        limits: Vec<(String, Option<Number>)>,
        #[command(flatten)]
        subject: Subject,
        #[command(flatten)]
        api: Api,
    },
    /// List quotas, and each namespace's use of its maximums
    List {
        #[command(flatten)]
        api: Api,
    },
    /// Show the use of rates and connections on all nodes, and the reason for each present limit
    Explain {
        #[command(flatten)]
        api: Api,
    },
    /// Remove limits
    #[command(override_usage = "polylog quota clear [OPTIONS] <--user|--namespace|...> [MEASURE]...")]
    Clear {
        /// The limits to remove [default: all of the subject]
        #[arg(value_name = "MEASURE")]
        measures: Vec<String>,
        #[command(flatten)]
        subject: Subject,
        #[command(flatten)]
        api: Api,
    },
}

#[derive(Args, Debug)]
#[group(required = true, multiple = true)]
pub struct Subject {
    /// A user. In each of these flags, `<default>` stands for every name without a limit of its own
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// A client id, alone or together with a user
    #[arg(long, value_name = "NAME")]
    client_id: Option<String>,
    /// A namespace
    #[arg(long, alias = "vhost", value_name = "NAME")]
    namespace: Option<String>,
    /// The IP address of clients
    #[arg(long, value_name = "IP")]
    address: Option<String>,
}

impl QuotaCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            QuotaCommand::Set { limits, subject, api } => {
                subject.change(api, "changed", &limits.iter().cloned().collect())
            }
            QuotaCommand::Clear { measures, subject, api } => {
                let named = measures.iter().map(|measure| (measure.clone(), None));
                subject.change(api, "cleared", &if measures.is_empty() { no_limits() } else { named.collect() })
            }
            QuotaCommand::Explain { api } => {
                let uses: Vec<QuotaUse> = api.rows::<Quota>("quotas", "")?.into_iter().flat_map(|it| it.uses).collect();
                api.print(&json!({ "uses": uses }), &uses.iter().map(explained).collect::<Vec<_>>(), USES)
            }
            QuotaCommand::List { api } => {
                let columns = [
                    (Column::Text("USER"), "user"),
                    (Column::Text("CLIENT ID"), "client_id"),
                    (Column::Text("NAMESPACE"), "vhost"),
                    (Column::Text("ADDRESS"), "address"),
                    (Column::Text("LIMITS"), "limits"),
                    (Column::Text("USAGE"), "usage"),
                ];
                api.list("quotas", "", &columns)
            }
        }
    }
}

impl Subject {
    fn change(&self, api: &Api, verb: &str, limits: &NewLimits) -> Result<(), CommandError> {
        let Subject { user, client_id, namespace, address } = self;
        let name = [user, client_id, namespace, address].into_iter().flatten().cloned().collect::<Vec<_>>().join(" ");
        let body = json!({
            "user": user, "client_id": client_id, "namespace": namespace, "address": address, "limits": limits,
        });
        api.call(&name, "POST", "quotas", Some(&body))?;
        api.say(verb, &[name])
    }
}

fn explained(it: &QuotaUse) -> Value {
    let amount = |amount: f64| match it.measure.contains("bytes") {
        true => bytes(amount as u64),
        false => ((amount * 10.0).round() / 10.0).to_string(),
    };
    let shares = it.nodes.iter().map(|node| format!("{}:{:.0}%", node.node, 100.0 * node.share));
    let why = match it.reason {
        LimitReason::Fixed => "no burst is set",
        LimitReason::Enough => "no client waits",
        LimitReason::Rising => "rising: the node has headroom",
        LimitReason::Ceiling => "at the ceiling",
        LimitReason::NoHeadroom => "held: the node has no more headroom",
        LimitReason::StorageBehind => "lowered: publishes waited for storage",
        LimitReason::ThreadsBusy => "lowered: the threads were busy",
        LimitReason::OthersSlowed => "lowered: other users became slower",
    };
    let is_rate = !it.measure.ends_with("_max");
    json!({
        "holder": it.applies_to,
        "measure": it.measure,
        "used": amount(it.used),
        "limit": amount(it.limit),
        "guarantee": amount(it.guarantee),
        "ceiling": amount(it.ceiling),
        "throttled": it.throttled_for_ms.map(age),
        "shares": is_rate.then(|| shares.collect::<Vec<_>>()),
        "why": is_rate.then_some(why),
    })
}

fn read_limit(text: &str) -> Result<(String, Option<Number>), &'static str> {
    let (measure, amount) = text.split_once('=').ok_or("write a limit like in_bytes_per_s=10MiB")?;
    let with_unit = UNITS.into_iter().find_map(|(unit, factor)| Some((amount.strip_suffix(unit)?, factor)));
    let (digits, factor) = with_unit.unwrap_or((amount, 1.0));
    let amount = digits.parse().ok().and_then(|number: f64| Number::from_f64(number * factor));
    Ok((measure.to_owned(), Some(amount.ok_or("an amount is a number, optionally with KiB, MiB or GiB")?)))
}
