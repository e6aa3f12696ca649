// SPDX-License-Identifier: Apache-2.0
//! The overview of `polylog --help`, which groups the commands by task, and the footer of each client command's help.
//!
//! Related commands share a row, so the screen stays short while commands are added.
//! Owns: the tasks and the layout. Must not know: the commands.

use clap::Command;

/// No line of any help is wider.
pub const COLUMNS_MAX: usize = 80;

/// The reason for which a user looks for a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    Messages,
    Operation,
    Access,
    Repair,
    Help,
}

const FOOTER: &str = "\
Data goes to standard output and diagnostics to standard error.
Exit codes: 0 success, 1 failure, 2 wrong usage, 3 not found, 4 unreachable.";

const HEADINGS: [(Task, &str); 5] = [
    (Task::Messages, "Work with messages"),
    (Task::Operation, "Run and watch the broker"),
    (Task::Access, "Control access"),
    (Task::Repair, "Repair the data of a stopped broker"),
    (Task::Help, "Get help"),
];

/// One line of the overview.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    pub task: Task,
    pub commands: &'static [&'static str],
    pub summary: &'static str,
}

impl Row {
    pub const fn new(task: Task, commands: &'static [&'static str], summary: &'static str) -> Row {
        Row { task, commands, summary }
    }
}

/// Returns the rows under the headings of their tasks. The rows of one task keep their order.
pub fn overview(rows: &[Row]) -> String {
    let width = rows.iter().map(|row| row.commands.join(", ").len()).max().unwrap_or(0);
    let section = |(task, heading): (Task, &str)| {
        let lines = rows.iter().filter(|row| row.task == task);
        let lines = lines.map(|row| format!("  {:width$}  {}\n", row.commands.join(", "), row.summary));
        format!("{heading}:\n{}", lines.collect::<String>())
    };
    HEADINGS.map(section).join("\n")
}

/// Adds the exit codes to the help of each verb below `command`.
pub fn with_footer(command: Command) -> Command {
    if command.has_subcommands() { command.mut_subcommands(with_footer) } else { command.after_help(FOOTER) }
}
