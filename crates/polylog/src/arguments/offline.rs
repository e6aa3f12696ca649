// SPDX-License-Identifier: Apache-2.0
//! The arguments of the tools that work on a stopped broker's data. The crate `repair` does the work.
//!
//! A tool that opens a bucket accepts all settings, like the node that wrote the bucket.

use super::settings::{SERVE_FLAGS, SettingFlags, show_flags};
use super::{exit_with, print};
use crate::heads::HEADS;
use clap::{Args, Subcommand};
use cli::outcome::CommandError;
use node::settings::{self, Settings};
use repair::{CannotRun, fsck, fsck_bucket, inspect, restore, salvage};
use s3::Store;
use std::path::PathBuf;

#[derive(Subcommand)]
pub enum Command {
    /// Verify every file and checksum of a stopped broker's data directory or bucket; read-only
    #[command(after_help = SERVE_FLAGS, mut_args = show_flags(&["bucket.endpoint"]))]
    Fsck {
        /// A data directory, or s3://NAME/PREFIX
        dir: PathBuf,
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        flags: SettingFlags,
    },
    /// Show the contents of one file from a data directory
    Inspect {
        /// A file of the WAL, a segment or a checkpoint
        file: PathBuf,
        #[command(flatten)]
        format: Format,
    },
    /// Copy the intact data of a damaged directory to a new directory and list the losses
    Salvage {
        /// The damaged data directory, which stays unchanged
        dir: PathBuf,
        /// The new data directory
        #[arg(long, value_name = "NEW")]
        out: PathBuf,
        #[command(flatten)]
        format: Format,
    },
    /// Make a data directory from the backup that tiered storage keeps in a bucket
    #[command(after_help = SERVE_FLAGS, mut_args = show_flags(&["data_dir", "bucket.endpoint"]))]
    Restore {
        /// s3://NAME or s3://NAME/PREFIX
        #[arg(value_name = "BUCKET")]
        url: String,
        /// Download all segments, and make a directory for local storage that never uses the bucket
        #[arg(long)]
        detach: bool,
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        flags: SettingFlags,
    },
}

#[derive(Args)]
pub struct Format {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Command {
    pub fn run(&self) -> Result<(), CommandError> {
        let coordinators = || HEADS.coordinators(&settings::defaults(HEADS));
        match self {
            Command::Fsck { dir, format, flags } => {
                let report = match dir.to_str().filter(|place| place.starts_with("s3://")) {
                    Some(url) => fsck_bucket::run(&open_bucket(url, flags)?.0, coordinators),
                    None => fsck::run(dir, coordinators),
                };
                let report = report.map_err(cannot_run)?;
                format.finish(|| report.to_text(), || report.to_json(), report.exit_code())
            }
            Command::Inspect { file, format } => {
                let report = inspect::run(file).map_err(cannot_run)?;
                format.finish(|| report.to_text(), || report.to_json(), report.exit_code())
            }
            Command::Salvage { dir, out, format } => {
                let report = salvage::run(dir, out, coordinators).map_err(cannot_run)?;
                format.finish(|| report.to_text(), || report.to_json(), report.exit_code())
            }
            Command::Restore { url, detach, format, flags } => {
                let (store, settings) = open_bucket(url, flags)?;
                let report = restore::run(&store, &settings.data_dir, *detach, coordinators).map_err(cannot_run)?;
                format.finish(|| report.to_text(), || report.to_json(), report.exit_code())
            }
        }
    }
}

impl Format {
    /// Prints a report in the chosen form, and ends with the report's exit code.
    fn finish(
        &self,
        text: impl FnOnce() -> String,
        json: impl FnOnce() -> serde_json::Value,
        exit_code: u8,
    ) -> Result<(), CommandError> {
        let printed = print(&if self.json { format!("{:#}\n", json()) } else { text() });
        // A closed pipe counts as success, and must not hide the damage.
        exit_with(exit_code).and(printed)
    }
}

fn open_bucket(url: &str, flags: &SettingFlags) -> Result<(Store, Settings), CommandError> {
    let mut settings = flags.load()?.settings;
    settings.bucket_url = url.to_owned();
    Ok((Store::open(&settings.store_options()).map_err(CommandError::usage)?, settings))
}

fn cannot_run(why: CannotRun) -> CommandError {
    CommandError::usage(why.to_string())
}
