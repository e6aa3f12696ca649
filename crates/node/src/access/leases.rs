// SPDX-License-Identifier: Apache-2.0
//! Stores the entitlements of external users until their logins expire, for the objects that these users own.
//!
//! A trigger or a SQL job has no token. It acts with its owner's leases, stops when the last lease is removed, and
//! goes on after the owner's next login.
//!
//! Owns: the documents of the kind [`LEASES`]. Must not know: what an entitlement means.
//! Invariant: no login fails for its lease, because a connection carries its entitlements itself.

use super::attempt::Verified;
use super::changes::store_documents;
use super::logins::UserLeases;
use crate::node::Node;
use kernel::auth::entitlements::LEASES;
use kernel::auth::{Access, documents};
use kernel::telemetry::refusal::Requester;
use model::ShardId;
use ops::admin::cluster::ShardWord;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A further set of entitlements of one user replaces the lease that ends first.
const LEASES_PER_USER_MAX: usize = 4;
/// At this many users with unstored leases, the node writes at once, and further users get no lease until then.
const PENDING_USERS_MAX: usize = 4_096;
const USERS_PER_WRITE_MAX: usize = 128;
/// Each write makes all connections renew their rights. Extensions therefore wait until one lease is this near its end.
const EXTEND_BEFORE_MS: u64 = 30_000;
const LOGIN_WAIT_MAX: Duration = Duration::from_secs(2);
pub(super) const TICK: Duration = Duration::from_secs(1);

/// Asks for a lease until the login's expiry. True if the login should wait, because it has no lease yet.
pub(super) fn request(node: &Node, access: &Access, login: &Verified) -> bool {
    let (Some(entitlements), Some(expires_at_ms)) = (&login.entitlements, login.validity.expires_at_ms()) else {
        return false;
    };
    let stored = stored(access, &login.user);
    let wanted = UserLeases::from([(entitlements.as_str().to_owned(), expires_at_ms)]);
    let after = merged(stored.clone(), &wanted);
    if after == stored || !fits(access, &login.user, &after) {
        return false;
    }
    let leases = &node.logins.leases;
    let mut pending = leases.pending.lock();
    // No shares: each user has one entry.
    let is_full = pending.len() >= PENDING_USERS_MAX;
    if !is_full {
        let own = pending.entry(login.user.clone()).or_default();
        *own = merged(wanted, own);
    }
    let must_wait =
        (is_full || !stored.contains_key(entitlements.as_str())) && !leases.is_failing.load(Ordering::Relaxed);
    if must_wait {
        leases.is_urgent.notify_one();
    }
    must_wait
}

/// Like [`request`], and waits briefly for a first lease, so that the client's first object finds its owner's rights.
pub(super) async fn obtain(node: &Node, login: &Verified) {
    let mut written = node.logins.leases.written.subscribe();
    let deadline = tokio::time::Instant::now() + LOGIN_WAIT_MAX;
    while request(node, &node.catalog.load_full().access, login) {
        if tokio::time::timeout_at(deadline, written.changed()).await.is_err() {
            return;
        }
    }
}

/// Writes the requested leases and removes the expired leases, until the node stops.
pub async fn run(node: Arc<Node>) {
    let leases = &node.logins.leases;
    loop {
        let users = Vec::from_iter(due_users(&node));
        for chunk in users.chunks(USERS_PER_WRITE_MAX) {
            let outcome = write(&node, chunk).await;
            if !leases.is_failing.swap(outcome.is_err(), Ordering::Relaxed)
                && let Err(error) = &outcome
            {
                tracing::warn!(%error, "cannot store the rights of external users, so their objects may stop");
            }
            leases.written.send_replace(());
        }
        tokio::select! {
            () = leases.is_urgent.notified() => {}
            () = tokio::time::sleep(TICK) => {}
        }
    }
}

/// True for the one node of a cluster that removes leases and renews sessions.
pub(super) fn serves_meta_shard(node: &Node) -> bool {
    let Some(cluster) = node.administration.get().map(|host| host.cluster()) else { return false };
    let local = cluster.nodes.iter().find(|node| node.is_local).map(|node| node.id);
    cluster.shards.get(ShardId::META.0 as usize).is_some_and(|it| it.node == local && it.state == ShardWord::Serving)
}

fn due_users(node: &Node) -> BTreeSet<Arc<str>> {
    let access = node.catalog.load().access.clone();
    let now_ms = node.clock.now().wall_ms;
    let expired = access.documents.of_kind(LEASES).filter(|(_, text)| lines(text).any(|(_, at_ms)| at_ms <= now_ms));
    let mut due: BTreeSet<_> = expired.map(|(user, _)| user.clone()).collect();
    if !due.is_empty() && !serves_meta_shard(node) {
        due.clear();
    }
    let pending = node.logins.leases.pending.lock();
    let cannot_wait = |(user, wanted): (&Arc<str>, &UserLeases)| {
        let stored = stored(&access, user);
        wanted.keys().any(|text| stored.get(text).is_none_or(|at_ms| *at_ms < now_ms + EXTEND_BEFORE_MS))
    };
    // No shares: nobody is refused here.
    if !due.is_empty() || pending.len() >= PENDING_USERS_MAX / 2 || pending.iter().any(cannot_wait) {
        due.extend(pending.keys().cloned());
    }
    due
}

async fn write(node: &Arc<Node>, users: &[Arc<str>]) -> ops::admin::Result<()> {
    let pending = &node.logins.leases.pending;
    let wanted = Vec::from_iter(users.iter().map(|user| pending.lock().get(user).cloned().unwrap_or_default()));
    store_documents(node, |access| {
        let now_ms = node.clock.now().wall_ms;
        // One document beyond the bound would fail the whole write, so each is checked against a working copy.
        let mut after = access.clone();
        let mut changes = Vec::new();
        for (user, wanted) in users.iter().zip(&wanted) {
            let unexpired = |all: UserLeases| UserLeases::from_iter(all.into_iter().filter(|it| it.1 > now_ms));
            let kept = unexpired(stored(access, user));
            let all =
                Some(unexpired(merged(kept.clone(), wanted))).filter(|all| fits(&after, user, all)).unwrap_or(kept);
            let change = documents::change(LEASES, user, (!all.is_empty()).then(|| text(&all)).as_deref());
            after.apply(change.0.clone(), change.1.clone());
            changes.push(change);
        }
        changes
    })
    .await?;
    let mut pending = pending.lock();
    for (user, written) in users.iter().zip(&wanted) {
        if pending.get(user) == Some(written) {
            pending.remove(user);
        }
    }
    Ok(())
}

fn fits(access: &Access, user: &str, leases: &UserLeases) -> bool {
    let report = |why: &String| {
        let outcome = format_args!("the user's triggers and jobs cannot run: {why}");
        Requester { user: Some(user), ..Requester::default() }.refused("a lease", LEASES, outcome);
    };
    access.documents.check(LEASES, user, &text(leases)).inspect_err(report).is_ok()
}

fn merged(mut leases: UserLeases, further: &UserLeases) -> UserLeases {
    for (entitlements, expires_at_ms) in further {
        let known_ms = leases.entry(entitlements.clone()).or_default();
        *known_ms = (*known_ms).max(*expires_at_ms);
    }
    let mut by_expiry = Vec::from_iter(leases);
    by_expiry.sort_by_key(|(_, expires_at_ms)| *expires_at_ms);
    by_expiry.into_iter().rev().take(LEASES_PER_USER_MAX).collect()
}

fn stored(access: &Access, user: &str) -> UserLeases {
    let text = access.documents.get(LEASES, user).map_or("", |text| text);
    lines(text).map(|(entitlements, expires_at_ms)| (entitlements.to_owned(), expires_at_ms)).collect()
}

/// An unreadable expiry has passed.
fn lines(text: &str) -> impl Iterator<Item = (&str, u64)> {
    text.lines().filter_map(|line| line.split_once(' ')).map(|(expiry, rest)| (rest, expiry.parse().unwrap_or(0)))
}

fn text(leases: &UserLeases) -> String {
    leases.iter().map(|(entitlements, expires_at_ms)| format!("{expires_at_ms} {entitlements}\n")).collect()
}
