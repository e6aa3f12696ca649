// SPDX-License-Identifier: Apache-2.0
//! Founds the group, and lets the leader make the voters match the wanted addresses.
//!
//! ```text
//! a new disk answers at a wanted address -> learner -> has the log and the files -> voter
//! the voter that it replaces -> learner -> a majority of the voters has every file -> removed
//! ```
//! One rule thus replaces a machine or a wiped disk, and grows or shrinks the group. Each step follows from the
//! replicated state and the reports, so a new leader continues where its predecessor stopped.
//!
//! Invariant: only empty directories found a group, and only all peers together. Two wiped disks can therefore never
//! outvote the last disk with data.

use super::{ErrorLog, Member, OPERATION_TIMEOUT};
use crate::client::{Client, REPORT_INTERVAL, Reports};
use crate::raft::{Address, MemberId, StoredMembership, has_majority};
use crate::state::{Command, Found, NODE_IDS_KEY, PutMode, Query};
use crate::status::{MemberStatus, Role, Status};
use openraft::ChangeMembers;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A leader hands over if its own disk lags by this much more than a follower's disk.
const LEADER_LAG_MS_MAX: u64 = 1_000;
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

type Failure = Box<dyn Error + Send + Sync>;

pub async fn run(member: Arc<Member>, client: Arc<Client>) {
    let mut errors = ErrorLog::new("cannot change the members yet");
    loop {
        sleep(REPORT_INTERVAL).await;
        let round = async {
            step(&member, &client).await?;
            share_node_ids(&member, &client).await
        };
        let stepped = timeout(OPERATION_TIMEOUT, round).await;
        errors.check(stepped.unwrap_or_else(|late| Err(late.into())));
    }
}

async fn step(member: &Member, client: &Client) -> Result<(), Failure> {
    let metrics = member.metrics();
    if metrics.last_log_index.is_none() {
        return found(member, client).await;
    }
    // A new leader knows the latest state only once it has applied an entry of its own.
    if !member.raft.is_leader() || metrics.last_applied.is_none_or(|last| last.leader_id != metrics.vote.leader_id) {
        return Ok(());
    }
    let status = client.status();
    if status.outage.is_some() || client.configured_peers.is_empty() {
        return Ok(());
    }
    if should_hand_over(&status) {
        member.hand_over(&status).await;
        return Ok(());
    }
    let peers = member.directory.machine.state().peers.clone();
    if peers.is_empty() {
        // A salvaged directory adopts its peers only if they all answer, so that a restart can mend a misspelled one.
        if metrics.membership_config.voter_ids().count() > 1 || status.unreachable().is_empty() {
            client.write(Command::SetPeers { from: peers, to: client.configured_peers.clone() }).await?;
        }
    } else if metrics.membership_config == metrics.committed_membership_config
        && let Some(change) = next_change(&metrics.membership_config, &peers, &client.reports(), &status)
    {
        member.raft.change_membership(change, true).await?;
        let members: Vec<_> =
            client.status().members.iter().map(|it| format!("{} {:?}", it.address, it.role)).collect();
        tracing::info!(members = members.join(", ").to_lowercase(), "the members have changed");
    }
    Ok(())
}

/// Lets a dead member keep its broker id, even for a node that starts later. Sends nothing while all ids are stored.
async fn share_node_ids(member: &Member, client: &Client) -> Result<(), Failure> {
    let ids = |status: &Status| BTreeMap::from_iter(status.members.iter().filter_map(|it| it.id.zip(it.node_id)));
    let status = client.status();
    let is_settled = status.members.iter().all(|it| it.node_id.is_some()) && *client.node_ids.lock() == ids(&status);
    if is_settled || status.outage.is_some() || ids(&status).is_empty() {
        return Ok(());
    }
    if let Found::Inline(bytes) = client.read(Query::Object { key: NODE_IDS_KEY.to_owned() }).await? {
        *client.node_ids.lock() = borsh::from_slice(&bytes)?;
    }
    let newest = ids(&client.status());
    if member.raft.is_leader() && *client.node_ids.lock() != newest {
        let bytes = borsh::to_vec(&newest)?.into();
        client.write(Command::Put { key: NODE_IDS_KEY.to_owned(), mode: PutMode::Overwrite, bytes }).await?;
    }
    Ok(())
}

async fn found(member: &Member, client: &Client) -> Result<(), Failure> {
    if let Ok(voters) = founders(&client.reports(), &client.configured_peers)
        && voters.get(&member.id).is_some_and(|own| Some(own) == client.configured_peers.first())
    {
        member.join_group(member.id).await?;
        if member.group() == member.id {
            member.raft.initialize(voters).await?;
        }
    }
    Ok(())
}

/// The first voters of a new group, which the node at the lowest address founds.
///
/// # Errors
/// The reason why these peers may not found a group.
pub fn founders(reports: &Reports, peers: &BTreeSet<Address>) -> Result<BTreeMap<MemberId, Address>, String> {
    let mut voters = BTreeMap::new();
    for address in peers {
        let Some(Ok(report)) = reports.get(address) else { return Err(format!("{address} does not answer")) };
        // A founder that crashed has its own group, and no entry yet.
        if !report.is_empty || ![0, report.id].contains(&report.group) {
            return Err(format!(
                "{address} has belonged to a cluster, but no peer has that cluster's log. Restore a backup, or empty \
                 all data directories to begin anew"
            ));
        }
        if report.configured_peers != *peers {
            return Err(format!("{address} names other peers. Give every node the same --peers"));
        }
        if let Some(other) = voters.insert(report.id, address.clone()) {
            return Err(format!("{other} and {address} are one node, or have copies of one data directory"));
        }
    }
    Ok(voters)
}

fn next_change(
    stored: &StoredMembership,
    peers: &BTreeSet<Address>,
    reports: &Reports,
    status: &Status,
) -> Option<ChangeMembers<MemberId, Address>> {
    let (voters, former) = stored.get_joint_config().split_last()?;
    if !former.is_empty() {
        return Some(ChangeMembers::ReplaceAllVoters(voters.clone()));
    }
    let report_at = |address: &Address| reports.get(address)?.as_ref().ok();
    let mut wanted = BTreeMap::new();
    for address in peers {
        // A silent address keeps its member.
        let known = stored.nodes().filter(|(_, at)| *at == address).max_by_key(|(id, _)| voters.contains(id));
        if let Some(id) = report_at(address).map(|report| report.id).or(known.map(|(id, _)| *id))
            && wanted.insert(id, address.clone()).is_some()
        {
            // One id at two addresses is a copied directory, and neither copy may take the other's place.
            return None;
        }
    }
    if wanted.iter().any(|(id, address)| stored.get_node(id) != Some(address)) {
        return Some(ChangeMembers::SetNodes(wanted));
    }
    let changed_at = stored.log_id().map_or(0, |log_id| log_id.index);
    let repair_of = |id: MemberId| {
        let report = report_at(stored.get_node(&id)?).filter(|report| report.id == id)?;
        report.repair.filter(|repair| repair.through >= changed_at)
    };
    let is_current = |id: MemberId| status.members.iter().any(|it| it.id == Some(id) && it.has_recent_entries());
    let ids: BTreeSet<_> = wanted.keys().copied().collect();
    let are_ready = ids.difference(voters).all(|id| is_current(*id) && repair_of(*id).is_some());
    if ids != *voters && ids.len() == peers.len() && are_ready && has_majority(&wanted.into(), is_current) {
        return Some(ChangeMembers::ReplaceAllVoters(ids));
    }
    let leaving: BTreeSet<_> = stored.membership().non_write_voter_ids().filter(|id| !ids.contains(id)).collect();
    let has_files = |id| repair_of(id).is_some_and(|repair| repair.unavailable_bytes == 0);
    (!leaving.is_empty() && has_majority(stored.membership(), has_files)).then_some(ChangeMembers::RemoveNodes(leaving))
}

fn successor(status: &Status) -> Option<&MemberStatus> {
    let followers = status.members.iter().filter(|it| it.role == Role::Follower && it.has_recent_entries());
    followers.min_by_key(|follower| (!follower.has_capacity(), follower.lag_entries))
}

/// A leader with a full or stalled disk cannot purge its log, and would soon hold up all puts.
fn should_hand_over(status: &Status) -> bool {
    let Some((own, next)) = status.members.iter().find(|it| it.is_local).zip(successor(status)) else { return false };
    let is_slow = own.lag_ms.zip(next.lag_ms).is_some_and(|(own_ms, next_ms)| own_ms > next_ms + LEADER_LAG_MS_MAX);
    !own.role.votes() || (next.has_capacity() && (is_slow || own.disk.is_some_and(|disk| disk.is_full)))
}

impl Member {
    /// Passes the lead to the best follower, if this member leads. After a failure, an ordinary election follows.
    pub async fn hand_over(&self, status: &Status) {
        if let Some(to) = successor(status).and_then(|next| next.id).filter(|_| self.raft.is_leader())
            && self.raft.trigger().transfer_leader(to).await.is_ok()
            && self.raft.wait(Some(TRANSFER_TIMEOUT)).current_leader(to, "the successor").await.is_err()
        {
            tracing::info!("no other voter has taken the lead in time");
        }
    }
}
