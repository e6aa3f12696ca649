// SPDX-License-Identifier: Apache-2.0
//! Maps connection ids to mailboxes, so shards can address replies to connections.

use crate::net::fetch_memory::FetchMemory;
use crate::net::mailbox::{ConnectionMail, ConnectionMailbox};
use foldhash::fast::FixedState;
use kernel::Catalog;
use kernel::mirror::PROTOCOL_NAME;
use model::{ConnectionId, NamespaceId};
use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The mailbox of every live connection.
#[derive(Debug)]
pub struct Mailboxes {
    /// The node chooses the ids, so a fast hash is safe.
    mailboxes: RwLock<HashMap<ConnectionId, Arc<ConnectionMailbox>, FixedState>>,
    last: AtomicU64,
    memory: Arc<FetchMemory>,
}

impl Mailboxes {
    /// `memory` counts the answers in the mailboxes.
    pub fn new(memory: Arc<FetchMemory>) -> Mailboxes {
        Mailboxes { mailboxes: RwLock::default(), last: AtomicU64::new(0), memory }
    }

    /// Registers a connection. A process never reuses an id.
    pub fn join(&self) -> (ConnectionId, Arc<ConnectionMailbox>) {
        self.register(self.next_id())
    }

    /// Like [`Mailboxes::join`], for the node's own client of the shards.
    pub fn join_internal(&self) -> (ConnectionId, Arc<ConnectionMailbox>) {
        self.register(self.next_id().internal())
    }

    fn next_id(&self) -> ConnectionId {
        ConnectionId(self.last.fetch_add(1, Ordering::Relaxed) + 1)
    }

    fn register(&self, connection: ConnectionId) -> (ConnectionId, Arc<ConnectionMailbox>) {
        let mailbox = Arc::new(ConnectionMailbox::counted_in(self.memory.clone()));
        self.mailboxes.write().insert(connection, mailbox.clone());
        (connection, mailbox)
    }

    /// Moves the ids of further connections above `first`, away from the ids of other nodes.
    pub fn count_from(&self, first: ConnectionId) {
        self.last.fetch_max(first.0, Ordering::Relaxed);
    }

    /// Unregisters a connection. Later deliveries to the connection are dropped.
    pub fn leave(&self, connection: ConnectionId) {
        self.mailboxes.write().remove(&connection);
    }

    /// Returns the mailbox of a live connection.
    pub fn mailbox(&self, connection: ConnectionId) -> Option<Arc<ConnectionMailbox>> {
        self.mailboxes.read().get(&connection).cloned()
    }

    /// Number of live connections.
    pub fn count(&self) -> usize {
        self.mailboxes.read().len()
    }

    /// Calls `with` for each mailbox.
    pub fn each(&self, mut with: impl FnMut(&ConnectionMailbox)) {
        // Release the lock first: `with` wakes tasks, which may call `leave`.
        let mailboxes: Vec<Arc<ConnectionMailbox>> = self.mailboxes.read().values().cloned().collect();
        mailboxes.iter().for_each(|mailbox| with(mailbox));
    }

    /// Closes the clients of the namespaces whose home has left this site, so that the clients find the new home.
    pub fn close_clients(&self, catalog: &Catalog, namespaces: &[NamespaceId]) {
        self.each(|mailbox| {
            let label = mailbox.label().filter(|it| it.protocol != PROTOCOL_NAME && namespaces.contains(&it.namespace));
            if let Some(reason) = label.and_then(|label| catalog.site_refusal(label.namespace)) {
                mailbox.tell(ConnectionMail::Close(reason.into()));
            }
        });
    }
}
