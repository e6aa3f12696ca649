// SPDX-License-Identifier: Apache-2.0
//! Puts TLS over the connections of a bounded listener.
//!
//! The deadline of a connection's first request also covers the handshake, and `accept` never waits for a client.
//! Must not know: certificates, or the bounds.

use crate::listener::{BoundedListener, BoundedStream, Client};
use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};
use node::net::tls::Offer;
use node::net::tls_stream::TlsStream;
use std::io;
use std::net::SocketAddr;

pub struct HttpsListener {
    pub listener: BoundedListener,
    pub offer: Offer,
}

impl Listener for HttpsListener {
    type Io = TlsStream<BoundedStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, SocketAddr) {
        let (mut stream, peer) = self.listener.accept().await;
        stream.client.is_tls = true;
        let certificate = stream.client.certificate.clone();
        (TlsStream::new(&self.offer, stream, certificate), peer)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

impl Connected<IncomingStream<'_, HttpsListener>> for Client {
    fn connect_info(stream: IncomingStream<'_, HttpsListener>) -> Client {
        stream.io().inner().expect("only a read or a write can fail the handshake").client.clone()
    }
}
