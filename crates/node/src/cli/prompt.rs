// SPDX-License-Identifier: Apache-2.0
//! Questions to the person at the terminal.

use super::outcome::CommandError;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use std::io::{BufRead, IsTerminal, Write};

/// Asks for a confirmation. Without a terminal the command fails, so a script must pass `--yes`.
pub fn confirm(question: &str) -> Result<(), CommandError> {
    if !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return Err(CommandError::usage(format!("{question} Pass --yes to confirm without a terminal")));
    }
    eprint!("{question} [y/N] ");
    std::io::stderr().flush()?;
    let mut answer = String::new();
    std::io::stdin().lock().read_line(&mut answer)?;
    if matches!(answer.trim(), "y" | "Y" | "yes") { Ok(()) } else { Err(CommandError::failed("nothing was done")) }
}

/// Reads one line of standard input. A terminal shows a prompt and hides the input.
pub fn read_password(of: &str) -> Result<String, CommandError> {
    let stdin = std::io::stdin();
    let shown = tcgetattr(&stdin).ok().filter(|_| stdin.is_terminal());
    if let Some(shown) = &shown {
        eprint!("Password of {of}: ");
        std::io::stderr().flush()?;
        let mut hidden = shown.clone();
        hidden.local_modes.remove(LocalModes::ECHO);
        let _ = tcsetattr(&stdin, OptionalActions::Flush, &hidden);
    }
    let mut line = String::new();
    let outcome = stdin.lock().read_line(&mut line);
    if let Some(shown) = &shown {
        let _ = tcsetattr(&stdin, OptionalActions::Flush, shown);
        eprintln!();
    }
    outcome.map_err(|error| CommandError::failed(format!("cannot read the password: {error}")))?;
    match line.trim_end_matches(['\r', '\n']) {
        "" => Err(CommandError::usage("standard input holds no password")),
        password => Ok(password.to_owned()),
    }
}
