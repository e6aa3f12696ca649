// SPDX-License-Identifier: Apache-2.0
//! `polylog upgrade`: the progress of an upgrade, and its last step. Any node of the cluster answers.

use crate::outcome::CommandError;
use crate::remote::api::{Api, Shown, parse, table};
use crate::terminal::output::{Column, Output};
use clap::Subcommand;
use ops::admin::upgrade::{Upgrade, UpgradeWord};
use serde_json::json;

const NODES: &[Shown] = &[
    (Column::Number("NODE"), "id"),
    (Column::Text("STATE"), "state"),
    (Column::Text("VERSION"), "version"),
    (Column::Number("LINK"), "link_version"),
    (Column::Number("FORMAT"), "format_max"),
];

#[derive(Subcommand, Debug)]
pub enum UpgradeCommand {
    /// Show the version of each node, and the next step
    Status(Api),
    /// Allow the new stored format; afterwards, older versions refuse the data
    Finalize(Api),
}

impl UpgradeCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            UpgradeCommand::Status(api) => {
                let answer = api.call("upgrade", "GET", "upgrade", None)?;
                let nodes = table(answer["nodes"].as_array().map_or(&[], Vec::as_slice), NODES);
                let lines = nodes.lines().map(str::to_owned).chain([next_step(&parse(answer.clone())?) + "\n"]);
                Output::new(api.json).document_or_texts(&answer, lines)
            }
            UpgradeCommand::Finalize(api) => {
                let answer = api.call("upgrade", "POST", "upgrade/finalize", Some(&json!({})))?;
                Output::new(api.json)
                    .document_or_texts(&answer, std::iter::once(next_step(&parse(answer.clone())?) + "\n"))
            }
        }
    }
}

fn next_step(Upgrade { state, format, format_max, .. }: &Upgrade) -> String {
    match state {
        UpgradeWord::Finalized => format!("The data has format {format}, the newest that the nodes read."),
        UpgradeWord::Rolling => {
            format!("The data has format {format}. Upgrade the other nodes; a downgrade still works.")
        }
        UpgradeWord::Ready => format!(
            "The data has format {format}, so a downgrade works. `polylog upgrade finalize` allows format {format_max}."
        ),
    }
}
