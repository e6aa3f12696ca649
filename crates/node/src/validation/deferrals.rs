// SPDX-License-Identifier: Apache-2.0
//! Answers a shard's requests off the shard's thread: asks the registry, compiles, and validates.
//!
//! Owns: the turns of users, and the deadline. Must not know: the rules, or who waits for a verdict.
//!
//! A deferral asks the registry once for each subject, so unknown ids cost no lookups of their own.
//! Bounds: the shards bound the deferrals by the records that wait. One user computes on half of the threads at most.

use super::cache::Versions;
use super::computation::Computation;
use crate::node::Node;
use crate::shards::client::ShardClient;
use crate::shards::mailbox::Mail;
use kernel::api::check::{Deferral, ValidationResult, ValidationResults};
use kernel::auth::Principal;
use model::{NamespaceId, ShardId};
use service_schemas::requests::{GetSchema, GetSubject, SchemaKey};
use service_schemas::{RegistryError, Request};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The longest wait for one answer of the registry.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(5);
/// Records without a publisher ask again at once, so a failed deferral ends no sooner than this.
pub(super) const FAILURE_PAUSE: Duration = Duration::from_millis(100);

/// Starts the deferrals of all shards, for as long as the node runs.
pub async fn run(node: Arc<Node>) {
    loop {
        node.deferral_turns.take().await.into_iter().for_each(|(shard, deferral)| start(&node, shard, deferral));
    }
}

/// The shard gets one verdict for each request.
fn start(node: &Arc<Node>, shard: ShardId, deferral: Deferral) {
    let for_task = node.clone();
    node.runtime.spawn(async move {
        let node = for_task;
        let connection = deferral.connection;
        let fingerprints: Vec<u64> = deferral.requests.iter().map(|(fingerprint, _)| *fingerprint).collect();
        let verdicts = match validate(&node, deferral).await {
            Some(verdicts) => verdicts,
            None => {
                tokio::time::sleep(FAILURE_PAUSE).await;
                fingerprints.into_iter().map(|fingerprint| (fingerprint, ValidationResult::Unavailable)).collect()
            }
        };
        if let Some(mailbox) = node.shard(shard) {
            mailbox.send(&node, Mail::Verdicts(ValidationResults { connection, verdicts }));
        }
    });
}

/// `None` if the registry does not answer, or if a schema has gone since its subject was read.
async fn validate(node: &Arc<Node>, Deferral { user, requests, .. }: Deferral) -> Option<Vec<(u64, ValidationResult)>> {
    let namespace = requests.first()?.1.namespace;
    let cache = &node.schemas;
    let mut subjects = BTreeMap::new();
    for (_, request) in &requests {
        for rule in request.check.rules() {
            if subjects.contains_key(&rule.subject) {
                continue;
            }
            // Outside the home shard, a copy may lack the newest version, and so must not cause a refusal.
            let now = node.clock.now();
            let change_count = cache.change_count();
            let versions = match cache.versions(now, request, &rule.subject).filter(|_| request.is_in_home_shard) {
                Some(current) => current,
                None => {
                    let versions = match ask(node, namespace, GetSubject(rule.subject.to_string())).await? {
                        Ok(subject) => Arc::new(Versions::of(&subject, now.mono_us)),
                        // Asking again cannot help, and the waiting records would hold up other topics for ever.
                        Err(RegistryError::InvalidSubject) => Arc::new(Versions::none(now.mono_us)),
                        Err(_) => return None,
                    };
                    cache.keep_versions((namespace, &rule.subject), &versions, change_count);
                    versions
                }
            };
            subjects.insert(rule.subject.clone(), versions);
        }
    }
    let share = node.deferral_turns.share_of(namespace, user);
    let _own_turn = share.acquire().await.ok()?;
    let mut computation = Computation::new(cache.clone(), subjects, requests);
    let mut fetched = None;
    loop {
        let turn = node.deferral_turns.all.acquire().await.ok()?;
        let step = node.runtime.spawn_blocking(move || {
            if let Some((version, resolved)) = fetched {
                computation.supply(namespace, version, &resolved);
            }
            (computation.run(), computation)
        });
        let (needed, paused) = step.await.ok()?;
        drop(turn);
        let Some(version) = needed else { return Some(paused.verdicts) };
        let resolved = ask(node, namespace, GetSchema(SchemaKey::Id(version.id))).await?.ok()?;
        (computation, fetched) = (paused, Some((version, resolved)));
    }
}

/// `None` if the registry does not answer.
pub(super) async fn ask<R: Request>(
    node: &Arc<Node>,
    namespace: NamespaceId,
    request: R,
) -> Option<Result<R::Answer, RegistryError>> {
    // Unchecked: the topic's settings name the subject, and the shard has checked the publisher's right to write.
    // A trigger's owner may read the topic, and so the schemas that its records name.
    let mut client = ShardClient::join_in(node, Principal::System, namespace, LOOKUP_TIME_MAX);
    let home_shard = node.catalog.load().home_shard(namespace);
    Some(R::answer(client.ask(home_shard, request.command()).await.ok()?))
}
