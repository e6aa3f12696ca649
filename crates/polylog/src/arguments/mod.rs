// SPDX-License-Identifier: Apache-2.0
//! The command line. `polylog` without a command is `polylog serve`.
//!
//! The crate `cli` brings every command that talks to a running broker, and `offline.rs` the repair tools.
//!
//! Owns: the choice of what to run. Must not know: how the node serves, or how a command works.

mod backup;
mod help;
mod migrate;
pub mod offline;
mod settings;

use clap::{Args, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use cli::outcome::{self, CommandError};
use node::settings::show;
use ops::docs::{self, Link};
use settings::SettingFlags;
use std::io::Write;
use std::process::ExitCode;

// The last of a repeated flag wins, so users can override a wrapper script's flags.
#[derive(Parser)]
#[command(name = "polylog", version, args_conflicts_with_subcommands = true, args_override_self = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    serve: Serve,
}

#[derive(Subcommand)]
enum Command {
    /// Run the broker; `polylog` without a command does the same
    #[command(after_help = settings::OTHER_SOURCES, mut_args = |flag| flag.hide(false))]
    Serve(Serve),
    /// List all settings with their values, defaults and ranges; a verb manages the central settings of a broker
    #[command(after_help = settings::SERVE_FLAGS, mut_args = settings::show_flags(&[]))]
    #[command(args_conflicts_with_subcommands = true)]
    Settings {
        #[command(subcommand)]
        verb: Option<Box<cli::SettingsCommand>>,
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        flags: SettingFlags,
    },
    /// Exit with 0 if the local broker is ready, otherwise with 1
    #[command(after_help = settings::SERVE_FLAGS, mut_args = settings::show_flags(&["http.bind"]))]
    Ready(SettingFlags),
    #[command(flatten)]
    Client(Box<cli::Command>),
    #[command(flatten)]
    Offline(offline::Command),
    /// Find out what would differ if a running broker's work moved here
    #[command(subcommand)]
    Migrate(migrate::Command),
    /// Print a completion script
    Completions {
        /// The shell that will read the script
        shell: Shell,
    },
    /// Write a manual page for each command
    Manual {
        /// The folder for the pages, such as /usr/local/share/man/man1
        folder: std::path::PathBuf,
    },
    /// Print the version
    Version,
}

#[derive(Args)]
struct Serve {
    #[command(flatten)]
    flags: SettingFlags,
    /// When ready, write one JSON line with addresses, pid and cluster id to this file descriptor
    #[arg(long, value_name = "FD", hide = true)]
    ready_json: Option<u32>,
    #[command(flatten)]
    parent: cli::Parent,
}

/// Parses the command line and runs the command.
pub fn main() -> ExitCode {
    let parsed = cli::parse_arguments(help::command).map_err(|error| error.see(docs::CONTEXTS));
    outcome::finish(parsed.and_then(|matches| {
        let arguments = Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        let command = arguments.command.unwrap_or(Command::Serve(arguments.serve));
        command.run().map_err(|error| error.see(command.page()))
    }))
}

impl Command {
    /// The page for the errors that name no page themselves.
    fn page(&self) -> Link {
        use offline::Command::{Backup, Fsck, Inspect, Restore, Salvage};
        match self {
            Command::Serve(_) | Command::Ready(_) => docs::NO_START,
            Command::Settings { .. } => docs::SETTINGS,
            Command::Migrate(_) => docs::MIGRATE,
            Command::Offline(Backup(_) | Restore(_)) => docs::BACKUP,
            Command::Offline(Fsck { .. } | Inspect { .. } | Salvage { .. }) => docs::DAMAGE,
            Command::Client(_) | Command::Completions { .. } | Command::Manual { .. } | Command::Version => docs::CLI,
        }
    }

    fn run(&self) -> Result<(), CommandError> {
        match self {
            Command::Serve(serve) => serve.run(),
            Command::Settings { verb: Some(verb), .. } => verb.run(),
            Command::Settings { json: false, flags, .. } => print(&show::table(&flags.load()?)),
            Command::Settings { json: true, flags, .. } => {
                let text = show::json(&flags.load()?).map_err(|error| CommandError::failed(error.to_string()))?;
                print(&format!("{text}\n"))
            }
            Command::Ready(flags) => cli::ready::run(flags.load()?.settings.http_bind),
            Command::Client(command) => command.run(),
            Command::Migrate(command) => command.run(),
            Command::Offline(command) => command.run(),
            Command::Completions { shell } => {
                let mut script = Vec::new();
                clap_complete::generate(*shell, &mut help::command(), "polylog", &mut script);
                print(&String::from_utf8_lossy(&script))
            }
            Command::Manual { folder } => help::write_manual(folder)
                .map_err(|error| CommandError::failed(format!("cannot write to {}: {error}", folder.display()))),
            Command::Version => print(&format!("polylog {}\n", crate::VERSION)),
        }
    }
}

impl Serve {
    fn run(&self) -> Result<(), CommandError> {
        let loaded = self.flags.load()?;
        let storage = loaded.settings.storage;
        if storage.uses_bucket() && loaded.settings.bucket_url.is_empty() {
            let text = format!("storage = \"{storage}\" needs bucket.url, such as --bucket s3://name/prefix");
            return Err(CommandError::usage(text));
        }
        self.parent.follow()?;
        crate::planted::switch_on().map_err(CommandError::usage)?;
        node::process::logging::start(&loaded.settings.log_format, &loaded.settings.log_level);
        match crate::serve::run(&loaded, self.ready_json).map_err(CommandError::failed) {
            // A log in JSON keeps the reason as its last line.
            Err(error) if loaded.settings.log_format == "json" => Err(error.without_help()),
            outcome => exit_with(outcome?),
        }
    }
}

/// Unlike `print!`, survives a closed pipe.
fn print(text: &str) -> Result<(), CommandError> {
    Ok(std::io::stdout().write_all(text.as_bytes())?)
}

/// Ends a command that has already said everything.
fn exit_with(code: u8) -> Result<(), CommandError> {
    if code == 0 { Ok(()) } else { Err(CommandError::new(code, "")) }
}
