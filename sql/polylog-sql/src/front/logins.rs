// SPDX-License-Identifier: Apache-2.0
//! The PostgreSQL port up to the login: TLS, the startup packet, the password, and requests to cancel.
//!
//! Owns: the bounds on unauthenticated clients, and the meaning of a database's name. Must not know:
//! SQL, stored passwords.
//! Source: PostgreSQL's manual, "Message Flow", the sections "Start-up" and "Canceling Requests in Progress".

use super::lobby::Lobby;
use super::relay::Framing;
use super::sessions::{self, Client};
use super::{ACCEPT_RETRY, Worker};
use crate::link::Role;
use crate::wire::{Fields, put_message, put_text, violation};
use bytes::BufMut;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use sql_api::query::Failure;
use sql_api::worker::{Grant, Login, Postgres, Secret};
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;

/// A client that has not logged in after this time is disconnected.
const LOGIN_WAIT: Duration = Duration::from_secs(15);

/// A larger startup packet or password is refused. The tokens of identity providers reach several KB.
const PACKET_BYTES_MAX: u32 = 16 * 1024;

/// Further logins wait, because each question to the broker occupies a thread.
const REQUESTS_MAX: usize = 8;

const BIND_RETRY: Duration = Duration::from_secs(2);

/// The system probes a connection after this silence, so a vanished client frees its session.
const KEEPALIVE: Duration = Duration::from_secs(60);

const CANCEL_REQUEST: i32 = 80_877_102;
const TLS_REQUEST: i32 = 80_877_103;
const GSS_REQUEST: i32 = 80_877_104;

pub struct Listener {
    socket: TcpListener,
    postgres: Postgres,
    requests: Arc<Semaphore>,
}

/// A client that may start a session.
struct Admitted {
    client: Client,
    grant: Grant,
    settings: Vec<(String, String)>,
}

/// The reason that a login stops early.
enum Stop {
    Refused(Failure),
    Disconnected,
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Refused(failure)
    }
}

impl From<io::Error> for Stop {
    fn from(_: io::Error) -> Stop {
        Stop::Disconnected
    }
}

impl Listener {
    pub async fn bind(postgres: &Postgres) -> Result<Listener, String> {
        acceptor(postgres)?;
        let bound = TcpListener::bind(postgres.bind).await.and_then(|socket| Ok((socket.local_addr()?, socket)));
        let (address, socket) =
            bound.map_err(|error| format!("cannot listen for PostgreSQL clients on {}: {error}", postgres.bind))?;
        tracing::info!("PostgreSQL clients connect to {address}");
        // No shares: a login has no user yet. The lobby evicts the waiting logins of the largest address.
        Ok(Listener { socket, postgres: postgres.clone(), requests: Arc::new(Semaphore::new(REQUESTS_MAX)) })
    }

    pub async fn accept_when_free(postgres: Postgres, worker: Arc<Worker>) {
        loop {
            tokio::time::sleep(BIND_RETRY).await;
            if let Ok(listener) = Listener::bind(&postgres).await {
                return listener.accept(worker).await;
            }
        }
    }

    pub async fn accept(self, worker: Arc<Worker>) {
        let listener = Arc::new(self);
        let mut lobby = Lobby::default();
        loop {
            let Ok((stream, peer)) = listener.socket.accept().await else {
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            };
            let address = peer.ip().to_canonical();
            let listener = listener.clone();
            let worker = worker.clone();
            let entry = lobby.enter(address);
            tokio::spawn(async move {
                let admitted = tokio::select! {
                    admitted = listener.greet(&worker, stream, address) => admitted,
                    () = tokio::time::sleep(LOGIN_WAIT) => None,
                    _ = entry => None,
                };
                if let Some(admitted) = admitted {
                    start_session(&worker, admitted).await;
                }
            });
            // Evicted connections close before further connections arrive.
            tokio::task::yield_now().await;
        }
    }

    async fn greet(&self, worker: &Worker, stream: TcpStream, address: IpAddr) -> Option<Admitted> {
        stream.set_nodelay(true).ok()?;
        rustix::net::sockopt::set_socket_keepalive(&stream, true).ok()?;
        rustix::net::sockopt::set_tcp_keepidle(&stream, KEEPALIVE).ok()?;
        let mut client: Client = Box::new(stream);
        let mut is_encrypted = false;
        // The reads have no buffer, so no plaintext can slip behind the TLS handshake.
        let mut packet = read_packet(&mut client).await;
        for request in [GSS_REQUEST, TLS_REQUEST] {
            if !packet.as_ref().is_ok_and(|packet| *packet == request.to_be_bytes()) {
                continue;
            }
            let tls = if request == TLS_REQUEST { self.acceptor()? } else { None };
            client.write_all(if tls.is_some() { b"S" } else { b"N" }).await.ok()?;
            if let Some(tls) = tls {
                client = Box::new(tls.accept(client).await.ok()?);
                is_encrypted = true;
            }
            packet = read_packet(&mut client).await;
        }
        let may_send_password = is_encrypted || address.is_loopback() || self.postgres.tls_certificate.is_none();
        let login = async {
            let settings = read_startup(worker, &mut client, &packet?).await?;
            if !may_send_password {
                return Err(Failure::new("28000", "This port needs TLS. Connect with sslmode=require.").into());
            }
            Ok((self.log_in(worker, &mut client, &settings, address).await?, settings))
        };
        match login.await {
            Ok((grant, settings)) => Some(Admitted { client, grant, settings }),
            Err(Stop::Refused(failure)) => {
                sessions::refuse(&mut client, Framing::Postgres, failure).await;
                None
            }
            Err(Stop::Disconnected) => None,
        }
    }

    /// Reads the files for each handshake, so a renewed certificate needs no restart. `None` means a broken file.
    fn acceptor(&self) -> Option<Option<TlsAcceptor>> {
        acceptor(&self.postgres).inspect_err(|reason| tracing::warn!("{reason}")).ok()
    }

    async fn log_in(
        &self,
        worker: &Worker,
        client: &mut Client,
        settings: &[(String, String)],
        address: IpAddr,
    ) -> Result<Grant, Stop> {
        let setting = |wanted| settings.iter().find(|(name, value)| name == wanted && !value.is_empty());
        let (_, user) = setting("user").ok_or_else(|| Failure::new("28000", "The client named no user."))?;
        // The broker checks the password itself, so the client must send the password as it is.
        let mut request = Vec::new();
        put_message(&mut request, b'R', |body| body.put_i32(3));
        client.write_all(&request).await?;
        client.flush().await?;
        if client.read_u8().await? != b'p' {
            return Err(violation("The client must answer with a password.").into());
        }
        let password = Secret(Fields(&read_packet(client).await?).text()?.to_owned());
        let namespace = setting("database").map(|(_, name)| name.clone());
        let login = Login { user: user.clone(), password, namespace, address };

        let permit = self.requests.clone().acquire_owned().await.map_err(io::Error::other)?;
        let broker = worker.broker.clone();
        let answer = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            ask_broker(&broker, login)
        });
        Ok(answer.await.map_err(io::Error::other)??)
    }
}

/// Returns the settings of a startup packet. A request to cancel ends the connection without an answer.
async fn read_startup(worker: &Worker, client: &mut Client, packet: &[u8]) -> Result<Vec<(String, String)>, Stop> {
    let mut fields = Fields(packet);
    let version = fields.i32()?;
    if version == CANCEL_REQUEST {
        worker.places.cancel(u32::from_be_bytes(fields.array()?), fields.array()?);
        return Err(Stop::Disconnected);
    }
    if version >> 16 != 3 {
        return Err(Failure::new("0A000", "This port speaks version 3 of PostgreSQL's protocol.").into());
    }
    let mut settings = Vec::new();
    let mut extensions = Vec::new();
    loop {
        let name = fields.text()?;
        if name.is_empty() {
            break;
        }
        let value = fields.text()?;
        if name.starts_with("_pq_.") {
            extensions.push(name);
        } else {
            settings.push((name.to_owned(), value.to_owned()));
        }
    }
    if version != 3 << 16 || !extensions.is_empty() {
        let mut negotiation = Vec::new();
        put_message(&mut negotiation, b'v', |body| {
            body.put_i32(3 << 16);
            body.put_u32(extensions.len() as u32);
            extensions.iter().for_each(|name| put_text(body, name));
        });
        client.write_all(&negotiation).await?;
    }
    Ok(settings)
}

/// Reads a length that counts itself, and the body.
async fn read_packet(client: &mut Client) -> Result<Vec<u8>, Stop> {
    let length = client.read_u32().await?;
    if !(4..=PACKET_BYTES_MAX).contains(&length) {
        let message = format!("This port speaks PostgreSQL's protocol, in which no login has {length} bytes.");
        return Err(violation(message).into());
    }
    let mut body = Vec::new();
    let body_bytes = length as usize - 4;
    if client.take(body_bytes as u64).read_to_end(&mut body).await? < body_bytes {
        return Err(Stop::Disconnected);
    }
    Ok(body)
}

fn ask_broker(broker: &topics::Broker, mut login: Login) -> Result<Grant, Failure> {
    let ask = |login: &Login| broker.send::<Grant>("POST", "/v1/sql/logins", login);
    let mut answer = ask(&login);
    // Clients send these names when their user names no database.
    let is_usual = |name: &str| name == login.user || name == "postgres" || name == "polylog";
    if login.namespace.as_deref().is_some_and(is_usual)
        && answer.as_ref().is_err_and(|refusal| matches!(refusal.status, 400 | 403 | 404))
    {
        login.namespace = None;
        answer = ask(&login);
    }
    answer.map_err(|refusal| {
        let code = match refusal.status {
            401 => "28P01",
            403 | 429 => "28000",
            400 | 404 => "3D000",
            _ => "57P03",
        };
        Failure::new(code, refusal.message)
    })
}

async fn start_session(worker: &Worker, Admitted { mut client, grant, settings }: Admitted) {
    let place = match worker.places.admit_session(&grant.user).await {
        Ok(place) => place,
        Err(failure) => return sessions::refuse(&mut client, Framing::Postgres, failure).await,
    };
    let mut welcome = Vec::new();
    put_message(&mut welcome, b'R', |body| body.put_i32(0));
    put_message(&mut welcome, b'K', |body| {
        body.put_u32(place.number);
        body.put_slice(&place.secret);
    });
    if client.write_all(&welcome).await.is_ok() {
        sessions::run(worker, place, Role::Postgres { settings }, grant, client).await;
    }
}

fn acceptor(postgres: &Postgres) -> Result<Option<TlsAcceptor>, String> {
    let (Some(certificate), Some(key)) = (&postgres.tls_certificate, &postgres.tls_key) else { return Ok(None) };
    let wrong = |file: &Path, error: &dyn std::fmt::Display| format!("cannot use {}: {error}", file.display());
    let chain = CertificateDer::pem_file_iter(certificate).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let chain = chain.map_err(|error| wrong(certificate, &error))?;
    let key = PrivateKeyDer::from_pem_file(key).map_err(|error| wrong(key, &error))?;
    let config = rustls::ServerConfig::builder_with_provider(kafka_client::tls::provider())
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
        .map_err(|error| wrong(certificate, &error))?;
    Ok(Some(TlsAcceptor::from(Arc::new(config))))
}
