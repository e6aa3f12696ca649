// SPDX-License-Identifier: Apache-2.0
//! Runs programs, either passing their output through or capturing it.

use crate::processor_time;
use crate::progress::Activity;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The exit status and captured output of a program.
pub struct Captured {
    pub ok: bool,
    /// Standard output and standard error, in the order of writing.
    pub output: String,
}

impl Captured {
    /// Converts to the outcome of a single check.
    pub fn into_check(self) -> Result<(), String> {
        if self.ok { Ok(()) } else { Err(self.output) }
    }
}

/// Runs a program, capturing its output in `log` and in memory. The progress reports show the log's name and last line.
///
/// A failure to start is reported as a failed run, with the reason as its output.
pub fn keep(command: &mut Command, log: &Path) -> Captured {
    watch(command, log, |line| Some(line.to_owned()))
}

/// Like [`keep`], but `status_of` reads each line as the line arrives, and may return a new status for the reports.
pub fn watch(command: &mut Command, log: &Path, status_of: impl FnMut(&str) -> Option<String>) -> Captured {
    let shown = shown(command);
    let mut output = String::new();
    let ended = File::create(log).and_then(|mut file| {
        writeln!(file, "$ {shown}")?;
        let (pipe, writer) = std::io::pipe()?;
        let child = command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer).spawn();
        // The pipe ends only when the command has dropped its copies of the writer too.
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let name = log.file_stem().unwrap_or_default().to_string_lossy();
        let activity = Activity::begin(&name);
        output = copy(BufReader::new(pipe), &mut file, &activity, status_of);
        let mut child = child?;
        processor_time::add(&name, &child);
        child.wait()
    });
    match &ended {
        Ok(status) if status.success() => {}
        Ok(status) => output.push_str(&format!("({shown}: {status})\n")),
        Err(why) => output.push_str(&format!("({shown} > {}: {why})\n", log.display())),
    }
    Captured { ok: ended.is_ok_and(|status| status.success()), output }
}

/// Copies lines into the log and returns them. A line that ends in a lone carriage return is a progress bar: only
/// `status_of` sees such a line.
fn copy(
    pipe: impl BufRead,
    log: &mut File,
    activity: &Activity,
    mut status_of: impl FnMut(&str) -> Option<String>,
) -> String {
    let mut output = String::new();
    let mut line = Vec::new();
    let mut bytes = pipe.bytes().map_while(Result::ok).peekable();
    while let Some(byte) = bytes.next() {
        line.push(byte);
        // A bar is shown before the next byte arrives, which may take minutes.
        if matches!(byte, b'\n' | b'\r')
            && let Some(status) = status_of(String::from_utf8_lossy(&line).trim_end())
            && !status.is_empty()
        {
            activity.set_status(&status);
        }
        if byte == b'\n' || bytes.peek().is_none() {
            // A full disk must not hide the program's result.
            let _ = log.write_all(&line);
            output.push_str(&String::from_utf8_lossy(&line));
            line.clear();
        } else if byte == b'\r' && bytes.peek() != Some(&b'\n') {
            line.clear();
        }
    }
    output
}

/// Runs a program with inherited output. Returns true if it succeeded.
pub fn pass_through(command: &mut Command) -> Result<bool, String> {
    let shown = shown(command);
    command.status().map(|status| status.success()).map_err(|why| format!("{shown}: {why}"))
}

/// Standard output of a short command, or why there is none.
pub fn answer(command: &mut Command) -> Result<String, String> {
    let shown = shown(command);
    let output = command.stdin(Stdio::null()).output().map_err(|why| format!("{shown}: {why}"))?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        Err(format!("{shown}: {}\n{}", output.status, String::from_utf8_lossy(&output.stderr)))
    }
}

/// Gives the lowest priority to the calling thread and to the programs that the thread starts.
///
/// # Errors
/// `/proc` or `renice` is missing.
pub fn lower_thread_priority() -> Result<(), String> {
    let thread = std::fs::read_link("/proc/thread-self").map_err(|why| why.to_string())?;
    answer(Command::new("renice").args(["19", "-p"]).args(thread.file_name())).map(drop)
}

/// Finds a program in `PATH`.
pub fn which(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|folder| folder.join(program)).find(|file| file.is_file())
}

/// Formats a command line.
fn shown(command: &Command) -> String {
    let mut words = vec![command.get_program().to_string_lossy().into_owned()];
    words.extend(command.get_args().map(|word| word.to_string_lossy().into_owned()));
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_kept_in_both_places_and_a_bad_end_is_seen() {
        let log = std::env::temp_dir().join(format!("xtask-process-{}", std::process::id()));
        let mut lines = Vec::new();
        let script = "echo one; printf 'bar\\r'; echo two >&2; printf end; exit 3";
        let kept = watch(Command::new("sh").args(["-c", script]), &log, |line| {
            lines.push(line.to_owned());
            None
        });
        assert!(!kept.ok);
        assert!(kept.output.starts_with("one\ntwo\nend"), "{}", kept.output);
        assert_eq!(lines, ["one", "bar", "two"]);
        let written = std::fs::read_to_string(&log).expect("the log is there");
        assert!(written.starts_with("$ sh -c") && written.contains("two"));
        std::fs::remove_file(&log).expect("the log is ours");
    }

    #[test]
    fn a_program_that_does_not_exist_is_an_outcome() {
        let log = std::env::temp_dir().join(format!("xtask-missing-{}", std::process::id()));
        assert!(!keep(&mut Command::new("no-such-program-here"), &log).ok);
        std::fs::remove_file(&log).expect("the log is ours");
        assert!(which("no-such-program-here").is_none());
        assert!(which("sh").is_some());
    }
}
