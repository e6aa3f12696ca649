// SPDX-License-Identifier: Apache-2.0
//! The connected clients, their groups, and the queue locks of orderly consumers.
//!
//! Clients divide a group's queues among themselves. The broker only lists the members and announces changes.
//! A client of a cluster has a connection to several nodes. The client is a member while any connection says so.
//! A lock outlives its connection, because a disconnected client goes on consuming until the lock's time is up.

use super::pairs::{Key, Volatile};
use super::{Caller, Registry};
use crate::clients::{Client, Consumer, Push, Selection, Style, Subscription};
use crate::errors::Error;
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use kernel::Ctx;
use kernel::api::live_state::Arrival;
use kernel::auth::{Action, Resource};
use model::{ConnectionId, NamespaceId, Now};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// Clients renew a lock every 20 s, and trust a lock for 30 s.
const LOCK_MS: u64 = 60_000;
const ID_BYTES_MAX: usize = 1024;
/// A heartbeat that makes its client larger is rejected.
const CLIENT_BYTES_MAX: usize = 16 * 1024 * 1024;
const LOCK_BYTES: usize = 256;

/// The connection, namespace and id of a client.
pub(super) type ClientKey = (ConnectionId, NamespaceId, String);
/// Namespace, group, topic and queue.
type LockKey = (NamespaceId, String, String, u32);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(super) enum Role {
    /// The name is the client's own id.
    Itself,
    Producer,
    Consumer,
}

#[derive(Clone, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct Members {
    clients: BTreeMap<ClientKey, Member>,
    by_name: BTreeMap<(NamespaceId, Role, String), BTreeSet<ClientKey>>,
    locks: BTreeMap<LockKey, Lock>,
    held_bytes: usize,
    /// The new sizes of clients and locks, for the next decision.
    pub changed_bytes: BTreeMap<Bytes, u64>,
}

#[derive(Clone, BorshSerialize, BorshDeserialize)]
pub(super) struct Member {
    /// The rights at the last heartbeat.
    #[borsh(
        serialize_with = "kernel::api::live_state::write_ctx",
        deserialize_with = "kernel::api::live_state::read_ctx"
    )]
    pub ctx: Ctx,
    #[borsh(serialize_with = "write_client", deserialize_with = "read_client")]
    client: Client,
    seen_us: u64,
    bytes: usize,
}

#[derive(Clone, BorshSerialize, BorshDeserialize)]
struct Lock {
    client_id: String,
    until_us: u64,
}

impl Member {
    /// True for two connections of one client.
    fn is_twin_of(&self, other: &Member) -> bool {
        let one = &self.client;
        let two = &other.client;
        let has_same_groups =
            one.consumers.keys().eq(two.consumers.keys()) && one.producer_groups == two.producer_groups;
        one.id == two.id && self.ctx.user() == other.ctx.user() && has_same_groups
    }
}

impl Members {
    /// Converts the times after a planned move.
    pub fn arrive(&mut self, arrival: Arrival) {
        self.clients.values_mut().for_each(|member| member.seen_us = arrival.mono_us(member.seen_us));
        self.locks.values_mut().for_each(|lock| lock.until_us = arrival.mono_us(lock.until_us));
    }

    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    pub fn ctx_of(&self, client: &ClientKey) -> Option<&Ctx> {
        self.clients.get(client).map(|member| &member.ctx)
    }

    pub fn named(
        &self,
        namespace: NamespaceId,
        role: Role,
        name: &str,
    ) -> impl Iterator<Item = (&ClientKey, &Member)> + use<'_> {
        let keys = self.by_name.get(&(namespace, role, name.to_owned())).into_iter().flatten();
        keys.filter_map(|key| self.clients.get_key_value(key))
    }

    /// A client that has reconnected may have two connections. The last heartbeat decides.
    ///
    /// Anybody can claim an id to catch that id's replies, so an id that two users claim names no client.
    pub fn with_id(&self, namespace: NamespaceId, id: &str) -> Option<ClientKey> {
        let claims = || self.named(namespace, Role::Itself, id);
        let user = claims().next()?.1.ctx.user();
        latest(claims()).filter(|_| claims().all(|(_, member)| member.ctx.user() == user))
    }

    pub fn consumer(&self, namespace: NamespaceId, group: &str, id: &str) -> Option<ClientKey> {
        latest(self.named(namespace, Role::Consumer, group).filter(|(key, _)| key.2 == id))
    }

    pub fn clients(&self, by: Caller<'_>, selection: &Selection) -> Result<Vec<Client>, Error> {
        let namespace = by.ctx.namespace;
        let sees_producers = by.ctx.allows(Resource::Namespace, Action::Describe);
        let mut members: Vec<(&ClientKey, &Member)> = match selection {
            Selection::ConsumerGroup(group) => {
                by.needs_group(group, Action::Describe)?;
                self.named(namespace, Role::Consumer, group).collect()
            }
            Selection::ProducerGroup(_) if !sees_producers => return Err(Error::denied()),
            Selection::ProducerGroup(group) => self.named(namespace, Role::Producer, group).collect(),
            Selection::All => self.clients.iter().filter(|(key, _)| key.1 == namespace).collect(),
        };
        members.sort_by_key(|(key, member)| (&key.2, member.ctx.user(), Reverse(member.seen_us)));
        members.dedup_by(|(_, one), (_, other)| one.is_twin_of(other));
        let mut clients: Vec<Client> = members.into_iter().map(|(_, member)| member.client.clone()).collect();
        for client in &mut clients {
            let is_shown = |group: &str| by.ctx.allows_group(group, Action::Describe);
            client.consumers.retain(|group, _| selects(selection, Role::Consumer, group) && is_shown(group));
            client.producer_groups.retain(|group| selects(selection, Role::Producer, group) && sees_producers);
        }
        clients.retain(has_groups);
        Ok(clients)
    }

    pub fn sharing_ids(&self, by: Caller<'_>, group: &str) -> Result<BTreeSet<&str>, Error> {
        by.needs_group(group, Action::Describe)?;
        let clients = self.named(by.ctx.namespace, Role::Consumer, group).map(|(_, member)| &member.client);
        let shares = |client: &&Client| client.consumers.get(group).is_some_and(|one| one.style != Style::Pop);
        Ok(clients.filter(shares).map(|client| client.id.as_str()).collect())
    }

    pub fn subscription(&self, by: Caller<'_>, group: &str, topic: &str) -> Result<Option<&Subscription>, Error> {
        by.needs_group(group, Action::Describe)?;
        let stated = self.named(by.ctx.namespace, Role::Consumer, group).filter_map(|(key, member)| {
            Some((key.0 == by.ctx.connection, member.client.consumers.get(group)?.subscriptions.get(topic)?))
        });
        Ok(stated.max_by_key(|(is_own, one)| (*is_own, one.version)).map(|(_, one)| one))
    }

    pub fn has_lock(&self, by: Caller<'_>, group: &str) -> Result<bool, Error> {
        by.needs_group(group, Action::Read)?;
        let from = self.locks.range((by.ctx.namespace, group.to_owned(), String::new(), 0)..);
        let mut own = from.take_while(|(key, _)| key.0 == by.ctx.namespace && key.1 == group);
        Ok(own.any(|(_, lock)| by.now.mono_us < lock.until_us))
    }

    pub fn unlock(
        &mut self,
        by: Caller<'_>,
        group: &str,
        client_id: &str,
        queues: Vec<(String, u32)>,
    ) -> Result<(), Error> {
        by.needs_group(group, Action::Read)?;
        for (topic, queue) in queues {
            let key = (by.ctx.namespace, group.to_owned(), topic, queue);
            if self.locks.get(&key).is_some_and(|lock| lock.client_id == client_id) {
                self.locks.remove(&key);
                self.held_bytes -= lock_bytes(&key, client_id);
                self.changed_bytes.insert(lock_key(&key), 0);
            }
        }
        Ok(())
    }

    /// The client's subscriptions in `group`, as its other connections state them.
    fn elsewhere<'a>(&'a self, key: &'a ClientKey, group: &'a str) -> impl Iterator<Item = &'a Consumer> {
        let others = self.named(key.1, Role::Itself, &key.2).filter(move |(other, _)| *other != key);
        others.filter_map(move |(_, member)| member.client.consumers.get(group))
    }

    fn insert(&mut self, key: ClientKey, member: Member) {
        for (role, name) in names(&member.client) {
            self.by_name.entry((key.1, role, name.clone())).or_default().insert(key.clone());
        }
        self.held_bytes += member.bytes;
        self.changed_bytes.insert(client_key(&key), member.bytes as u64);
        self.clients.insert(key, member);
    }

    fn take(&mut self, key: &ClientKey) -> Option<Member> {
        let member = self.clients.remove(key)?;
        for (role, name) in names(&member.client) {
            let name = (key.1, role, name.clone());
            if self.by_name.get_mut(&name).is_some_and(|keys| keys.remove(key) && keys.is_empty()) {
                self.by_name.remove(&name);
            }
        }
        self.held_bytes -= member.bytes;
        self.changed_bytes.insert(client_key(key), 0);
        Some(member)
    }
}

impl Registry {
    pub(super) fn join(&mut self, by: Caller<'_>, client: Client) -> Result<(), Error> {
        self.register(by, client)?.into_iter().for_each(|group| self.rebalance(by.ctx.namespace, group));
        Ok(())
    }

    /// Stores a client without telling anybody, and returns the groups that the client has joined, or in which the
    /// client reads other topics than before.
    pub(super) fn register(&mut self, by: Caller<'_>, mut client: Client) -> Result<Vec<String>, Error> {
        check_id(&client.id)?;
        client.seen_ms = by.now.wall_ms;
        client.consumers.keys().try_for_each(|group| by.needs_group(group, Action::Read))?;
        let key = (by.ctx.connection, by.ctx.namespace, client.id.clone());
        let old = self.members.clients.get(&key);
        let is_news = |(group, consumer): &(&String, &Consumer)| {
            let is_same = |known: &Consumer| known.subscriptions.keys().eq(consumer.subscriptions.keys());
            let before = old.and_then(|old| old.client.consumers.get(*group));
            !before.is_some_and(is_same) && !self.members.elsewhere(&key, group).any(is_same)
        };
        let changed: Vec<String> = client.consumers.iter().filter(is_news).map(|(group, _)| group.clone()).collect();
        if let Some(Member { client: old, .. }) = old {
            client.inherit(old);
        }
        let old_bytes = old.map_or(0, |old| old.bytes);
        let bytes = client.held_bytes();
        if bytes > CLIENT_BYTES_MAX {
            return Err(Error::Invalid("the client has too many groups and subscriptions".to_owned()));
        }
        self.reserve(bytes.saturating_sub(old_bytes))?;
        self.members.take(&key);
        self.members.insert(key, Member { ctx: by.ctx.clone(), client, seen_us: by.now.mono_us, bytes });
        Ok(changed)
    }

    pub(super) fn leave(&mut self, key: &ClientKey, groups: &Selection) {
        let Some(mut member) = self.members.take(key) else { return };
        member.client.producer_groups.retain(|group| !selects(groups, Role::Producer, group));
        let left = member.client.consumers.extract_if(.., |group, _| selects(groups, Role::Consumer, group));
        let mut left: Vec<String> = left.map(|(group, _)| group).collect();
        left.retain(|group| self.members.elsewhere(key, group).next().is_none());
        if has_groups(&member.client) {
            self.members.insert(key.clone(), Member { bytes: member.client.held_bytes(), ..member });
        }
        left.into_iter().for_each(|group| self.rebalance(key.1, group));
    }

    pub(super) fn drop_clients(&mut self, connection: ConnectionId) {
        let from = self.members.clients.range((connection, NamespaceId(0), String::new())..).map(|(key, _)| key);
        let keys: Vec<ClientKey> = from.take_while(|key| key.0 == connection).cloned().collect();
        keys.iter().for_each(|key| self.leave(key, &Selection::All));
    }

    pub(super) fn expire_members(&mut self, now: Now) {
        let Members { clients, locks, held_bytes, changed_bytes, .. } = &mut self.members;
        for (key, lock) in locks.extract_if(.., |_, lock| lock.until_us <= now.mono_us) {
            *held_bytes -= lock_bytes(&key, &lock.client_id);
            changed_bytes.insert(lock_key(&key), 0);
        }
        let idle_us = self.declared.idle_ms_max * 1000;
        let silent = clients.iter().filter(|(_, member)| member.seen_us + idle_us <= now.mono_us);
        let keys: Vec<ClientKey> = silent.map(|(key, _)| key.clone()).collect();
        keys.iter().for_each(|key| self.leave(key, &Selection::All));
    }

    pub(super) fn lock(
        &mut self,
        by: Caller<'_>,
        group: &str,
        client_id: &str,
        mut queues: Vec<(String, u32)>,
    ) -> Result<Vec<(String, u32)>, Error> {
        by.needs_group(group, Action::Read)?;
        check_id(client_id)?;
        queues.retain(|(topic, queue)| {
            self.try_lock(by.now, (by.ctx.namespace, group.to_owned(), topic.clone(), *queue), client_id)
        });
        Ok(queues)
    }

    /// A full inbox loses the push. Members also rebalance every 20 s by themselves.
    pub(super) fn tell_group(&mut self, namespace: NamespaceId, group: &str, push: &Push) {
        let members = self.members.named(namespace, Role::Consumer, group);
        for key in members.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            let _lost = self.push(&key, push, &[]);
        }
    }

    fn try_lock(&mut self, now: Now, key: LockKey, client_id: &str) -> bool {
        let old = self.members.locks.get(&key);
        if old.is_some_and(|lock| lock.client_id != client_id && now.mono_us < lock.until_us) {
            return false;
        }
        let old_bytes = old.map_or(0, |lock| lock_bytes(&key, &lock.client_id));
        let bytes = lock_bytes(&key, client_id);
        if self.reserve(bytes.saturating_sub(old_bytes)).is_err() {
            return false;
        }
        self.members.held_bytes = self.members.held_bytes + bytes - old_bytes;
        self.members.changed_bytes.insert(lock_key(&key), bytes as u64);
        let lock = Lock { client_id: client_id.to_owned(), until_us: now.mono_us_after_ms(LOCK_MS) };
        self.members.locks.insert(key, lock);
        true
    }

    fn rebalance(&mut self, namespace: NamespaceId, group: String) {
        if self.stored_group(namespace, &group).is_none_or(|settings| settings.notify_consumer_ids_changed_enable) {
            self.tell_group(namespace, &group.clone(), &Push::Rebalance { group });
        }
    }
}

fn latest<'a>(members: impl Iterator<Item = (&'a ClientKey, &'a Member)>) -> Option<ClientKey> {
    members.max_by_key(|(_, member)| member.seen_us).map(|(key, _)| key.clone())
}

fn names(client: &Client) -> impl Iterator<Item = (Role, &String)> {
    let producers = client.producer_groups.iter().map(|group| (Role::Producer, group));
    producers.chain(client.consumers.keys().map(|group| (Role::Consumer, group))).chain([(Role::Itself, &client.id)])
}

fn selects(selection: &Selection, role: Role, group: &str) -> bool {
    match selection {
        Selection::ConsumerGroup(name) => role == Role::Consumer && name == group,
        Selection::ProducerGroup(name) => role == Role::Producer && name == group,
        Selection::All => true,
    }
}

fn has_groups(client: &Client) -> bool {
    !client.consumers.is_empty() || !client.producer_groups.is_empty()
}

fn check_id(id: &str) -> Result<(), Error> {
    if (1..=ID_BYTES_MAX).contains(&id.len()) {
        return Ok(());
    }
    Err(Error::Invalid(format!("a client id has 1 to {ID_BYTES_MAX} bytes")))
}

fn client_key((connection, namespace, id): &ClientKey) -> Bytes {
    Key::volatile(Volatile::Client, connection.0).bytes(&namespace.0.to_be_bytes()).bytes(id.as_bytes()).into_bytes()
}

fn lock_key((namespace, group, topic, queue): &LockKey) -> Bytes {
    Key::volatile(Volatile::Lock, namespace.0)
        .text(group)
        .bytes(&queue.to_be_bytes())
        .bytes(topic.as_bytes())
        .into_bytes()
}

fn lock_bytes((_, group, topic, _): &LockKey, client_id: &str) -> usize {
    LOCK_BYTES + group.len() + topic.len() + client_id.len()
}

fn write_client(client: &Client, out: &mut impl io::Write) -> io::Result<()> {
    serde_json::to_vec(client)?.serialize(out)
}

fn read_client(input: &mut impl io::Read) -> io::Result<Client> {
    Ok(serde_json::from_slice(&Vec::<u8>::deserialize_reader(input)?)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kernel::auth::Principal;

    #[test]
    fn another_user_cannot_catch_replies_by_claiming_a_client_id() {
        let mut members = Members::default();
        let namespace = NamespaceId::DEFAULT;
        for (number, user, addressed) in [(1, "ann", Some(1)), (2, "ann", Some(2)), (3, "eve", None)] {
            let ctx = Ctx { principal: Principal::with_rules(user, []), namespace, connection: ConnectionId(number) };
            let client = Client { id: "app".to_owned(), ..Client::default() };
            members.insert(
                (ctx.connection, namespace, client.id.clone()),
                Member { ctx, client, seen_us: number, bytes: 0 },
            );
            assert_eq!(members.with_id(namespace, "app").map(|key| key.0), addressed.map(ConnectionId));
        }
    }
}
