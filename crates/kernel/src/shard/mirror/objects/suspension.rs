// SPDX-License-Identifier: Apache-2.0
//! The effect of a namespace's new role on its queues and its lineages.
//!
//! Owns: the fork of a forced promotion, the waking of queues, and the cleanup after a namespace.
//! Must not know: how a role changes.

use super::ReplicationOps;
use super::walk::{Objects, Walk};
use crate::api::account::Account;
use crate::auth::Access;
use crate::format::v1::entry::Entry;
use crate::tables::lineages::{self, Branch, Key};
use crate::tables::transactions::{self, TRANSACTIONS, TransactionTable};
use model::{NamespaceId, PartitionId};

impl ReplicationOps<'_> {
    /// The namespace's durable queues, with its delay queues.
    fn queue_ids(&self, namespace: NamespaceId) -> Vec<PartitionId> {
        let objects = Objects { state: self.journal.state(), namespace };
        objects.state.partitions.ids_from(PartitionId(0)).filter(|id| objects.queue(*id).is_some()).collect()
    }

    /// Begins a new fork, before the namespace takes its first record after a forced promotion.
    ///
    /// Returns the entry of the fork itself, for the frame that ends the promotion. Nothing reads the other key-value
    /// pairs before that frame.
    pub(in crate::shard) fn fork(&mut self, namespace: NamespaceId) -> Entry {
        // Forget all transactional ids. A producer may have got further at the old primary than the mirrored metadata
        // shows, and a transaction that was lost in the failover could then be reported as committed.
        let transaction_table = self
            .journal
            .state()
            .machine::<TransactionTable>(TRANSACTIONS)
            .into_iter()
            .flat_map(|all| all.of(namespace));
        for pair in
            transaction_table.map(|(name, _)| transactions::Key::Metadata(name.clone()).pair(None)).collect::<Vec<_>>()
        {
            self.journal.log(Entry::KvPair { which: TRANSACTIONS, pair });
        }
        self.skip_unseen(namespace);
        let before = self.journal.state().lineages().branch(namespace);
        let fork = self.random(namespace, before.fork);
        self.forget_forked(namespace);
        for id in self.queue_ids(namespace) {
            let objects = Objects { state: self.journal.state(), namespace };
            let Some((partition, live, _)) = objects.queue(id).filter(|(found, ..)| found.next.0 > 0) else { continue };
            // The former primary may have delivered any of these records, so flag them all as possible redeliveries.
            let granted = live.ledger.granting_all().into_iter().map(|outcome| Entry::Outcome { queue: id, outcome });
            let entries = granted.chain([objects.lineage(id).forked(namespace, fork, partition.next.0)]).collect();
            self.journal.log_group(entries);
        }
        let digests = Objects { state: self.journal.state(), namespace }.promotion_digests(Walk::START);
        for entry in lineages::had_entries(namespace, digests) {
            self.journal.log(entry);
        }
        let salt = if before.salt == 0 { self.random(namespace, fork) } else { before.salt };
        Branch { salt, fork }.entry(namespace)
    }

    /// Begins a new fork at a site that stays primary after a split. The site's ids skip those of the other site.
    ///
    /// Unlike a promoted mirror, this site does not know which records and definitions the sites share. It notes only
    /// its users, so that the other site's revocations become orphans.
    pub(super) fn resolve_split(&mut self, namespace: NamespaceId) {
        self.skip_unseen(namespace);
        let state = self.journal.state();
        let before = state.lineages().branch(namespace);
        let mut digests = Objects { state, namespace }.promotion_digests(Walk::Users { after: None });
        digests.extend(state.lineages().had(namespace));
        self.forget_forked(namespace);
        for entry in lineages::had_entries(namespace, digests) {
            self.journal.log(entry);
        }
        let fork = self.random(namespace, before.fork);
        let salt = if before.salt == 0 { self.random(namespace, fork) } else { before.salt };
        self.journal.log(Branch { salt, fork }.entry(namespace));
    }

    fn skip_unseen(&mut self, namespace: NamespaceId) {
        let machines = self.journal.state().stores.iter();
        let skips: Vec<_> = machines.map(|(which, hosted)| (*which, hosted.store().skip_unseen(namespace))).collect();
        for (which, pairs) in skips {
            for pair in pairs {
                let key = pair.key.clone();
                self.journal.log(Entry::KvPair { which, pair });
                self.journal.charge_pair(which, &key, &Account { namespace, user: None });
            }
        }
    }

    fn forget_forked(&mut self, namespace: NamespaceId) {
        for key in self.journal.state().lineages().forked_keys(namespace) {
            self.journal.log(key.removal());
        }
    }

    /// Lets the queues of a namespace that has become primary continue, as after a start.
    pub(in crate::shard) fn wake_queues(&mut self, namespace: NamespaceId) {
        self.replication.feeders.remove(&namespace);
        let ids = self.queue_ids(namespace);
        self.queues.with(self.journal).wake_mirrored(self.now, &ids);
    }

    /// Deletes the lineages and the orphans of the namespaces that were in `before` and have since been deleted.
    pub(in crate::shard) fn forget_deleted(&mut self, before: &Access) {
        let state = self.journal.state();
        let is_deleted = |id: &NamespaceId| {
            before.namespace_name(*id).is_some() && state.published_access.namespace_name(*id).is_none()
        };
        if self.journal.has_failed() || state.published_access.is_empty() {
            return;
        }
        for namespace in state.lineages().namespaces().filter(is_deleted).collect::<Vec<_>>() {
            let orphans = self.journal.state().lineages().orphans(namespace, PartitionId(0));
            // Delete the orphans and the remaining queues. By now those are only the internal delay queues, which
            // nothing else would delete on a mirror.
            for id in orphans.map(|(id, _)| id).chain(self.queue_ids(namespace)).collect::<Vec<_>>() {
                self.queues.with(self.journal).delete_mirrored(namespace, id);
            }
            self.forget_forked(namespace);
            self.forget_definitions(namespace);
            let mut keys = vec![Key::Sent(namespace), Key::PeerStamp(namespace), Key::Branch(namespace)];
            keys.extend(self.journal.state().lineages().applied_keys(namespace));
            for key in keys {
                if self.journal.state().lineages().has(key) {
                    self.journal.log(key.removal());
                }
            }
        }
    }
}
