// SPDX-License-Identifier: Apache-2.0
//! Maps holder ids to mailboxes, so shards can address replies to connections.

use crate::net::fetch_memory::FetchMemory;
use crate::net::mailbox::{ConnectionMail, ConnectionMailbox};
use foldhash::fast::FixedState;
use kernel::Catalog;
use kernel::mirror::PROTOCOL_NAME;
use model::{HolderId, NamespaceId};
use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The mailbox of every live holder.
#[derive(Debug)]
pub struct Holders {
    /// The node chooses the ids, so a fast hash is safe.
    mailboxes: RwLock<HashMap<HolderId, Arc<ConnectionMailbox>, FixedState>>,
    last: AtomicU64,
    memory: Arc<FetchMemory>,
}

impl Holders {
    /// `memory` counts the answers in the mailboxes.
    pub fn new(memory: Arc<FetchMemory>) -> Holders {
        Holders { mailboxes: RwLock::default(), last: AtomicU64::new(0), memory }
    }

    /// Registers a holder. A process never reuses an id.
    pub fn join(&self) -> (HolderId, Arc<ConnectionMailbox>) {
        let holder = HolderId(self.last.fetch_add(1, Ordering::Relaxed) + 1);
        let mailbox = Arc::new(ConnectionMailbox::counted_in(self.memory.clone()));
        self.mailboxes.write().insert(holder, mailbox.clone());
        (holder, mailbox)
    }

    /// Moves the ids of further holders above `first`, away from the ids of other nodes.
    pub fn count_from(&self, first: HolderId) {
        self.last.fetch_max(first.0, Ordering::Relaxed);
    }

    /// Unregisters a holder. Later deliveries to the holder are dropped.
    pub fn leave(&self, holder: HolderId) {
        self.mailboxes.write().remove(&holder);
    }

    /// Returns the mailbox of a live holder.
    pub fn mailbox(&self, holder: HolderId) -> Option<Arc<ConnectionMailbox>> {
        self.mailboxes.read().get(&holder).cloned()
    }

    /// Number of live holders.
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
