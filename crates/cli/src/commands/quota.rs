// SPDX-License-Identifier: Apache-2.0
//! `polylog quota` manages the quotas of users, client ids, vhosts and addresses.
//!
//! JSON: `list` prints `{"quotas": [{user, client_id, vhost, address, limits, usage}]}`; the other commands print
//! `{"done": [subject]}`.

use crate::outcome::CommandError;
use crate::remote::api::Api;
use crate::terminal::output::Column;
use clap::{Args, Subcommand};
use ops::admin::limits::{NewLimits, no_limits};
use serde_json::{Number, json};

const UNITS: [(&str, f64); 3] = [("KiB", 1024.0), ("MiB", 1024.0 * 1024.0), ("GiB", 1024.0 * 1024.0 * 1024.0)];

#[derive(Subcommand, Debug)]
pub enum QuotaCommand {
    /// Set limits, and keep the subject's other limits
    #[command(override_usage = "polylog quota set [OPTIONS] <--user|--vhost|...> <MEASURE=AMOUNT>...")]
    Set {
        /// Measures: in_bytes_per_s, out_bytes_per_s, requests_per_s, busy_percent, connections_per_s,
        /// declarations_per_s, connections_max, channels_max, queues_max, declared_bytes_max, stored_bytes_max
        #[arg(value_name = "MEASURE=AMOUNT", required = true, value_parser = read_limit)]
        limits: Vec<(String, Option<Number>)>,
        #[command(flatten)]
        subject: Subject,
        #[command(flatten)]
        api: Api,
    },
    /// List quotas, and each vhost's use of its maximums
    List {
        #[command(flatten)]
        api: Api,
    },
    /// Remove limits
    #[command(override_usage = "polylog quota clear [OPTIONS] <--user|--vhost|...> [MEASURE]...")]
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
    /// A vhost
    #[arg(long, value_name = "NAME")]
    vhost: Option<String>,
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
            QuotaCommand::List { api } => {
                let columns = [
                    (Column::Text("USER"), "user"),
                    (Column::Text("CLIENT ID"), "client_id"),
                    (Column::Text("VHOST"), "vhost"),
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
        let Subject { user, client_id, vhost, address } = self;
        let name = [user, client_id, vhost, address].into_iter().flatten().cloned().collect::<Vec<_>>().join(" ");
        let body =
            json!({ "user": user, "client_id": client_id, "namespace": vhost, "address": address, "limits": limits });
        api.call(&name, "POST", "quotas", Some(&body))?;
        api.say(verb, &[name])
    }
}

fn read_limit(text: &str) -> Result<(String, Option<Number>), &'static str> {
    let (measure, amount) = text.split_once('=').ok_or("write a limit like in_bytes_per_s=10MiB")?;
    let with_unit = UNITS.into_iter().find_map(|(unit, factor)| Some((amount.strip_suffix(unit)?, factor)));
    let (digits, factor) = with_unit.unwrap_or((amount, 1.0));
    let amount = digits.parse().ok().and_then(|number: f64| Number::from_f64(number * factor));
    Ok((measure.to_owned(), Some(amount.ok_or("an amount is a number, optionally with KiB, MiB or GiB")?)))
}
