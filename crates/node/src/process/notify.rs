// SPDX-License-Identifier: Apache-2.0
//! Reports readiness, shutdown and a status line to the service manager.
//!
//! Owns: the datagrams to `NOTIFY_SOCKET` (systemd's `sd_notify(3)`: lines of `NAME=value`).
//! Must not know: the conditions for readiness.
//!
//! Without the variable nothing is sent. A failed send is only logged, because serving clients matters more than the
//! notification.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The variable that names the socket.
const VARIABLE: &str = "NOTIFY_SOCKET";
/// Length limit of the status line, which may contain an error text.
const STATUS_BYTES_MAX: usize = 1024;

/// The socket to the service manager, if any.
#[derive(Debug, Default)]
pub struct Notify {
    manager: Option<(UnixDatagram, SocketAddr)>,
}

impl Notify {
    /// Uses `NOTIFY_SOCKET` if it is set.
    pub fn from_env() -> Notify {
        let Some(name) = std::env::var_os(VARIABLE).filter(|name| !name.is_empty()) else { return Notify::default() };
        match Notify::to(&name) {
            Ok(notify) => notify,
            Err(error) => {
                tracing::warn!(%error, "cannot notify the service manager: {VARIABLE} is unusable");
                Notify::default()
            }
        }
    }

    fn to(name: &OsStr) -> io::Result<Notify> {
        let address = match name.as_bytes() {
            [b'@', abstract_name @ ..] => SocketAddr::from_abstract_name(abstract_name)?,
            _ => SocketAddr::from_pathname(name)?,
        };
        let socket = UnixDatagram::unbound()?;
        // A stalled manager must not block startup or shutdown.
        socket.set_nonblocking(true)?;
        Ok(Notify { manager: Some((socket, address)) })
    }

    /// Reports that the node serves clients.
    pub fn ready(&self, status: &str) {
        self.send(&format!("READY=1\n{}", line(status)));
    }

    /// Updates the status line.
    pub fn status(&self, status: &str) {
        self.send(&line(status));
    }

    /// Reports that shutdown has begun.
    pub fn stopping(&self, status: &str) {
        self.send(&format!("STOPPING=1\n{}", line(status)));
    }

    fn send(&self, lines: &str) {
        if let Some((socket, address)) = &self.manager
            && let Err(error) = socket.send_to_addr(lines.as_bytes(), address)
        {
            tracing::debug!(%error, "cannot notify the service manager");
        }
    }
}

/// Replaces control characters, because a newline would inject another message.
fn line(status: &str) -> String {
    let mut text: String = status.chars().map(|letter| if letter.is_control() { ' ' } else { letter }).collect();
    text.truncate(text.floor_char_boundary(STATUS_BYTES_MAX));
    format!("STATUS={text}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_without_a_file_is_reached_by_its_name() {
        let name = format!("polylog-notify-{}", std::process::id());
        let manager = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        Notify::to(OsStr::new(&format!("@{name}"))).unwrap().ready("serving");
        let mut message = [0; 100];
        let count = manager.recv(&mut message).unwrap();
        assert_eq!(&message[..count], b"READY=1\nSTATUS=serving\n");
    }

    #[test]
    fn a_status_is_one_line_of_bounded_length() {
        assert_eq!(line("failed:\nREADY=1"), "STATUS=failed: READY=1\n");
        assert!(line(&"\u{e4}".repeat(9000)).len() <= STATUS_BYTES_MAX + 8);
    }

    #[test]
    fn a_missing_service_manager_is_not_an_error() {
        Notify::to(OsStr::new("/nonexistent/notify")).unwrap().stopping("stopping");
        Notify::default().ready("serving");
    }
}
