// SPDX-License-Identifier: Apache-2.0
//! `polylog alert` lists firing and past alerts, and manages rules, channels and silences.
//!
//! JSON: each `list` prints the rows of `/v1` under `alerts`, `rules`, `channels` or `silences`. `channel set` prints
//! `{"created", "secret"}`, and `silence add` prints the silence. The other commands print `{"done": [name]}`.

use crate::outcome::CommandError;
use crate::remote::api::{Api, Shown};
use crate::terminal::output::Column::{Number, Text};
use crate::terminal::output::{Output, age};
use crate::terminal::prompt::read_secret;
use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand};
use ops::alerts::{AlertSeries, ChannelKind};
use ops::docs::{Link, REMEDIES};
use ops::text::moment::{read_duration_ms, write_rfc3339};
use ops::text::query::encoded;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const SEVERITIES: [&str; 2] = ["warning", "critical"];

#[derive(Subcommand, Debug)]
pub enum AlertCommand {
    /// List the firing alerts
    List(Api),
    /// List the alerts that have resolved, with their worst values
    History(Api),
    /// List, set and delete rules
    #[command(subcommand)]
    Rule(RuleCommand),
    /// List, set, test and delete the receivers of notifications
    #[command(subcommand)]
    Channel(ChannelCommand),
    /// Keep alerts out of the channels for a while
    #[command(subcommand)]
    Silence(SilenceCommand),
}

#[derive(Subcommand, Debug)]
pub enum RuleCommand {
    /// List the built-in and own rules
    List(Api),
    /// Create a rule, or change the given parts of a rule
    Set(SetRule),
    /// Delete an own rule, or restore the defaults of a built-in rule
    Delete(Named),
}

#[derive(Subcommand, Debug)]
pub enum ChannelCommand {
    /// List the channels with their last errors
    List(Api),
    /// Create or replace a channel; standard input gives the URL, then the secret
    Set(SetChannel),
    /// Send a test notification
    Test(Named),
    /// Delete a channel
    Delete(Named),
}

#[derive(Subcommand, Debug)]
pub enum SilenceCommand {
    /// List the silences
    List(Api),
    /// Add a silence, and print its id
    Add(AddSilence),
    /// End a silence
    End(Named),
}

#[derive(Args, Debug)]
pub struct Named {
    /// The name or id
    name: String,
    #[command(flatten)]
    api: Api,
}

#[derive(Args, Debug)]
pub struct SetRule {
    /// The watched figure; a new rule needs this flag
    #[arg(long, value_name = "NAME", value_parser = PossibleValuesParser::new(AlertSeries::WORDS))]
    series: Option<String>,
    /// The names of the objects; * stands for any text
    #[arg(long, value_name = "PATTERN")]
    pattern: Option<String>,
    /// Only this namespace; the empty name selects all
    #[arg(long, alias = "vhost", value_name = "NAME")]
    namespace: Option<String>,
    /// Fire above this value
    #[arg(long, value_name = "NUMBER", conflicts_with = "below")]
    above: Option<f64>,
    /// Fire below this value
    #[arg(long, value_name = "NUMBER")]
    below: Option<f64>,
    /// The time beyond the threshold before the rule fires
    #[arg(long = "for", value_name = "TIME", value_parser = read_duration_ms)]
    duration_ms: Option<i64>,
    /// Fire only if the value has grown in that time
    #[arg(long, value_name = "BOOL")]
    growing: Option<bool>,
    /// The severity of the alerts
    #[arg(long, value_name = "WORD", value_parser = SEVERITIES)]
    severity: Option<String>,
    /// Switch the rule on or off
    #[arg(long, value_name = "BOOL")]
    enabled: Option<bool>,
    #[command(flatten)]
    rule: Named,
}

#[derive(Args, Debug)]
pub struct SetChannel {
    /// The format
    #[arg(long, value_name = "WORD", value_parser = PossibleValuesParser::new(ChannelKind::WORDS))]
    kind: String,
    /// The lowest severity that the channel gets
    #[arg(long, value_name = "WORD", value_parser = SEVERITIES)]
    severity: Option<String>,
    #[command(flatten)]
    channel: Named,
}

#[derive(Args, Debug)]
pub struct AddSilence {
    /// The length of the silence, such as 2h
    #[arg(long = "for", value_name = "TIME", value_parser = read_duration_ms)]
    duration_ms: i64,
    /// The names of the rules; * stands for any text [default: *]
    #[arg(long, value_name = "PATTERN")]
    rule: Option<String>,
    /// The names of the objects [default: *]
    #[arg(long, value_name = "PATTERN")]
    pattern: Option<String>,
    /// Only this namespace
    #[arg(long, alias = "vhost", value_name = "NAME")]
    namespace: Option<String>,
    /// The reason
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
    #[command(flatten)]
    api: Api,
}

impl AlertCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            AlertCommand::List(api) => {
                let columns = [
                    (Text("STATE"), "state"),
                    (Text("SEVERITY"), "severity"),
                    (Text("RULE"), "rule"),
                    (Text("SINCE"), "since"),
                    (Text("SUMMARY"), "summary"),
                ];
                let mut remedies = BTreeSet::new();
                list(api, "alerts", &columns, |row| {
                    row["since"] = moment(&row["fired_ms"]);
                    // A newer node may know further series.
                    let link = serde_json::from_value(row["series"].clone()).map_or(REMEDIES, Link::remedy);
                    remedies.insert(crate::docs::address(&link));
                })?;
                if !api.json {
                    remedies.iter().for_each(|address| tell!("Help: {address}"));
                }
                Ok(())
            }
            AlertCommand::History(api) => {
                let columns = [
                    (Text("FIRED"), "fired"),
                    (Number("LASTED"), "lasted"),
                    (Text("SEVERITY"), "severity"),
                    (Text("RULE"), "rule"),
                    (Text("AT ITS WORST"), "summary"),
                ];
                let mut rows = api.printed_rows("alerts", "resolved=true")?;
                let document = json!({ "alerts": rows });
                for row in &mut rows {
                    let times = row["fired_ms"].as_u64().zip(row["resolved_ms"].as_u64());
                    row["lasted"] = times.map(|(from_ms, to_ms)| age(to_ms.saturating_sub(from_ms))).into();
                    row["fired"] = moment(&row["fired_ms"]);
                }
                api.print(&document, &rows, &columns)
            }
            AlertCommand::Rule(command) => command.run(),
            AlertCommand::Channel(command) => command.run(),
            AlertCommand::Silence(command) => command.run(),
        }
    }
}

impl RuleCommand {
    fn run(&self) -> Result<(), CommandError> {
        match self {
            RuleCommand::List(api) => {
                let columns = [
                    (Text("NAME"), "name"),
                    (Text("CONDITION"), "condition"),
                    (Number("FOR"), "for"),
                    (Text("NAMESPACE"), "vhost"),
                    (Text("PATTERN"), "pattern"),
                    (Text("SEVERITY"), "severity"),
                    (Text("ENABLED"), "enabled"),
                ];
                list(api, "alert-rules", &columns, |row| {
                    let series = row["series"].as_str().unwrap_or_default();
                    let sign = if row["below"] == true { '<' } else { '>' };
                    let limit = row["threshold"].as_f64();
                    let growing = if row["growing"] == true { ", growing" } else { "" };
                    row["condition"] = format!("{series} {sign} {}{growing}", limit.unwrap_or(0.0)).into();
                    row["for"] = row["duration_ms"].as_u64().map(age).into();
                })
            }
            RuleCommand::Set(set) => {
                let threshold = set.above.or(set.below);
                let body = json!({
                    "series": set.series, "pattern": set.pattern, "namespace": set.namespace, "threshold": threshold,
                    "below": threshold.map(|_| set.below.is_some()), "duration_ms": set.duration_ms,
                    "growing": set.growing, "severity": set.severity, "enabled": set.enabled,
                });
                set.rule.call("PUT", "rules", "", Some(&body)).and_then(|_| set.rule.say("set"))
            }
            RuleCommand::Delete(rule) => rule.call("DELETE", "rules", "", None).and_then(|_| rule.say("deleted")),
        }
    }
}

impl ChannelCommand {
    fn run(&self) -> Result<(), CommandError> {
        match self {
            ChannelCommand::List(api) => {
                let columns = [
                    (Text("NAME"), "name"),
                    (Text("KIND"), "kind"),
                    (Text("HOST"), "host"),
                    (Text("SEVERITY"), "severity_min"),
                    (Text("FAILING"), "failing"),
                    (Text("LAST ERROR"), "last_error"),
                ];
                list(api, "alert-channels", &columns, |_| ())
            }
            ChannelCommand::Set(SetChannel { kind, severity, channel }) => {
                // A URL holds a token, and other users of the machine can read a command line.
                let url = read_secret("URL")?.ok_or_else(|| CommandError::usage("standard input holds no URL"))?;
                let takes_secret = !matches!(kind.as_str(), "slack" | "heartbeat");
                let secret = if takes_secret { read_secret("Signing secret, if any")? } else { None };
                let body = json!({ "kind": kind, "url": url, "secret": secret, "severity_min": severity });
                let saved = channel.call("PUT", "channels", "", Some(&body))?;
                channel.api.report(&saved, std::iter::once(format!("set: {}", channel.name)))?;
                print_line(&channel.api, &saved["secret"])
            }
            ChannelCommand::Test(channel) => {
                match channel.call("POST", "channels", "/test", Some(&json!({})))?["error"].as_str() {
                    Some(error) => Err(CommandError::failed(format!("{}: {error}", channel.name))),
                    None => channel.say("delivered"),
                }
            }
            ChannelCommand::Delete(it) => it.call("DELETE", "channels", "", None).and_then(|_| it.say("deleted")),
        }
    }
}

impl SilenceCommand {
    fn run(&self) -> Result<(), CommandError> {
        match self {
            SilenceCommand::List(api) => {
                let columns = [
                    (Text("ID"), "id"),
                    (Text("RULE"), "rule"),
                    (Text("NAMESPACE"), "vhost"),
                    (Text("PATTERN"), "pattern"),
                    (Text("UNTIL"), "until"),
                    (Text("AUTHOR"), "author"),
                    (Text("COMMENT"), "comment"),
                ];
                list(api, "alert-silences", &columns, |row| row["until"] = moment(&row["until_ms"]))
            }
            SilenceCommand::Add(AddSilence { duration_ms, rule, pattern, namespace, comment, api }) => {
                let body = json!({
                    "duration_ms": duration_ms, "rule": rule, "pattern": pattern, "namespace": namespace,
                    "comment": comment,
                });
                let silence = api.call("silence", "POST", "alert-silences", Some(&body))?;
                api.report(&silence, std::iter::empty())?;
                print_line(api, &silence["id"])
            }
            SilenceCommand::End(it) => it.call("DELETE", "silences", "", None).and_then(|_| it.say("ended")),
        }
    }
}

impl Named {
    fn call(&self, method: &str, plural: &str, rest: &str, body: Option<&Value>) -> Result<Value, CommandError> {
        self.api.call(&self.name, method, &format!("alert-{plural}/{}{rest}", encoded(&self.name)), body)
    }

    fn say(&self, verb: &str) -> Result<(), CommandError> {
        self.api.say(verb, std::slice::from_ref(&self.name))
    }
}

/// Prints a list. `derive` adds the fields that only the table shows.
fn list(api: &Api, path: &str, columns: &[Shown], derive: impl FnMut(&mut Value)) -> Result<(), CommandError> {
    let mut rows = api.printed_rows(path, "")?;
    let document = json!({ path.trim_start_matches("alert-"): rows });
    rows.iter_mut().for_each(derive);
    api.print(&document, &rows, columns)
}

/// Prints a text for scripts, unless the JSON has shown the text.
fn print_line(api: &Api, text: &Value) -> Result<(), CommandError> {
    let Some(text) = text.as_str().filter(|_| !api.json) else { return Ok(()) };
    let mut output = Output::new(false);
    output.text(&format!("{text}\n"))?;
    output.flush()
}

fn moment(at_ms: &Value) -> Value {
    at_ms.as_i64().and_then(write_rfc3339).into()
}
