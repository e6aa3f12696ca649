// SPDX-License-Identifier: Apache-2.0
//! `polylog sql` runs statements: from its argument, from a file or standard input, or from a prompt.
//!
//! JSON: one object for each row. The command tag, notices and the progress go to standard error.

mod printer;
mod script;

use super::flags::InNamespace;
use crate::outcome::{CommandError, FAILED, NOT_FOUND};
use crate::remote::api::parse;
use crate::terminal::output::{Progress, plain};
use crate::terminal::{interrupt, lines};
use clap::Args;
use ops::admin::queries::SqlPage;
use ops::text::query::encoded;
use printer::{Format, Printer};
use script::Script;
use serde_json::json;
use std::io::{Cursor, IsTerminal, Read};
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

/// The command notices Ctrl-C within this time.
const WAIT_MS: u64 = 250;
/// PostgreSQL's code for a missing table.
const UNDEFINED_TABLE: &str = "42P01";

const HELP: &str = "\
End each statement with a semicolon. Every topic is a table:
  SELECT * FROM orders LIMIT 10;
  SUBSCRIBE SELECT count(*) FROM orders;

  \\d        list the tables
  \\d NAME   list the columns of a table
  \\?        show this help
  \\q        quit

Ctrl-C cancels a query, or discards an unfinished statement.";

#[derive(Args, Debug)]
pub struct Sql {
    /// Statements, with semicolons between them [default: standard input, or a prompt]
    statements: Option<String>,
    /// Run the statements of this file
    #[arg(long, short, value_name = "PATH", conflicts_with = "statements")]
    file: Option<PathBuf>,
    /// Print CSV with a heading
    #[arg(long, conflicts_with = "json")]
    csv: bool,
    /// With the token in the data directory: the user who runs the statements [default: the only administrator]
    #[arg(long = "as", value_name = "USER")]
    user: Option<String>,
    #[command(flatten)]
    place: InNamespace,
}

impl Sql {
    pub fn run(&self) -> Result<(), CommandError> {
        let input: Box<dyn Read + Send> = match (&self.statements, &self.file) {
            (Some(text), _) => Box::new(Cursor::new(text.clone())),
            (_, Some(path)) => Box::new(
                std::fs::File::open(path)
                    .map_err(|error| CommandError::usage(format!("cannot read {}: {error}", path.display())))?,
            ),
            (None, None) => Box::new(std::io::stdin()),
        };
        let is_prompt = self.statements.is_none() && self.file.is_none() && std::io::stdin().is_terminal();
        interrupt::listen()?;
        if is_prompt {
            // A missing worker or a wrong login shows before the user has typed anything.
            self.query("SELECT 1", None)?;
            tell!("Polylog SQL in the namespace {}. Type \\? for help, and \\q to quit.", plain(&self.place.namespace));
        }
        self.read(input, is_prompt)
    }

    /// A script ends at its first failure. A prompt reports the failure and goes on.
    fn read(&self, input: Box<dyn Read + Send>, is_prompt: bool) -> Result<(), CommandError> {
        let chunks = lines::read(input)?;
        let mut script = Script::default();
        let go_on = |outcome: Result<(), CommandError>| match outcome {
            Err(error) if is_prompt && error.exit != 0 => {
                error.text.lines().for_each(|line| tell!("{}", plain(line)));
                interrupt::flag().store(false, Ordering::Relaxed);
                Ok(())
            }
            other => other,
        };
        loop {
            if is_prompt {
                tell_inline!("{}", if script.is_blank() { "sql> " } else { "...> " });
            }
            let chunk = loop {
                match chunks.recv_timeout(Duration::from_millis(WAIT_MS)) {
                    Err(RecvTimeoutError::Timeout) if !interrupt::happened() => {}
                    other => break other,
                }
            };
            let chunk = match chunk {
                Ok(chunk) => chunk.map_err(CommandError::failed)?,
                Err(RecvTimeoutError::Timeout) if is_prompt && !script.is_blank() => {
                    script = Script::default();
                    go_on(Err(CommandError::failed("\n")))?;
                    continue;
                }
                Err(RecvTimeoutError::Timeout) => return Err(cancelled()),
                Err(RecvTimeoutError::Disconnected) => {
                    tell_inline!("{}", if is_prompt { "\n" } else { "" });
                    return script.rest().map_or(Ok(()), |statement| self.show(&statement));
                }
            };
            for line in lines::lines(&chunk) {
                let line = str::from_utf8(&line).map_err(|_| CommandError::usage("the input is not UTF-8"))?;
                let word = line.trim().trim_end_matches(';');
                if !script.is_blank() || !(word.starts_with('\\') || matches!(word, "help" | "quit" | "exit")) {
                    go_on(script.add(line).and_then(|whole| whole.iter().try_for_each(|text| self.show(text))))?;
                } else if matches!(word, "\\q" | "quit" | "exit") {
                    return Ok(());
                } else {
                    go_on(self.shortcut(word))?;
                }
            }
        }
    }

    fn shortcut(&self, line: &str) -> Result<(), CommandError> {
        match line.split_once(' ').unwrap_or((line, "")) {
            ("\\d" | "\\dt", "") => self.show("SHOW TABLES"),
            ("\\d", name) if name.contains('"') => self.show(&format!("DESCRIBE {name}")),
            ("\\d", name) => self.show(&format!("DESCRIBE {}", ops::text::sql::identifier(name.trim()))),
            ("\\?" | "\\h" | "help", _) => {
                tell!("{HELP}");
                Ok(())
            }
            (word, _) => Err(CommandError::usage(format!("unknown command {word}; \\? lists the commands"))),
        }
    }

    fn show(&self, statement: &str) -> Result<(), CommandError> {
        let format = match (self.place.api.json, self.csv) {
            (true, _) => Format::Json,
            (_, true) => Format::Csv,
            _ => Format::Table,
        };
        self.query(statement, Some(Printer::new(format)))
    }

    fn query(&self, statement: &str, printer: Option<Printer>) -> Result<(), CommandError> {
        let api = &self.place.api;
        let mut progress = Progress::new(true);
        let mut open_path = None;
        let outcome = self.follow(statement, printer, &mut progress, &mut open_path);
        progress.end();
        if let Some(path) = open_path {
            // The first error matters more, and the node ends an abandoned query by itself.
            let _ = api.call("sql", "DELETE", &path, None);
        }
        outcome.map_err(|error| if interrupt::happened() { cancelled() } else { error })
    }

    /// Fetches all pages. `open_path` names the query for as long as the node holds the query.
    fn follow(
        &self,
        statement: &str,
        mut printer: Option<Printer>,
        progress: &mut Progress,
        open_path: &mut Option<String>,
    ) -> Result<(), CommandError> {
        let mut path = format!("sql/queries?{}", self.place.parameter());
        let mut body = json!({ "statement": statement, "user": self.user, "wait_ms": WAIT_MS });
        loop {
            let page: SqlPage = parse(self.place.api.call("sql", "POST", &path, Some(&body))?)?;
            let own_path = format!("sql/queries/{}", encoded(&page.id));
            path = format!("{own_path}/fetch");
            *open_path = page.next_page.map(|_| own_path);
            if !page.rows.is_empty() || !page.notices.is_empty() || page.next_page.is_none() {
                progress.end();
            }
            if let Some(printer) = &mut printer {
                printer.print(&page)?;
            }
            match (page.next_page, page.failure) {
                (_, Some(failure)) => {
                    let exit = if failure.code == UNDEFINED_TABLE { NOT_FOUND } else { FAILED };
                    return Err(CommandError::new(exit, failure.message));
                }
                (None, None) => return Ok(()),
                _ if interrupt::happened() => return Err(cancelled()),
                (Some(number), None) => body = json!({ "page": number, "wait_ms": WAIT_MS }),
            }
            if !page.subscribed {
                progress.show(|| progress_line(page.progress));
            }
        }
    }
}

fn cancelled() -> CommandError {
    CommandError::failed("cancelled").without_help()
}

fn progress_line(progress: sql_api::query::Progress) -> String {
    let sql_api::query::Progress { offsets_read, offsets_total, bytes_read, .. } = progress;
    match offsets_read.saturating_mul(100).checked_div(offsets_total) {
        None => "running; Ctrl-C cancels".to_owned(),
        Some(percent) => format!(
            "{percent}%: {offsets_read} of {offsets_total} offsets, {}; Ctrl-C cancels",
            ops::text::bytes(bytes_read)
        ),
    }
}
