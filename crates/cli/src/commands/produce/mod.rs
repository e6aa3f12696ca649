// SPDX-License-Identifier: Apache-2.0
//! `polylog produce` writes one message for each input line, to a topic, a queue or an exchange.
//!
//! Owns: the conversion of lines to records. Must not know: batches, requests.
//!
//! The command flushes whenever the input pauses, so typed lines reach the broker immediately. The summary counts the
//! acknowledged messages and is printed even after an error.

mod to_exchange;
mod to_topic;

use super::record_text::{read_json, unescape};
use crate::now_ms;
use crate::outcome::CommandError;
use crate::remote::kafka::Broker;
use crate::terminal::output::{Output, Progress, plain};
use crate::terminal::{interrupt, lines};
use bytes::Bytes;
use clap::{ArgGroup, Args, ValueEnum};
use model::batch::NewRecord;
use std::fs::File;
use std::io::{IsTerminal, Read};
use std::path::PathBuf;
use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};
use to_exchange::ExchangeFlags;
use to_topic::TopicFlags;

/// Buffered records are sent after this long without input.
const IDLE_MS: u64 = 20;
/// A steady trickle never pauses, so lines also leave after this time.
const LINGER_MAX: Duration = Duration::from_millis(250);
/// Interval between Ctrl-C checks while nothing is buffered.
const INTERRUPT_POLL_MS: u64 = 200;

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("target").required(true)))]
pub struct Produce {
    /// Write to this topic
    #[arg(group = "target")]
    topic: Option<String>,
    /// Read this file instead of standard input
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,
    /// One value per line (lines), or the objects that `consume --json` prints (json)
    #[arg(long, value_name = "FORMAT", value_enum, default_value = "lines", hide_possible_values = true)]
    input: Input,
    /// Split each line into key and value at this separator; \t is a tab
    #[arg(long, short = 'K', value_name = "TEXT")]
    key_separator: Option<String>,
    /// Treat a key or value equal to this text as null
    #[arg(long, value_name = "TEXT")]
    null: Option<String>,
    /// Add this header to every message; repeatable
    #[arg(long = "header", short = 'H', value_name = "NAME=VALUE", value_parser = read_header)]
    headers: Vec<(Bytes, Bytes)>,
    #[command(flatten)]
    to_topic: TopicFlags,
    #[command(flatten)]
    to_exchange: ExchangeFlags,
    #[command(flatten)]
    broker: Broker,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Input {
    Lines,
    Json,
}

/// The destination of the records.
trait Sink {
    /// Takes one record, and may send a batch. `partition` comes from a JSON line.
    fn add(&mut self, line: u64, record: NewRecord, partition: Option<i32>) -> Result<(), CommandError>;

    /// Sends all records and waits for their acknowledgements.
    fn flush(&mut self) -> Result<(), CommandError>;

    /// Ends the work, and returns the summary as JSON and as a sentence.
    fn finish(&mut self) -> (serde_json::Value, String);
}

fn read_header(text: &str) -> Result<(Bytes, Bytes), String> {
    match text.split_once('=') {
        Some((name, value)) => Ok((Bytes::from(name.to_owned()), Bytes::from(value.to_owned()))),
        None => Err("expected NAME=VALUE".to_owned()),
    }
}

/// Converts input lines to records.
struct LineParser {
    input: Input,
    key_separator: Option<Vec<u8>>,
    null: Option<Vec<u8>>,
    headers: Vec<(Bytes, Option<Bytes>)>,
}

impl LineParser {
    fn record(&self, line: Bytes) -> Result<(NewRecord, Option<i32>), String> {
        let timestamp_ms = now_ms();
        if self.input == Input::Json {
            let (mut record, partition) = read_json(&line, timestamp_ms)?;
            record.headers.extend(self.headers.iter().cloned());
            return Ok((record, partition));
        }
        let (key, value) = match &self.key_separator {
            None => (None, line),
            Some(separator) => match line.windows(separator.len()).position(|part| part == separator) {
                Some(at) => (Some(line.slice(..at)), line.slice(at + separator.len()..)),
                None => return Err("the key separator is missing".to_owned()),
            },
        };
        let unless_null = |bytes: Bytes| (self.null.as_deref() != Some(&bytes[..])).then_some(bytes);
        let key = key.and_then(unless_null);
        let value = unless_null(value);
        Ok((NewRecord { timestamp_ms, key, value, headers: self.headers.clone() }, None))
    }
}

impl Produce {
    pub fn run(&self) -> Result<(), CommandError> {
        let parser = LineParser {
            input: self.input,
            key_separator: self.key_separator()?,
            null: self.null.as_ref().map(|null| null.clone().into_bytes()),
            headers: self.headers.iter().map(|(name, value)| (name.clone(), Some(value.clone()))).collect(),
        };
        let (input, typed): (Box<dyn Read + Send>, bool) = match &self.file {
            None => (Box::new(std::io::stdin()), std::io::stdin().is_terminal()),
            Some(path) => {
                let file = File::open(path)
                    .map_err(|why| CommandError::failed(format!("cannot read {}: {why}", path.display())))?;
                (Box::new(file), false)
            }
        };
        let mut sink: Box<dyn Sink> = match &self.topic {
            Some(topic) => Box::new(self.to_topic.open(topic, &self.broker)?),
            None => Box::new(self.to_exchange.open(&self.broker)?),
        };
        interrupt::listen().map_err(|why| CommandError::failed(format!("cannot listen for signals: {why}")))?;
        if typed {
            tell!("Type one message on each line, and end with Ctrl-D.");
        }
        let outcome = send_all(&mut *sink, &parser, input, typed);
        let (document, sentence) = sink.finish();
        if self.broker.json {
            return outcome.and(Output::new(true).document(&document));
        }
        tell!("{}", plain(&sentence));
        outcome
    }

    fn key_separator(&self) -> Result<Option<Vec<u8>>, CommandError> {
        let Some(text) = &self.key_separator else { return Ok(None) };
        if self.input == Input::Json {
            return Err(CommandError::usage("--key-separator requires --input lines"));
        }
        let separator = unescape(text).map_err(CommandError::usage)?.into_bytes();
        if separator.is_empty() {
            Err(CommandError::usage("--key-separator must not be empty"))
        } else {
            Ok(Some(separator))
        }
    }
}

fn send_all(
    sink: &mut dyn Sink,
    parser: &LineParser,
    input: Box<dyn Read + Send>,
    typed: bool,
) -> Result<(), CommandError> {
    let chunks =
        lines::read(input).map_err(|why| CommandError::failed(format!("cannot start reading the input: {why}")))?;
    let mut line: u64 = 0;
    let mut bytes: u64 = 0;
    let mut progress = Progress::new(!typed);
    let mut outcome = Ok(());
    let mut wait_ms = INTERRUPT_POLL_MS;
    let mut unsent_since = None;
    'parser: while !interrupt::happened() {
        match chunks.recv_timeout(Duration::from_millis(wait_ms)) {
            Ok(Ok(chunk)) => {
                wait_ms = IDLE_MS;
                bytes += chunk.len() as u64;
                for text in lines::lines(&chunk) {
                    line += 1;
                    match parser.record(text) {
                        Ok((record, partition)) => sink.add(line, record, partition)?,
                        Err(why) => {
                            outcome = Err(CommandError::failed(format!("line {line}: {why}")));
                            break 'parser;
                        }
                    }
                }
                if unsent_since.get_or_insert_with(Instant::now).elapsed() >= LINGER_MAX {
                    sink.flush()?;
                    unsent_since = None;
                }
                progress.show(|| format!("{line} records, {} MiB", bytes >> 20));
            }
            Ok(Err(why)) => {
                outcome = Err(CommandError::failed(format!("line {}: {why}", line + 1)));
                break;
            }
            Err(RecvTimeoutError::Timeout) => {
                sink.flush()?;
                (wait_ms, unsent_since) = (INTERRUPT_POLL_MS, None);
            }
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }
    // The lines before an invalid line are still written.
    sink.flush()?;
    progress.end();
    // Ctrl-C is a normal way to stop typing. For a file or pipe, the exit code must show that input was left unread.
    if interrupt::happened() && !typed && outcome.is_ok() {
        return Err(CommandError::failed(format!("interrupted after line {line}")));
    }
    outcome
}
