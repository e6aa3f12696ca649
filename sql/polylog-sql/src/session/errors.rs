// SPDX-License-Identifier: Apache-2.0
//! DataFusion's errors as SQLSTATEs and messages for people.
//!
//! Owns: that mapping. Must not know: protocols.
//! Source: PostgreSQL's manual, "PostgreSQL Error Codes".

use super::rewrite::shown_name;
use crate::link::size;
use continuous::Refusal;
use datafusion::arrow::error::ArrowError;
use datafusion::common::SchemaError;
use datafusion::error::DataFusionError;
use sql_api::query::Failure;
use sql_api::worker::Limits;
use std::error::Error;

/// A longer message is cut. Some messages quote a whole plan.
const MESSAGE_CHARACTERS_MAX: usize = 1000;

/// These words start advice for DataFusion's developers, or lists that help nobody.
const NOISE: [&str; 4] = [
    "\n\tCandidate functions",
    "\nThis issue was likely caused",
    " You might need to add explicit type casts",
    ", DataType: ",
];

/// These words say where DataFusion was, not what went wrong.
const PREFIXES: [&str; 5] = [
    "Error during planning: ",
    "Execution error: ",
    "Internal error: ",
    "sql parser error: ",
    "While expanding wildcard, ",
];

const NO_SIGNATURE: &str = "No function matches the given name and argument types '";

/// `TUMBLE`, `HOP` and `SESSION` turn into calls of these functions, which no user has written.
const WINDOW_FUNCTIONS: [&str; 3] = ["tumble_window_start(", "hop_window_starts(", "add_microseconds("];

/// The words of a usual mistake's message, and the alternative.
const ADVICE: [(&str, &str); 3] = [
    ("found: - at", "A name with a hyphen needs double quotes."),
    ("found - at", "A name with a hyphen needs double quotes."),
    ("unqualified field name window_", "A window adds that column, so rename the table's own column in WITH."),
];

pub fn failure_of(error: &DataFusionError, limits: &Limits) -> Failure {
    let mut causes = std::iter::successors(Some(error as &(dyn Error + 'static)), |error| (*error).source());
    if let Some(failure) = causes.find_map(|cause| cause.downcast_ref::<Failure>()) {
        return failure.clone();
    }
    let root = error.find_root();
    let message = root.message();
    let code = match root {
        DataFusionError::ArrowError(error, _) => return failure_of_arrow(error),
        DataFusionError::ResourcesExhausted(_) if message.contains("disk space") => {
            let limit = size(limits.spill_bytes_max);
            return Failure::new("53100", format!("The query needed more than its limit of {limit} for spill files."));
        }
        DataFusionError::ResourcesExhausted(_) => {
            let pool = size(limits.child_memory_bytes_max / 2);
            let all = size(limits.child_memory_bytes_max);
            let message =
                format!("The query's sorts, joins and groups need over {pool}, half its memory limit of {all}.");
            return Failure::new("53200", message);
        }
        DataFusionError::SQL(error, _) => return cleaned("42601", &error.to_string()),
        DataFusionError::SchemaError(error, _) => match **error {
            SchemaError::FieldNotFound { .. } => "42703",
            SchemaError::AmbiguousReference { .. } => "42702",
            SchemaError::DuplicateQualifiedField { .. } | SchemaError::DuplicateUnqualifiedField { .. } => "42701",
        },
        DataFusionError::Plan(_) => {
            let codes = [("GROUP BY", "42803"), ("unction", "42883"), ("coerce", "42804")];
            codes.into_iter().find(|(words, _)| message.contains(words)).map_or("42000", |(_, code)| code)
        }
        DataFusionError::NotImplemented(_) => "0A000",
        DataFusionError::Execution(_) => "22000",
        DataFusionError::IoError(_) | DataFusionError::ObjectStore(_) | DataFusionError::ParquetError(_) => "58030",
        _ => "XX000",
    };
    cleaned(code, &message)
}

pub fn failure_of_refusal(refusal: Refusal) -> Failure {
    let code = match refusal {
        Refusal::Syntax(_) => "42601",
        Refusal::Invalid(_) => "42000",
        Refusal::Unsupported { .. } => "0A000",
    };
    cleaned(code, &refusal.to_string())
}

pub fn failure_of_arrow(error: &ArrowError) -> Failure {
    match error {
        ArrowError::DivideByZero => Failure::new("22012", "Division by zero."),
        ArrowError::ArithmeticOverflow(message) => cleaned("22003", &format!("A number is out of range. {message}")),
        ArrowError::CastError(message) | ArrowError::ParseError(message) => cleaned("22P02", message),
        ArrowError::ComputeError(message) | ArrowError::InvalidArgumentError(message) => cleaned("22000", message),
        other => cleaned("XX000", &other.to_string()),
    }
}

/// Gives the failure of a `CREATE` the same words as the failure of a query.
pub fn failure_of_command(failure: Failure) -> Failure {
    cleaned(&failure.code, &failure.message)
}

fn cleaned(code: &str, message: &str) -> Failure {
    let end = NOISE.iter().filter_map(|noise| message.find(noise)).min().unwrap_or(message.len());
    let mut message = shown_name(&message[..end]).replace('\n', " ");
    for prefix in PREFIXES {
        message = message.replace(prefix, "");
    }
    let failure = explained(code, message.trim());
    Failure::new(&failure.code, failure.message.chars().take(MESSAGE_CHARACTERS_MAX).collect::<String>())
}

/// Says in the user's terms what went wrong, and names the alternative to a usual mistake.
fn explained(code: &str, message: &str) -> Failure {
    if let Some(table) = message.strip_prefix("table '").and_then(|rest| rest.strip_suffix("' not found")) {
        let name = table.split_once(".public.").map_or(table, |(_, name)| name);
        return Failure::new("42P01", format!("There is no topic {name}, or this user may not see the topic."));
    }
    if let Some((call, _)) = message.split_once(NO_SIGNATURE).and_then(|(_, rest)| rest.split_once("'.")) {
        if WINDOW_FUNCTIONS.iter().any(|function| call.starts_with(*function)) {
            let message = "The time of a window must be a TIMESTAMP. Declare the column's type in a source.";
            return Failure::new("42804", message);
        }
        return Failure::new("42883", format!("There is no function {call}. Check the arguments, or add a cast."));
    }
    match ADVICE.into_iter().find(|(words, _)| message.contains(*words)) {
        Some((_, advice)) => Failure::new(code, format!("{}. {advice}", message.trim_end_matches('.'))),
        None => Failure::new(code, message),
    }
}
