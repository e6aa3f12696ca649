// SPDX-License-Identifier: Apache-2.0
//! The whole tree of commands with its help. `polylog --help` joins the rows of this binary and of the crate `cli`.

use super::Arguments;
use clap::{Command, CommandFactory};
use cli::help::{COLUMNS_MAX, Row, Task, overview};
use std::path::Path;

const USAGE: &str = "polylog [COMMAND]";
const DESCRIPTION: &str = "\
Without a command, polylog runs the broker, which keeps its data in ./polylog-data. Most commands talk to a running \
broker. `polylog settings` lists all settings.

The broker serves its console at http://localhost:7070, and its documents at http://localhost:7070/docs.

The service of the Debian package reads its settings from /etc/polylog/environment, and keeps its data in \
/var/lib/polylog.";
const ROWS: &[Row] = &[
    Row::new(Task::Operation, &["serve", "ready", "upgrade"], "Run (the default), probe and upgrade the broker"),
    Row::new(Task::Operation, &["login", "console", "context"], "Log in; open the console; choose a cluster"),
    Row::new(Task::Repair, &["fsck", "inspect", "salvage"], "Verify checksums; show a file; save intact data"),
    Row::new(Task::Repair, &["backup", "restore", "migrate"], "Copy a cluster; bring it back; check a move"),
    Row::new(Task::Help, &["help COMMAND"], "Show the verbs and flags of a command"),
    Row::new(Task::Help, &["completions", "manual", "version"], "Shell completions; manual pages; the version"),
];

pub fn command() -> Command {
    let help = format!(
        "Polylog is a durable broker for Kafka, AMQP, RocketMQ and MQTT clients.\n\nUsage: {USAGE}\n\n{}",
        overview(&rows())
    );
    let command = Arguments::command().override_usage(USAGE).override_help(help).max_term_width(COLUMNS_MAX);
    command.mut_subcommands(|inner| {
        if is_of_cli(inner.get_name()) { cli::help::with_footer(cli::with_list_flags(inner)) } else { inner }
    })
}

/// Writes `polylog.1` into `folder`, and a page such as `polylog-topic-create.1` for each command.
pub fn write_manual(folder: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(folder)?;
    let about = "a durable broker for Kafka, AMQP, RocketMQ, MQTT and HTTP clients";
    clap_mangen::generate_to(command().about(about).long_about(DESCRIPTION), folder)
}

fn rows() -> Vec<Row> {
    [ROWS, cli::OVERVIEW].concat()
}

fn is_of_cli(name: &str) -> bool {
    <cli::Command as clap::Subcommand>::has_subcommand(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::heads::HEADS;

    /// A small terminal shows this many lines.
    const LINES_MAX: usize = 32;

    fn built() -> Command {
        let mut command = command();
        command.build();
        command
    }

    #[test]
    fn the_tree_of_commands_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let first_word = |name: &&'static str| name.split(' ').next().unwrap();
        let mut grouped: Vec<&str> = rows().iter().flat_map(|row| row.commands).map(first_word).collect();
        let command = built();
        let mut existing: Vec<&str> = command.get_subcommands().map(Command::get_name).collect();
        grouped.sort_unstable();
        existing.sort_unstable();
        assert_eq!(grouped, existing, "`OVERVIEW` in crates/cli/src/commands/mod.rs places a command in a group");
        let help = built().render_long_help().to_string();
        assert!(grouped.iter().all(|name| help.contains(name)), "{help}");
    }

    #[test]
    fn the_overview_fits_a_screen_and_only_serve_lists_all_flags_of_the_broker() {
        let mut command = built();
        let overview = command.render_long_help().to_string();
        assert!(overview.lines().count() <= LINES_MAX && !overview.contains("--"), "{overview}");
        let help = command.find_subcommand_mut("serve").unwrap().render_long_help().to_string();
        for (flag, _) in HEADS.settings().filter_map(|setting| setting.flag) {
            assert!(help.contains(&format!("--{flag}")), "{flag}\n{help}");
        }
    }

    #[test]
    fn every_help_wraps_and_explains_every_argument() {
        let mut waiting = vec![built()];
        let mut findings = Vec::new();
        while let Some(mut command) = waiting.pop() {
            let name = command.get_bin_name().unwrap_or_default().to_owned();
            let help = format!("{}{}", command.render_help(), command.render_long_help());
            let wide = help.lines().filter(|line| line.chars().count() > COLUMNS_MAX);
            findings.extend(wide.map(|line| format!("{name}: too wide: {line}")));
            let bare = command.get_arguments().filter(|argument| argument.get_help().is_none());
            findings.extend(bare.map(|argument| format!("{name}: {} has no help", argument.get_id())));
            waiting.extend(command.get_subcommands().cloned());
        }
        assert!(findings.is_empty(), "{findings:#?}");
    }
}
