// SPDX-License-Identifier: Apache-2.0
//! The registry as a shard sees it: requests in, key-value pairs and replies out.
//!
//! Owns: the registries of the shard's namespaces, and the dispatch of requests. Must not know: what a request does.

use crate::RegistryError;
use crate::changes::Change;
use crate::requests::{
    ChangeSettings, Delete, FIRST_CHANGE, GetFingerprint, GetSchema, GetSettings, GetSources, GetSubject, NextSettings,
};
use crate::requests::{GetSummary, GetVersion, ListReferrers, ListSubjects, ListUses, Purge, Register, Request};
use crate::shapes::NUMBER_MAX;
use crate::state::{self, Counters, Key, Space};
use bytes::Bytes;
use kernel::api::coordinator::{
    Coordinator, CoordinatorCall, Decision, KvPair, Mirroring, Properties, RequestClass, StateStore,
};
use kernel::api::live_state::HandoverState;
use kernel::auth::CopyOf;
use kernel::{Command, Ctx};
use model::NamespaceId;
use model::TopicId;
use std::collections::BTreeMap;

/// This coordinator's number within a shard. Part of the on-disk format.
pub const SCHEMAS: u8 = 150;
/// A forced promotion skips this many ids. Producers and orphans may carry ids that only the old home knows.
const UNSEEN_IDS: u32 = 10_000;

/// The schemas of all namespaces whose home shard is one shard.
#[derive(Debug, Default)]
pub struct Registry {
    pub(crate) spaces: BTreeMap<NamespaceId, Space>,
    held_bytes: u64,
}

pub fn coordinator() -> Box<dyn Coordinator> {
    Box::<Registry>::default()
}

/// The command that makes the registry forget the namespace of the command's context.
pub fn purge() -> Command {
    Purge.command()
}

fn serve<R: Request>(body: &[u8], answer: impl FnOnce(R) -> Result<R::Answer, RegistryError>) -> Answered {
    let answer = answer(borsh::from_slice(body).map_err(|_| RegistryError::Malformed)?)?;
    Ok(borsh::to_vec(&Ok::<_, RegistryError>(answer)).expect("a vector takes all bytes"))
}

type Answered = Result<Vec<u8>, RegistryError>;

fn dispatch(change: &mut Change<'_>, input: &[u8]) -> Answered {
    let space = change.space;
    let ctx = change.ctx;
    let (number, body) = input.split_first().ok_or(RegistryError::Malformed)?;
    match *number {
        GetSummary::NUMBER => serve(body, |GetSummary| Ok(space.summary())),
        GetSchema::NUMBER => serve(body, |GetSchema(key)| space.resolved(ctx, key)),
        GetSubject::NUMBER => serve(body, |GetSubject(name)| space.readable_subject(ctx, &name)),
        GetVersion::NUMBER => serve(body, |request: GetVersion| space.picked(ctx, &request)),
        GetSources::NUMBER => serve(body, |GetSources(references)| space.checked_sources(ctx, &references)),
        ListSubjects::NUMBER => serve(body, |request: ListSubjects| space.list_subjects(ctx, &request)),
        ListUses::NUMBER => serve(body, |ListUses(key)| space.list_uses(ctx, key)),
        ListReferrers::NUMBER => serve(body, |request: ListReferrers| space.list_referrers(ctx, &request)),
        GetSettings::NUMBER => serve(body, |GetSettings(subject)| space.readable_settings(ctx, subject.as_deref())),
        NextSettings::NUMBER => serve(body, |NextSettings(from)| {
            crate::rights::check_namespace(ctx)?;
            let mut later = space.settings.range(from..);
            let found = later.find(|(name, _)| name.is_empty() || space.readable_settings(ctx, Some(name)).is_ok());
            Ok(found.map(|(name, settings)| (name.clone(), settings.clone())))
        }),
        GetFingerprint::NUMBER => serve(body, |GetFingerprint(id)| {
            crate::rights::check_namespace(ctx)?;
            Ok(space.schemas.get(&id).and_then(|schema| space.fingerprint(&schema.heading)).map(|(_, hash)| hash))
        }),
        Register::NUMBER => serve(body, |request: Register| change.register(request)),
        Delete::NUMBER => serve(body, |request: Delete| change.delete(&request)),
        ChangeSettings::NUMBER => serve(body, |request: ChangeSettings| change.change_settings(request)),
        Purge::NUMBER => serve(body, |Purge| change.purge()),
        _ => Err(RegistryError::Malformed),
    }
}

impl Coordinator for Registry {
    fn properties(&self) -> Properties {
        Properties { checks_capacity: true, precedes_records: true, ..Properties::default() }
    }

    fn copies(&self, _key: &[u8]) -> Vec<CopyOf> {
        Vec::new()
    }

    fn hand_over(&self) -> HandoverState {
        HandoverState::default()
    }

    /// Each request checks its own rights, which depend on the state.
    fn permits(&self, _ctx: &Ctx, _input: &Bytes) -> bool {
        true
    }

    fn handle(&mut self, call: CoordinatorCall<'_>) -> Decision {
        let CoordinatorCall { now, ctx, request_id, input, capacity } = call;
        let empty = Space::default();
        let space = self.spaces.get(&ctx.namespace).unwrap_or(&empty);
        let mut change = Change { space, ctx, capacity, now_ms: now.wall_ms, decision: Decision::default() };
        let (decision, answer) = match dispatch(&mut change, input) {
            Ok(answer) => (change.decision, answer),
            Err(error) => (Decision::default(), borsh::to_vec(&Err::<(), _>(error)).expect("a vector takes all bytes")),
        };
        Decision { replies: vec![(ctx.connection, request_id, answer.into())], ..decision }
    }

    fn classify(&self, input: &Bytes) -> RequestClass {
        match input.first() {
            Some(&(..FIRST_CHANGE)) => RequestClass::Query,
            _ => RequestClass::Write,
        }
    }
}

impl StateStore for Registry {
    fn which(&self) -> u8 {
        SCHEMAS
    }

    fn mirroring(&self, _key: &[u8]) -> Mirroring {
        Mirroring::AFTER_KIND
    }

    fn skip_unseen(&self, namespace: NamespaceId) -> Vec<KvPair> {
        let before = self.spaces.get(&namespace).map(|space| space.counters).unwrap_or_default();
        let last_id = before.last_id.saturating_add(UNSEEN_IDS).min(NUMBER_MAX);
        vec![KvPair { key: Key::Counters.encode(namespace), value: Some(state::json(&Counters { last_id, ..before })) }]
    }

    fn held_bytes(&self) -> u64 {
        self.held_bytes
    }

    fn pair_bytes(&self, key: &[u8], value: &[u8]) -> u64 {
        state::pair_bytes(key, value)
    }

    fn knows(&self, key: &[u8], _value: Option<&[u8]>) -> bool {
        Key::decode(key).is_some()
    }

    fn definition_name(&self, key: &[u8]) -> Option<String> {
        match Key::decode(key)?.1 {
            Key::Counters => None,
            Key::Schema(id) => Some(format!("schema {id}")),
            Key::Version(subject, version) => Some(format!("version {version} of subject {subject}")),
            Key::Settings(subject) => Some(format!("the settings of subject {subject:?}")),
        }
    }

    fn orphaned(&self, key: &[u8], value: Bytes) -> (u8, Bytes) {
        let orphan = |(namespace, key)| Some(self.spaces.get(&namespace)?.orphaned(key, &value));
        Key::decode(key).and_then(orphan).unwrap_or_default()
    }

    fn restored(
        &self,
        key: Bytes,
        value: Bytes,
        _: &dyn Fn(TopicId) -> Option<TopicId>,
    ) -> Result<Vec<KvPair>, String> {
        let (namespace, decoded) = Key::decode(&key).ok_or("the key is malformed")?;
        let value = self.spaces.get(&namespace).unwrap_or(&Space::default()).restored(decoded, &value)?;
        Ok(vec![KvPair { key, value: Some(value) }])
    }

    fn apply(&mut self, pair: &KvPair) {
        let Some((namespace, key)) = Key::decode(&pair.key) else { return };
        let space = self.spaces.entry(namespace).or_default();
        self.held_bytes -= space.held_bytes;
        space.apply(key, pair);
        self.held_bytes += space.held_bytes;
        if space.pairs.is_empty() {
            self.spaces.remove(&namespace);
        }
    }

    fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        for (key, value) in self.spaces.values().flat_map(|space| &space.pairs) {
            emit(KvPair { key: key.clone(), value: Some(value.clone()) });
        }
    }

    fn get(&self, key: &Bytes) -> Option<Bytes> {
        self.spaces.get(&Key::decode(key)?.0)?.pairs.get(key).cloned()
    }
}
