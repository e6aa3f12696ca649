// SPDX-License-Identifier: Apache-2.0
//! Contexts: names for the addresses, the authorities and the token of a cluster.
//!
//! Owns: the file of contexts, and the choice of one context for a command. The chosen context gives the defaults of
//! the connection flags, so no command knows about contexts. Must not know: the commands.
//!
//! Invariant: a context's token goes only to the context's addresses. A command that names an address or a data
//! directory gets nothing from the current context, and cannot name a context.

use super::http::Address;
use crate::outcome::CommandError;
use clap::{Arg, ArgMatches, Command};
use secrets::private_file;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::{env, fs};

/// The arguments that name a broker, each with its words for an error.
const TARGETS: [(&str, &str); 4] = [
    ("api", "--api or POLYLOG_API"),
    ("server", "--server or POLYLOG_SERVER"),
    ("amqp", "--amqp or POLYLOG_AMQP_SERVER"),
    ("data_dir", "--data-dir or POLYLOG_DATA_DIR"),
];

/// A process runs one command, so the process has at most one context.
static CHOSEN: OnceLock<String> = OnceLock::new();

/// The contents of the file.
#[derive(Default, Serialize, Deserialize)]
pub struct Contexts {
    pub current: Option<String>,
    pub contexts: BTreeMap<String, Context>,
}

/// The values of the flags with the same names.
#[derive(Clone, Serialize, Deserialize)]
pub struct Context {
    pub api: String,
    pub server: Option<String>,
    pub amqp: Option<String>,
    #[serde(default)]
    pub tls: bool,
    pub ca_file: Option<String>,
    pub token: Option<String>,
}

impl Contexts {
    /// Reads the file. A missing file holds no context.
    pub fn load() -> Result<Contexts, CommandError> {
        let Some(path) = path().filter(|path| path.exists()) else { return Ok(Contexts::default()) };
        let mode = fs::metadata(&path).map_err(|error| unusable(&path, error))?.permissions().mode();
        if mode & 0o077 != 0 {
            return Err(unusable(&path, "other users have access to the tokens in this file; run chmod 600 on it"));
        }
        let text = fs::read(&path).map_err(|error| unusable(&path, error))?;
        // The parser's own message may quote a token.
        serde_json::from_slice(&text).map_err(|error| unusable(&path, format!("line {} is invalid", error.line())))
    }

    /// Replaces the file atomically, with mode 0600.
    pub fn save(&self) -> Result<(), CommandError> {
        let path = path().ok_or_else(|| CommandError::usage("set HOME or POLYLOG_CONTEXTS_FILE"))?;
        let write = || {
            if let Some(dir) = path.parent() {
                fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
            }
            private_file::write(&path, serde_json::to_string_pretty(self)? + "\n", true)
        };
        write().map_err(|error| CommandError::failed(format!("cannot write {}: {error}", path.display())))
    }

    pub fn find(&self, name: &str) -> Result<&Context, CommandError> {
        self.contexts.get(name).ok_or_else(|| CommandError::missing("context", name, self.contexts.keys().cloned()))
    }
}

impl Context {
    /// The defaults of the flags of `verb`, by the ids of the arguments.
    fn defaults(self, verb: &ArgMatches) -> Result<Vec<(&'static str, String)>, CommandError> {
        let host = Address::read(&self.api)?.host;
        let defaults = [
            ("api", Some(self.api)),
            ("server", self.server.or(Some(host))),
            ("amqp", self.amqp),
            ("tls", self.tls.then(|| "true".to_owned())),
            ("ca_file", self.ca_file),
            ("token", self.token.filter(|_| !is_given(verb, "login"))),
        ];
        Ok(defaults.into_iter().filter_map(|(id, value)| Some((id, value?))).collect())
    }
}

/// Parses the process's arguments, with the chosen context in place of absent connection flags.
///
/// # Errors
/// The context does not exist or contradicts a flag, or the file is unusable.
pub fn parse_arguments(command: fn() -> Command) -> Result<ArgMatches, CommandError> {
    let matches = command().get_matches();
    let mut verb = &matches;
    let mut declared = command();
    let mut names = Vec::new();
    while let Some((name, inner)) = verb.subcommand() {
        declared = declared.find_subcommand(name).cloned().unwrap_or_default();
        verb = inner;
        names.push(name);
    }
    if matches!(verb.try_get_one("yes"), Ok(Some(true))) {
        crate::terminal::prompt::set_confirmed();
    }
    let takes = |id: &str| declared.get_arguments().any(|argument| argument.get_id() == id);
    if takes("conditions") {
        crate::terminal::list::remember_flags(verb)?;
    }
    if !takes("context") {
        return Ok(matches);
    }
    let Some((name, context)) = choose(verb)? else { return Ok(matches) };
    let mut defaults = context.defaults(verb)?;
    // A verb with `--api` finds its node there, and would only compare `--server` with that node.
    // `consume` reads through `--server`, and asks `--api` only for schemas.
    defaults.retain(|(id, _)| *id != "server" || !takes("api") || takes("decode"));
    CHOSEN.get_or_init(|| name);
    Ok(with_defaults(command(), &names, &defaults).get_matches())
}

/// The name of the context that the running command uses.
pub fn chosen() -> Option<&'static str> {
    CHOSEN.get().map(String::as_str)
}

fn choose(verb: &ArgMatches) -> Result<Option<(String, Context)>, CommandError> {
    let named = verb.get_one::<String>("context").filter(|name| !name.is_empty());
    match (named, TARGETS.iter().find(|(id, _)| is_given(verb, id))) {
        (None, Some(_)) => Ok(None),
        (Some(name), Some((_, words))) => {
            Err(CommandError::usage(format!("both the context {name:?} and {words} name a broker; drop one of them")))
        }
        (_, None) => {
            let contexts = Contexts::load()?;
            let Some(name) = named.or(contexts.current.as_ref()) else { return Ok(None) };
            Ok(Some((name.clone(), contexts.find(name)?.clone())))
        }
    }
}

/// True if a flag or a variable sets the argument. The connection flags have no defaults of their own.
fn is_given(verb: &ArgMatches, id: &str) -> bool {
    matches!(verb.try_get_raw(id), Ok(Some(_)))
}

/// Descends along `names`, which is shorter in each call.
fn with_defaults(command: Command, names: &[&str], defaults: &[(&'static str, String)]) -> Command {
    let fill = |argument: Arg| match defaults.iter().find(|(id, _)| argument.get_id() == *id) {
        // A default must live as long as the process.
        Some((_, value)) => argument.default_value(&*value.clone().leak()),
        None => argument,
    };
    match names.split_first() {
        Some((name, rest)) => command.mut_subcommand(name, |inner| with_defaults(inner, rest, defaults)),
        None => command.mut_args(fill),
    }
}

fn path() -> Option<PathBuf> {
    let variable = |name| env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let dir = || variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
    variable("POLYLOG_CONTEXTS_FILE").or_else(|| Some(dir()?.join("polylog/contexts.json")))
}

fn unusable(path: &Path, why: impl Display) -> CommandError {
    CommandError::usage(format!("{}: {why}", path.display()))
}
