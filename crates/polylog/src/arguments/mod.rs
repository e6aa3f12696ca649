// SPDX-License-Identifier: Apache-2.0
//! The command line. `polylog` without a command is `polylog serve`.
//!
//! Owns: subcommands, flags and exit codes. Must not know: how the node serves, or how an operation works.

use crate::heads::HEADS;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, Subcommand, value_parser};
use clap_complete::Shell;
use cli::outcome::CommandError;
use cli::{
    api, consume, definitions, group, nodes, outcome, permission, policy, produce, quota, ready, rule, topic, user,
    vhost,
};
use contract::settings::Kind;
use node::settings::{self, Loaded, SettingsError, Sources};
use repair::CannotRun;
use repair::fsck::{self, FsckReport};
use repair::fsck_bucket;
use repair::inspect::{self, Inspected};
use repair::restore::{self, RestoreReport};
use repair::salvage::{self, SalvageReport};
use s3::Store;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Invalid settings or arguments.
const EXIT_USAGE: u8 = 2;
/// The node failed to start or to shut down cleanly.
const EXIT_FAILED: u8 = 1;

/// Parses the command line and runs the command.
pub fn main() -> ExitCode {
    let matches = match command().try_get_matches() {
        Ok(matches) => matches,
        Err(error) => {
            let _ = error.print();
            return if error.use_stderr() { ExitCode::from(EXIT_USAGE) } else { ExitCode::SUCCESS };
        }
    };
    match matches.subcommand() {
        None => serve(&matches),
        Some(("serve", matches)) => serve(matches),
        Some(("settings", matches)) => show_settings(matches),
        Some(("ready", matches)) => ready(matches),
        Some(("version", _)) => {
            println!("polylog {}", crate::VERSION);
            ExitCode::SUCCESS
        }
        Some(("fsck", matches)) => {
            offline(matches, check(matches), FsckReport::to_text, FsckReport::to_json, FsckReport::exit_code)
        }
        Some(("inspect", matches)) => offline(
            matches,
            inspect::run(path(matches, "file")),
            Inspected::to_text,
            Inspected::to_json,
            Inspected::exit_code,
        ),
        Some(("salvage", matches)) => {
            let coordinators = || HEADS.coordinators(&settings::defaults(HEADS));
            let outcome = salvage::run(path(matches, "dir"), path(matches, "out"), coordinators);
            offline(matches, outcome, SalvageReport::to_text, SalvageReport::to_json, SalvageReport::exit_code)
        }
        Some(("restore", matches)) => restore(matches),
        Some(("topic", matches)) => talk(topic::TopicCommand::from_arg_matches(matches), |command| command.run()),
        Some(("group", matches)) => talk(group::GroupCommand::from_arg_matches(matches), group::GroupCommand::run),
        Some(("user", matches)) => talk(user::UserCommand::from_arg_matches(matches), user::UserCommand::run),
        Some(("rule", matches)) => talk(rule::RuleCommand::from_arg_matches(matches), rule::RuleCommand::run),
        Some(("permission", matches)) => {
            talk(permission::PermissionCommand::from_arg_matches(matches), permission::PermissionCommand::run)
        }
        Some(("quota", matches)) => talk(quota::QuotaCommand::from_arg_matches(matches), quota::QuotaCommand::run),
        Some(("vhost", matches)) => talk(vhost::VhostCommand::from_arg_matches(matches), vhost::VhostCommand::run),
        Some(("policy", matches)) => talk(policy::PolicyCommand::from_arg_matches(matches), policy::PolicyCommand::run),
        Some(("definitions", matches)) => {
            talk(definitions::DefinitionsCommand::from_arg_matches(matches), definitions::DefinitionsCommand::run)
        }
        Some(("node", matches)) => talk(nodes::NodeCommand::from_arg_matches(matches), nodes::NodeCommand::run),
        Some(("shard", matches)) => talk(nodes::ShardCommand::from_arg_matches(matches), nodes::ShardCommand::run),
        Some(("queue", matches)) => list(matches, "queues", vhost::QUEUES),
        Some(("exchange", matches)) => list(matches, "exchanges", vhost::EXCHANGES),
        Some(("binding", matches)) => list(matches, "bindings", vhost::BINDINGS),
        Some(("produce", matches)) => talk(produce::Produce::from_arg_matches(matches), produce::Produce::run),
        Some(("consume", matches)) => talk(consume::Consume::from_arg_matches(matches), consume::Consume::run),
        Some(("completions", matches)) => completions(matches),
        Some((name, _)) => {
            eprintln!("polylog: unknown command {name:?}");
            ExitCode::from(EXIT_USAGE)
        }
    }
}

fn command() -> Command {
    let place = |id: &'static str, shown: &'static str| {
        Arg::new(id).value_name(shown).value_parser(value_parser!(PathBuf)).required(true)
    };
    let json = || Arg::new("json").long("json").action(ArgAction::SetTrue).help("Print JSON");
    with_settings(Command::new("polylog"))
        .version(crate::VERSION)
        .about("A durable broker for Kafka, AMQP, RocketMQ and MQTT clients. Without a command, it runs `serve`.")
        .args_conflicts_with_subcommands(true)
        // The last of a repeated flag wins, so users can override a wrapper script's flags.
        .args_override_self(true)
        .disable_help_subcommand(true)
        .subcommand(with_settings(Command::new("serve")).about("Run the broker (the default)"))
        .subcommand(
            with_settings(Command::new("settings"))
                .arg(json())
                .about("List all settings with their values, defaults and ranges"),
        )
        .subcommand(
            with_settings(Command::new("ready"))
                .about("Exit with 0 if the local broker (at http.bind) is ready, otherwise with 1"),
        )
        .subcommand(
            with_hidden_settings("fsck", &["config", "bucket.endpoint"])
                .arg(place("dir", "DIR").help("A data directory, or s3://NAME/PREFIX"))
                .arg(json())
                .about("Verify every file and checksum of a stopped broker's data directory or bucket; read-only"),
        )
        .subcommand(
            Command::new("inspect")
                .arg(place("file", "FILE"))
                .arg(json())
                .about("Show the contents of one file from a data directory"),
        )
        .subcommand(
            Command::new("salvage")
                .arg(place("dir", "DIR"))
                .arg(place("out", "NEW").long("out"))
                .arg(json())
                .about("Copy the intact data of a damaged directory to a new directory and list the losses"),
        )
        .subcommand(restore_command().arg(json()))
        .subcommand(family::<topic::TopicCommand>("topic", "Create, list, describe, alter and delete topics"))
        .subcommand(family::<group::GroupCommand>("group", "List, describe, reset and delete consumer groups"))
        .subcommand(family::<user::UserCommand>("user", "Manage users"))
        .subcommand(family::<permission::PermissionCommand>("permission", "Manage user permissions in vhosts"))
        .subcommand(family::<rule::RuleCommand>("rule", "Allow and deny actions on topics and groups"))
        .subcommand(family::<vhost::VhostCommand>("vhost", "Create, list and delete vhosts"))
        .subcommand(family::<quota::QuotaCommand>("quota", "Limit users, client ids, vhosts and addresses"))
        .subcommand(family::<policy::PolicyCommand>(
            "policy",
            "Manage policies, which configure queues and exchanges by name pattern",
        ))
        .subcommand(family::<definitions::DefinitionsCommand>(
            "definitions",
            "Export or import definitions in RabbitMQ's format",
        ))
        .subcommand(family::<nodes::NodeCommand>("node", "List and drain the nodes of a cluster"))
        .subcommand(family::<nodes::ShardCommand>("shard", "List shards and move them between nodes"))
        .subcommands(
            ["queue", "exchange", "binding"]
                .map(|name| family::<vhost::ListCommand>(name, &format!("List AMQP {name}s"))),
        )
        .subcommand(
            produce::Produce::augment_args(Command::new("produce"))
                .about("Write records to a topic, one per line")
                .after_help(outcome::HELP),
        )
        .subcommand(
            consume::Consume::augment_args(Command::new("consume")).about("Print records").after_help(outcome::HELP),
        )
        .subcommand(
            Command::new("completions")
                .arg(Arg::new("shell").value_name("SHELL").value_parser(value_parser!(Shell)).required(true))
                .about("Print a completion script for bash, zsh, fish, elvish or powershell"),
        )
        .subcommand(Command::new("version").about("Print the version"))
}

/// Accepts all settings, like the node that wrote the bucket, but shows only the relevant flags.
fn with_hidden_settings(name: &'static str, shown: &[&str]) -> Command {
    with_settings(Command::new(name))
        .mut_args(|arg| if shown.contains(&arg.get_id().as_str()) { arg } else { arg.hide(true) })
}

fn restore_command() -> Command {
    let detach = "Download all segments, and make a directory for local storage that never uses the bucket";
    with_hidden_settings("restore", &["config", "data_dir", "bucket.endpoint"])
        .arg(Arg::new("url").value_name("BUCKET").required(true).help("s3://NAME or s3://NAME/PREFIX"))
        .arg(Arg::new("detach").long("detach").action(ArgAction::SetTrue).help(detach))
        .about("Make a data directory from the backup that tiered storage keeps in a bucket")
}

/// Groups client subcommands under one name.
fn family<C: Subcommand>(name: &'static str, about: &str) -> Command {
    C::augment_subcommands(Command::new(name))
        .about(about.to_owned())
        .subcommand_required(true)
        .mut_subcommands(|command| command.after_help(outcome::HELP))
}

/// Adds `--config`, `--ready-json` and the flags of the settings.
fn with_settings(mut command: Command) -> Command {
    command = command
        .arg(
            Arg::new("config")
                .long("config")
                .value_name("FILE")
                .value_parser(value_parser!(PathBuf))
                .help("Settings file in TOML [env: POLYLOG_CONFIG]"),
        )
        .arg(
            Arg::new("ready-json")
                .long("ready-json")
                .value_name("FD")
                .value_parser(value_parser!(u32))
                .help("When ready, write one JSON line with addresses, pid and cluster id to this file descriptor"),
        );
    for setting in HEADS.settings() {
        let Some((flag, value_name)) = setting.flag else { continue };
        let default =
            if setting.default.is_empty() { String::new() } else { format!(" [default: {}]", setting.default) };
        let arg = Arg::new(setting.name).long(flag).help(format!("{}{default}", setting.meaning.trim_end_matches('.')));
        command = command.arg(match setting.kind {
            Kind::Switch => arg.action(ArgAction::SetTrue),
            _ => arg.value_name(value_name).allow_hyphen_values(true),
        });
    }
    command
        .args_override_self(true)
        .after_help("Settings can also come from a file or the environment; see `polylog settings`.")
}

/// Loads settings from the file, the environment and the flags.
fn load(matches: &ArgMatches) -> Result<Loaded, SettingsError> {
    let mut env = Vec::new();
    for (name, value) in std::env::vars_os() {
        let (Some(name), value) = (name.to_str(), value.to_str()) else { continue };
        if !name.starts_with("POLYLOG_") {
            continue;
        }
        let Some(value) = value else {
            return Err(SettingsError { place: format!("environment: {name}"), why: "is not valid UTF-8".to_owned() });
        };
        env.push((name.to_owned(), value.to_owned()));
    }
    env.sort();
    let path: Option<PathBuf> =
        matches.get_one("config").cloned().or_else(|| std::env::var_os("POLYLOG_CONFIG").map(PathBuf::from));
    let text = match &path {
        None => None,
        Some(path) => Some(std::fs::read_to_string(path).map_err(|error| SettingsError {
            place: path.display().to_string(),
            why: format!("cannot read the settings file: {error}"),
        })?),
    };
    let mut flags = Vec::new();
    for setting in HEADS.settings() {
        if setting.flag.is_none() {
            continue;
        }
        if setting.kind == Kind::Switch {
            if matches.get_flag(setting.name) {
                flags.push((setting.name, "true".to_owned()));
            }
        } else if let Some(text) = matches.get_one::<String>(setting.name) {
            flags.push((setting.name, text.clone()));
        }
    }
    let file = path.as_deref().zip(text.as_deref());
    settings::load(HEADS, &Sources { file, env, flags })
}

fn serve(matches: &ArgMatches) -> ExitCode {
    let loaded = match load(matches) {
        Ok(loaded) => loaded,
        Err(error) => return usage(&error),
    };
    let storage = loaded.settings.storage;
    if storage.uses_bucket() && loaded.settings.bucket_url.is_empty() {
        return usage(&format!("storage = \"{storage}\" needs bucket.url, such as --bucket s3://name/prefix"));
    }
    if let Err(why) = crate::planted::switch_on() {
        return usage(&why);
    }
    node::process::logging::start(&loaded.settings.log_format, &loaded.settings.log_level);
    let ready_fd = matches.get_one::<u32>("ready-json").copied();
    match crate::serve::run(&loaded, ready_fd) {
        Ok(code) => ExitCode::from(code),
        Err(why) => {
            eprintln!("polylog: {why}");
            ExitCode::from(EXIT_FAILED)
        }
    }
}

/// Runs `fsck` on a directory or a bucket. Only a bucket needs settings.
fn check(matches: &ArgMatches) -> Result<FsckReport, CannotRun> {
    let place = path(matches, "dir");
    let Some(url) = place.to_str().filter(|place| place.starts_with("s3://")) else { return fsck::run(place) };
    let mut settings = load(matches).map_err(|error| CannotRun(error.to_string()))?.settings;
    settings.bucket_url = url.to_owned();
    fsck_bucket::run(&Store::open(&settings.store_options()).map_err(CannotRun)?)
}

fn restore(matches: &ArgMatches) -> ExitCode {
    let mut settings = match load(matches) {
        Ok(loaded) => loaded.settings,
        Err(error) => return usage(&error),
    };
    settings.bucket_url = matches.get_one("url").cloned().unwrap_or_default();
    let store = Store::open(&settings.store_options()).map_err(CannotRun);
    let outcome = store.and_then(|store| restore::run(&store, &settings.data_dir, matches.get_flag("detach")));
    offline(matches, outcome, RestoreReport::to_text, RestoreReport::to_json, RestoreReport::exit_code)
}

fn ready(matches: &ArgMatches) -> ExitCode {
    let loaded = match load(matches) {
        Ok(loaded) => loaded,
        Err(error) => return usage(&error),
    };
    match ready::ask(loaded.settings.http_bind) {
        Ok(phase) => {
            println!("{phase}");
            ExitCode::SUCCESS
        }
        Err(why) => {
            eprintln!("polylog: {why}");
            ExitCode::from(EXIT_FAILED)
        }
    }
}

fn show_settings(matches: &ArgMatches) -> ExitCode {
    let loaded = match load(matches) {
        Ok(loaded) => loaded,
        Err(error) => return usage(&error),
    };
    if matches.get_flag("json") {
        match settings::show::json(&loaded) {
            Ok(text) => println!("{text}"),
            Err(error) => return usage(&error),
        }
    } else {
        print!("{}", settings::show::table(&loaded));
    }
    ExitCode::SUCCESS
}

fn usage(why: &dyn std::fmt::Display) -> ExitCode {
    eprintln!("polylog: {why}");
    ExitCode::from(EXIT_USAGE)
}

/// Prints an offline tool's report and returns its exit code.
fn offline<R>(
    matches: &ArgMatches,
    outcome: Result<R, CannotRun>,
    to_text: impl Fn(&R) -> String,
    to_json: impl Fn(&R) -> serde_json::Value,
    exit_code: impl Fn(&R) -> u8,
) -> ExitCode {
    match outcome {
        Ok(report) if matches.get_flag("json") => {
            println!("{:#}", to_json(&report));
            ExitCode::from(exit_code(&report))
        }
        Ok(report) => {
            print!("{}", to_text(&report));
            ExitCode::from(exit_code(&report))
        }
        Err(why) => usage(&why),
    }
}

/// Runs a command that talks to a broker.
fn talk<C>(command: Result<C, clap::Error>, run: impl Fn(&C) -> Result<(), CommandError>) -> ExitCode {
    let outcome = match &command {
        Ok(command) => run(command),
        Err(error) => Err(CommandError::usage(error.to_string())),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            if !error.text.is_empty() {
                eprintln!("polylog: {}", error.text);
            }
            ExitCode::from(error.exit)
        }
    }
}

fn list(matches: &ArgMatches, name: &str, columns: &[api::Shown]) -> ExitCode {
    talk(vhost::ListCommand::from_arg_matches(matches), |command| command.run(name, columns))
}

fn completions(matches: &ArgMatches) -> ExitCode {
    let Some(shell) = matches.get_one::<Shell>("shell") else { return ExitCode::from(EXIT_USAGE) };
    let mut script = Vec::new();
    clap_complete::generate(*shell, &mut command(), "polylog", &mut script);
    match std::io::stdout().write_all(&script).map_err(CommandError::from) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => ExitCode::from(error.exit),
    }
}

fn path<'a>(matches: &'a ArgMatches, name: &str) -> &'a Path {
    matches.get_one::<PathBuf>(name).map_or(Path::new(""), PathBuf::as_path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent_and_every_flag_is_shown() {
        command().debug_assert();
        let help = command().render_long_help().to_string();
        for (flag, _) in HEADS.settings().filter_map(|setting| setting.flag) {
            assert!(help.contains(&format!("--{flag}")), "{flag}\n{help}");
        }
    }
}
