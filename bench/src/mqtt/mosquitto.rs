// SPDX-License-Identifier: Apache-2.0
//! Runs the installed Mosquitto on a free port.
//!
//! Owns: the settings, start and stop. Must not know: the workloads.

use rig::process;
use std::fs::{self, File};
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

/// Mosquitto drops no message and delays no small packet. `persistence` stays off: a snapshot protects no PUBACK.
const SETTINGS: &str = "allow_anonymous true\nconnection_messages false\nlog_type error\nmax_inflight_messages 100\n\
                        max_queued_messages 0\nset_tcp_nodelay true\n";

/// A running Mosquitto. Dropping the value kills the process.
pub struct Mosquitto {
    child: Child,
    pub address: SocketAddr,
}

impl Mosquitto {
    /// Debian installs the program outside an ordinary user's `PATH`.
    pub fn find() -> Option<PathBuf> {
        process::find_program("mosquitto").or(Some(PathBuf::from("/usr/sbin/mosquitto")).filter(|path| path.is_file()))
    }

    /// Waits until the port accepts connections. The settings and the log go into `folder`.
    pub fn start(folder: &Path, deadline: Instant) -> io::Result<Mosquitto> {
        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let settings = folder.join("mosquitto.conf");
        let log = folder.join("mosquitto.log");
        fs::write(&settings, format!("listener {} 127.0.0.1\n{SETTINGS}", address.port()))?;
        let mut command = Command::new(Mosquitto::find().ok_or(io::ErrorKind::NotFound)?);
        let child = command.arg("-c").arg(settings).stderr(File::create(&log)?).spawn()?;
        let mut mosquitto = Mosquitto { child, address };
        while TcpStream::connect(address).is_err() {
            if mosquitto.child.try_wait()?.is_some() || Instant::now() > deadline {
                return Err(io::Error::other(format!("Mosquitto did not start: {}", process::tail_of(&log))));
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(mosquitto)
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for Mosquitto {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
