// SPDX-License-Identifier: Apache-2.0
//! TLS as a stream, for a server that a library runs. Sessions use `tls.rs` directly.
//!
//! The first read or write runs the handshake. The handshake therefore runs in the connection's own task, and within
//! the deadlines of the inner stream. Must not know: those deadlines, or the inner protocol.

use super::certificate::Subject;
use crate::net::tls::Offer;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::{Accept, TlsAcceptor, server};

pub struct TlsStream<S> {
    stage: Stage<S>,
    offer: Offer,
    revocations: super::tls::RevocationCheck,
    client: ClientSubject,
}

/// The subject of the client's certificate, from the end of the handshake on.
pub type ClientSubject = Arc<OnceLock<Option<Subject>>>;

enum Stage<S> {
    Handshake(Box<Accept<S>>),
    Open(Box<server::TlsStream<S>>),
    Failed,
}

impl<S: AsyncRead + AsyncWrite + Unpin> TlsStream<S> {
    /// Uses the certificate that `offer` has now.
    pub fn new(offer: &Offer, stream: S, client: ClientSubject) -> TlsStream<S> {
        let revocations = super::tls::RevocationCheck::new(offer);
        let stage = Stage::Handshake(Box::new(TlsAcceptor::from(offer.config()).accept(stream)));
        TlsStream { stage, offer: offer.clone(), revocations, client }
    }

    /// Returns `None` after a failed handshake.
    pub fn inner(&self) -> Option<&S> {
        match &self.stage {
            Stage::Handshake(handshake) => handshake.get_ref(),
            Stage::Open(stream) => Some(stream.get_ref().0),
            Stage::Failed => None,
        }
    }

    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut server::TlsStream<S>>>> {
        if let Stage::Handshake(handshake) = &mut self.stage {
            let outcome = ready!(Pin::new(&mut **handshake).poll(context));
            // A finished future must not be polled again.
            self.stage = Stage::Failed;
            self.stage = Stage::Open(Box::new(outcome?));
        }
        if let Stage::Open(stream) = &self.stage {
            let chain = stream.get_ref().1.peer_certificates();
            self.client.get_or_init(|| Subject::of(chain?.first()?));
            if self.revocations.is_newly_revoked(&self.offer, chain) {
                self.stage = Stage::Failed;
            }
        }
        Poll::Ready(match &mut self.stage {
            Stage::Open(stream) => Ok(Pin::new(&mut **stream)),
            Stage::Handshake(_) | Stage::Failed => Err(io::ErrorKind::NotConnected.into()),
        })
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for TlsStream<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_open(context))?.poll_read(context, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for TlsStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.get_mut().poll_open(context))?.poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_open(context))?.poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_open(context))?.poll_shutdown(context)
    }
}
