// SPDX-License-Identifier: Apache-2.0
//! The flags of the broker's settings, and the loading of settings from the file, the environment and these flags.
//!
//! The flags come from the declarations of the node and the heads. Every flag starts hidden, because several commands
//! accept all flags while only `serve --help` lists them all.

use crate::heads::HEADS;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, value_parser};
use cli::outcome::CommandError;
use contract::settings::Kind;
use node::settings::{self, Loaded, Sources};
use std::path::PathBuf;

pub const OTHER_SOURCES: &str = "A file and the environment can hold further settings; see `polylog settings`.";
pub const SERVE_FLAGS: &str = "This command also takes the settings that `polylog serve --help` lists.";
const CONFIG: &str = "config";

/// The settings that the command line names.
#[derive(Default)]
pub struct SettingFlags {
    config: Option<PathBuf>,
    /// Each setting's name with its text.
    values: Vec<(&'static str, String)>,
}

impl SettingFlags {
    /// # Errors
    /// A usage error that names the place of an unknown or invalid setting.
    pub fn load(&self) -> Result<Loaded, CommandError> {
        let path = self.config.clone().or_else(|| std::env::var_os("POLYLOG_CONFIG").map(PathBuf::from));
        let read = |path: &PathBuf| {
            std::fs::read_to_string(path).map_err(|error| {
                CommandError::usage(format!("{}: cannot read the settings file: {error}", path.display()))
            })
        };
        let env = environment()?;
        let text = path.as_ref().map(read).transpose()?;
        let sources = Sources { file: path.as_deref().zip(text.as_deref()), env, flags: self.values.clone() };
        settings::load(HEADS, &sources).map_err(|error| CommandError::usage(error.to_string()))
    }
}

/// Returns an argument for `mut_args` that lists `--config` and the flags of these settings in a command's help.
pub fn show_flags(names: &'static [&'static str]) -> impl FnMut(Arg) -> Arg {
    move |flag| if flag.get_id() == CONFIG || names.contains(&flag.get_id().as_str()) { flag.hide(false) } else { flag }
}

/// Returns the `POLYLOG_` variables, sorted by name.
fn environment() -> Result<Vec<(String, String)>, CommandError> {
    let mut variables = Vec::new();
    for (name, value) in std::env::vars_os() {
        let Some(name) = name.to_str().filter(|name| name.starts_with("POLYLOG_")) else { continue };
        let value =
            value.to_str().ok_or_else(|| CommandError::usage(format!("environment: {name}: is not valid UTF-8")))?;
        variables.push((name.to_owned(), value.to_owned()));
    }
    variables.sort();
    Ok(variables)
}

impl Args for SettingFlags {
    fn augment_args(command: Command) -> Command {
        let config = Arg::new(CONFIG).long(CONFIG).value_name("FILE").value_parser(value_parser!(PathBuf));
        let mut command = command.arg(config.help("Settings file in TOML [env: POLYLOG_CONFIG]").hide(true));
        for setting in HEADS.settings() {
            let Some((name, value_name)) = setting.flag else { continue };
            let default =
                if setting.default.is_empty() { String::new() } else { format!(" [default: {}]", setting.default) };
            let help = format!("{}{default}", setting.meaning.trim_end_matches('.'));
            let flag = Arg::new(setting.name).long(name).help(help).hide(true);
            command = command.arg(match setting.kind {
                Kind::Switch => flag.action(ArgAction::SetTrue),
                _ => flag.value_name(value_name).allow_hyphen_values(true),
            });
        }
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        SettingFlags::augment_args(command)
    }
}

impl FromArgMatches for SettingFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<SettingFlags, clap::Error> {
        let mut flags = SettingFlags::default();
        flags.update_from_arg_matches(matches)?;
        Ok(flags)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.config = matches.get_one(CONFIG).cloned();
        for setting in HEADS.settings().filter(|setting| setting.flag.is_some()) {
            let text = match setting.kind {
                Kind::Switch => matches.get_flag(setting.name).then(|| "true".to_owned()),
                _ => matches.get_one::<String>(setting.name).cloned(),
            };
            if let Some(text) = text {
                self.values.push((setting.name, text));
            }
        }
        Ok(())
    }
}
