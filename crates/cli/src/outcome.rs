// SPDX-License-Identifier: Apache-2.0
//! Exit codes and error messages of the client commands.

use crate::client::producer::ProduceError;
use crate::client::refusal::ClientError;
use head_kafka::wire::ErrorCode;
use head_kafka::wire::error_names::name_of;
use std::io::ErrorKind;

/// The broker rejected the request, or the command failed.
pub const FAILED: u8 = 1;
/// Invalid arguments.
pub const USAGE: u8 = 2;
/// The topic, partition or group does not exist.
pub const NOT_FOUND: u8 = 3;
/// The broker is unreachable or does not respond.
pub const UNREACHABLE: u8 = 4;

/// Footer for the help of every client command.
pub const HELP: &str = "\
Data goes to standard output and diagnostics to standard error.
Exit codes: 0 success, 1 refused or failed, 2 usage error, 3 not found, 4 broker unreachable.";

/// The exit code and message of a failed command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandError {
    pub exit: u8,
    /// Empty for a silent exit.
    pub text: String,
}

impl CommandError {
    pub fn new(exit: u8, text: impl Into<String>) -> CommandError {
        CommandError { exit, text: text.into() }
    }

    pub fn failed(text: impl Into<String>) -> CommandError {
        CommandError::new(FAILED, text)
    }

    /// Joins the failures of several objects. The first failure sets the exit code.
    pub fn all(errors: Vec<CommandError>) -> Result<(), CommandError> {
        let lines: Vec<&str> = errors.iter().map(|error| error.text.as_str()).collect();
        errors.first().map_or(Ok(()), |first| Err(CommandError::new(first.exit, lines.join("\npolylog: "))))
    }

    pub fn usage(text: impl Into<String>) -> CommandError {
        CommandError::new(USAGE, text)
    }
}

/// Maps a Kafka error code to an exit code.
pub fn exit_of(error_code: i16) -> u8 {
    match ErrorCode::from_number(error_code) {
        Some(ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId | ErrorCode::GroupIdNotFound) => NOT_FOUND,
        _ => FAILED,
    }
}

impl From<ClientError> for CommandError {
    fn from(error: ClientError) -> CommandError {
        let exit = match &error {
            ClientError::Unreachable { .. } | ClientError::Silent { .. } => UNREACHABLE,
            ClientError::NotFound { .. } => NOT_FOUND,
            ClientError::Refused { error_code, .. } => exit_of(*error_code),
            ClientError::Unsupported { .. }
            | ClientError::Malformed { .. }
            | ClientError::NoLeader { .. }
            | ClientError::Damaged { .. }
            | ClientError::Interrupted => FAILED,
        };
        CommandError::new(exit, error.to_string())
    }
}

impl From<ProduceError> for CommandError {
    fn from(error: ProduceError) -> CommandError {
        match error {
            ProduceError::Client(error) => error.into(),
            ProduceError::Refused { first_line, last_line, partition, error_code, message } => {
                let lines = if first_line == last_line {
                    format!("line {first_line}")
                } else {
                    format!("the batch of lines {first_line} to {last_line}")
                };
                let message = message.map(|message| format!(": {message}")).unwrap_or_default();
                CommandError::new(
                    exit_of(error_code),
                    format!("{lines} was refused by partition {partition}: {}{message}", name_of(error_code)),
                )
            }
            ProduceError::NoPartition { line, partition, count } => CommandError::new(
                NOT_FOUND,
                format!(
                    "line {line}: there is no partition {partition}; the topic has partitions 0 to {}",
                    count.saturating_sub(1)
                ),
            ),
            ProduceError::Unfit { line, why } => CommandError::failed(format!("line {line}: {why}")),
            ProduceError::Late { first_line, why } => CommandError::failed(format!(
                "line {first_line} timed out and may or may not have been written; last error: {why}"
            )),
        }
    }
}

/// Converts errors from standard output. A closed pipe (`| head`) counts as success.
impl From<std::io::Error> for CommandError {
    fn from(error: std::io::Error) -> CommandError {
        if error.kind() == ErrorKind::BrokenPipe {
            return CommandError::new(0, "");
        }
        CommandError::failed(format!("cannot write the output: {error}"))
    }
}
