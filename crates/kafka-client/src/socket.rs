// SPDX-License-Identifier: Apache-2.0
//! A blocking TCP connection, with or without TLS.
//!
//! Owns: name resolution, the TLS handshake, and the deadline of each read and write.
//! Must not know: the protocol that the socket carries.

use crate::error::ClientError;
use crate::tls::{self, Tls};
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

/// Each resolved address gets at most this long, so a dead first address leaves time for the next.
const CONNECT_WAIT_MAX: Duration = Duration::from_secs(10);
/// A TLS listener answers plaintext with a record of this type and major version (RFC 8446, section 5.1).
const TLS_ALERT: [u8; 2] = [21, 3];

/// An open connection to one server.
pub struct Socket {
    server: String,
    stream: Stream,
    has_received: bool,
}

enum Stream {
    Plain(TcpStream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Socket {
    /// Connects to `server` (`host:port`). With `tls`, the server's certificate must name that host.
    ///
    /// `timeout` bounds each step of the handshake, and every later write.
    ///
    /// # Errors
    /// [`ClientError::Unreachable`], [`ClientError::Tls`], or [`ClientError::Lost`] during the handshake.
    pub fn connect(server: &str, tls: Option<&Tls>, timeout: Duration) -> Result<Socket, ClientError> {
        let tcp = connect_tcp(server, timeout)
            .map_err(|why| ClientError::Unreachable { server: server.to_owned(), why: why.to_string() })?;
        let stream = match tls {
            None => Stream::Plain(tcp),
            Some(tls) => Stream::Tls(Box::new(shake_hands(server, tcp, tls)?)),
        };
        Ok(Socket { server: server.to_owned(), stream, has_received: false })
    }

    /// The `host:port` that [`Socket::connect`] received.
    pub fn server(&self) -> &str {
        &self.server
    }

    /// Sends all chunks.
    ///
    /// # Errors
    /// The connection failed, or the server took no bytes for a whole timeout.
    pub fn send(&mut self, chunks: &[impl AsRef<[u8]>]) -> Result<(), ClientError> {
        let mut slices: Vec<IoSlice<'_>> = chunks.iter().map(|chunk| IoSlice::new(chunk.as_ref())).collect();
        let sent = match &mut self.stream {
            Stream::Plain(stream) => write_all(stream, &mut slices),
            Stream::Tls(stream) => write_all(stream, &mut slices),
        };
        sent.map_err(|error| failure(&self.server, &error))
    }

    /// Waits up to `wait` for bytes and returns their number. 0 means that no bytes have arrived yet.
    ///
    /// # Errors
    /// The connection failed or ended. [`ClientError::NeedsTls`] if a TLS listener has refused plaintext.
    pub fn receive(&mut self, buffer: &mut [u8], wait: Duration) -> Result<usize, ClientError> {
        // The operating system refuses a timeout of zero.
        let wait = Some(wait.max(Duration::from_millis(1)));
        let read = match &mut self.stream {
            Stream::Plain(stream) => stream.set_read_timeout(wait).and_then(|()| stream.read(buffer)),
            Stream::Tls(stream) => stream.sock.set_read_timeout(wait).and_then(|()| stream.read(buffer)),
        };
        match read {
            Ok(0) => Err(failure(&self.server, &ErrorKind::UnexpectedEof.into())),
            Ok(count) if !self.has_received && buffer[..count].starts_with(&TLS_ALERT) => {
                Err(ClientError::NeedsTls { server: self.server.clone() })
            }
            Ok(count) => {
                self.has_received = true;
                Ok(count)
            }
            Err(error) if is_timeout(&error) || error.kind() == ErrorKind::Interrupted => Ok(0),
            Err(error) => Err(failure(&self.server, &error)),
        }
    }
}

/// Tries each resolved address in turn.
fn connect_tcp(server: &str, timeout: Duration) -> io::Result<TcpStream> {
    let mut last_error = io::Error::new(ErrorKind::NotFound, "the host name did not resolve");
    for address in server.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, timeout.min(CONNECT_WAIT_MAX)) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                stream.set_read_timeout(Some(timeout))?;
                stream.set_write_timeout(Some(timeout))?;
                return Ok(stream);
            }
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

fn shake_hands(
    server: &str,
    mut tcp: TcpStream,
    tls: &Tls,
) -> Result<StreamOwned<ClientConnection, TcpStream>, ClientError> {
    let refused = |why| ClientError::Tls { server: server.to_owned(), why };
    let host = server.rsplit_once(':').map_or(server, |(host, _)| host).trim_matches(['[', ']']);
    let host = tls.server_name.as_deref().unwrap_or(host);
    let name = ServerName::try_from(host.to_owned())
        .map_err(|_| refused(rustls::Error::General(format!("a certificate cannot name the host {host:?}"))))?;
    let mut connection = ClientConnection::new(tls.config.clone(), name).map_err(refused)?;
    while connection.is_handshaking() {
        connection.complete_io(&mut tcp).map_err(|error| match failure(server, &error) {
            ClientError::Lost { server, why } => ClientError::Lost { server, why: why + " during the TLS handshake" },
            other => other,
        })?;
    }
    Ok(StreamOwned::new(connection, tcp))
}

fn write_all(stream: &mut impl Write, mut slices: &mut [IoSlice<'_>]) -> io::Result<()> {
    // Drops empty slices at the front, whose write would look like a closed connection.
    IoSlice::advance_slices(&mut slices, 0);
    while !slices.is_empty() {
        match stream.write_vectored(slices) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(count) => IoSlice::advance_slices(&mut slices, count),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    stream.flush()
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}

fn failure(server: &str, error: &io::Error) -> ClientError {
    let server = server.to_owned();
    if let Some(why) = tls::refusal(error) {
        return ClientError::Tls { server, why: why.clone() };
    }
    let why = match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::WriteZero => "the broker closed the connection".to_owned(),
        _ if is_timeout(error) => "the broker stalled".to_owned(),
        _ => error.to_string(),
    };
    ClientError::Lost { server, why }
}
