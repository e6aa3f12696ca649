// SPDX-License-Identifier: Apache-2.0
//! The client behind a publish that the broker makes later, such as a delayed message or a last will.
//!
//! Owns: the stored form of that client. Must not know: where the publish waits.
//!
//! ```text
//! user text | address length u8 (0, 4 or 16) | address | client id text | original text      (empty text: none)
//! ```
//! The shard asks about the sender's denials when the publish happens (`shard/queues/denials.rs`).

use super::Principal;
use super::rights::Client;
use crate::format::v1::fields::{Fields, put_text};
use borsh::{BorshDeserialize, BorshSerialize};
use core::net::IpAddr;
use std::sync::Arc;

/// A longer client id is not stored with each record. A denial with `{client_id}` then applies as if the id matched.
const CLIENT_ID_BYTES_MAX: usize = 256;

/// A user with those properties of its connection that rules look at.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Sender {
    pub(super) user: Arc<str>,
    address: Option<IpAddr>,
    client_id: Option<Arc<str>>,
    /// The topic that the records name as their source, if they go to a name of [`super::Original::Labelled`].
    pub original: Option<Arc<str>>,
}

impl Sender {
    /// `None` for a principal that no denial can reach: the broker, an anonymous client, an unchecked user.
    pub fn of(principal: &Principal) -> Option<Sender> {
        let Principal::User(user) = principal else { return None };
        let client_id = user.client.id.clone().filter(|id| id.len() <= CLIENT_ID_BYTES_MAX);
        let sender = Sender { user: user.name.clone(), address: user.client.address, client_id, original: None };
        (!user.is_unchecked).then_some(sender)
    }

    pub(crate) fn user(&self) -> &Arc<str> {
        &self.user
    }

    /// The stored form, for a coordinator's key-value pair.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.put(&mut out);
        out
    }

    /// Reverses [`Sender::encode`]. `None` for empty or malformed bytes.
    pub fn decode(stored: &[u8]) -> Option<Sender> {
        let mut fields = Fields::of(stored);
        let sender = Sender::read(&mut fields);
        fields.end().ok().map(|()| sender)
    }

    pub(super) fn client(&self) -> Client {
        Client { address: self.address, id: self.client_id.clone(), ..Client::default() }
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_text(out, &self.user);
        match self.address {
            None => out.push(0),
            Some(IpAddr::V4(address)) => out.extend([4].into_iter().chain(address.octets())),
            Some(IpAddr::V6(address)) => out.extend([16].into_iter().chain(address.octets())),
        }
        put_text(out, self.client_id.as_deref().unwrap_or_default());
        put_text(out, self.original.as_deref().unwrap_or_default());
    }

    pub(crate) fn read(fields: &mut Fields<'_>) -> Sender {
        let user = fields.text();
        let length = fields.u8();
        let octets = fields.bytes(length.into());
        let short = <[u8; 4]>::try_from(octets).ok().map(IpAddr::from);
        let address = short.or_else(|| <[u8; 16]>::try_from(octets).ok().map(IpAddr::from));
        let [client_id, original] = [fields.text(), fields.text()].map(|text| (!text.is_empty()).then_some(text));
        Sender { user, address, client_id, original }
    }
}
