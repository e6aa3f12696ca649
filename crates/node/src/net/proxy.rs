// SPDX-License-Identifier: Apache-2.0
//! Accepts the sockets of one listener, and finds the client's own address behind a proxy.
//!
//! Owns: who may send a PROXY header, and the sockets whose header has not arrived.
//! Must not know: the listener's protocol, or TLS. Both begin behind the header.
//!
//! Invariants:
//! - A listed proxy must send a header, and nobody else may. A client therefore never chooses its own address.
//! - A client is on loopback only if the proxy is on loopback too, and names such an address.
//! - No byte behind the header leaves the socket.

use crate::net::proxy_header::{self, Header};
use crate::settings::Proxies;
use kernel::telemetry::refusal::Requester;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::ReadBuf;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, Sleep};

/// The sockets of one listener that wait for their header. Further connections wait in the system's listen queue.
pub const WAITING_MAX: usize = 128;
/// The time for a header. The specification asks for at least 3 s, which covers one lost segment.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The same time on a full listener. Silent sockets then give way to about 500 new connections a second.
const CROWDED_WAIT_MAX: Duration = Duration::from_millis(250);

/// An accepted socket, at the first byte of its client.
pub struct Incoming {
    pub stream: TcpStream,
    /// The client's own address.
    pub peer: SocketAddr,
    /// The common name of the client certificate that a trusted proxy has verified.
    pub certificate: Option<Arc<str>>,
}

/// A listening socket.
pub struct Acceptor {
    socket: TcpListener,
    protocol: &'static str,
    proxies: Proxies,
    /// The oldest socket comes first.
    waiting: VecDeque<Waiting>,
    timer: Pin<Box<Sleep>>,
}

struct Waiting {
    stream: TcpStream,
    proxy: SocketAddr,
    since: Instant,
    /// The part of the header that has left the socket.
    received: Vec<u8>,
}

enum Failure {
    /// The proxy closed the connection without a byte, as a plain health check does.
    Left,
    Refused(&'static str),
}

impl Acceptor {
    /// `protocol` appears in the log.
    pub fn new(socket: TcpListener, protocol: &'static str, proxies: Proxies) -> Acceptor {
        let timer = Box::pin(tokio::time::sleep(WAIT_MAX));
        Acceptor { socket, protocol, proxies, waiting: VecDeque::new(), timer }
    }

    /// # Errors
    /// The system cannot name the socket's address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Waits for the next client. Dropping the future loses no socket.
    ///
    /// # Errors
    /// The system's `accept` failed. A bad header only closes its own socket.
    pub async fn accept(&mut self) -> io::Result<Incoming> {
        poll_fn(|context| self.poll_accept(context)).await
    }

    fn poll_accept(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Incoming>> {
        // The sockets before this index have registered the waker in this call.
        let mut at = 0;
        loop {
            while let Some(waiting) = self.waiting.get_mut(at) {
                let Poll::Ready(outcome) = waiting.poll_header(context) else {
                    at += 1;
                    continue;
                };
                let Waiting { stream, proxy, .. } = self.waiting.remove(at).expect("the socket was just polled");
                match outcome {
                    Ok(header) => return Poll::Ready(Ok(self.incoming(stream, proxy, header))),
                    Err(Failure::Left) => {}
                    Err(Failure::Refused(why)) => self.report(proxy, why),
                }
            }
            if self.poll_overdue(context).is_ready() {
                at -= 1;
                continue;
            }
            if self.waiting.len() == WAITING_MAX {
                return Poll::Pending;
            }
            let (stream, peer) = ready!(self.socket.poll_accept(context))?;
            if !self.proxies.networks.iter().any(|network| network.contains(peer.ip().to_canonical())) {
                return Poll::Ready(Ok(Incoming { stream, peer, certificate: None }));
            }
            self.waiting.push_back(Waiting { stream, proxy: peer, since: Instant::now(), received: Vec::new() });
        }
    }

    /// Closes the oldest waiting socket when its time is over.
    fn poll_overdue(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(&Waiting { proxy, since, .. }) = self.waiting.front() else { return Poll::Pending };
        let deadline = since + if self.waiting.len() == WAITING_MAX { CROWDED_WAIT_MAX } else { WAIT_MAX };
        if self.timer.deadline() != deadline {
            self.timer.as_mut().reset(deadline);
        }
        ready!(self.timer.as_mut().poll(context));
        self.waiting.pop_front();
        self.report(proxy, "the PROXY header did not arrive in time");
        Poll::Ready(())
    }

    fn incoming(&self, stream: TcpStream, proxy: SocketAddr, header: Header) -> Incoming {
        let certificate = header.certificate.filter(|_| self.proxies.may_certify).map(Arc::from);
        Incoming { stream, peer: client_address(proxy, header.client), certificate }
    }

    fn report(&self, proxy: SocketAddr, why: &str) {
        let requester = Requester { address: Some(proxy.ip()), protocol: Some(self.protocol), ..Requester::default() };
        requester.refused("a connection", "proxy_protocol_from", format_args!("closed: {why}"));
    }
}

impl Waiting {
    /// Looks at the socket's bytes first, and then takes only those of the header.
    fn poll_header(&mut self, context: &mut Context<'_>) -> Poll<Result<Header, Failure>> {
        const CUT: Failure = Failure::Refused("the connection ended within its PROXY header");
        let mut buffer = [0; 256];
        loop {
            let seen_bytes = ready!(self.stream.poll_peek(context, &mut ReadBuf::new(&mut buffer))).unwrap_or(0);
            let old_bytes = self.received.len();
            if seen_bytes == 0 {
                return Poll::Ready(Err(if old_bytes == 0 { Failure::Left } else { CUT }));
            }
            self.received.extend_from_slice(&buffer[..seen_bytes]);
            let header = proxy_header::parse(&self.received).map_err(Failure::Refused)?;
            let own_bytes = header.as_ref().map_or(seen_bytes, |header| header.bytes - old_bytes);
            if self.stream.try_read(&mut buffer[..own_bytes]).ok() != Some(own_bytes) {
                return Poll::Ready(Err(CUT));
            }
            if let Some(header) = header {
                return Poll::Ready(Ok(header));
            }
        }
    }
}

/// The address that limits, rules and logs use. Without a usable `client`, the proxy stands in, but never as loopback.
fn client_address(proxy: SocketAddr, client: Option<SocketAddr>) -> SocketAddr {
    let is_loopback = |address: SocketAddr| address.ip().to_canonical().is_loopback();
    match client {
        // The loopback of another machine is not the loopback of this node.
        Some(client) if is_loopback(proxy) || !is_loopback(client) => client,
        _ if is_loopback(proxy) => SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), proxy.port()),
        _ => proxy,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::listener::listen;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    const HEADER: &[u8] = b"PROXY TCP4 192.0.2.7 10.0.0.1 12345 1883\r\n";

    fn acceptor() -> (Acceptor, SocketAddr) {
        let proxies = Proxies { networks: vec!["127.0.0.1".parse().unwrap()], may_certify: false };
        let acceptor = Acceptor::new(listen("127.0.0.1:0".parse().unwrap()).unwrap(), "test", proxies);
        let address = acceptor.local_addr().unwrap();
        (acceptor, address)
    }

    #[test]
    fn only_a_local_proxy_can_name_a_local_client() {
        for (proxy, client, expected) in [
            ("10.0.0.1:1", Some("192.0.2.7:2"), "192.0.2.7:2"),
            ("10.0.0.1:1", Some("127.0.0.1:2"), "10.0.0.1:1"),
            ("10.0.0.1:1", Some("[::ffff:127.0.0.1]:2"), "10.0.0.1:1"),
            ("10.0.0.1:1", None, "10.0.0.1:1"),
            ("127.0.0.1:1", Some("[::1]:2"), "[::1]:2"),
            ("[::ffff:127.0.0.1]:1", None, "0.0.0.0:1"),
        ] {
            let client = client.map(|client| client.parse().unwrap());
            assert_eq!(client_address(proxy.parse().unwrap(), client).to_string(), expected);
        }
    }

    #[tokio::test]
    async fn a_header_may_arrive_in_chunks_and_leaves_the_bytes_behind_it() {
        let (mut acceptor, address) = acceptor();
        let mut proxy = TcpStream::connect(address).await.unwrap();
        proxy.set_nodelay(true).unwrap();
        for at in 0..HEADER.len() - 1 {
            proxy.write_all(&HEADER[at..=at]).await.unwrap();
            poll_fn(|context| {
                assert!(acceptor.poll_accept(context).is_pending());
                let has_byte = acceptor.waiting.front().is_some_and(|waiting| waiting.received.len() > at);
                if has_byte { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
        }
        proxy.write_all(b"\nx").await.unwrap();
        let mut incoming = acceptor.accept().await.unwrap();
        assert_eq!(incoming.peer.to_string(), "192.0.2.7:12345");
        assert_eq!(incoming.stream.read_u8().await.unwrap(), b'x');
    }

    #[tokio::test]
    async fn silent_sockets_are_bounded_and_give_way_to_a_client() {
        let (mut acceptor, address) = acceptor();
        let connect = || std::net::TcpStream::connect(address).unwrap();
        let mut silent: Vec<_> = (0..WAITING_MAX + 1).map(|_| connect()).collect();
        let mut talking = connect();
        io::Write::write_all(&mut talking, HEADER).unwrap();
        assert_eq!(acceptor.accept().await.unwrap().peer.port(), 12345);
        assert!(acceptor.waiting.len() < WAITING_MAX);
        assert_eq!(io::Read::read(&mut silent[0], &mut [0]).unwrap(), 0, "the oldest socket is closed");
    }
}
