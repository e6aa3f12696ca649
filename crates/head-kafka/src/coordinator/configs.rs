// SPDX-License-Identifier: Apache-2.0
//! The coordinator for dynamic configs of the broker, the cluster default and groups.
//!
//! Owns: the values, verbatim, and the atomicity of a resource's changes.
//! Must not know: topic configs (the catalog holds them), or the effect of a value.
//!
//! The group coordinator follows these key-value pairs, and keeps the groups' values in [`GroupConfigs`].
//!
//! Invariants: every stored value passed the tables in `config/`; a resource without values is removed.
//! Bounds: `RESOURCES_MAX` resources, `RESOURCE_BYTES_MAX` each, `BYTES_MAX` in total. A change beyond a limit fails
//! with POLICY_VIOLATION (44).
//!
//! Note layout: the key is `namespace u64 big-endian | type u8 | name`. The value is `Stored`, or absent after the last
//! config is deleted.

use super::messages::numbered;
use super::pairs::GroupName;
use crate::config::change::{self, Change, ConfigError, Operation, Overrides, Rules};
use crate::config::{Definition, broker, group};
use crate::wire::{ErrorCode, Field, Format, Malformed, Reader, Text, Writer};
use bytes::{BufMut, Bytes, BytesMut};
use contract::numbers::CoordinatorNumber;
use kernel::Ctx;
use kernel::api::coordinator::{
    Coordinator, CoordinatorCall, Decision, KvPair, Mirroring, Properties, RequestClass, StateStore,
};
use kernel::api::live_state::HandoverState;
use kernel::auth::{self, Action, CopyOf};
use kernel::limits::capacity::{self, Capacity};
use kernel::telemetry::refusal::Values;
use model::NamespaceId;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// This coordinator's number within a shard. Part of the on-disk format.
pub const CONFIGS: u8 = CoordinatorNumber::KafkaConfigs as u8;

/// Limit on resources that have values.
const RESOURCES_MAX: usize = 100_000;
/// Limit on one resource's config names and values.
const RESOURCE_BYTES_MAX: usize = 64 * 1024;
/// Limit on all resources, including their names. Also bounds an answer that covers every resource.
const BYTES_MAX: usize = 32 * 1024 * 1024;
/// Short names and values take about this many times their length in maps, in the follower's copy and in checkpoints.
const SPREAD: u64 = 6;
/// The memory charge of a resource's map entry. An owner's bytes thus bound the number of its resources.
const RESOURCE_BYTES_MIN: u64 = 128;

/// The resource type of a broker, named by id. The empty name is the cluster default.
pub const BROKER: i8 = 4;
pub const GROUP: i8 = 32;

const FORMAT: Format = Format { version: 0, flexible: true };

crate::wire::field::messages! {
    Resource {
        resource_type: i8,
        resource_name: Text,
    }

    Setting {
        name: Text,
        value: Text,
    }

    /// The answer has one entry per resource, in order.
    Get {
        resources: Vec<Resource>,
    }

    Got {
        found: Vec<Stored>,
    }

    /// Also the on-disk layout of a pair's value.
    Stored {
        settings: Vec<Setting>,
    }

    Alter {
        resource: Resource,
        operations: Vec<AlterOperation>,
        /// Omitted configs revert to their defaults.
        is_complete: bool,
        validate_only: bool,
    }

    AlterOperation {
        name: Text,
        /// The protocol's operation number.
        operation: i8,
        value: Option<Text>,
    }

    Altered {
        error_code: i16,
        error_message: Option<Text>,
    }

    /// Lists the resources of a type that have values.
    List {
        resource_type: i8,
    }

    Listed {
        names: Vec<Text>,
    }
}

numbered! {
    /// A request to this coordinator.
    Ask {
        Get(Get) = 0,
        Alter(Alter) = 1,
        List(List) = 2,
    }
}

numbered! {
    /// The answer to the request with the same number.
    Answer {
        Got(Got) = 0,
        Altered(Altered) = 1,
        Listed(Listed) = 2,
    }
}

type Key = (NamespaceId, i8, Arc<str>);

/// The dynamic configs of all brokers and groups on a shard.
#[derive(Debug, Default)]
pub struct Configs {
    given: BTreeMap<Key, Overrides>,
    /// Counted against `BYTES_MAX`.
    bytes: usize,
}

impl Configs {
    pub fn new() -> Configs {
        Configs::default()
    }

    fn get(&self, namespace: NamespaceId, resource: &Resource) -> Stored {
        let key = (namespace, resource.resource_type, Arc::from(resource.resource_name.as_str()));
        stored(self.given.get(&key))
    }

    fn alter(&self, ctx: &Ctx, capacity: &Capacity, alter: &Alter) -> Result<Vec<KvPair>, ConfigError> {
        let kind = alter.resource.resource_type;
        let name = alter.resource.resource_name.as_str();
        let find = |setting: &str| -> Result<Option<&'static Definition>, ConfigError> {
            match kind {
                BROKER => broker::find_changeable(setting, name.is_empty()),
                GROUP => group::find(setting),
                _ => Err((ErrorCode::InvalidRequest, format!("Unexpected resource type {kind}"))),
            }
        };
        let mut changes = Vec::with_capacity(alter.operations.len());
        for change in &alter.operations {
            let operation = Operation::from_number(change.operation)
                .ok_or_else(|| (ErrorCode::InvalidRequest, format!("Unknown operation {}", change.operation)))?;
            changes.push(Change {
                name: change.name.as_str(),
                operation,
                value: change.value.as_ref().map(Text::as_str),
            });
        }
        let key = (ctx.namespace, kind, Arc::from(name));
        let none = Overrides::new();
        let known = self.given.get(&key);
        let wrong_value = if kind == BROKER { ErrorCode::InvalidRequest } else { ErrorCode::InvalidConfig };
        let rules = Rules { find, wrong_value };
        let after = change::apply(known.unwrap_or(&none), &changes, alter.is_complete, &rules)?;
        let before = known.map_or(0, |known| bytes_of(&key, known));
        let bytes = bytes_of(&key, &after);
        // A change that shrinks a resource always succeeds.
        let fits = |setting, (max, used): (usize, usize), unit_bytes: u64, more_bytes| {
            let bound =
                capacity::Bound { setting, bytes_max: max as u64 * unit_bytes, used_bytes: used as u64 * unit_bytes };
            capacity.within(bound).check(format_args!("settings of {name}"), more_bytes).is_ok()
        };
        let is_new = known.is_none() && !after.is_empty();
        if (bytes > RESOURCE_BYTES_MAX && bytes > before)
            || !fits("number of settings", (RESOURCES_MAX, self.given.len()), RESOURCE_BYTES_MIN, is_new.into())
            || !fits(
                "memory of settings",
                (BYTES_MAX, self.bytes),
                SPREAD,
                bytes.saturating_sub(before) as u64 * SPREAD,
            )
        {
            return Err((ErrorCode::PolicyViolation, "There are too many settings.".to_owned()));
        }
        if alter.validate_only || after == *known.unwrap_or(&none) {
            return Ok(Vec::new());
        }
        // A config that no table knows may be the password of a plug-in.
        let shown = |given: &Overrides| -> Vec<(Arc<str>, Arc<str>)> {
            let is_known = |name: &str| matches!(find(name), Ok(Some(_)));
            let pairs = given.iter();
            pairs.map(|(name, value)| (name.clone(), if is_known(name) { value.clone() } else { "…".into() })).collect()
        };
        let object = format!("{} {name}", if kind == GROUP { "group" } else { "broker" });
        let values = Values::between(shown(known.unwrap_or(&none)), shown(&after));
        ctx.audit_values(object.trim_end(), "changed the settings", &values);
        Ok(vec![pair(&key, &after)])
    }

    fn list(&self, namespace: NamespaceId, resource_type: i8) -> Listed {
        let from = Bound::Included((namespace, resource_type, Arc::from("")));
        let of = self.given.range((from, Bound::Unbounded));
        let of = of.take_while(|((at, kind, _), _)| (*at, *kind) == (namespace, resource_type));
        Listed { names: of.map(|((.., name), _)| Text::from(&**name)).collect() }
    }
}

/// The group coordinator's copy of the groups' configs.
#[derive(Debug, Default)]
pub struct GroupConfigs(Configs);

impl GroupConfigs {
    /// Folds a key-value pair of [`Configs`].
    pub fn apply(&mut self, pair: &KvPair) {
        if read_key(&pair.key).is_some_and(|(_, kind, _)| kind == GROUP) {
            self.0.apply(pair);
        }
    }

    /// The value that an operator has set, which has passed `config/group.rs`. `None` means the default.
    pub fn get(&self, group: &GroupName, config: &str) -> Option<&str> {
        let given = self.0.given.get(&(group.namespace, GROUP, Arc::from(group.group.as_str())))?;
        given.get(config).map(|value| value.trim())
    }

    /// Like [`GroupConfigs::get`], for a count or a time.
    pub fn number(&self, group: &GroupName, config: &str) -> Option<u32> {
        self.get(group, config)?.parse().ok()
    }
}

fn bytes_of(key: &Key, given: &Overrides) -> usize {
    key.2.len() + given.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>()
}

fn stored(given: Option<&Overrides>) -> Stored {
    let setting =
        |(name, value): (&Arc<str>, &Arc<str>)| Setting { name: Text::from(&**name), value: Text::from(&**value) };
    Stored { settings: given.into_iter().flatten().map(setting).collect() }
}

fn pair((namespace, kind, name): &Key, given: &Overrides) -> KvPair {
    let mut key = BytesMut::with_capacity(9 + name.len());
    key.put_u64(namespace.0);
    key.put_i8(*kind);
    key.extend_from_slice(name.as_bytes());
    let value = (!given.is_empty()).then(|| {
        let mut writer = Writer::body();
        stored(Some(given)).write(&mut writer, FORMAT);
        writer.into_bytes()
    });
    KvPair { key: key.freeze(), value }
}

fn read_key(key: &[u8]) -> Option<Key> {
    let (namespace, rest) = key.split_first_chunk::<8>()?;
    let (kind, name) = rest.split_first()?;
    let name = std::str::from_utf8(name).ok()?;
    Some((NamespaceId(u64::from_be_bytes(*namespace)), *kind as i8, Arc::from(name)))
}

impl Coordinator for Configs {
    fn properties(&self) -> Properties {
        Properties {
            checks_capacity: true,
            follower: Some(CoordinatorNumber::KafkaGroups as u8),
            ..Properties::default()
        }
    }

    /// A share group's dead-letter topic stores its sources itself, as the members fetch (`verbs/share/session.rs`).
    fn copies(&self, _key: &[u8]) -> Vec<CopyOf> {
        Vec::new()
    }

    fn hand_over(&self) -> HandoverState {
        HandoverState::default()
    }

    fn handle(&mut self, call: CoordinatorCall<'_>) -> Decision {
        let mut pairs = Vec::new();
        let namespace = call.ctx.namespace;
        let answer = match Ask::decode(call.input.clone()) {
            Ok(Ask::Get(get)) => {
                let found = get.resources.iter().map(|resource| self.get(namespace, resource)).collect();
                Answer::Got(Got { found })
            }
            Ok(Ask::Alter(alter)) => {
                let (code, message) = match self.alter(call.ctx, call.capacity, &alter) {
                    Ok(decided) => {
                        pairs = decided;
                        (ErrorCode::None, None)
                    }
                    Err((code, message)) => (code, Some(Text::from(message))),
                };
                Answer::Altered(Altered { error_code: code.number(), error_message: message })
            }
            Ok(Ask::List(list)) => Answer::Listed(self.list(namespace, list.resource_type)),
            // Only a bug in a verb gets here. The verb detects the empty answer.
            Err(_) => return call.reply(Bytes::new()),
        };
        Decision { pairs, ..call.reply(answer.encode()) }
    }

    fn permits(&self, ctx: &Ctx, input: &Bytes) -> bool {
        match Ask::decode(input.clone()) {
            // Every new topic needs the broker's defaults. DescribeConfigs checks each resource that it shows.
            Ok(Ask::Get(_)) => true,
            Ok(Ask::Alter(Alter { resource, .. })) if resource.resource_type == GROUP => {
                ctx.may_group(resource.resource_name.as_str(), Action::AlterSettings)
            }
            Ok(Ask::Alter(_)) => ctx.may(auth::Resource::Namespace, Action::AlterSettings),
            Ok(Ask::List(_)) => ctx.may(auth::Resource::Namespace, Action::DescribeSettings),
            Err(_) => false,
        }
    }

    fn classify(&self, input: &Bytes) -> RequestClass {
        match input.first() {
            // Get, List.
            Some(0 | 2) => RequestClass::Query,
            _ => RequestClass::Write,
        }
    }
}

impl StateStore for Configs {
    fn which(&self) -> u8 {
        CONFIGS
    }

    fn mirroring(&self, _key: &[u8]) -> Mirroring {
        Mirroring::Namespace { at: 0 }
    }

    fn definition_name(&self, key: &[u8]) -> Option<String> {
        read_key(key).map(|(_, _, name)| format!("the Kafka settings of {name:?}"))
    }

    fn held_bytes(&self) -> u64 {
        self.bytes as u64 * SPREAD
    }

    fn pair_bytes(&self, key: &[u8], value: &[u8]) -> u64 {
        RESOURCE_BYTES_MIN + (key.len() + value.len()) as u64 * SPREAD
    }

    fn apply(&mut self, pair: &KvPair) {
        let Some(key) = read_key(&pair.key) else { return };
        if let Some(before) = self.given.remove(&key) {
            self.bytes -= bytes_of(&key, &before);
        }
        let settings = pair.value.clone().and_then(|value| Stored::read(&mut Reader::new(value), FORMAT).ok());
        if let Some(Stored { settings }) = settings.filter(|stored| !stored.settings.is_empty()) {
            let setting = |setting: Setting| (Arc::from(setting.name.as_str()), Arc::from(setting.value.as_str()));
            let given: Overrides = settings.into_iter().map(setting).collect();
            self.bytes += bytes_of(&key, &given);
            self.given.insert(key, given);
        }
    }

    fn get(&self, key: &Bytes) -> Option<Bytes> {
        let key = read_key(key)?;
        pair(&key, self.given.get(&key)?).value
    }

    fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        self.given.iter().for_each(|(key, given)| emit(pair(key, given)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kernel::auth::Principal;
    use model::{ConnectionId, Now, RequestId};

    fn ask(configs: &mut Configs, namespace: u64, ask: &Ask) -> (Answer, usize) {
        let ctx =
            Ctx { principal: Principal::Anonymous, namespace: NamespaceId(namespace), connection: ConnectionId(1) };
        let call = CoordinatorCall {
            now: Now { mono_us: 0, wall_ms: 0 },
            ctx: &ctx,
            request_id: RequestId(1),
            input: &ask.encode(),
            capacity: &Default::default(),
        };
        let decision = configs.handle(call);
        decision.pairs.iter().for_each(|pair| configs.apply(pair));
        (Answer::decode(decision.replies[0].2.clone()).unwrap(), decision.pairs.len())
    }

    type Operation<'a> = (&'a str, i8, Option<&'a str>);

    fn alter(kind: i8, name: &str, operations: &[Operation<'_>], validate_only: bool) -> Ask {
        let operation = |(name, operation, value): &Operation<'_>| AlterOperation {
            name: Text::from(*name),
            operation: *operation,
            value: value.map(Text::from),
        };
        Ask::Alter(Alter {
            resource: Resource { resource_type: kind, resource_name: Text::from(name) },
            operations: operations.iter().map(operation).collect(),
            is_complete: false,
            validate_only,
        })
    }

    fn get(configs: &mut Configs, namespace: u64, kind: i8, name: &str) -> Vec<(String, String)> {
        let resources = vec![Resource { resource_type: kind, resource_name: Text::from(name) }];
        let (Answer::Got(got), 0) = ask(configs, namespace, &Ask::Get(Get { resources })) else {
            panic!("another answer")
        };
        got.found[0].settings.iter().map(|setting| (setting.name.to_string(), setting.value.to_string())).collect()
    }

    fn code(answer: (Answer, usize)) -> (i16, usize) {
        let (Answer::Altered(altered), pairs) = answer else { panic!("another answer") };
        (altered.error_code, pairs)
    }

    #[test]
    fn overrides_are_restored_from_pairs() {
        let mut configs = Configs::new();
        let threads = [("background.threads", 0, Some("4")), ("log.cleanup.policy", 2, Some("compact"))];
        assert_eq!(code(ask(&mut configs, 0, &alter(BROKER, "", &threads, false))), (0, 1));
        assert_eq!(code(ask(&mut configs, 0, &alter(BROKER, "", &threads, false))), (0, 0), "nothing new");
        assert_eq!(code(ask(&mut configs, 0, &alter(BROKER, "0", &[("a.plug.in", 0, Some("x"))], false))), (0, 1));
        let timeout = [("consumer.session.timeout.ms", 0, Some("50000"))];
        assert_eq!(code(ask(&mut configs, 0, &alter(GROUP, "g", &timeout, true))), (0, 0), "only asked");
        assert_eq!(code(ask(&mut configs, 0, &alter(GROUP, "g", &timeout, false))), (0, 1));
        let expected = [("background.threads", "4"), ("log.cleanup.policy", "delete,compact")];
        assert_eq!(get(&mut configs, 0, BROKER, ""), expected.map(|(a, b)| (a.to_owned(), b.to_owned())));
        assert_eq!(get(&mut configs, 1, BROKER, ""), [], "another namespace");
        let mut copy = Configs::new();
        configs.snapshot(&mut |pair| {
            assert_eq!(StateStore::get(&configs, &pair.key), pair.value);
            copy.apply(&pair);
        });
        assert_eq!(copy.given, configs.given);
        let (Answer::Listed(listed), 0) = ask(&mut copy, 0, &Ask::List(List { resource_type: GROUP })) else {
            panic!()
        };
        assert_eq!(listed.names, [Text::from("g")]);
        let gone = [("consumer.session.timeout.ms", 1, None)];
        assert_eq!(code(ask(&mut copy, 0, &alter(GROUP, "g", &gone, false))), (0, 1));
        assert_eq!(copy.given.len(), 2, "a resource without values is not kept");
        assert_eq!(copy.bytes, copy.given.iter().map(|(key, given)| bytes_of(key, given)).sum::<usize>());
    }

    #[test]
    fn the_total_size_is_bounded_but_shrinking_succeeds() {
        let mut configs = Configs::new();
        let padded = format!("50000{}", " ".repeat(30_000));
        let long = [("consumer.session.timeout.ms", 0, Some(&*padded))];
        let mut taken = 0;
        while code(ask(&mut configs, 0, &alter(GROUP, &format!("g{taken}"), &long, false))).0 == 0 {
            taken += 1;
        }
        assert!(configs.bytes <= BYTES_MAX && taken > 1_000, "{taken}");
        assert_eq!(code(ask(&mut configs, 0, &alter(GROUP, "h", &long, false))), (44, 0));
        let short = [("consumer.session.timeout.ms", 0, Some("50000"))];
        assert_eq!(code(ask(&mut configs, 0, &alter(GROUP, "g0", &short, false))), (0, 1));
        assert_eq!(code(ask(&mut configs, 0, &alter(GROUP, "h", &short, false))), (0, 1));
    }

    #[test]
    fn an_invalid_change_changes_nothing() {
        let mut configs = Configs::new();
        let large = "x".repeat(30_000);
        let wrong: [(i8, &str, Operation<'_>, i16); 8] = [
            (BROKER, "0", ("advertised.listeners", 0, Some("PLAINTEXT://elsewhere:1")), 42),
            (BROKER, "0", ("background.threads", 0, Some("many")), 42),
            (BROKER, "0", ("background.threads", 2, Some("1")), 40),
            (BROKER, "0", ("background.threads", 7, Some("1")), 42),
            (BROKER, "0", ("background.threads", 0, None), 42),
            (GROUP, "g", ("retention.ms", 0, Some("1")), 40),
            (GROUP, "g", ("consumer.session.timeout.ms", 0, Some("50")), 40),
            (16, "m", ("interval.ms", 0, Some("1")), 42),
        ];
        for (kind, name, operation, expected) in wrong {
            let good = ("background.threads", 0, Some("4"));
            let operations =
                if kind == BROKER && operation.0 != good.0 { vec![good, operation] } else { vec![operation] };
            assert_eq!(
                code(ask(&mut configs, 0, &alter(kind, name, &operations, false))),
                (expected, 0),
                "{operation:?}"
            );
        }
        let many = [("a", 0, Some(&*large)), ("b", 0, Some(&*large)), ("c", 0, Some(&*large))];
        assert_eq!(code(ask(&mut configs, 0, &alter(BROKER, "0", &many, false))), (44, 0));
        assert!(configs.given.is_empty());
    }
}
