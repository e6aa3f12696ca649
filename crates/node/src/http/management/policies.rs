// SPDX-License-Identifier: Apache-2.0
//! Policies: seen and changed by operators, and put into force.
//!
//! Owns: who may, and that everything that is there goes by a change before it is answered. Must not know: what a policy's settings mean (`head_amqp::Policies` makes a
//! queue's settings of them), how they are kept (`heads/amqp/policies.rs`).
//!
//! ```text
//! PUT -> the vhost's settings say so, and that it is not done -> each queue, stream and exchange whose settings are others by now is given them -> done
//! ```
//! Whoever declares something meanwhile does it by the old policies or the new ones, so it is gone over until nothing is left to change. If the node ends before it is done,
//! the next start does the rest.

use super::refusal::Refusal;
use super::vhosts::change_vhost;
use super::{Answer, Asked, Vhost, gone, json, put, survey};
use crate::http::PATIENCE;
use crate::node::Node;
use crate::shards::asker::Asker;
use head_amqp::stored_policies::{self as policies, OPERATORS};
use head_amqp::{Applied, Policies};
use kernel::auth::Principal;
use kernel::auth::access::ADMINISTRATOR;
use kernel::auth::facts::Settings;
use kernel::command::AlterTopic;
use kernel::error::AlterError;
use kernel::queue::{Alter, Queue};
use kernel::survey::Survey;
use kernel::{Command, Reply};
use model::{PartitionId, ShardId};
use serde_json::{Map, Value, json as object};
use std::sync::Arc;

/// Who has this tag may set policies, but for those of operators.
const POLICYMAKER: &str = "policymaker";
/// Of a vhost, of both kinds.
const POLICIES_MAX: usize = 1_000;
const POLICY_BYTES_MAX: usize = 64 * 1024;
/// Set until everything goes by the policies.
const PENDING: &str = "policies-pending";
/// Goes over everything. More are not needed: who declares something now knows the new policies.
const ROUNDS_MAX: usize = 10;

impl Asked<'_> {
    /// Those of one kind, each made into a row: of its vhost, its name, and what was written.
    pub fn kept_policies(
        &self,
        of: &str,
        vhosts: &[Vhost],
        row: impl Fn(&str, &str, Map<String, Value>) -> Value,
    ) -> Vec<Value> {
        let mut rows = Vec::new();
        for vhost in vhosts {
            let kept = self.catalog.access.namespace(&vhost.name).map(|namespace| policies::kept(namespace, of));
            rows.extend(kept.into_iter().flatten().map(|(name, written)| row(&vhost.name, name, written)));
        }
        rows
    }

    pub fn policy_rows(&self, of: &str, vhosts: &[Vhost]) -> Vec<Value> {
        self.kept_policies(of, vhosts, row)
    }

    pub fn policy_page(&self, of: &str, vhost: Vhost, name: &str) -> Answer {
        let rows = self.policy_rows(of, &[vhost]);
        rows.iter().find(|row| row["name"] == name).map(json).ok_or_else(Refusal::missing)
    }

    pub async fn put_policy(&self, of: &str, vhost: &Vhost, name: &str, body: &Map<String, Value>) -> Answer {
        self.check_policymaker(of)?;
        policies::read(of, name, body).map_err(Refusal::wrong)?;
        let get = |field: &str, default: Value| body.get(field).cloned().unwrap_or(default);
        let written = object!({
            "pattern": get("pattern", Value::Null), "apply-to": get("apply-to", "all".into()),
            "priority": get("priority", 0.into()), "definition": get("definition", Value::Null),
        });
        let written: Arc<str> = written.to_string().into();
        if written.len() > POLICY_BYTES_MAX {
            return Err(Refusal::wrong(format!("a policy has at most {POLICY_BYTES_MAX} bytes")));
        }
        let setting: Arc<str> = policies::setting(of, name).into();
        let _turn = self.node.policies.turn.lock().await;
        let before = change_vhost(self.node, &vhost.name, |settings| {
            settings.insert(PENDING.into(), "".into());
            keep(settings, setting, written)
        });
        let before = before.await?;
        enforce(self.node, &vhost.name).await?;
        Ok(put(before.is_none()))
    }

    pub async fn delete_policy(&self, of: &str, vhost: &Vhost, name: &str) -> Answer {
        self.check_policymaker(of)?;
        let setting = policies::setting(of, name);
        let _turn = self.node.policies.turn.lock().await;
        let removed = change_vhost(self.node, &vhost.name, |settings| {
            settings.insert(PENDING.into(), "".into());
            settings.remove(&*setting).ok_or_else(Refusal::missing)
        });
        removed.await?;
        enforce(self.node, &vhost.name).await?;
        Ok(gone())
    }

    fn check_policymaker(&self, of: &str) -> Result<(), Refusal> {
        let may = |tag: &Arc<str>| **tag == *ADMINISTRATOR || (of != OPERATORS && **tag == *POLICYMAKER);
        match self.account.tags.iter().any(may) {
            true => Ok(()),
            false => Err(Refusal::stranger("Not policymaker user")),
        }
    }

    /// What policies say of a queue or stream, as its row tells it.
    pub fn tell_policies(&self, vhost: &Vhost, row: &mut Value, applied: impl Fn(&Policies) -> Applied<'_>) {
        let Some(namespace) = self.catalog.access.namespace(&vhost.name) else { return };
        let policies = self.node.policies.of(namespace);
        if !policies.is_empty() {
            let applied = applied(&policies);
            row["policy"] = applied.policy.map(|policy| &*policy.name).into();
            row["operator_policy"] = applied.operators.map(|policy| &*policy.name).into();
            row["effective_policy_definition"] = super::tables::to_json(&applied.definition());
        }
    }

    /// The name of the policy that applies to an exchange.
    pub fn policy_of_exchange(&self, vhost: &Vhost, name: &str) -> Value {
        let namespace = self.catalog.access.namespace(&vhost.name);
        let policies = namespace.map(|namespace| self.node.policies.of(namespace)).unwrap_or_default();
        policies.of_exchange(name.as_bytes()).policy.map(|policy| &*policy.name).into()
    }
}

fn row(vhost: &str, name: &str, written: Map<String, Value>) -> Value {
    let mut row = Value::Object(written);
    (row["vhost"], row["name"]) = (vhost.into(), name.into());
    row
}

/// Puts a policy among a vhost's settings. What was there of that name.
fn keep(settings: &mut Settings, setting: Arc<str>, written: Arc<str>) -> Result<Option<Arc<str>>, Refusal> {
    let before = settings.insert(setting, written);
    let prefixes = policies::KINDS.map(|of| policies::setting(of, ""));
    let is_policy = |known: &&Arc<str>| prefixes.iter().any(|prefix| known.starts_with(prefix));
    match settings.keys().filter(is_policy).count() > POLICIES_MAX {
        true => Err(Refusal::wrong(format!("a vhost has at most {POLICIES_MAX} policies"))),
        false => Ok(before),
    }
}

/// Lets everything in the vhost go by its policies, and says that it does.
async fn enforce(node: &Arc<Node>, vhost: &Arc<str>) -> Result<(), Refusal> {
    for _ in 0..ROUNDS_MAX {
        if renew(node, vhost).await? == 0 {
            break;
        }
    }
    change_vhost(node, vhost, |settings| Ok(settings.remove(PENDING))).await.map(drop)
}

/// Does what the node was not done with when it ended.
pub async fn resume(node: Arc<Node>) {
    let catalog = node.catalog.load_full();
    let pending = catalog.access.namespaces().filter(|(_, namespace)| namespace.settings.contains_key(PENDING));
    for (vhost, _) in pending {
        let _turn = node.policies.turn.lock().await;
        if let Err(why) = enforce(&node, vhost).await {
            tracing::warn!(%vhost, ?why, "not everything goes by the policies: set one of them again");
        }
    }
}

/// Goes over everything once. How much was changed.
async fn renew(node: &Arc<Node>, vhost: &str) -> Result<u64, Refusal> {
    let catalog = node.catalog.load_full();
    let Some(namespace) = catalog.access.namespace(vhost) else { return Ok(0) };
    let (policies, cell) = (node.policies.of(namespace), catalog.cell(namespace.id));
    // Patience is for a piece, not for a million queues.
    let join = || Asker::join_in(node, Principal::System, namespace.id, PATIENCE);
    let (mut changed, mut from) = (0, Some(PartitionId(0)));
    while let Some(next) = from {
        let mut asker = join();
        let surveyed = survey(&mut asker, cell, Survey::Queues { from: next }).await?;
        let commands = surveyed.queues.iter().filter_map(|figures| {
            let Queue { name, settings: seen, .. } = &*figures.queue;
            let settings = Arc::new(policies.renewed_queue(name, seen)?);
            Some(Command::AlterQueue(Alter { name: name.clone(), seen: seen.clone(), settings }))
        });
        changed += alter(&mut asker, cell, commands.collect()).await?;
        from = surveyed.next;
    }
    let mut asker = join();
    let streams = catalog.topics(asker.ctx()).filter_map(|topic| {
        let settings = policies.renewed_stream(&topic.name, &topic.settings)?;
        let partition_count = topic.partitions.len() as u32;
        Some(Command::AlterTopic(AlterTopic {
            topic: topic.id,
            seen: topic.settings.clone(),
            seen_partition_count: partition_count,
            settings,
            partition_count,
            validate_only: false,
        }))
    });
    let commands = streams.collect();
    changed += alter(&mut asker, cell, commands).await?;
    let mut behind = None;
    loop {
        let mut asker = join();
        let exchanges = survey(&mut asker, cell, Survey::Topics { behind }).await?.topics;
        behind = exchanges.last().map(|exchange| exchange.name.clone());
        if behind.is_none() {
            return Ok(changed);
        }
        let commands = exchanges.iter().filter_map(|exchange| {
            let settings = Arc::new(policies.renewed_exchange(&exchange.name, &exchange.settings)?);
            let (name, seen) = (exchange.name.clone(), exchange.settings.clone());
            Some(Command::AlterRoutedTopic(Alter { name, seen, settings }))
        });
        changed += alter(&mut asker, cell, commands.collect()).await?;
    }
}

async fn alter(asker: &mut Asker, cell: ShardId, commands: Vec<Command>) -> Result<u64, Refusal> {
    let (mut changed, mut refused) = (0, None);
    let take = |_, reply| match reply {
        Reply::Done(Ok(count)) => changed += count,
        // Another changed a stream meanwhile: it is looked at again.
        Reply::Altered(Ok(_) | Err(AlterError::Changed)) => changed += 1,
        Reply::Altered(Err(AlterError::NotFound)) => {}
        other => refused = Some(other),
    };
    asker.ask_each(commands.len(), |number| (cell, commands[number].clone()), take).await?;
    let why = |refused| format!("the policy is set, and not everything goes by it yet: {refused:?}. Set it again");
    refused.map_or(Ok(changed), |refused| Err(Refusal::failed(why(refused))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vhost_has_so_many_policies_and_each_can_still_be_changed() {
        let mut settings = Settings::new();
        settings.insert(PENDING.into(), "".into());
        let mut set =
            |name: usize| keep(&mut settings, policies::setting("policies", &name.to_string()).into(), "".into());
        for name in 0..POLICIES_MAX {
            assert_eq!(set(name), Ok(None));
        }
        assert_eq!(set(0), Ok(Some("".into())));
        assert!(set(POLICIES_MAX).is_err());
    }
}
