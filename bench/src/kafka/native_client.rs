// SPDX-License-Identifier: Apache-2.0
//! Builds the librdkafka client (`bench/clients/librdkafka.c`) and runs it as a separate process, so its CPU time is
//! counted separately.

use crate::outcome::ClientOutcome;
use rig::process;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The built client.
pub struct NativeClient {
    program: PathBuf,
    /// The library's own version.
    pub version: String,
}

impl NativeClient {
    /// Compiles the client into `folder`. As root on Debian, first installs the library if it is missing.
    ///
    /// # Errors
    /// The reason, worded to follow "skipped: …, because".
    pub fn build(source: &Path, folder: &Path) -> Result<NativeClient, String> {
        process::find_program("cc").ok_or("no C compiler (`cc`) is installed")?;
        fs::create_dir_all(folder).map_err(|error| error.to_string())?;
        let program = folder.join("librdkafka-client");
        let compile = || {
            Command::new("cc").arg("-O2").arg("-o").arg(&program).arg(source).args(["-lrdkafka", "-lpthread"]).output()
        };
        let mut done = compile().map_err(|error| format!("cc: {error}"))?;
        if !done.status.success() && rustix::process::geteuid().is_root() && process::find_program("apt-get").is_some()
        {
            let _ = Command::new("apt-get")
                .args(["install", "-y", "-q", "librdkafka-dev"])
                .env("DEBIAN_FRONTEND", "noninteractive")
                .stdin(Stdio::null())
                .output();
            done = compile().map_err(|error| format!("cc: {error}"))?;
        }
        if !done.status.success() {
            let said = String::from_utf8_lossy(&done.stderr);
            let why = said.lines().find(|line| line.contains("error")).unwrap_or("no compiler output").to_owned();
            return Err(format!("the client does not build without librdkafka-dev: {why}"));
        }
        let version = Command::new(&program).arg("version").output().map_err(|error| error.to_string())?;
        let version = String::from_utf8_lossy(&version.stdout).trim().to_owned();
        Ok(NativeClient { program, version })
    }

    /// Runs the client once. Its source lists the `name=value` arguments.
    pub fn run(&self, mode: &str, broker: SocketAddr, arguments: &[String]) -> Result<ClientOutcome, String> {
        let done = Command::new(&self.program)
            .arg(mode)
            .arg(format!("broker={broker}"))
            .args(arguments)
            .stdin(Stdio::null())
            .output()
            .map_err(|error| error.to_string())?;
        let said = String::from_utf8_lossy(&done.stderr);
        let last = said.lines().last().unwrap_or_default();
        let outcome: ClientOutcome = serde_json::from_slice(&done.stdout)
            .map_err(|error| format!("the librdkafka client ({mode}) ended with {}: {error}; {last}", done.status))?;
        if outcome.failed > 0 || outcome.missing != 0 {
            return Err(format!(
                "the librdkafka client ({mode}) saw {} failed and {} missing of {}; {last}",
                outcome.failed, outcome.missing, outcome.records
            ));
        }
        Ok(outcome)
    }
}
