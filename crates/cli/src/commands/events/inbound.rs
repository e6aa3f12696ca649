// SPDX-License-Identifier: Apache-2.0
//! `polylog inbound-webhook`: creates and controls inbound webhooks.
//!
//! A secret comes from standard input, because other users can read a command line.

use super::webhook::{Rotate, read_line, report};
use super::{Delete, Named, OPERATOR, Pause, SetOwner, ago, state_text};
use crate::commands::flags::InNamespace;
use crate::outcome::CommandError;
use crate::remote::api::{Api, Shown, parse};
use crate::terminal::output::{Column, Output, details};
use clap::{Args, Subcommand};
use ops::admin::events::Kind;
use ops::admin::events::inbound::InboundWebhook;
use ops::text::moment::write_rfc3339;
use serde_json::json;

const KIND: Kind = Kind::InboundWebhook;
const COLUMNS: &[Shown] = &[
    (Column::Text("NAME"), "name"),
    (Column::Text("STATE"), "state"),
    (Column::Text("PROVIDER"), "provider"),
    (Column::Text("TOPIC"), "topic"),
    (Column::Number("VERIFIED"), "verified"),
    (Column::Number("REFUSED"), "refused"),
    (Column::Text("PATH"), "path"),
];

#[derive(Subcommand, Debug)]
pub enum InboundCommand {
    /// Create an inbound webhook and print its secret, or change it
    Create(Create),
    /// List the inbound webhooks with their paths
    List(InNamespace),
    /// Show an inbound webhook's settings and its latest refusal
    Show(Named),
    /// Answer the provider with the status 503
    Pause(Pause),
    /// Take the provider's requests again
    Resume(Named),
    /// Choose the user with whose rights an inbound webhook acts
    SetOwner(SetOwner),
    /// Print or read a new secret; the old secret passes too for a while
    Rotate(Rotate),
    /// Delete an inbound webhook
    Delete(Delete),
}

#[derive(Args, Debug)]
pub struct Create {
    /// The form of the signature; standard is Standard Webhooks
    #[arg(long, value_name = "WORD", value_parser = ["github", "stripe", "standard"])]
    provider: Option<String>,
    /// The topic for the bodies
    #[arg(long, short, value_name = "NAME")]
    topic: Option<String>,
    /// Read the provider's secret from standard input, instead of making one
    #[arg(long)]
    own_secret: bool,
    #[command(flatten)]
    it: Named,
}

impl InboundCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            InboundCommand::Create(Create { provider, topic, own_secret, it }) => {
                let secret = own_secret.then(|| read_line("Signing secret")).transpose()?;
                let body = json!({ "provider": provider, "topic": topic, "secret": secret });
                let saved = it.call(KIND, "PUT", "", Some(body))?;
                report(it, if saved["created"] == true { "created" } else { "changed" }, &saved)
            }
            InboundCommand::List(place) => {
                let all = place.api.rows("inbound-webhooks", &place.parameter())?;
                place.api.print(&json!({ "inbound_webhooks": all }), &all, COLUMNS)
            }
            InboundCommand::Show(it) => show(&it.place.api, &parse(it.call(KIND, "GET", "", None)?)?),
            InboundCommand::Pause(pause) => pause.run(KIND),
            InboundCommand::Resume(it) => it.resume(KIND),
            InboundCommand::SetOwner(change) => change.run(KIND),
            InboundCommand::Rotate(rotate) => rotate.run(KIND),
            InboundCommand::Delete(delete) => delete.run(KIND),
        }
    }
}

fn show(api: &Api, webhook: &InboundWebhook) -> Result<(), CommandError> {
    let until = webhook.previous_secret_until_ms.and_then(|at_ms| write_rfc3339(at_ms as i64));
    let error = webhook.last_error.as_ref().zip(webhook.last_error_ms);
    let lines = [
        ("inbound webhook", webhook.name.clone()),
        ("state", state_text(webhook.state, webhook.reason.as_deref())),
        ("provider", webhook.provider.as_str().to_owned()),
        ("path", webhook.path.clone()),
        ("topic", webhook.topic.clone()),
        ("old secret until", until.unwrap_or_default()),
        ("owner", webhook.owner.as_deref().unwrap_or(OPERATOR).to_owned()),
        ("verified", webhook.verified.to_string()),
        ("last verified", webhook.verified_at_ms.map(ago).unwrap_or_default()),
        ("refused", webhook.refused.to_string()),
        ("last refusal", error.map(|(error, at_ms)| format!("{error} ({})", ago(at_ms))).unwrap_or_default()),
    ];
    Output::new(api.json).document_or_texts(webhook, std::iter::once(details(lines)))
}
